"""Processes that share a data directory lose no acknowledged job when the member is killed."""

import re
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker.demo.story import wait_settled
from quorker_jepsen_like.enqueues import read_jobs
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import read_lock

PROCESS = Path(__file__).with_name("sharing_process.py")
PATIENCE = 120
BETWEEN_KILLS = 20


class Sharer:
    """A process that enqueues; `acknowledged` are the ids of its jobs."""

    def __init__(self, process: trio.Process) -> None:
        self.process = process
        self.acknowledged: list[str] = []

    async def read(self) -> None:
        assert self.process.stdout is not None
        rest = b""
        async for data in self.process.stdout:
            *lines, rest = (rest + data).split(b"\n")
            self.acknowledged += [line.decode() for line in lines]

    def has_acknowledged(self, count: int) -> bool:
        return len(self.acknowledged) >= count

    @property
    def is_alive(self) -> bool:
        return self.process.poll() is None


@asynccontextmanager
async def sharers(directory: Path, count: int) -> AsyncGenerator[list[Sharer]]:
    started: list[Sharer] = []
    async with trio.open_nursery() as nursery:
        try:
            for _ in range(count):
                command = [sys.executable, str(PROCESS), str(directory)]
                process = await trio.lowlevel.open_process(
                    command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
                )
                started.append(Sharer(process))
                nursery.start_soon(started[-1].read)
            yield started
        finally:
            for sharer in filter(lambda each: each.is_alive, started):
                sharer.process.kill()


def member_pid(directory: Path) -> int:
    found = re.match(r"process (\d+) ", read_lock(str(directory))[0])
    assert found is not None
    return int(found[1])


@pytest.mark.slow
@pytest.mark.trio
async def test_another_process_takes_over_a_killed_member_and_no_job_is_lost(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    with trio.fail_after(PATIENCE):
        async with sharers(directory, 4) as processes:
            for _ in range(3):
                await everybody_enqueues(processes)
                (member,) = [each for each in processes if each.process.pid == member_pid(directory)]
                member.process.kill()
                await member.process.wait()
            await everybody_enqueues(processes)
            (last,) = [sharer for sharer in processes if sharer.is_alive]
            assert member_pid(directory) == last.process.pid
            assert last.process.stdin is not None
            await last.process.stdin.send_all(b"stop\n")
            async with open_client([f"unix:{directory}"], name="judge") as connection:
                await wait_settled(connection)
                records = await read_jobs(connection)
            await last.process.stdin.aclose()
            assert await last.process.wait() == 0
    acknowledged = [job_id for sharer in processes for job_id in sharer.acknowledged]
    assert len(set(acknowledged)) == len(acknowledged) >= 4 * BETWEEN_KILLS
    assert {records[job_id]["state"] for job_id in acknowledged} == {"Succeeded"}


async def everybody_enqueues(processes: list[Sharer]) -> None:
    """Wait until each running process has more acknowledged jobs. A failed call would end it."""
    for sharer in [sharer for sharer in processes if sharer.is_alive]:
        wanted = len(sharer.acknowledged) + BETWEEN_KILLS
        await wait_until(partial(sharer.has_acknowledged, wanted), "each process enqueues", PATIENCE)
