"""Keeps the end of one fault from ending another fault of the same kind on the same process."""

from collections import Counter
from collections.abc import Callable, Container
from functools import partial

from quorker_sim.cases.faults import FaultKind


class Overlaps:
    """Holds back the ends of overlapping faults until the last of them is over.

    This applies to a deployment, and to a `Simulation`, whose seeds draw faults beside the user's.
    Other cases keep the execution that they were saved with, and `doubts_of` reports an overlap.
    """

    def __init__(self, kinds: Container[FaultKind]) -> None:
        self._kinds = kinds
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
