"""The table of jobs, and where each stands in queues.

Nearly every job is plain: it asks for a task, its arguments and a queue, waits there, runs once and
succeeds. Such a job is a short tuple while it changes, and packed into one `bytes` while it rests:
a quarter of the memory of a `Job`, which Python's collector need not visit. Whoever reads the table
gets a `Job` for it, and whoever replaces that one stores a `Job` from then on.

The tuple grows with the states of the job:

    WAITING     number, (task, args, queue), created, created_wt
    RUNNING     ... order, token, worker, since_wt
    SUCCEEDED   ... ended_wt, log index, expires_lt, result

`number` is the token of its id. Tokens tell the log index of the first two states. Fields 1 to 3
begin like those of a `Job`. Snapshots hold these tuples: a change needs a new level.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, MutableMapping
from heapq import merge
from operator import itemgetter
from typing import Any, Final, TypeAlias

import msgpack  # type: ignore[import-untyped]  # no stubs are published

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.new_job import NOTHING_ELSE, NewJob, is_plain
from quorker_core.jobs.ordered import Numbered, PackedRows
from quorker_core.jobs.tables.lifecycle import ENQUEUED, PROCESSING, SUCCEEDED
from quorker_core.jobs.tables.records import (
    JOB_BYTES,
    STATE_BYTES,
    Job,
    Place,
    StateRecord,
    index_of,
    job_id_of,
    number_of,
)

JobRow: TypeAlias = tuple[Any, ...]
"""A `Job`, or the tuple of a plain one."""

_codec: Any = msgpack
IS_WAITING: Final = 4  # numbers of fields; a `Job` has 16
IS_RUNNING: Final = 8
HAS_SUCCEEDED: Final = 12
TOKEN: Final = 5  # places of fields
EXPIRES: Final = 10
TASK, ARGS, QUEUE = range(3)  # in field 1
PLAIN_STATES: Final = (ENQUEUED, PROCESSING, SUCCEEDED)  # its whole history
STATES_OF_PLAIN: Final = len(PLAIN_STATES)
_NUMBER: Final = itemgetter(0)
_CREATED: Final = itemgetter(2)


class JobTable(MutableMapping[str, Job]):
    """Jobs by id, in order of creation. Each is in one of `full`, `plain` (the tuples) and
    `_packed` (by number, which ascends with `created`).

    `places`: where a job id is in queues, without the place of a plain job that waits, which
    follows from its `created`: see `places_of`.
    """

    __slots__ = ("_by_creation", "_packed", "full", "places", "plain")

    def __init__(self) -> None:
        self.full: dict[str, Job] = {}
        self.plain: dict[str, JobRow] = {}
        self.places: dict[str, tuple[Place, ...]] = {}
        self._by_creation: Numbered[Job] = Numbered()  # those of `full`
        self._packed = PackedRows()

    def __getitem__(self, job_id: str) -> Job:
        row = self.full.get(job_id) or self.row_of(job_id)
        if row is None:
            raise KeyError(job_id)
        return in_full(job_id, row)

    def __setitem__(self, job_id: str, job: Job) -> None:
        if job_id not in self.full:
            self._drop_plain(job_id)
        self.full[job_id] = job
        self._by_creation.put(job.created, job)

    def __delitem__(self, job_id: str) -> None:
        if job_id in self.full:
            self._by_creation.remove(self.full.pop(job_id).created)
        else:
            self._drop_plain(job_id)

    def __contains__(self, job_id: object) -> bool:
        if job_id in self.full or job_id in self.plain:
            return True
        return isinstance(job_id, str) and self._packed.get(number_of(job_id)) is not None

    def __iter__(self) -> Iterator[str]:
        rows: list[JobRow] = sorted(
            [*self.full.values(), *self.plain.values(), *_unpacked(self._packed)], key=_CREATED
        )
        return map(_id_of, rows)

    def __len__(self) -> int:
        return len(self.full) + len(self.plain) + self._packed.size

    def freeze(self) -> Callable[[], Iterator[JobRow]]:
        """An instant copy of all rows, in order of creation."""
        full, plain, packed = self._by_creation.copy(), [*self.plain.values()], self._packed.copy()
        return lambda: merge(full.values(), sorted(plain, key=_CREATED), _unpacked(packed), key=_CREATED)

    def row_of(self, job_id: str) -> JobRow | None:
        row = self.full.get(job_id) or self.plain.get(job_id)
        if row is not None:
            return row
        number = number_of(job_id)
        packed = self._packed.get(number)
        return None if packed is None else (number, *_codec.unpackb(packed, use_list=False))

    def state_of(self, job_id: str) -> str | None:
        """None if there is no such job."""
        row = self.row_of(job_id)
        return None if row is None else state_and_order(row)[0]

    def pack(self) -> None:
        """Pack the plain jobs that do not run."""
        resting = [row for row in self.plain.values() if len(row) != IS_RUNNING]
        if resting:
            resting.sort(key=_NUMBER)
            pack = _codec.Packer().pack
            self._packed.extend([*map(_NUMBER, resting)], [pack(row[1:]) for row in resting])
            self.plain = {job_id: row for job_id, row in self.plain.items() if len(row) == IS_RUNNING}

    def unpack(self, job_id: str) -> JobRow | None:
        """The tuple of a plain job, which is in `plain` from now on; None for other ids."""
        row = None if job_id in self.full else self.row_of(job_id)
        if row is not None and job_id not in self.plain:
            self._packed.remove(row[0])
            self.plain[job_id] = row
        return row

    def drop_succeeded(self, job_id: str, row: JobRow) -> None:
        if self.plain.pop(job_id, None) is None:
            self._packed.remove(row[0])

    def places_of(self, job_id: str) -> tuple[Place, ...]:
        row, others = self.row_of(job_id), self.places.get(job_id, ())
        return others if row is None or len(row) != IS_WAITING else (_usual_place(row), *others)

    def add_place(self, job_id: str, place: Place) -> None:
        others = self.places.get(job_id)
        self.places[job_id] = (*others, place) if others else (place,)

    def spell_out(self, job_id: str) -> None:
        """Keep a plain job that waits as a `Job`, as it is about to leave its usual way."""
        row = self.row_of(job_id)
        if row is not None and len(row) == IS_WAITING:
            self[job_id] = in_full(job_id, row)

    def _drop_plain(self, job_id: str) -> None:
        row = self.unpack(job_id)
        if row is not None:
            del self.plain[job_id]
            self._write_place(job_id, row)

    def _write_place(self, job_id: str, row: JobRow) -> None:
        """This row no longer says where the job is."""
        if len(row) == IS_WAITING:
            self.places[job_id] = (_usual_place(row), *self.places.get(job_id, ()))


def _id_of(row: JobRow) -> str:
    return row.id if type(row) is Job else job_id_of(row[0])


def _unpacked(packed: PackedRows) -> Iterator[JobRow]:
    return ((number, *_codec.unpackb(fields, use_list=False)) for number, fields in packed)


def _usual_place(row: JobRow) -> Place:
    """Of a plain job that waits: in its queue, with the next running number after its own."""
    return row[1][QUEUE], 0, row[2] + 1, ""


def in_full(job_id: str, row: JobRow) -> Job:
    """The `Job` that a row stands for."""
    if type(row) is Job:
        return row
    number, asked, created, created_wt = row[:IS_WAITING]
    history = [new_tuple(StateRecord, (ENQUEUED, "", created_wt, (), index_of(number)))]
    rest: JobRow = (created, 0, 0, 0, 0, 0, 0, None)
    if len(row) > IS_WAITING:
        order, token, worker, since_wt = row[IS_WAITING:IS_RUNNING]
        held = ("worker", worker), ("token", token)
        history.append(new_tuple(StateRecord, (PROCESSING, "", since_wt, held, index_of(token))))
        rest = (order, 0, 1, 0, token, 0, 0, None)
        if len(row) == HAS_SUCCEEDED:
            wt, log_index, expires_lt, result = row[IS_RUNNING:]
            took = ("latency_ms", max(0, since_wt - created_wt)), ("duration_ms", max(0, wt - since_wt))
            history.append(new_tuple(StateRecord, (SUCCEEDED, "", wt, (*took, ("token", token)), log_index)))
            rest = (order, 0, 1, 0, 0, 0, expires_lt, result)
    spec = new_tuple(NewJob, asked + NOTHING_ELSE)
    fields = (job_id, spec, created, created_wt, history[-1], tuple(history), *rest, (), size_of_plain(row))
    job: Job = new_tuple(Job, fields)
    return job


def plain_row_of(job: Job) -> JobRow | None:
    """The tuple that stands for this job; None if there is none."""
    history, current = job.history, job.current
    if (
        current is None
        or not 0 < len(history) <= STATES_OF_PLAIN
        or current is not history[-1]
        or not is_plain(job.spec)
    ):
        return None
    row: JobRow = (number_of(job.id), job.spec[:3], job.created, job.created_wt)
    if len(history) > 1:
        held = dict(history[1].data)
        if type(held.get("token")) is not int or type(held.get("worker")) is not str:
            return None
        row += (job.order, held["token"], held["worker"], history[1].at_wt)
    if len(history) == STATES_OF_PLAIN:
        row += (current.at_wt, current.log_index, job.expires_lt, job.result)
    is_kept_forever = len(row) == HAS_SUCCEEDED and not job.expires_lt
    return row if row[0] and not is_kept_forever and in_full(job.id, row) == job else None


def size_of_plain(row: JobRow) -> int:
    """Bytes that count against the limits."""
    size = JOB_BYTES + STATE_BYTES + len(row[1][ARGS])
    if len(row) > IS_WAITING:
        size += STATE_BYTES + len(row[TOKEN + 1])
    return size + STATE_BYTES + len(row[-1] or b"") if len(row) == HAS_SUCCEEDED else size


def state_and_order(row: JobRow) -> tuple[str, int]:
    """The name of its current state, "" when there is none, and when it entered that."""
    size = len(row)
    if size == HAS_SUCCEEDED:
        return SUCCEEDED, row[IS_WAITING]
    if size == IS_WAITING:
        return ENQUEUED, row[2]
    if size == IS_RUNNING:
        return PROCESSING, row[IS_WAITING]
    current, order = row[4], row[6]
    return (current.name if current else ""), order
