"""Copies of data directories never stop the original members, and members that have only moved are
not taken for copies. test_member_advice.py follows the advice with which a copy exits."""

import shutil
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from quorker.members.loopback_addresses import free_addresses
from quorker_core.disk.identity import Identity
from quorker_core.errors import IdentityMismatch
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member import start
from quorker_transport.member.copied_directory import RefusedStarts
from quorker_transport.member.identity import announced
from tests.support.calls import count_up
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio


async def copy_all(cluster, copies):
    """Give `copies` snapshots of the directories of the running members."""
    await wait_until(lambda: len(announced(b"", cluster[1].replica.store)) == 3, "all are announced")
    await cluster.wait_equal()
    for number, config in copies.configs.items():
        ignored = shutil.ignore_patterns("*.sock", "*.tmp")
        shutil.copytree(cluster.configs[number].data_dir, config.data_dir, ignore=ignored)


async def move(cluster, number, address):
    await (await cluster.wait_leader()).change_member(MemberChange(Action.UPDATE, number, address))
    await wait_until(
        lambda: all(each.membership.address_of(number) == address for each in cluster.nodes), "known"
    )


@pytest.fixture
async def copies(tmp_path):
    async with local_cluster(tmp_path / "copies", start=False) as stopped:
        yield stopped


async def test_copies_that_would_dial_the_original_members_exit_unchanged(cluster, copies):
    await move(cluster, 3, cluster[3].address)
    await copy_all(cluster, copies)
    for config in copies.configs.values():
        before = (config.data_dir / "STATE.0").read_bytes()
        with pytest.raises(IdentityMismatch, match=f"still runs at {cluster[config.node_id].address}"):
            async with start.open_node(config):
                pass
        assert (config.data_dir / "STATE.0").read_bytes() == before


@pytest.mark.slow
async def test_copies_that_do_not_check_themselves_stop_no_member(cluster, copies, monkeypatch, caplog):
    """Copies of an older version behave like this."""
    caplog.set_level("INFO")
    await move(cluster, 3, cluster[3].address)
    await copy_all(cluster, copies)
    monkeypatch.setattr(start, "check_original", AsyncMock())
    with monkeypatch.context() as process:
        process.setattr(start, "this_machine", lambda: Mock(instance=b"the copy"))
        await copies.start()
    await wait_until(lambda: "another process is still connected as node 2" in caplog.text, "a copy dials")
    for number in (1, 2, 3):
        await cluster.restart(number)
        await count_up(cluster[number])
    await cluster.wait_equal()
    assert cluster.running == [1, 2, 3]
    for number in (1, 2, 3):  # By now, the originals have at least the incarnations of their copies.
        assert isinstance(await copies.wait_failed(number), IdentityMismatch)


@pytest.mark.slow
async def test_copies_that_keep_to_their_own_addresses_run_with_a_warning(cluster, copies, caplog):
    await copy_all(cluster, copies)
    await copies.start()
    assert caplog.text.count("Both clusters will issue the same job ids") == 3
    for each in (copies, cluster):
        await count_up(await each.wait_leader())


@pytest.mark.slow
async def test_members_start_although_all_their_given_addresses_are_out_of_date(cluster, caplog):
    for number, address in enumerate(free_addresses(3), 1):
        await cluster.stop(number)
        await move(cluster, number, address)
        cluster.configs[number] = replace(cluster.configs[number], listen=address)
        await cluster.start(number)
        await count_up(cluster[number])
    await cluster.restart(1)
    await count_up(cluster[1])
    assert "node 1 ignores the given members" in caplog.text


async def test_refused_incarnation_is_shown_until_a_member_admits_it(tmp_path):
    def started(incarnation, rejoins=False):
        return RefusedStarts(tmp_path, Identity(b"c" * 16, 1, b"d" * 16, incarnation), rejoins=rejoins)

    started(2).on_refused()
    assert [started(3).incarnation, started(4).incarnation] == [2, 2]
    assert started(5, rejoins=True).incarnation == 5
    assert started(6).incarnation == 6, "a start that has not renewed the file ends its effect"
    started(7).on_refused()
    started(8).on_admitted()
    assert started(9).incarnation == 9
