"""Members are added, promoted, moved and removed while the cluster runs."""

import time
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import (
    EXIT_REMOVED,
    ConfigurationError,
    IdentityMismatch,
    MemberRemoved,
    NotApplied,
    Rejected,
)
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member.start import open_node
from tests.support.calls import count_up, read_counter
from tests.support.local_cluster import LocalCluster, local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]


@pytest.fixture
async def lone(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    """A cluster of one member without configured peers."""
    async with local_cluster(tmp_path, 1, start=False) as running:
        running.configs[1] = replace(running.configs[1], members={})
        await running.start(1)
        yield running


async def join(cluster: LocalCluster, number: int) -> str:
    """Start a new member that waits to be added; returns its address."""
    (address,) = free_addresses(1)
    first = cluster.configs[1]
    cluster.configs[number] = replace(
        first,
        data_dir=first.data_dir.with_name(f"n{number}"),
        node_id=number,
        listen=address,
        members={},
        join=(cluster.nodes[0].address,),
    )
    await cluster.start(number)
    return address


async def grow(cluster: LocalCluster, *numbers: int) -> None:
    """Add voting members."""
    for number in numbers:
        address = await join(cluster, number)
        await cluster.nodes[0].change_member(MemberChange(Action.ADD, number, address))
    await wait_votes(cluster, *numbers)


async def wait_votes(cluster: LocalCluster, *numbers: int) -> None:
    def vote() -> bool:
        return all({*numbers} <= {*node.replica.raft.conf_state.voters} for node in cluster.nodes)

    await wait_until(vote, f"{numbers} have a vote")


async def test_restart_with_a_different_list_of_configured_members_is_refused(lone: LocalCluster) -> None:
    """A member that ignored the setting would stay alone while the two others formed a second
    cluster, and its jobs would be stranded."""
    await count_up(lone[1], "counter")
    await lone.stop(1)
    addresses = dict(enumerate(free_addresses(3), 1))
    alone = lone.configs[1]
    with pytest.raises(ConfigurationError, match=r"has the members 1, but 1, 2, 3 were given: .*--join"):
        async with open_node(replace(alone, members=addresses, listen=addresses[1])):
            pass
    await lone.start(1)
    assert await read_counter(lone[1], "counter") == 1


async def test_one_member_grows_to_three_and_survives_the_loss_of_one(lone: LocalCluster) -> None:
    await count_up(lone[1])
    await grow(lone, 2, 3)
    await lone.wait_equal()
    assert await read_counter(lone[3]) == 1
    await lone.stop(1)
    await lone.wait_leader()
    await count_up(lone[2])
    assert await read_counter(lone[3], consistency="linearizable") == 2


async def test_members_restart_without_configured_addresses(lone: LocalCluster) -> None:
    await grow(lone, 2, 3)
    await count_up(lone[1])
    await lone.stop(1, 2, 3)
    lone.configs = {number: replace(config, join=()) for number, config in lone.configs.items()}
    await lone.start()
    await lone.wait_leader()
    assert await read_counter(lone[1], consistency="linearizable") == 1


async def test_new_member_logs_the_command_that_adds_it(
    lone: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    address = await join(lone, 2)
    wanted = f"node 2 is waiting to join: run `quorker member add 2={address} --address {lone[1].address}`"
    await wait_until(lambda: wanted in caplog.text, "node 2 says it")


async def test_member_added_with_stays_learner_does_not_vote_until_it_is_promoted(lone: LocalCluster) -> None:
    address = await join(lone, 2)
    await lone[1].change_member(MemberChange(Action.ADD, 2, address, stays_learner=True))
    await lone.wait_equal()
    status = await lone[1].status()
    assert (status.members, status.learners, status.awaiting_vote) == ((1,), (2,), ())
    assert status.addresses == ((1, lone[1].address), (2, address))
    await lone[2].change_member(MemberChange(Action.PROMOTE, 2))
    await wait_votes(lone, 2)


async def test_removed_member_stops_and_says_why(lone: LocalCluster) -> None:
    await grow(lone, 2, 3)
    await lone[1].change_member(MemberChange(Action.REMOVE, 3))
    failure = await lone.wait_failed(3)
    assert isinstance(failure, MemberRemoved)
    assert failure.exit_code == EXIT_REMOVED
    assert "node 3 was removed from this cluster" in str(failure)
    await lone.start(3)
    assert isinstance(await lone.wait_failed(3), MemberRemoved), "it cannot come back"
    with pytest.raises(Rejected, match="id_was_used") as refused:
        await lone[2].change_member(MemberChange(Action.ADD, 3, "127.0.0.1:1"))
    assert "such as 4" in refused.value.detail


async def test_removed_leader_transfers_its_leadership_first(lone: LocalCluster) -> None:
    await grow(lone, 2, 3)
    async with open_client([lone[1].address]) as client:  # the removed leader still answers this client
        await client.change_member(MemberChange(Action.REMOVE, 1))
    assert isinstance(await lone.wait_failed(1), MemberRemoved)
    leader = await lone.wait_leader()
    assert leader.replica.raft.conf_state.voters == (2, 3)
    with pytest.raises(Rejected, match="unknown_member"):
        await leader.change_member(MemberChange(Action.REMOVE, 1))


async def test_member_with_a_new_address_is_found(
    lone: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """Addresses in the log override those of the configuration."""
    await grow(lone, 2, 3)
    await lone.stop(3)
    former, (moved,) = lone.configs[3].listen, free_addresses(1)
    await lone[2].change_member(MemberChange(Action.UPDATE, 3, moved))
    told = {1: lone[1].address, 2: lone[2].address, 3: former}
    lone.configs[3] = replace(lone.configs[3], listen=moved, join=(), members=told)
    await lone.start(3)
    await lone.wait_equal()
    text = f"the cluster knows node 3 at {moved}, but this start was given {former}"
    await wait_until(lambda: text in caplog.text, "the contradiction is told")


async def test_member_on_an_unexpected_port_logs_a_warning(
    lone: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    address = await join(lone, 2)
    await lone[1].change_member(MemberChange(Action.ADD, 2, address, stays_learner=True))
    former, (moved,) = lone[1].address, free_addresses(1)
    await lone.stop(1)
    lone.configs[1] = replace(lone.configs[1], listen=moved)
    await lone.start(1)
    text = f"other members expect node 1 at {former}, but it listens on {moved}"
    await wait_until(lambda: text in caplog.text, "it says so")
    await lone[1].change_member(MemberChange(Action.UPDATE, 1, moved))
    await lone.wait_equal()


async def test_member_with_a_new_directory_cannot_use_the_node_id_of_an_existing_member(
    lone: LocalCluster, tmp_path: Path
) -> None:
    await grow(lone, 2)
    lone.configs[2] = replace(lone.configs[2], data_dir=tmp_path / "other", listen="127.0.0.1:0")
    await lone.start(2)
    failure = await lone.wait_failed(2)
    assert isinstance(failure, IdentityMismatch)
    assert "two members share one id" in str(failure)


async def test_members_cannot_be_changed_without_a_majority(lone: LocalCluster) -> None:
    await grow(lone, 2)
    await lone.stop(2)
    with pytest.raises(NotApplied, match="majority"):
        await lone[1].change_member(MemberChange(Action.ADD, 3, "127.0.0.1:1"), timeout=1)


async def test_change_fails_cleanly_at_a_follower_that_finds_the_leader_after_the_timeout(
    lone: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def freeze() -> None:
        time.sleep(0.02)  # noqa: ASYNC251  # The whole process stands still.

    await grow(lone, 2)
    follower = next(node for node in lone.nodes if not node.is_leader)
    monkeypatch.setattr(follower.membership, "_wait_leader", freeze)
    with pytest.raises(NotApplied):
        await follower.change_member(MemberChange(Action.ADD, 3, "127.0.0.1:1"), timeout=0.01)
