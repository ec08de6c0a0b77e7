"""Keeps the end of one fault from ending another fault of the same kind on the same process."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container
from functools import partial
from typing import Final

from quorker_sim.cases.case import Case, FaultKind
from quorker_sim.cases.deployments.faults import OF_RATES
from quorker_sim.cases.doubts import OF_SWITCHES

K = FaultKind
ON_REAL_STACK: Final = OF_SWITCHES | {
    K.CRASH,
    K.SILENT_CRASH,
    K.CLIENT_CRASH,
    K.POWER_CUT,
    K.THROTTLE,
    K.SLOW_PAIR,
}


class Overlaps:
    """Holds back the ends of overlapping faults until the last of them is over.

    This applies to a deployment, and to a `Simulation`, whose seeds draw faults beside the user's.
    Other cases keep the execution that they were saved with, and `doubts_of` reports an overlap.
    """

    def __init__(self, case: Case) -> None:
        self._kinds: Container[FaultKind] = ()
        if case.simulation:
            self._kinds = ON_REAL_STACK if case.real else OF_SWITCHES
        if case.deployment:
            self._kinds = ON_REAL_STACK | {*OF_RATES}
        self._open = Counter[object]()
        self._held: dict[object, list[Callable[[], None]]] = {}

    def begin(self, kind: FaultKind, target: object, end: Callable[[], None]) -> Callable[[], None]:
        """Count a fault that `end` undoes, and return what to call when its time is over."""
        if kind not in self._kinds:
            return end
        self._open[kind, target] += 1
        return partial(self._end, (kind, target), end)

    def _end(self, key: object, end: Callable[[], None]) -> None:
        self._open[key] -= 1
        self._held.setdefault(key, []).append(end)
        if not self._open[key]:
            for held in self._held.pop(key):
                held()
