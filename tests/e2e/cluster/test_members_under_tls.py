"""Members join, move and leave under TLS, each with a certificate that names only its own host."""

from dataclasses import replace

import pytest
import trio
import trustme

from quorker.cli import main
from quorker_core.jobs.commands import catalogue as c
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.network.tls import TlsPaths
from tests.support.local_cluster import cluster_configs, local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]


@pytest.fixture
def tls_of(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")

    def issue(host):
        path = tmp_path / f"{host}.pem"
        authority.issue_cert(host).private_key_and_cert_chain_pem.write_to_path(path)
        return TlsPaths(path, path, tmp_path / "ca.pem")

    return issue


def free_address(directory, host):
    return cluster_configs(directory, 2)[0].listen.replace("127.0.0.1", host)


async def add(cluster, number, directory, tls_of, host="localhost", *, starts_first=True):
    leader, listen = await cluster.wait_leader(), free_address(directory, host)
    cluster.configs[number] = replace(
        leader.config,
        node_id=number,
        data_dir=directory / f"new{number}",
        listen=listen,
        members={},
        join=(leader.address,),
        tls=tls_of(host),
    )
    if starts_first:
        await cluster.start(number)
    await leader.change_member(MemberChange(Action.ADD, number, listen))
    if not starts_first:
        await cluster.start(number)
    await wait_until(lambda: number in cluster[number].replica.raft.conf_state.voters, "it votes")


async def assert_all_apply_a_write(cluster):
    (job_id,) = await (await cluster.wait_leader()).submit(c.EnqueueJobs((c.NewJob("task"),)))
    await wait_until(lambda: all(job_id in each.replica.store.jobs for each in cluster.nodes), "all have it")


@pytest.mark.parametrize("starts_first", [True, False])
async def test_cluster_of_one_grows_to_three(tmp_path, tls_of, starts_first):
    async with local_cluster(tmp_path, 1, tls=tls_of("127.0.0.1")) as cluster:
        for number in (2, 3):
            await add(cluster, number, tmp_path, tls_of, starts_first=starts_first)
        await assert_all_apply_a_write(cluster)


async def test_member_that_was_down_follows_a_leader_that_joined_meanwhile(tmp_path, tls_of):
    async with local_cluster(tmp_path, tls=tls_of("127.0.0.1")) as cluster:
        await cluster.elect(1)
        await cluster.stop(3)
        await add(cluster, 4, tmp_path, tls_of)
        await cluster.elect(4)
        await cluster.start(3)
        await assert_all_apply_a_write(cluster)


async def test_member_that_was_down_follows_a_leader_that_moved_meanwhile(tmp_path, tls_of):
    async with local_cluster(tmp_path, 1, tls=tls_of("127.0.0.1")) as cluster:
        for number in (2, 3):
            await add(cluster, number, tmp_path, tls_of, "127.0.0.1")
        leader, moved = await cluster.elect(1), free_address(tmp_path, "localhost")
        await cluster.stop(3)
        await leader.change_member(MemberChange(Action.UPDATE, 2, moved))
        await cluster.stop(2)
        cluster.configs[2] = replace(cluster.configs[2], listen=moved, tls=tls_of("localhost"))
        await cluster.start(2)
        await cluster.wait_leader()
        await cluster.elect(2)
        await cluster.start(3)
        await assert_all_apply_a_write(cluster)


async def test_member_that_was_removed_while_it_was_down_is_told_so(tmp_path, tls_of):
    async with local_cluster(tmp_path, tls=tls_of("127.0.0.1")) as cluster:
        leader = await cluster.elect(1)
        await cluster.stop(3)
        await leader.change_member(MemberChange(Action.REMOVE, 3))
        await cluster.start(3)
        assert "node 3 was removed" in str(await cluster.wait_failed(3))


async def test_member_is_added_although_the_command_reaches_that_member_first(tmp_path, tls_of, monkeypatch):
    monkeypatch.setattr("quorker_transport.client.route._in_order_of_trial", lambda given, _: list(given))
    tls = tls_of("127.0.0.1")
    async with local_cluster(tmp_path, 1, tls=tls) as cluster:
        leader, listen = await cluster.wait_leader(), free_address(tmp_path, "127.0.0.1")
        cluster.configs[2] = replace(
            leader.config,
            node_id=2,
            data_dir=tmp_path / "new",
            listen=listen,
            members={},
            join=(leader.address,),
        )
        await cluster.start(2)
        line = f"member add 2={listen} --address {listen},{leader.address} --timeout 20"
        files = f"--tls-certificate {tls.certificate} --tls-key {tls.key} --tls-authority {tls.authority}"
        assert await trio.to_thread.run_sync(main, f"{line} {files}".split()) == 0
