"""Stores the table of recurring jobs."""

from collections import Counter
from collections.abc import Iterator
from hashlib import blake2b
from typing import Any, Final, NamedTuple, TypeAlias

from quorker_core.jobs.commands.bounds import MISFIRE
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.records.job_formats import spec_row, with_records
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, require
from quorker_core.packing import Decoded

RECURRING_BYTES: Final = 2000
Stretches: TypeAlias = tuple[tuple[int, int], ...]
"""Holds periods of wall time as (begin, end), ascending and without overlap. A period includes its
end but not its beginning."""


class Recurring(NamedTuple):
    """Holds a job template with its schedule. A slot is an instant at which the schedule is due.

    `revision` is the index of the log entry that declared or suspended the schedule, or set the
    clock back. An interval counts from `anchor_wt`, which is initially the start date or the time
    of the declaration. No slot up to `plan_wt` fires any more. `next_wt` is the next slot, or 0 if
    it is not planned yet. After an `error`, or if it is `suspended`, no slot fires until the
    schedule is declared again.

    `last_slot_wt` is the last slot that fired. `last_fired_wt`, `last_job_id` and `fired` also
    cover jobs that were triggered by hand. There are no slots before `start_wt` or after `end_wt`.
    Each is 0 for no limit, which is always the case below format level 5.
    """

    id: str
    job: NewJob
    cron: str = ""
    zone: str = "UTC"
    every_ms: int = 0
    misfire: MISFIRE = "once"
    grace_ms: int = 0
    revision: int = 0
    created_wt: int = 0
    anchor_wt: int = 0
    plan_wt: int = 0
    next_wt: int = 0
    last_slot_wt: int = 0
    last_fired_wt: int = 0
    last_job_id: str = ""
    fired: int = 0
    paused: bool = False
    paused_wt: int = 0
    reason: str = ""
    author: str = ""
    error: str = ""
    start_wt: int = 0
    end_wt: int = 0
    suspended: bool = False

    def is_live(self) -> bool:
        """Return whether the schedule creates jobs: it is not paused or suspended, has no error and
        has not ended."""
        return not self.paused and not self.suspended and not self.error and not self.has_ended()

    def has_ended(self) -> bool:
        """Return whether the next slot is after the end date. The slot stays planned, so that the
        schedule continues if a wall clock that was ahead is corrected."""
        return 0 < self.end_wt < self.next_wt

    def has_skipped_slot(self) -> bool:
        """Return whether the last slot has made no job, because the unique key was held."""
        return self.last_slot_wt > self.last_fired_wt and bool(self.job.unique_key) and self.is_live()

    def is_within_dates(self, slot: int) -> bool:
        return self.start_wt <= slot and not 0 < self.end_wt < slot

    def stored_fields(self) -> tuple[object, ...]:
        """Return the fields of this recurring job's row in a snapshot. The last fields are left out
        if they are not set, because the rows of lower format levels have no such fields."""
        if self.suspended:
            return self
        return self[: self._fields.index("suspended" if self.start_wt or self.end_wt else "start_wt")]

    @property
    def size(self) -> int:
        """Return the estimated bytes that count against the store's memory limit."""
        job = self.job
        texts = (self.id, job.args, self.cron, self.reason, self.error, job.unique_key)
        own = sum(len(name) + len(value) + 100 for name, value in job.headers)
        return RECURRING_BYTES + sum(map(len, texts)) + own + sum(len(tag) + 100 for tag in job.tags)


RECURRING_ROW: Final = 11
FIRED_SLOTS_ROW: Final = 26


class RecurringJobs(dict[str, Recurring], Table):
    """Holds recurring jobs by id.

    `ids` is sorted, for paging. `plan` has (next_wt, id) of those for which `is_live` is true.
    Those whose next slot is not planned yet sort first. From format level 4 on, `fired_slots` has
    the cron slots that have fired, by id.

    Members and workers check the schedules every few seconds, which must not visit all of them. So
    `broken`, `suspended` and `with_skipped_slot` list the ids that a finding may be about, and
    `pauses` counts the paused ones by author. `digest` changes when a recurring job is added,
    removed or gets a new revision, and is equal in stores that have the same revisions.
    """

    def __init__(self) -> None:
        self.ids: OrderedRows[tuple[str]] = OrderedRows()
        self.plan: OrderedRows[tuple[int, str]] = OrderedRows()
        self.fired_slots: dict[str, Stretches] = {}
        self.broken: OrderedRows[tuple[str]] = OrderedRows()
        self.suspended: OrderedRows[tuple[str]] = OrderedRows()
        self.with_skipped_slot: OrderedRows[tuple[str]] = OrderedRows()
        self.pauses = Counter[str]()
        self.digest = 0

    def put(self, entry: Recurring) -> None:
        """Add a recurring job, or replace the one with the same id."""
        old = self.get(entry.id)
        if old is None:
            self.ids.add((entry.id,))
        else:
            self._index(old, is_added=False)
        self[entry.id] = entry
        self._index(entry, is_added=True)

    def remove(self, entry: Recurring) -> None:
        del self[entry.id]
        self.fired_slots.pop(entry.id, None)
        self.ids.remove((entry.id,))
        self._index(entry, is_added=False)

    def _index(self, entry: Recurring, *, is_added: bool) -> None:
        """Add a recurring job to the sums and lists, or remove it from them."""
        sign = 1 if is_added else -1
        self._bytes += sign * entry.size
        hashed = blake2b(f"{entry.revision} {entry.id}".encode(), digest_size=8)
        self.digest ^= int.from_bytes(hashed.digest())
        if entry.paused:
            self.pauses[entry.author] += sign
            if not self.pauses[entry.author]:
                del self.pauses[entry.author]
        if entry.is_live():
            self.plan.toggle((entry.next_wt, entry.id), was=not is_added, now=is_added)
        for ids, is_listed in (
            (self.broken, entry.error),
            (self.suspended, entry.suspended),
            (self.with_skipped_slot, entry.has_skipped_slot()),
        ):
            if is_listed:
                ids.toggle((entry.id,), was=not is_added, now=is_added)

    def freeze(self) -> FrozenRows:
        entries = list(self.values())
        fired_slots = self.fired_slots.copy()

        def rows() -> Iterator[Row]:
            for entry in entries:
                job: Any = spec_row(entry.job, "start")
                yield (RECURRING_ROW, *entry._replace(job=job).stored_fields())
            yield from ((FIRED_SLOTS_ROW, name, *stretches) for name, stretches in fired_slots.items())

        return rows

    def readers(self) -> RowReaders:
        return {RECURRING_ROW: self._read, FIRED_SLOTS_ROW: self._read_fired_slots}

    def _read(self, recurring_id: str, job: Row, *fields: Decoded) -> None:
        require(recurring_id not in self, "a recurring job twice")
        self.put(Recurring(recurring_id, with_records(NewJob(*job)), *fields))

    def _read_fired_slots(self, recurring_id: str, *stretches: tuple[int, int]) -> None:
        self.fired_slots[recurring_id] = stretches

    def problems(self) -> Iterator[str]:
        for name, ids, expected in (
            ("broken", self.broken, [each.id for each in self.values() if each.error]),
            ("suspended", self.suspended, [each.id for each in self.values() if each.suspended]),
            (
                "skipping",
                self.with_skipped_slot,
                [each.id for each in self.values() if each.has_skipped_slot()],
            ),
        ):
            if [each for (each,) in ids] != sorted(expected):
                yield f"the list of {name} recurring jobs is not {sorted(expected)}"
        if self.pauses != Counter(each.author for each in self.values() if each.paused):
            yield "the paused recurring jobs are miscounted"
        for recurring_id, entry in self.items():
            if entry.id != recurring_id or bool(entry.cron) == bool(entry.every_ms):
                yield f"recurring job {recurring_id} has another id, or not one schedule"
            if entry.next_wt and (entry.paused or entry.error or entry.next_wt <= entry.plan_wt):
                yield f"recurring job {recurring_id} has a plan that cannot be"
            if (entry.reason or entry.author or entry.paused_wt) and not entry.paused:
                yield f"recurring job {recurring_id} is not paused, but says who paused it"
