"""Gives programs and their libraries the clocks of their host."""

from __future__ import annotations

from functools import partial
from typing import Final

from quorker.isolation import dates
from quorker_sim.programs.processes.process import count_call, current, here
from quorker_sim.programs.time.standstill import LOOKS


def _read(is_wall: bool, _: str) -> int:
    count_call(LOOKS)
    return here().time_ns() if is_wall else here().machine.monotonic_ns()


OF_TIME: Final = dates.of_time(_read)
simulated_dates: Final = partial(dates.simulated_dates, _read, current)
