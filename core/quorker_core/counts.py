"""Defines counters and histograms of members and workers. Only the exporters of metrics read
them."""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

LABELS_MAX: Final = 200
OTHER: Final = "_other"

FAST: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
"""These bucket bounds, in seconds, suit the delays of a disk or an event loop."""
SLOW: Final = (0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 30.0, 60.0, 300.0, 600.0, 1800.0, 3600.0)
"""These bucket bounds, in seconds, suit the time that a job waits or runs."""


class Histogram:
    """Counts values in buckets. `counts` has one bucket for each bound, and a last one for larger
    values."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def add(self, value: float, times: int = 1) -> None:
        self.counts[bisect_left(self.bounds, value)] += times
        self.total += value * times


class Labels(dict[str, str]):
    """Limits how many values a metric label has. `labels[name]` returns the name, or `OTHER` for a
    new name once there are too many."""

    def __missing__(self, name: str) -> str:
        if len(self) >= LABELS_MAX:
            return OTHER
        self[name] = name
        return name


class Histograms(dict[str, Histogram]):
    """Keeps a histogram for each value of a label. `histograms[name]` creates it, or returns the
    histogram of `OTHER` once there are too many."""

    def __init__(self, bounds: Sequence[float]) -> None:
        super().__init__()
        self._bounds = bounds

    def __missing__(self, name: str) -> Histogram:
        if len(self) >= LABELS_MAX and name != OTHER:
            return self[OTHER]
        made = self[name] = Histogram(self._bounds)
        return made
