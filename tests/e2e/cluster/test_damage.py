"""Real members with damaged, empty and outdated directories vote again without losing data."""

import shutil
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker.cli import main
from quorker_core.errors import EXIT_CORRUPT, ConfigurationError, CorruptionError, IdentityMismatch
from quorker_core.raft.effects import Role
from quorker_core.raft.messages import DataLoss
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.identity import announced
from quorker_transport.member.start import open_node
from quorker_transport.network.address_book import AddressBook
from tests.support.calls import enqueue
from tests.support.local_cluster import LocalCluster, local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]

SETTINGS: dict[str, Any] = {"segment_bytes": 1 << 16, "snapshot_after_entries": 20, "keep_entries": 5}


class Damaged:
    """A cluster of three with jobs, some in snapshots, and ways to damage the disk of a stopped
    member."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.jobs: list[str] = []

    async def fill(self) -> None:
        await self.cluster.elect(1)
        for _ in range(70):
            self.jobs += await enqueue(self.cluster[1], args=bytes(4_000))
        await self.cluster.wait_equal()
        await wait_until(
            lambda: all(node.replica.raft.first_index > 10 for node in self.cluster.nodes), "logs are trimmed"
        )
        await self.cluster.wait_compacted()

    def directory(self, number: int) -> Path:
        return self.cluster.configs[number].data_dir

    def files(self, number: int, pattern: str) -> list[Path]:
        return sorted(self.directory(number).glob(pattern))

    def flip(self, path: Path, offset: int) -> bytes:
        """Flip one bit; returns the changed contents."""
        content = bytearray(path.read_bytes())
        content[offset] ^= 4
        path.write_bytes(content)
        return bytes(content)

    def kept_aside(self, number: int, contents: Sequence[bytes]) -> bool:
        there = [path.read_bytes() for path in self.files(number, "*/*.damaged-*")]
        return all(content in there for content in contents)

    async def wait_voter(self, number: int) -> None:
        node = self.cluster[number]
        await wait_until(lambda: not node.status_now().rejoining, f"node {number} has its say again")
        assert node.replica.raft.hard_state.forgotten is DataLoss.NOTHING

    async def check(self, number: int) -> None:
        """The member votes again: together with one other it has all jobs and accepts new ones."""
        await self.wait_voter(number)
        await self.cluster.wait_equal()
        other = next(each for each in (3, 2, 1) if each != number)
        await self.cluster.stop(next(each for each in (1, 2, 3) if each not in (number, other)))
        self.jobs += await enqueue(self.cluster[other])
        await self.cluster.wait_equal()
        assert set(self.jobs) <= set(self.cluster[number].replica.store.jobs)


@pytest.fixture
async def damaged(tmp_path: Path) -> AsyncIterator[Damaged]:
    async with local_cluster(tmp_path, **SETTINGS) as cluster:
        damaged = Damaged(cluster)
        await damaged.fill()
        yield damaged


async def test_member_with_a_flipped_bit_in_its_log_recovers_and_votes(damaged: Damaged) -> None:
    await damaged.cluster.stop(3)
    contents = [damaged.flip(damaged.files(3, "wal/*.wal")[-1], 2_000)]
    await damaged.cluster.start(3)
    assert damaged.kept_aside(3, contents)
    await damaged.check(3)


async def test_leader_with_a_damaged_log_recovers_and_votes(damaged: Damaged) -> None:
    await damaged.cluster.stop(1)
    contents = [damaged.flip(path, 500) for path in damaged.files(1, "wal/*.wal")]
    damaged.cluster.configs[1] = replace(damaged.cluster.configs[1], members={})  # It remembers them.
    await damaged.cluster.start(1)
    assert damaged.kept_aside(1, contents)
    await damaged.check(1)


async def test_damaged_snapshot_falls_back_to_the_previous_one(damaged: Damaged) -> None:
    await damaged.cluster.stop(3)
    damaged.flip(damaged.files(3, "snap/*.snap")[-1], 5_000)
    await damaged.cluster.start(3)
    assert not damaged.files(3, "*/*.damaged-*")
    await damaged.check(3)


async def test_member_with_two_damaged_snapshots_recovers_and_votes(damaged: Damaged) -> None:
    await damaged.cluster.stop(3)
    contents = [damaged.flip(path, 5_000) for path in damaged.files(3, "snap/*.snap")]
    assert len(contents) in (2, 3)  # The member keeps a third snapshot if it stops before it compacts.
    await damaged.cluster.start(3)
    assert damaged.kept_aside(3, contents)
    await damaged.check(3)


async def test_member_with_damaged_log_and_snapshots_recovers_and_votes(damaged: Damaged) -> None:
    await damaged.cluster.stop(3)
    contents = [
        damaged.flip(path, 700) for path in damaged.files(3, "*/*.snap") + damaged.files(3, "*/*.wal")
    ]
    await damaged.cluster.start(3)
    assert damaged.kept_aside(3, contents)
    await damaged.check(3)


async def test_damaged_member_does_not_vote_while_another_member_is_down(damaged: Damaged) -> None:
    """The damaged member needs both other members, even after a restart."""
    cluster = damaged.cluster
    await cluster.stop(2, 3)
    damaged.flip(damaged.files(3, "wal/*.wal")[-1], 2_000)
    await cluster.start(3)
    for _ in range(2):
        assert cluster[3].status_now().rejoining == "entries"
        raft = cluster[3].replica.raft
        votes = raft.voted_for
        raft.campaign()
        cluster[3].driver.wake()
        await wait_until(lambda: cluster[1].replica.raft.role is not Role.LEADER, "node 1 gives up leading")
        await wait_until(lambda: cluster[1].replica.raft.role is Role.PRE_CANDIDATE, "node 1 asks for votes")
        assert (raft.role, raft.voted_for) == (Role.FOLLOWER, votes)
        await cluster.restart(3)
    await cluster.start(2)
    await damaged.wait_voter(3)
    await cluster.wait_equal()


async def test_empty_directory_is_refused_until_an_operator_accepts_it(damaged: Damaged) -> None:
    cluster = damaged.cluster
    await cluster.stop(3)
    shutil.rmtree(damaged.directory(3))
    await cluster.start(3)
    refused = await cluster.wait_failed(3)
    assert isinstance(refused, IdentityMismatch)
    cluster.configs[3] = replace(cluster.configs[3], rejoin=True)
    shutil.rmtree(damaged.directory(3))
    await cluster.start(3)
    assert cluster[3].status_now().rejoining == "promises"
    await damaged.check(3)
    cluster.configs[3] = replace(cluster.configs[3], rejoin=False)
    await cluster.restart(3)
    await cluster.wait_leader()
    await cluster.wait_equal()


async def test_member_with_an_empty_directory_accepts_the_first_snapshot(tmp_path: Path) -> None:
    """The others then send it the empty snapshot of index 0. It was read as a
    truncated one, and the member ended."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        jobs = await enqueue(cluster[1])
        await cluster.stop(3)
        shutil.rmtree(cluster.configs[3].data_dir)
        cluster.configs[3] = replace(cluster.configs[3], rejoin=True)
        await cluster.start(3)
        await wait_until(lambda: not cluster[3].status_now().rejoining, "node 3 has its say again")
        await cluster.wait_equal()
        assert set(jobs) <= set(cluster[3].replica.store.jobs)


async def test_empty_directory_is_refused_after_all_members_stopped(tmp_path: Path) -> None:
    """Only the replicated log says which directory a member had. The first members to start had
    applied nothing yet and believed the empty directory; its vote elected a leader that lacked the
    last acknowledged jobs. Log entries that are not known to be committed are reason enough to
    refuse it."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(2)
        await wait_until(
            lambda: all(len(announced(b"", node.replica.store)) == 3 for node in cluster.nodes),
            "all have announced themselves",
        )
        await cluster.wait_equal()
        await cluster.stop(1)
        jobs = await enqueue(cluster[2])
        for number in (2, 3):
            await cluster.stop(number)
        shutil.rmtree(cluster.configs[3].data_dir)
        for number in (1, 3):
            await cluster.start(number)
        assert isinstance(await cluster.wait_failed(3), IdentityMismatch)
        await cluster.start(2)
        await cluster.wait_leader()
        await wait_until(lambda: set(jobs) <= set(cluster[1].replica.store.jobs), "node 1 has the jobs")


async def test_outdated_directory_is_refused_until_an_operator_accepts_it(
    damaged: Damaged, tmp_path: Path
) -> None:
    cluster = damaged.cluster
    await cluster.stop(3)
    shutil.copytree(damaged.directory(3), tmp_path / "image")
    for _ in range(2):
        await cluster.start(3)
        await wait_until(lambda: bool(cluster[3].session_id), "node 3 has a session")
        damaged.jobs += await enqueue(cluster[3], args=bytes(4_000))
        await cluster.stop(3)
    shutil.rmtree(damaged.directory(3))
    shutil.copytree(tmp_path / "image", damaged.directory(3))
    for _ in range(4):  # A supervisor restarts it more often than it has run since the copy.
        await cluster.start(3)
        assert isinstance(await cluster.wait_failed(3), IdentityMismatch)
    cluster.configs[3] = replace(cluster.configs[3], rejoin=True)
    await cluster.start(3)
    assert cluster[3].status_now().rejoining == "promises"
    await damaged.check(3)


async def test_log_names_the_member_whose_directory_was_replaced_by_an_older_copy(
    damaged: Damaged, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A copy of a running member's directory has the same incarnation as the original."""
    cluster = damaged.cluster
    shutil.copytree(damaged.directory(3), tmp_path / "image", ignore=shutil.ignore_patterns("*.sock", "LOCK"))
    for _ in range(30):
        damaged.jobs += await enqueue(cluster[1], args=bytes(4_000))
    await cluster.wait_equal()
    await cluster.stop(3)
    shutil.rmtree(damaged.directory(3))
    shutil.copytree(tmp_path / "image", damaged.directory(3))
    await cluster.start(3)
    await wait_until(
        lambda: "log of node 3 went back from" in caplog.text, "the disk that went back is named"
    )
    await damaged.check(3)


async def test_damaged_single_member_refuses_to_start_and_changes_no_file(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, 1, **SETTINGS) as cluster:
        damaged = Damaged(cluster)
        await damaged.fill()
        await cluster.stop(1)
        content = damaged.flip(path := damaged.files(1, "wal/*.wal")[-1], 2_000)
        with pytest.raises(CorruptionError, match=r"n1/wal/.*\.wal is damaged at byte \d+") as caught:
            async with open_node(cluster.configs[1]):
                pass
        assert caught.value.exit_code == EXIT_CORRUPT
        assert path.read_bytes() == content
        assert not damaged.files(1, "*/*.damaged-*")


async def test_damaged_member_of_a_two_member_cluster_refuses_to_start(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, 2, **SETTINGS) as cluster:
        damaged = Damaged(cluster)
        await damaged.fill()
        await cluster.stop(2)
        damaged.flip(damaged.files(2, "wal/*.wal")[-1], 2_000)
        with pytest.raises(CorruptionError):
            async with open_node(cluster.configs[2]):
                pass
        cluster.configs[2] = replace(cluster.configs[2], rejoin=True)
        with pytest.raises(ConfigurationError, match="at least 3"):
            async with open_node(cluster.configs[2]):
                pass


async def test_damaged_member_refuses_to_start_if_its_cluster_has_shrunk_to_two(damaged: Damaged) -> None:
    """The options of the member still name all three."""
    cluster = damaged.cluster
    await cluster.stop(3)
    command = ["member", "remove", "3", "--address", cluster[1].address]
    assert await trio.to_thread.run_sync(main, command) == 0
    await wait_until(lambda: len(AddressBook(damaged.directory(2), {}).places) == 2, "member 2 knows of it")
    await cluster.stop(2)
    for path in damaged.files(2, "snap/*.snap"):
        damaged.flip(path, 5_000)
    with pytest.raises(CorruptionError):
        async with open_node(cluster.configs[2]):
            pass
    assert not damaged.files(2, "*/*.damaged-*")
