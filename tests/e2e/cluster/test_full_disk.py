"""A real member on a file system that fills up repeatedly. Mounting one needs root."""

import errno
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from quorker_core.errors import OutOfSpace
from quorker_core.jobs.commands.catalogue import CompleteJob, DeleteJob, JobGrant, SetRangeInHash
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.session_driver import JobReceiver
from quorker_transport.member.node import Node
from tests.support.calls import enqueue, ignore_cancel, receive
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio

SIZE: Final = 32 << 20
ARGS: Final = bytes(100_000)
ROUNDS: Final = 3
ROOM: Final = 8 << 20  # free space beside the filler file
SLOTS: Final = 5
SMALL: Final[dict[str, Any]] = {
    "segment_bytes": 1 << 20,
    "reserve_bytes": 2 << 20,
    "low_bytes": 4 << 20,
    # No snapshot frees space, so the disk stays full until the test frees it.
    "snapshot_after_bytes": 1 << 30,
}


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    root = tmp_path / "disk"
    root.mkdir()
    try:
        mount = ["mount", "-t", "tmpfs", "-o", f"size={SIZE}", "tmpfs", str(root)]
        mounted = subprocess.run(mount, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        pytest.skip("there is no mount command")
    if mounted.returncode:
        pytest.skip(f"no file system can be mounted here: {mounted.stderr.strip()}")
    try:
        yield root
    finally:
        subprocess.run(["umount", str(root)], check=True)


def fill(root: Path, size: int) -> Path:
    path = root / "ballast"
    with path.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, size)
    return path


async def fill_with_jobs(node: Node) -> list[str]:
    """Enqueue jobs until the member refuses them."""
    made: list[str] = []
    while True:
        try:
            made += await enqueue(node, args=ARGS, timeout=2.0)
        except OutOfSpace:
            return made


async def end(node: Node, grant: JobGrant) -> None:
    await node.submit(CompleteJob(grant.job_id, grant.token, b"done"))


def states(node: Node, jobs: list[str]) -> list[str]:
    return [node.replica.store.jobs[job].state for job in jobs]


async def one_round(
    root: Path, node: Node, worker: JobReceiver, ended: list[str], deleted: list[str]
) -> None:
    """Fill the disk, complete and delete jobs anyway, then free the disk and enqueue again."""
    ballast = fill(root, free_of(root) - ROOM)
    made = await fill_with_jobs(node)
    assert len(made) * len(ARGS) > SMALL["low_bytes"] // 2
    for grant in await receive(worker, SLOTS):
        await end(node, grant)
        ended.append(grant.job_id)
    for job in made[-3:]:
        assert await node.submit(DeleteJob(job))
        deleted.append(job)
    with pytest.raises(OutOfSpace, match=r"the disk of node 1 \(the leader\) is nearly full"):
        await enqueue(node, timeout=1.0)
    ballast.unlink()
    await enqueue(node)


@pytest.mark.slow
async def test_member_with_a_full_disk_refuses_new_jobs_finishes_running_jobs_and_recovers(
    small_disk: Path,
) -> None:
    ended: list[str] = []
    deleted: list[str] = []
    async with local_cluster(small_disk, 1, **SMALL) as cluster:
        await cluster.elect(1)
        node = cluster[1]
        async with node.worker(("default",), SLOTS, ignore_cancel) as worker:
            for _ in range(ROUNDS):
                await one_round(small_disk, node, worker, ended, deleted)
        await cluster.stop(1)
        await cluster.start(1)
        await cluster.elect(1)
        assert len(ended) >= SLOTS * ROUNDS
        assert set(states(cluster[1], ended)) == {"Succeeded"}
        assert set(states(cluster[1], deleted)) == {"Deleted"}


@pytest.mark.slow
async def test_snapshot_on_a_nearly_full_disk_uses_the_reserved_space_and_shortens_the_log(
    small_disk: Path,
) -> None:
    """Many small changes fill the log, and a snapshot makes it shorter."""
    settings: dict[str, Any] = {**SMALL, "snapshot_after_bytes": 8 << 20}
    async with local_cluster(small_disk, 1, **settings) as cluster:
        await cluster.elect(1)
        node = cluster[1]
        fill(small_disk, free_of(small_disk) - ROOM)
        for number in range(200):
            await node.submit(SetRangeInHash("key", (("field", f"{number:0>100000}"),)))
        assert node.replica.store_index > 200


def free_of(root: Path) -> int:
    found = os.statvfs(root)
    return found.f_bavail * found.f_frsize


@pytest.mark.slow
async def test_leader_hands_over_if_only_its_disk_is_full(tmp_path: Path, small_disk: Path) -> None:
    """The leader's clients continue to enqueue without an error."""
    others = tmp_path / "members"
    others.mkdir()
    (small_disk / "n1").mkdir(mode=0o700)
    (others / "n1").symlink_to(small_disk / "n1")
    async with local_cluster(others, **SMALL) as cluster:
        await cluster.elect(1)
        fill(small_disk, free_of(small_disk) - (SMALL["low_bytes"] // 2))
        await enqueue(cluster[1], timeout=30.0)
        await wait_until(lambda: not cluster[1].replica.is_leader, "another member leads")
        await enqueue(cluster[1])


@pytest.mark.parametrize("code", [errno.EOPNOTSUPP, errno.EINVAL])
@pytest.mark.linux
async def test_reserve_file_is_written_in_full_if_the_file_system_cannot_preallocate(
    tmp_path, monkeypatch, code
):
    def unsupported(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "posix_fallocate", unsupported)
    async with local_cluster(tmp_path, 1, **SMALL) as cluster:
        await enqueue(await cluster.wait_leader())
    assert (tmp_path / "n1/RESERVE").stat().st_size == SMALL["reserve_bytes"]
