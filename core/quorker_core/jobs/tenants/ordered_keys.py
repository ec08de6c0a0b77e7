"""Keeps the unfinished jobs of each ordered key in a first-in, first-out list, called a line. Only
the first job of a line may start.

A job joins at the tail when it is created or requeued, and stays through all states until it ends.
A continuation joins only when it is released, because it could otherwise be ahead of a job that it
waits for. A failed job with the setting "hold" stays until it succeeds or is deleted.
"""

from collections import OrderedDict
from typing import Final

from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.records.copy_on_write import Views
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, ENDED, FAILURES
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, segments

ORDERED_KEY_ROW: Final = 132
LINE_BYTES: Final = 350
LINED_JOB_BYTES: Final = 100


def keeps_place(options: StartOptions, state: str) -> bool:
    """Return whether a job in this state keeps its position among the jobs of its ordered key."""
    return state not in ENDED or (state in FAILURES and options.ordered == "hold")


class OrderedKeys(dict[str, OrderedDict[str, None]], Table):
    """Holds the job ids of each ordered key, in the order in which they must run. `held` has (key,
    job id) of the failed jobs among them."""

    def __init__(self) -> None:
        self.held: OrderedRows[tuple[str, str]] = OrderedRows()
        self._views: Views[OrderedDict[str, None]] = Views()

    def first(self, key: str) -> str:
        return next(iter(self.get(key, ())), "")

    def first_ahead_of(self, job: Job) -> str:
        """Return the id of the first job with the same ordered key, or "" if this job is the first
        or is not listed under an ordered key."""
        key = job.spec.start.key if job.spec.start else ""
        return self.first(key) if job.id in self.get(key, ()) and self.first(key) != job.id else ""

    def follow(self, options: StartOptions, job_id: str, before: str | None, after: str | None) -> bool:
        """Follow a change of a job's state, where None means that the job is not in the store.
        Return whether the job was added to or removed from the list of its ordered key."""
        key = options.key
        was_in = job_id in self.get(key, ())
        is_in = after is not None and (
            keeps_place(options, after) if was_in else after not in (*ENDED, AWAITING)
        )
        self.held.toggle((key, job_id), was=was_in and before in FAILURES, now=is_in and after in FAILURES)
        if is_in and not was_in:
            self._extend(key, (job_id,))
        elif was_in and not is_in:
            self._leave(key, job_id)
        return is_in != was_in

    def _extend(self, key: str, job_ids: Row) -> None:
        if key not in self:
            self[key] = OrderedDict()
            self._bytes += LINE_BYTES + len(key)
        self._views.before_change(key, self[key])
        self[key].update(dict.fromkeys(job_ids))
        self._bytes += LINED_JOB_BYTES * len(job_ids)

    def _leave(self, key: str, job_id: str) -> None:
        self._views.before_change(key, self[key])
        del self[key][job_id]
        self._bytes -= LINED_JOB_BYTES
        if not self[key]:
            del self[key]
            self._bytes -= LINE_BYTES + len(key)

    def freeze(self) -> FrozenRows:
        lines = self._views.take(self)
        return lambda: ((ORDERED_KEY_ROW, key, part) for key, line in lines for part in segments(tuple(line)))

    def readers(self) -> RowReaders:
        return {ORDERED_KEY_ROW: self._extend}
