"""Splits long work on the event loop into short turns, so that a member keeps answering."""

from __future__ import annotations

from collections.abc import Generator
from time import perf_counter
from typing import Final, TypeAlias, TypeVar, cast

import trio

T = TypeVar("T")
Work: TypeAlias = Generator[None, None, T]
"""Work is a generator that yields wherever other tasks may run, and returns its result."""

TURN_SECONDS: Final = 0.005


async def run_in_turns(work: Work[T]) -> T:
    """Return the result of `work`, and let other tasks run after every `TURN_SECONDS`."""
    began = perf_counter()
    try:
        while True:
            next(work)
            if perf_counter() - began >= TURN_SECONDS:
                await trio.lowlevel.checkpoint()
                began = perf_counter()
    except StopIteration as end:
        return cast("T", end.value)
