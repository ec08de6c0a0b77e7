"""Converts the times of a scenario to real time."""

import math
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import trio

from quorker_core.timing import TIMINGS
from quorker_jepsen_like.real.knobs import jobs_of, written_election_ms
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.world.units import MS

CHAOS_SECONDS_MAX: Final = 10.0
TIMING: Final = TIMINGS["fast"]
LEASE_SECONDS: Final = TIMING.session_ttl_ms / 1000


@dataclass(frozen=True, slots=True)
class TimeScale:
    """Converts the times of a case to real seconds, multiplying them by `stretch`."""

    stretch: float

    def seconds(self, ns: int) -> float:
        return ns * self.stretch / 1e9

    def ms(self, ms: int) -> int:
        return math.ceil(ms * self.stretch)


def pace_of(case: Case[Members], chaos_seconds_max: float | None = None) -> TimeScale:
    """Return the time scale at which a real run lasts as many election timeouts as the simulated
    one, but at most `CHAOS_SECONDS_MAX`. If a fault outlasts a lease in the simulator, the scale
    lets it outlast a real lease too. `chaos_seconds_max` limits every run."""
    stretch = TIMING.election_ms / written_election_ms(case)
    if lease_stretch := stretch_for_leases(case):
        stretch = max(stretch, lease_stretch)
    elif chaos_seconds_max is None:
        chaos_seconds_max = CHAOS_SECONDS_MAX
    return TimeScale(min(stretch, (chaos_seconds_max or math.inf) * 1e9 / case.chaos_ns))


def stretch_for_leases(case: Case[Members]) -> float:
    """Return the scale at which the case's leases last as long as real ones, or 0 if none of its
    faults outlasts a lease. A lease counts from its last renewal, so it ends during a fault of its
    own length."""
    jobs = jobs_of(case)
    if jobs is None or all(fault.for_ns < jobs.ttl_ms * MS for fault in case.plan):
        return 0
    return TIMING.session_ttl_ms / jobs.ttl_ms


class Stopwatch:
    """Tells when the operations and faults of a scenario are due.

    A simulated process starts at once, but a real one needs seconds on a busy machine. The
    stopwatch is held meanwhile, so that the next faults hit running processes under load.
    """

    def __init__(self) -> None:
        self._holders = 0
        self._held_at = self._behind = 0.0
        self._released = trio.Event()

    def now(self) -> float:
        """Return trio's time, minus the time for which the stopwatch was held."""
        return (self._held_at if self._holders else trio.current_time()) - self._behind

    @contextmanager
    def held(self) -> Generator[None]:
        if not self._holders:
            self._held_at = trio.current_time()
            self._released = trio.Event()
        self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1
            if not self._holders:
                self._behind += trio.current_time() - self._held_at
                self._released.set()

    async def sleep_until(self, moment: float) -> None:
        await trio.lowlevel.checkpoint()
        while (left := moment - self.now()) > 0:
            if self._holders:
                await self._released.wait()
            else:
                await trio.sleep(left)
