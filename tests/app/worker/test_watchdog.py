"""Sync functions stop at their timeout and with their lease even if their node is frozen."""

import os
import time
from collections.abc import AsyncGenerator
from pathlib import Path
from types import ModuleType

import pytest

from quorker import NO_RETRY, JobFailed
from quorker.members.local_members import LocalMembers
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.config import TIMINGS

pytestmark = [pytest.mark.slow, pytest.mark.trio]

TTL_SECONDS = TIMINGS["fast"].session_ttl_ms / 1000


class Beats:
    """The times that the task `beat` writes into a pipe."""

    def __init__(self, path: Path) -> None:
        os.mkfifo(path)
        self.path = str(path)
        self._pipe = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        self._read = b""

    @property
    def instants(self) -> list[float]:
        """Return the times of `time.monotonic()` that were written, except an incomplete last
        one."""
        return [float(line) for line in self._read.split(b"\n")[:-1]]

    def have_begun(self) -> bool:
        return bool(self._take())

    def have_lasted(self, seconds: float) -> bool:
        self._take()
        return self.instants[-1] - self.instants[0] > seconds

    def have_ended(self) -> bool:
        return self._take() == b""

    def _take(self) -> bytes | None:
        """Return the new bytes: None if there are none, and b"" if no process has the other end
        open."""
        try:
            news = os.read(self._pipe, 65536)
        except BlockingIOError:
            return None
        self._read += news
        return news

    def close(self) -> None:
        os.close(self._pipe)


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[LocalMembers]:
    """A member process that runs the tasks of `sync_functions`."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent))
    members = LocalMembers(tmp_path, 1, "sync_functions:app", options=("--workers", "2"))
    try:
        await members.start_all()
        yield members
    finally:
        await members.stop_all()


async def test_task_is_killed_at_its_timeout_while_the_node_is_frozen(
    node: LocalMembers, sync_functions: ModuleType, tmp_path: Path
) -> None:
    """An earlier job starts the worker process, because the start would count for the timeout."""
    beats = Beats(tmp_path / "beats")
    async with sync_functions.app.connect(node.addresses[1]):
        assert await (await sync_functions.beat.aenqueue(str(tmp_path / "none"))).aresult(timeout=30) == 1
        job = await sync_functions.beat.using(timeout=1, retry=NO_RETRY).aenqueue(beats.path)
        await wait_until(beats.have_begun, "the function runs")
        node[1].pause()
        await wait_until(beats.have_ended, "the function is stopped")
        node[1].resume()
        assert beats.instants[-1] - beats.instants[0] < 0.4 * TTL_SECONDS, "sooner than its lease was over"
        with pytest.raises(JobFailed, match=r"JobTimeout: .*beat was stopped after 1\.0 s, its timeout"):
            await job.aresult(timeout=30)
    beats.close()


async def test_task_is_killed_when_its_lease_ends_while_the_node_is_frozen(
    node: LocalMembers, sync_functions: ModuleType, tmp_path: Path
) -> None:
    beats = Beats(tmp_path / "beats")
    async with sync_functions.app.connect(node.addresses[1]):
        job = await sync_functions.beat.aenqueue(beats.path)
        await wait_until(beats.have_begun, "the function runs")
        await wait_until(lambda: beats.have_lasted(TTL_SECONDS), "it runs for longer than one lease lasts")
        node[1].pause()
        frozen_at = time.monotonic()
        await wait_until(beats.have_ended, "the function is stopped")
        assert beats.instants[-1] < frozen_at + TTL_SECONDS, "before anybody else could have its job"
        beats.close()
        node[1].resume()
        assert await job.aresult(timeout=30) == 1, "it runs again, and no attempt was spent"
