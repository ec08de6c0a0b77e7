"""Gives programs and their libraries the clocks of their host."""

import time
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from quorker.isolation import dates
from quorker.isolation.stored_clocks import redirecting
from quorker_sim.programs.processes.process import count_call, current, here
from quorker_sim.programs.time.standstill import LOOKS


def _read(is_wall: bool, _: str) -> int:
    count_call(LOOKS)
    return here().time_ns() if is_wall else here().machine.monotonic_ns()


def _sleep(_: object, seconds: float) -> None:
    time.sleep(seconds)  # During a run, this name has the simulated function.


OF_TIME: Final = dates.of_time(_read)
_OF_STORED: Final = dates.of_stored(_read, _sleep, lambda: here().uuids)


def _instead_of_stored(name: str, _: str) -> dates.Replacement | None:
    return None if current() is None else _OF_STORED[name]


@contextmanager
def simulated_dates() -> Generator[None]:
    """Let `datetime`, `uuid` and stored functions of `time` follow the hosts during the block."""
    with dates.simulated_dates(_read, current), redirecting(_instead_of_stored):
        yield
