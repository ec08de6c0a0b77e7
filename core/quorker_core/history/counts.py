"""Counts the jobs of each state in memory and in the history together.

The database keeps a sum for each state, task and queue, so a count does not get slower with the
number of jobs. But a member can count only what it has. While its history has gaps or cannot be
read, `statistics` says how many jobs are `uncertain`.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from quorker_core.history.archive import Archive
from quorker_core.history.ranges import count_of, without
from quorker_core.jobs.history.table import HistoryState
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.lifecycle import FAILED, QUARANTINED
from quorker_core.packing import Decoded

QUERIES: Final = ("statistics", "state_count", "state_counts")
_STATE: Final = attrgetter("state")


class DiskCounts(NamedTuple):
    """Has the number of jobs of each state in the history up to the record number `last`. These
    numbers may be wrong by `uncertain` jobs."""

    states: Counter[str]
    uncertain: int = 0
    last: int = 0

    @classmethod
    def read(cls, archive: Archive, given_up: int, last: int) -> DiskCounts:
        """Count an archive that should have the records after `given_up` and up to `last`."""
        states = Counter[str]()
        for group in archive.database.groups():
            if group.state:  # Tombstones have no state.
                states[group.state] += group.jobs
        missing = without([(given_up + 1, last + 1)], archive.covered)
        # After a restart, the store has the jobs of these records until it has replayed its log.
        early = without(archive.covered, [(1, last + 1)])
        return cls(states, count_of(missing) + count_of(early), last)

    def added_to(self, answer: Decoded, name: str, args: Mapping[str, Decoded]) -> object:
        """Add these jobs to the store's answer to one of the `QUERIES`."""
        if name == "state_count":
            return answer + self.states[args["state"]]
        if name == "state_counts":
            return dict(sorted((Counter[str](answer) + self.states).items()))
        sums = {
            "failed": answer["failed"] + self.states[FAILED],
            "quarantined": answer["quarantined"] + self.states[QUARANTINED],
            "jobs": answer["jobs"] + self.states.total(),
        }
        return answer | sums | ({"uncertain": self.uncertain} if self.uncertain else {})


class LatestCounts:
    """Remembers the latest count of the history, for readers that cannot wait for the disk."""

    def __init__(self) -> None:
        self.moved = Counter[str]()  # all jobs that have left the memory since the start, by state
        self._counted = DiskCounts(Counter())
        self._moved_before = Counter[str]()

    def on_moved(self, records: Iterable[Record]) -> None:
        self.moved.update(filter(None, map(_STATE, records)))

    def on_counted(self, counted: DiskCounts, moved_before: Counter[str]) -> None:
        """Remember a count. `moved_before` is a copy of `moved` from when the count began."""
        self._counted = counted
        self._moved_before = moved_before

    def estimate(self, history: HistoryState) -> DiskCounts:
        """Return the latest count, with the jobs that have moved since. Jobs that have returned to
        memory since are still included, because their tombstones do not name a state."""
        if history.unwanted >= history.last:
            return DiskCounts(Counter(), 0, history.last)
        states, uncertain, last = self._counted
        states = states + (self.moved - self._moved_before)
        return DiskCounts(states, uncertain + abs(history.last - last), history.last)
