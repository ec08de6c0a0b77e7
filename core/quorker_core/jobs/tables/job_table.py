"""The table of jobs, and where each stands in queues.

Nearly every job is plain: it asks for a task, its arguments and a queue, waits there, runs once and
succeeds. Such a job is kept as a short tuple, which needs half the memory of a `Job` and is made in
a third of the time. Whoever reads the table gets a `Job` for it, and whoever replaces that one
stores a `Job` from then on.

The tuple grows with the states of the job:

    WAITING     args, template, created, created_wt, log index of the entry
    RUNNING     ... order, token, worker, at_wt, log index
    SUCCEEDED   ... order, at_wt, log index, expires_lt, result

`template` has the fields of a `NewJob` without arguments, and jobs of a task share it. It is a bare
tuple, because only those drop out of the work of Python's collector. Fields 1 to 3 mean the same in
a `Job`.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from typing import Any, Final, TypeAlias

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.tables.lifecycle import ENQUEUED, PROCESSING, SUCCEEDED
from quorker_core.jobs.tables.records import JOB_BYTES, STATE_BYTES, Job, Place, StateRecord

JobRow: TypeAlias = tuple[Any, ...]
"""A `Job`, or the tuple of a plain one."""

IS_WAITING: Final = 5  # numbers of fields; a `Job` has 16
IS_RUNNING: Final = 10
HAS_SUCCEEDED: Final = 15
TOKEN: Final = 6  # places of fields
EXPIRES: Final = 13
TASK, QUEUE, TAGS, BATCH = map(NewJob._fields.index, ("task", "queue", "tags", "batch_id"))  # in a template
PLAIN_STATES: Final = (ENQUEUED, PROCESSING, SUCCEEDED)  # its whole history
STATES_OF_PLAIN: Final = len(PLAIN_STATES)
TEMPLATES_MAX: Final = 1000


class JobTable(MutableMapping[str, Job]):
    """Jobs by id, in order of creation. `places`: where a job id is in queues, without the place of
    a plain job that waits, which follows from its number: see `places_of`."""

    __slots__ = ("_templates", "places", "rows")

    def __init__(self) -> None:
        self.rows: dict[str, JobRow] = {}
        self.places: dict[str, tuple[Place, ...]] = {}
        self._templates: dict[tuple[str, str], JobRow] = {}

    def __getitem__(self, job_id: str) -> Job:
        return in_full(job_id, self.rows[job_id])

    def __setitem__(self, job_id: str, job: Job) -> None:
        self._write_place(job_id)
        self.rows[job_id] = job

    def __delitem__(self, job_id: str) -> None:
        self._write_place(job_id)
        del self.rows[job_id]

    def __contains__(self, job_id: object) -> bool:
        return job_id in self.rows

    def __iter__(self) -> Iterator[str]:
        return iter(self.rows)

    def __len__(self) -> int:
        return len(self.rows)

    def state_of(self, job_id: str) -> str | None:
        """None if there is no such job."""
        row = self.rows.get(job_id)
        return None if row is None else state_and_order(row)[0]

    def template_of(self, task: str, queue: str) -> JobRow:
        """That of a plain job."""
        key = task, queue
        template = self._templates.get(key)
        if template is None:
            if len(self._templates) >= TEMPLATES_MAX:
                self._templates.clear()
            template = self._templates[key] = tuple(NewJob(task, b"", queue))
        return template

    def places_of(self, job_id: str) -> tuple[Place, ...]:
        row, others = self.rows.get(job_id), self.places.get(job_id, ())
        if row is None or len(row) != IS_WAITING:
            return others
        return _usual_place(row), *others

    def spell_out(self, job_id: str) -> None:
        """Keep a plain job that waits as a `Job`, as it is about to leave its usual way."""
        row = self.rows.get(job_id)
        if row is not None and len(row) == IS_WAITING:
            self[job_id] = in_full(job_id, row)

    def add_stored(self, job_id: str, row: JobRow) -> bool:
        """Add a plain job out of a snapshot, after all places. False if it waits, but not in the
        usual place."""
        if len(row) == IS_WAITING:
            places, usual = self.places.pop(job_id, ()), _usual_place(row)
            others = tuple([place for place in places if place != usual])
            if others:
                self.places[job_id] = others
            if len(others) == len(places):
                return False
        self.rows[job_id] = row
        return True

    def _write_place(self, job_id: str) -> None:
        """Its row no longer says where it is."""
        row = self.rows.get(job_id)
        if row is not None and len(row) == IS_WAITING:
            self.places[job_id] = self.places_of(job_id)


def _usual_place(row: JobRow) -> Place:
    """Of a plain job that waits: in its queue, with the next running number after its own."""
    return row[1][QUEUE], 0, row[2] + 1, ""


def in_full(job_id: str, row: JobRow) -> Job:
    """The `Job` that a row stands for."""
    if type(row) is Job:
        return row
    spec, history, rest = fields_of_plain(row)
    records = tuple([new_tuple(StateRecord, record) for record in history])
    fields = (job_id, new_tuple(NewJob, spec), *row[2:4], records[-1], records, *rest)
    job: Job = new_tuple(Job, fields)
    return job


def fields_of_plain(row: JobRow) -> tuple[JobRow, tuple[JobRow, ...], JobRow]:
    """The fields of its `NewJob`, of its states, and those behind the history in a `Job`."""
    args, template, created, created_wt, log_index = row[:IS_WAITING]
    spec = (template[0], args, *template[2:])
    enqueued = (ENQUEUED, "", created_wt, (), log_index)
    size = JOB_BYTES + STATE_BYTES + len(args)
    if len(row) == IS_WAITING:
        return spec, (enqueued,), (created, 0, 0, 0, 0, 0, 0, None, (), size)
    order, token, worker, since_wt, log_index = row[IS_WAITING:IS_RUNNING]
    granted = (PROCESSING, "", since_wt, (("worker", worker), ("token", token)), log_index)
    size += STATE_BYTES + len(worker)
    if len(row) == IS_RUNNING:
        return spec, (enqueued, granted), (order, 0, 1, 0, token, 0, 0, None, (), size)
    order, wt, log_index, expires_lt, result = row[IS_RUNNING:]
    latency_ms, duration_ms = max(0, since_wt - created_wt), max(0, wt - since_wt)
    data = ("latency_ms", latency_ms), ("duration_ms", duration_ms), ("token", token)
    succeeded = (SUCCEEDED, "", wt, data, log_index)
    size += STATE_BYTES + len(result or b"")
    return spec, (enqueued, granted, succeeded), (order, 0, 1, 0, 0, 0, expires_lt, result, (), size)


def state_and_order(row: JobRow) -> tuple[str, int]:
    """The name of its current state, "" when there is none, and when it entered that."""
    size = len(row)
    if size == IS_WAITING:
        return ENQUEUED, row[2]
    if size == IS_RUNNING:
        return PROCESSING, row[IS_WAITING]
    if size == HAS_SUCCEEDED:
        return SUCCEEDED, row[IS_RUNNING]
    current, order = row[4], row[6]
    return (current.name if current else ""), order


def token_of(row: JobRow) -> int:
    """Of its lease, 0 without one."""
    if type(row) is Job:
        return row.token
    token: int = row[TOKEN] if len(row) == IS_RUNNING else 0
    return token
