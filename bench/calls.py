"""Runs jobs, and counts the calls of Python and C functions meanwhile."""

import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from types import FrameType
from typing import Any, Final

import trio

from quorker.tasks import Task

CALLS: Final = ("call", "c_call")  # events of `sys.setprofile`
AddTask = Task[[int, int], int]

Counter = Callable[[FrameType, str, Any], None]
"""A function for `sys.setprofile`."""


@contextmanager
def counted(by: Counter) -> Generator[None]:
    """Pass all profiling events of this thread to `by` during the block."""
    sys.setprofile(by)
    try:
        yield
    finally:
        sys.setprofile(None)


async def run_jobs(task: AddTask, jobs: int, together: int) -> None:
    """Run `jobs` from start to end, `together` at a time."""

    async def run_some() -> None:
        for at in range(jobs // together):
            await (await task.aenqueue(at, 1)).aresult()

    async with trio.open_nursery() as nursery:
        for _ in range(together):
            nursery.start_soon(run_some)
