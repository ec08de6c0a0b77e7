"""Finds out how many steps a request has, in a run without faults.

The run gets *probes*: faults that count steps like any other, but wait for more of them than a run
can have. A step belongs to the request that has begun last before it, because a fault counts from
the start of a request too. The request with the most steps stands for all.
"""

import sys
from bdb import Bdb
from bisect import bisect_right
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final
from unittest.mock import patch

from quorker_sim.cases.case import UsersCase
from quorker_sim.cases.faults import DURATION_MAX_NS, Fault, FaultKind, Step, Target
from quorker_sim.cases.fields import MANY
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.harness.step_log import Taken
from quorker_sim.world.kernel import ignore
from quorker_sim.world.units import MS, US

K = FaultKind
LEAD_NS: Final = 10 * US  # A cancellation begins this long before its call.
WITH_OWN_STEPS: Final = (K.FILE_ERROR, K.THREAD_PAUSE)  # A crash counts the steps of all other kinds.


@dataclass(frozen=True, slots=True)
class Aim:
    """Describes one step of a request. Its times count from the start of the request."""

    nth: int  # for a cancellation, the moment of the call
    until_ns: int  # A fault must wait until then.
    since_ns: int = 0  # A cancellation must begin then, so that it spares the earlier calls.


def with_probes(case: UsersCase, steps: Sequence[Step], kinds: Sequence[FaultKind] | None) -> UsersCase:
    """Return the case of a survey, for code with these steps and for the user's kinds of faults. It
    lasts longer than the seeds, so that the work which its last request leaves behind can end."""
    chaos_ns = min(case.chaos_ns * 3 // 2, DURATION_MAX_NS)
    if kinds is None:
        kinds = (K.THREAD_PAUSE, K.CLIENT_CANCEL) if Step.SWITCH_POINT in steps else ()
    counting = (K.CRASH, *(kind for kind in WITH_OWN_STEPS if kind in kinds))
    probes = [Fault(0, kind, MS, Target.ALL, step=Step.ANY, nth=MANY) for kind in counting]
    if K.CLIENT_CANCEL in kinds:
        clients = range(1, case.subject.clients + 1)
        probes += (Fault(0, K.CLIENT_CANCEL, chaos_ns, amount=MANY, client=each) for each in clients)
    return replace(case, chaos_ns=chaos_ns, plan=tuple(probes))


@contextmanager
def without_breakpoints() -> Generator[None]:
    """Keep the debugger out of a survey, because a user wants to stop in the run of a seed."""
    with patch.object(sys, "breakpointhook", ignore), patch.object(Bdb, "break_here", ignore):
        yield


class Survey:
    """Knows the steps of a finished run with probes, whose setup has ended at `origin_ns`."""

    def __init__(self, cluster: SimulatedCluster, origin_ns: int) -> None:
        assert cluster.evidence.surveyed is not None
        self.network = cluster.case.network
        self._steps = cluster.evidence.surveyed
        self._starts = [origin_ns + request.at_ns for request in cluster.case.subject.custom]
        self._calls = [(call.called_ns, call.returned_ns) for call in cluster.history]
        self._aims: dict[tuple[FaultKind, Step], list[Aim]] = {}

    def aims(self, fault: Fault) -> list[Aim]:
        """Return the steps of the longest request at which such a fault can strike."""
        key = (fault.kind, fault.step)
        if key not in self._aims:
            if fault.kind is K.CLIENT_CANCEL:
                calls = self._by_request(sorted(self._steps.log.moments.items()))
                found = [*map(_moments, calls.values())]
            else:
                requests = self._by_request(self._steps.counted_by(fault))
                found = [self._without_routine(start, steps) for start, steps in requests.items()]
            self._aims[key] = max(found, key=len, default=list[Aim]())
        return self._aims[key]

    def _by_request[T](self, timed: Iterable[tuple[int, T]]) -> dict[int, list[tuple[int, T]]]:
        """Group pairs by the start of the request before their time, from which it then counts."""
        groups: dict[int, list[tuple[int, T]]] = {}
        for at_ns, value in timed:
            if begun := bisect_right(self._starts, at_ns):
                start_ns = self._starts[begun - 1]
                groups.setdefault(start_ns, []).append((at_ns - start_ns, value))
        return groups

    def _without_routine(self, start_ns: int, steps: Sequence[tuple[int, Taken]]) -> list[Aim]:
        """Leave out the steps at the end that only repeat earlier ones while no call is open, as
        heartbeats and polls do."""
        aims = [Aim(nth, after_ns) for nth, (after_ns, _) in enumerate(steps, 1)]
        first_at = dict[Taken, int]()
        for nth, (_, taken) in enumerate(steps, 1):
            first_at.setdefault(taken, nth)
        last_new = max(first_at.values())
        while len(aims) > last_new and not self._has_open_call(start_ns + aims[-1].until_ns):
            aims.pop()
        return aims

    def _has_open_call(self, at_ns: int) -> bool:
        return any(called <= at_ns and (ended is None or at_ns <= ended) for called, ended in self._calls)


def _moments(calls: Sequence[tuple[int, int]]) -> list[Aim]:
    """Return the moments of calls, which are given with their starts and their numbers of moments.
    A call may begin sooner or later in another run, so each aim reaches halfway to the next."""
    starts = [0, *(at_ns for at_ns, _ in calls), 2 * calls[-1][0]]
    aims = list[Aim]()
    for before_ns, (at_ns, count), after_ns in zip(starts, calls, starts[2:], strict=False):
        since_ns = (before_ns + at_ns) // 2 - LEAD_NS
        until_ns = at_ns + min(at_ns, after_ns - at_ns) // 2 + LEAD_NS
        aims += (Aim(moment, until_ns, since_ns) for moment in range(1, count + 1))
    return aims
