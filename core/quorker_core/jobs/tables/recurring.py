"""Stores the table of recurring jobs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.ordered import OrderedRows
from quorker_core.jobs.tables.job_formats import spec_row, with_records
from quorker_core.jobs.tables.records import Recurring, Stretches
from quorker_core.jobs.tables.table import FrozenRows, Row, RowReaders, Table, require

RECURRING_ROW: Final = 11
FIRED_SLOTS_ROW: Final = 26


class RecurringJobs(dict[str, Recurring], Table):
    """Holds recurring jobs by id.

    `ids` is sorted, for paging. `plan` has (next_wt, id) of the live ones, so those without a plan
    come first. From level 4 on, `fired_slots` has the cron slots that have fired, by id.
    """

    def __init__(self) -> None:
        self.ids: OrderedRows[tuple[str]] = OrderedRows()
        self.plan: OrderedRows[tuple[int, str]] = OrderedRows()
        self.fired_slots: dict[str, Stretches] = {}

    def put(self, entry: Recurring) -> None:
        """Add a recurring job, or replace the one with the same id."""
        old = self.get(entry.id)
        if old is None:
            self.ids.add((entry.id,))
        else:
            self._forget(old)
        self[entry.id] = entry
        self._bytes += entry.size
        if entry.is_live():
            self.plan.add((entry.next_wt, entry.id))

    def remove(self, entry: Recurring) -> None:
        del self[entry.id]
        self.fired_slots.pop(entry.id, None)
        self.ids.remove((entry.id,))
        self._forget(entry)

    def _forget(self, entry: Recurring) -> None:
        self._bytes -= entry.size
        if entry.is_live():
            self.plan.remove((entry.next_wt, entry.id))

    def freeze(self) -> FrozenRows:
        entries, fired_slots = list(self.values()), self.fired_slots.copy()

        def rows() -> Iterator[Row]:
            for entry in entries:
                job: Any = spec_row(entry.job, "start")
                yield (RECURRING_ROW, *entry._replace(job=job).stored_fields())
            yield from ((FIRED_SLOTS_ROW, name, *stretches) for name, stretches in fired_slots.items())

        return rows

    def readers(self) -> RowReaders:
        return {RECURRING_ROW: self._read, FIRED_SLOTS_ROW: self._read_fired_slots}

    def _read(self, recurring_id: str, job: Row, *fields: Any) -> None:
        require(recurring_id not in self, "a recurring job twice")
        self.put(Recurring(recurring_id, with_records(NewJob(*job)), *fields))

    def _read_fired_slots(self, recurring_id: str, *stretches: tuple[int, int]) -> None:
        self.fired_slots[recurring_id] = stretches

    def problems(self) -> Iterator[str]:
        for recurring_id, entry in self.items():
            if entry.id != recurring_id or bool(entry.cron) == bool(entry.every_ms):
                yield f"recurring job {recurring_id} has another id, or not one schedule"
            if entry.next_wt and (entry.paused or entry.error or entry.next_wt <= entry.plan_wt):
                yield f"recurring job {recurring_id} has a plan that cannot be"
            if (entry.reason or entry.author or entry.paused_wt) and not entry.paused:
                yield f"recurring job {recurring_id} is not paused, but says who paused it"
