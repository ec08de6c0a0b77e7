"""Carries out the plans of `quorker doctor`, its own remedies, and the messages with which members
exit or wait. After each, the cluster must work and still have all its jobs."""

import json
import shutil
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from quorker.cli.backups import restore
from quorker.cli.doctor import judge_cluster
from quorker.cli.machine_checks import check_secret
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import QuorkerError
from quorker_core.raft import rejoin
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_transport.member.identity import announced
from quorker_transport.member.start import open_node
from tests.app.cli.test_doctor import FINE
from tests.app.cli.test_doctor import three as three_probes
from tests.e2e.cluster.test_empty_directory import wait_until_waiting, waiting_members
from tests.e2e.cluster.test_moved_members import new_addresses, restart_at
from tests.support.calls import count_up, enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]


@pytest.fixture
async def jobs(three):
    """Return jobs that all members have. All members also know each other's directories."""
    ids = await enqueue(three[1], 3)
    await wait_until(lambda: len(announced(b"", three[1].replica.store)) == 3, "all are announced")
    await three.wait_equal()
    return ids


async def check_whole(cluster, jobs, voters=(1, 2, 3)):
    def all_vote():
        statuses = [node.status_now() for node in cluster.nodes]
        return all(each.members == voters and not each.rejoining for each in statuses)

    await wait_until(all_vote, "all members vote")
    await count_up(await cluster.wait_leader())
    await cluster.wait_equal()
    assert tuple(cluster.running) == voters
    assert {job.id: job.state for job in cluster.nodes[0].replica.store.jobs.values()} == dict.fromkeys(
        jobs, "Enqueued"
    )


async def exit_of(config):
    """Return the message with which a member exits."""
    with pytest.raises(QuorkerError) as caught, trio.fail_after(60):
        async with open_node(config):
            await trio.sleep_forever()
    return str(caught.value)


def newcomer(cluster, number, tmp_path, **options):
    """Prepare another member on an empty directory, and return its ID=HOST:PORT."""
    (address,) = free_addresses(1)
    own = {"node_id": number, "listen": address, "data_dir": tmp_path / f"new{number}"}
    cluster.configs[number] = replace(cluster.configs[1], **own, **options)
    return f"{number}={address}"


async def steps_with(operator, words, options=""):
    async def found():
        _, steps = await operator.plan(options)
        return steps if words in steps else None

    return await poll(found, f"the plan says {words!r}")


async def remedy_of(operator, words):
    rows = json.loads((await operator.run("doctor -o json", (0, 1))).out)
    (row,) = (each for each in rows if words in each["found"])
    return row["remedy"]


# Plans --------------------------------------------------------------------------------------------


async def test_plan_for_a_stopped_member_and_a_late_volume(operator, three, jobs, tmp_path, caplog):
    await three.stop(2, 3)
    async with waiting_members(
        replace(three.configs[3], data_dir=tmp_path / "mount point", rejoin_if_empty=True)
    ):
        await wait_until_waiting(caplog, 3)
        await wait_until(lambda: not three[1].is_leader, "member 1 steps down")
        plan = await operator.carries_out(caplog.text, "follow the plan of `quorker doctor`")
    assert f"Member 3 at {three.configs[3].listen} has not opened its data directory" in plan
    assert "Waiting alone will not help." in plan
    await operator.carries_out(plan, "on the same data as before, without --rejoin", member=2)
    await operator.carries_out(plan, "restart on that data, without --rejoin", member=3)
    await check_whole(three, jobs)
    assert await operator.plan() == ["", ""]


async def test_plan_for_a_lost_majority_restores_the_newest_log(operator, tmp_path):
    async with local_cluster(tmp_path, 5) as cluster:
        operator.cluster = cluster
        await cluster.elect(2)
        await cluster.stop(1)
        jobs = await enqueue(cluster[2])  # member 1, which the operator asks, lacks them
        await cluster.stop(3, 4, 5)
        await wait_until(lambda: not cluster[2].is_leader, "member 2 steps down")
        await cluster.start(1)
        steps = await steps_with(operator, "--stale")
        values = {"FILE": tmp_path / "backup", "NEW_DIRECTORY": tmp_path / "new"}
        await operator.carries_out(steps, "`quorker backup FILE --stale --address {}`", values=values)
        await cluster.stop(1, 2)
        await operator.carries_out(
            steps,
            "Run `quorker restore FILE NEW_DIRECTORY --id {}`, and start one member with `--data NEW_DIRECTORY --id {}`",
            member=2,
            values=values,
        )
        for number in (1, 3):
            await operator.carries_out(
                steps,
                "with --join, and add it with `quorker member add ID=HOST:PORT`",
                member=number,
                values={"ID=HOST:PORT": newcomer(cluster, number, tmp_path)},
                options=f"--wait 60 --address {cluster[2].address}",
            )
        await check_whole(cluster, jobs)


async def test_plan_for_a_rejoin_that_waits_for_a_lost_member(operator, tmp_path, monkeypatch):
    async with local_cluster(tmp_path, 5) as cluster:
        operator.cluster = cluster
        jobs = await enqueue(await cluster.elect(1))
        await cluster.stop(4, 5)
        for number in (4, 5):
            shutil.rmtree(cluster.configs[number].data_dir)
        await operator.starts(4, rejoin=True)
        steps = await steps_with(operator, "Start member 5,")
        with monkeypatch.context() as slow:
            slow.setattr(rejoin, "_is_complete", lambda *_: False)
            await operator.carries_out(steps, "on an empty directory with --members and --rejoin", member=5)
            steps = await steps_with(operator, "Stop no member.")
        await check_whole(cluster, jobs, (1, 2, 3, 4, 5))
        assert "PLAN" not in await operator.carries_out(steps, "run `quorker doctor` again")


async def test_plan_for_members_that_all_have_new_addresses(operator, three, jobs, caplog):
    await operator.run(f"member update 1={three[1].address}")
    await three.wait_equal()
    await restart_at(three, new := new_addresses(), members=new)
    given = f"--address {','.join(new.values())}"
    _, steps = await operator.plan()
    assert steps.startswith("If the members have new addresses")
    plan = await operator.carries_out(steps, "run `quorker doctor` with all new addresses", options=given)
    assert "step 1: Stop the workers, and then all members" in plan
    assert "repair the network from" not in plan.lower()
    await three.stop(1, 2, 3)
    await operator.carries_out(plan, "with its new --listen address and `--moved {}`", member=(1, 2, 3))
    await three.elect(1)
    assert await remedy_of(operator, "only from --moved") == "follow the plan"
    await operator.carries_out(caplog.text, "Store it with `quorker member update {}={}`")
    await three.wait_equal()
    for _ in range(2):
        await operator.carries_out((await operator.plan())[1], "Run `quorker member update {} --address {}`")
        await three.wait_equal()
    assert await operator.plan() == ["", ""]
    await restart_at(three, new, moved={})
    await check_whole(three, jobs)


async def test_plans_for_one_member_that_is_left_out_of_a_move(operator, three, jobs):
    new = new_addresses()
    given = f"--address {','.join(new.values())}"
    await restart_at(three, two := {1: new[1], 2: new[2]}, moved=two)
    await three.elect(1)
    await operator.starts(3, listen=new[3])
    steps = await steps_with(operator, "Restart member 3", given)
    await three.stop(3)
    await operator.carries_out(steps, "Restart member {} with `--moved {}`", member=(3,))
    for step in steps.splitlines()[1:4]:
        await operator.carries_out(step, "Run `quorker member update {} --address {}`")
    await check_whole(three, jobs)


# Other remedies of the doctor ---------------------------------------------------------------------


async def test_wrong_address_and_even_number_of_members_are_corrected(operator, tmp_path):
    async with local_cluster(tmp_path) as cluster:
        operator.cluster = cluster
        jobs = await enqueue(await cluster.elect(1))
        await operator.run(f"member update 3=localhost:{cluster[2].address.rpartition(':')[2]}")
        remedy = await remedy_of(operator, "member 2 answers for 3")
        await operator.carries_out(
            remedy, "`quorker member update {}=HOST:PORT`", values={"HOST:PORT": cluster.configs[3].listen}
        )
        await check_whole(cluster, jobs)

        newcomer(cluster, 4, tmp_path, members={}, join=[cluster[1].address])
        await cluster.start(4)
        given = f"--address {cluster[1].address} --address {cluster[4].address}"
        printed = (await operator.run(f"doctor {given}", (0, 1))).out
        await operator.carries_out(printed, "run `quorker member add {}={}`", member=4, options="--wait 60")
        await operator.carries_out(
            await remedy_of(operator, "4 vote"),
            "with --join, and run `quorker member add ID=HOST:PORT`",
            member=5,
            values={"ID=HOST:PORT": newcomer(cluster, 5, tmp_path)},
        )
        await check_whole(cluster, jobs, (1, 2, 3, 4, 5))


async def test_remedies_for_a_readable_secret_and_for_different_levels(operator, three, tmp_path):
    secret = tmp_path / "the key"
    secret.touch()
    secret.chmod(0o644)
    await operator.carries_out(check_secret(secret).remedy, "run `chmod 600 {}`")
    assert check_secret(secret).result == "ok"
    probes = three_probes(status=replace(FINE, node_id=3, state_machine=3))
    remedies = " ".join(each.remedy for each in judge_cluster(FINE, probes, is_kubernetes=False))
    assert "level" in await operator.carries_out(remedies, "`quorker upgrade status` says why")


# Exits --------------------------------------------------------------------------------------------


async def test_refused_directory_returns_on_its_volume_or_with_rejoin(operator, three, jobs, tmp_path):
    await three.stop(3)
    advice = await exit_of(replace(three.configs[3], data_dir=tmp_path / "mount point"))
    assert "mount it and start as usual" in advice
    await three.start(3)
    await check_whole(three, jobs)
    await three.stop(3)
    three.configs[3] = replace(three.configs[3], data_dir=tmp_path / "mount point")
    await operator.carries_out(advice, "start this member once with --members and --rejoin", member=3)
    await check_whole(three, jobs)


async def test_rejoin_on_too_many_members_is_taken_back(operator, three, jobs, caplog):
    await three.stop(2, 3)
    async with waiting_members(*(replace(three.configs[number], rejoin=True) for number in (2, 3))):
        await wait_until_waiting(caplog, 2, 3)
    for number in (2, 3):
        await operator.carries_out(caplog.text, "restart it on that data without --rejoin", member=number)
    await check_whole(three, jobs)


async def test_damaged_identity_is_repaired_with_rejoin_or_from_a_backup(
    operator, three, jobs, tmp_path, caplog
):
    values = {"FILE": tmp_path / "backup", "NEW_DIRECTORY": tmp_path / "new"}
    await operator.run(f"backup {values['FILE']}")
    await three.stop(3)
    (three.configs[3].data_dir / "IDENT").write_bytes(b"damage")
    advice = await exit_of(three.configs[3])
    await operator.carries_out(advice, "start once with --members and --rejoin, also", member=3)
    await check_whole(three, jobs)
    assert "all files were renamed" in caplog.text

    await three.stop(1, 2, 3)
    await operator.carries_out(advice, "a backup with `quorker restore FILE NEW_DIRECTORY`", values=values)
    await operator.starts(1, data_dir=values["NEW_DIRECTORY"], members={})
    await check_whole(three, jobs, (1,))


async def test_new_member_that_was_given_members_joins_instead(operator, three, jobs, tmp_path):
    fourth, fifth = (newcomer(three, number, tmp_path, rejoin_if_empty=True) for number in (4, 5))
    members = {**three.configs[1].members, 4: three.configs[4].listen}
    await three.stop(3)
    advice = await exit_of(replace(three.configs[3], members=members))
    assert "start it with its own or none" in advice
    await operator.starts(3, members={})
    await operator.carries_out(
        advice, "with --join and run `quorker member add`", member=5, options=f"{fifth} --wait 60"
    )
    advice = await exit_of(replace(three.configs[4], members=members))
    await operator.carries_out(
        advice,
        "with --join and an id that was never used, and run `quorker member add`",
        member=4,
        options=fourth,
    )
    await check_whole(three, jobs, (1, 2, 3, 4, 5))


async def test_jobs_that_an_old_copy_has_outvoted_are_saved_from_the_former_leader(
    operator, three, jobs, tmp_path
):
    """An older copy of a directory is started without --rejoin, and votes for a member that is
    behind (decision 5)."""
    await three.stop(3)
    shutil.copytree(
        three.configs[2].data_dir, tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock", "LOCK")
    )
    for _ in range(60):
        jobs += await enqueue(three[1])
    await three.stop(2)
    await three.stop(1)
    await operator.starts(2, data_dir=tmp_path / "copy")
    await three.start(3)
    await count_up(await three.wait_leader())
    await three.start(1)
    advice = await remedy_of(operator, "member 1 has committed entries that the leader")
    while 1 in three.running:
        await count_up(three[2])
    assert advice.partition(". ")[2] in str(await three.wait_failed(1))
    await three.stop(2, 3)
    values = {"FILE": tmp_path / "backup", "DIRECTORY": three.configs[1].data_dir}
    await operator.carries_out(advice, "`quorker backup FILE --data DIRECTORY`", values=values)
    await operator.run(f"restore {tmp_path}/backup {tmp_path}/new", connects=False)
    await operator.starts(1, data_dir=tmp_path / "new", members={})
    await check_whole(three, jobs, (1,))


async def test_copy_of_a_running_member_exits_and_is_restored_as_a_separate_cluster(
    operator, three, jobs, tmp_path
):
    await three.stop(3)
    copy = shutil.copytree(three.configs[3].data_dir, tmp_path / "the copy")
    await three.start(3)
    (address,) = free_addresses(1)
    advice = await exit_of(replace(three.configs[3], data_dir=copy, listen=address, members={}))
    await check_whole(three, jobs)
    identity = three[1].cluster_identity
    await three.stop(1, 2, 3)
    await operator.carries_out(
        advice,
        "run `quorker restore {} NEW_DIRECTORY --paused`, and start one member with `--data NEW_DIRECTORY`",
        member=1,
        values={"NEW_DIRECTORY": tmp_path / "staging"},
    )
    await check_whole(three, jobs, (1,))
    assert three[1].cluster_identity != identity


async def test_interrupted_restore_is_repeated(operator, three, jobs, tmp_path, monkeypatch):
    file, data = tmp_path / "backup", tmp_path / "new one"
    await operator.run(f"backup {file}")
    await three.stop(1, 2, 3)
    with monkeypatch.context() as keyboard:
        keyboard.setattr("quorker.cli.backups.open_input", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            restore(file, data)
    advice = await exit_of(replace(three.configs[1], data_dir=data, members={}))
    await operator.carries_out(advice, "repeat `quorker restore FILE {}` with", values={"FILE": file})
    await operator.starts(1, data_dir=data, members={})
    await check_whole(three, jobs, (1,))


async def test_member_whose_options_name_no_other_member_is_protected_by_join(operator, three, jobs, caplog):
    await three.stop(1)
    await operator.starts(1, members={}, rejoin_if_empty=True)
    await wait_until(lambda: "does not fully protect node 1" in caplog.text, "it warns")
    await three.stop(1)
    shutil.rmtree(three.configs[1].data_dir)
    await operator.carries_out(caplog.text, "start it with --join and the addresses of the others", member=1)
    await check_whole(three, jobs)
    assert caplog.text.count("does not fully protect") == 1
