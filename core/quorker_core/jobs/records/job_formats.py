"""Defines the encodings of a `Job`. No other module knows the order of their fields.

The packed encoding holds any job. It is used in memory for jobs that have not changed recently, and
in snapshots from level 5 on. Snapshots of levels 3 and 4 have a full row for each job, except that
level 4 has a short row for a job without options. Changing an encoding needs a new level.
"""

from collections.abc import Callable, Iterable
from dataclasses import fields
from functools import lru_cache
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple

from quorker_core import packing
from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.new_job import NewJob, RetentionByEnd, RetryPolicy, StartOptions
from quorker_core.jobs.records.jobs import Job, StateRecord, States, index_of, job_id_of, number_of
from quorker_core.jobs.records.lifecycle import (
    AWAITING,
    DELETED,
    ENQUEUED,
    FAILED,
    PROCESSING,
    SCHEDULED,
    SUCCEEDED,
)
from quorker_core.jobs.records.table import FIRST_WEIGHTS, Row, without_defaults
from quorker_core.packing import Decoded

_NO_DATA: Final[tuple[Row, Row]] = (), ()
LAST_TRANSITION: Final = -1


def spec_row(spec: NewJob, last_required: str) -> Row:
    """Return the fields of a `NewJob` up to `last_required`, followed by the later fields without
    trailing defaults."""
    if spec.start is not None:
        stored: Any = without_defaults(spec.start, "tenant")
        spec = spec._replace(start=stored)
    return without_defaults(spec, *NewJob._fields[NewJob._fields.index(last_required) + 1 :])


def with_records(spec: NewJob) -> NewJob:
    """Turn the nested tuples of a stored `NewJob` back into records. Bounds are not checked again,
    because they may have changed since the job was accepted."""
    if spec.start is not None:
        spec = spec._replace(start=StartOptions(*spec.start))
    if not isinstance(spec.retention_ms, int):
        spec = spec._replace(retention_ms=RetentionByEnd(*spec.retention_ms))
    return spec if spec.retry is None else spec._replace(retry=RetryPolicy(*spec.retry))


def _encode_current(job: Job) -> int | StateRecord | None:
    """Return the index of the current state in `states`, or the state if it is not there."""
    current = job.current
    states = job.states
    if states and states[-1] is current:
        return LAST_TRANSITION
    for at, record in enumerate(states):
        if record is current:
            return at
    return current


def _decode_current(stored: Decoded, states: tuple[StateRecord, ...]) -> StateRecord | None:
    if stored is None:
        return None
    return states[stored] if type(stored) is int else StateRecord(*stored)


# --- the packed encoding ---


def _picker(names: Iterable[str], among: tuple[str, ...]) -> Callable[[Row], Row]:
    """Return a function that picks the named values from a tuple with the fields `among`."""
    return itemgetter(*map(among.index, names))


_OWN: Final = ("args", "delay_ms", "at_wt", "unique_key", "parent_id", "headers", "tags", "batch_id", "start")
"""The fields of `NewJob` that often differ between the jobs of a task. The other fields are stored
once, and shared by the jobs that have the same values."""
_SHARED: Final = tuple(name for name in NewJob._fields if name not in _OWN)
_JOB_FIELDS: Final = tuple(each.name for each in fields(Job))
_BETWEEN: Final = _JOB_FIELDS[_JOB_FIELDS.index("order") + 1 : _JOB_FIELDS.index("size")]
"""A body has these fields of `Job` after `created_wt` and `order`, and before `size`."""

shared_options: Final = _picker(_SHARED, NewJob._fields)
queue_and_priority: Final = _picker(("queue", "priority"), _SHARED)
_options_after_args: Final = _picker(_OWN[1:], NewJob._fields)
_fields_between: Final = attrgetter(*_BETWEEN)
_in_spec_order: Final = _picker(NewJob._fields, _SHARED + _OWN)

# In msgpack, an array of fewer than 16 items is a header of one byte, followed by the items.
_BEFORE_ARGS: Final = b"".join(map(packing.new_packer().pack_array_header, (4, len(_OWN))))
_BEFORE_FIELDS: Final = packing.new_packer().pack_array_header(len(_BETWEEN) + 3)

_LAYOUTS: Final[tuple[tuple[str, tuple[str, ...]], ...]] = (
    (ENQUEUED, ()),
    (PROCESSING, ("worker", "token")),
    (SUCCEEDED, ("latency_ms", "duration_ms", "token")),
    (SCHEDULED, ("due_wt",)),
    (SCHEDULED, ("due_wt", "due_lt")),
    (FAILED, ("error_type", "message", "trace", "token", "attempt")),
    (AWAITING, ("parent_id", "on")),
    (DELETED, ()),
)
"""Lists the usual states with the keys of their data. A packed state record stores an index into
this list instead of the names."""
_LAYOUT_NUMBERS: Final[dict[Row, int]] = {layout: number for number, layout in enumerate(_LAYOUTS)}


@lru_cache(maxsize=256)
def options_row(options: Row) -> Row:
    """Return shared options as they are stored: without the defaults at the end."""
    defaults = shared_options(NewJob(""))
    end = len(options)
    while end > 1 and options[end - 1] == defaults[end - 1]:
        end -= 1
    return options[:end]


@lru_cache(maxsize=256)
def options_from_row(row: Row) -> Row:
    return shared_options(with_records(NewJob(**dict(zip(_SHARED, row, strict=False)))))


def pack_bodies(jobs: Iterable[Job]) -> list[bytes]:
    """Encode each job without its id, its `created` and its shared options.

    A body is the array [own options, other fields, current state, states]. Jobs that were enqueued
    or completed together differ in few values, so a body is joined from pieces, and a piece is
    encoded only if it differs from that of the job before.
    """
    pack = packing.new_packer().pack
    bodies = list[bytes]()
    last: Job | None = None
    options: Row = ()
    between: Row = ()
    packed_options = packed_between = packed_states = b""
    for job in jobs:
        spec = job.spec
        if (values := _options_after_args(spec)) != options:
            options = values
            packed_options = pack(options)[1:] + _BEFORE_FIELDS
        if (values := _fields_between(job)) != between:
            between = values
            packed_between = pack(between)[1:]
        # Jobs that were enqueued together share their `states` tuple until they start.
        if last is None or job.current is not last.current or job.states is not last.states:
            last = job
            packed_states = pack(_encode_states(job))[1:]
        pieces = (
            _BEFORE_ARGS, pack(spec.args), packed_options,
            pack(job.created_wt), pack(job.order), packed_between, pack(job.size),
            packed_states,
        )  # fmt: skip
        bodies.append(b"".join(pieces))
    return bodies


def _encode_states(job: Job) -> Row:
    rows: list[Row] = []
    for name, reason, at_wt, data, log_index in job.states:
        keys, values = zip(*data) if data else _NO_DATA  # noqa: B905  see `_decode_states`
        layout = name, keys
        rows.append((_LAYOUT_NUMBERS.get(layout, layout), reason, at_wt - job.created_wt, log_index, values))
    return _encode_current(job), rows


_START: Final = _OWN.index("start")


def unpack_job(job_id: str, options: Row, created: int, body: bytes, *, is_outline: bool = False) -> Job:
    """Return the job whose body `pack_bodies` encoded, or only its outline (see `as_outline`)."""
    own, others, current, rows = packing.unpackb(body, use_list=False)
    if own[_START] is not None:
        own = (*own[:_START], StartOptions(*own[_START]), *own[_START + 1 :])
    spec: NewJob = new_tuple(NewJob, _in_spec_order(options + own))
    if is_outline and current == LAST_TRANSITION:
        layout, reason, after_ms, log_index, _ = rows[-1]
        rows = ((layout, reason, after_ms, log_index, ()),)
    created_wt = others[0]
    states = _decode_states(rows, created_wt)
    return Job(job_id, spec, created, created_wt, _decode_current(current, states), states, *others[1:])


@lru_cache(maxsize=1)  # Jobs that are read together have often entered their states together.
def _decode_states(rows: Row, created_wt: int) -> States:
    states: States = ()
    for layout, reason, after_ms, log_index, values in rows:
        name, keys = _LAYOUTS[layout] if type(layout) is int else layout
        data = tuple(zip(keys, values)) if keys else ()  # noqa: B905  a keyword doubles the time
        states += (new_tuple(StateRecord, (name, reason, created_wt + after_ms, data, log_index)),)
    return states


# --- the rows of levels 3 and 4 ---


def full_row(job: Job) -> Row:
    encoded = {"spec": spec_row(job.spec, "batch_id"), "current": _encode_current(job)}
    return tuple([encoded.get(name, getattr(job, name)) for name in _JOB_FIELDS])


def from_full_row(row: Row) -> Job:
    job = Job(*row)
    job.spec = with_records(NewJob(*job.spec))
    job.states = tuple(map(StateRecord._make, job.states))
    job.current = _decode_current(job.current, job.states)
    return job


class _ShortRow(NamedTuple):
    """The compact snapshot row of a job that has no options, and whose first attempt is still to
    come, is running or has succeeded. The row ends before `order` while the job waits, and before
    `ended_wt` while it runs.
    """

    number: int
    call: tuple[str, bytes, str]  # task, arguments, queue
    created: int
    created_wt: int
    order: int = 0
    token: int = 0
    worker: str = ""
    since_wt: int = 0
    ended_wt: int = 0
    log_index: int = 0
    expires_lt: int = 0
    result: bytes | None = None


def short_row(job: Job) -> Row | None:
    """Return a job as a `_ShortRow`, or None if that format would lose some of its data."""
    states = job.states
    spec = job.spec
    number = number_of(job.id)
    call = spec.task, spec.args, spec.queue
    if not number or not 0 < len(states) <= 3 or job.current is not states[-1] or spec != NewJob(*call):
        return None
    row: Row = (number, call, job.created, job.created_wt)
    if len(states) > 1:
        held = dict(states[1].data)
        if type(held.get("token")) is not int or type(held.get("worker")) is not str:
            return None
        row += (job.order, held["token"], held["worker"], states[1].at_wt)
    if len(states) > 2:
        row += (states[2].at_wt, states[2].log_index, job.expires_lt, job.result)
    return row if from_short_row(row) == job else None


def from_short_row(stored: Row) -> Job:
    row = _ShortRow(*stored)
    spec = NewJob(*row.call)
    states = [StateRecord(ENQUEUED, "", row.created_wt, (), index_of(row.number))]
    if row.token:
        held = ("worker", row.worker), ("token", row.token)
        states.append(StateRecord(PROCESSING, "", row.since_wt, held, index_of(row.token)))
    if row.expires_lt:
        latency_ms = max(0, row.since_wt - row.created_wt)
        duration_ms = max(0, row.ended_wt - row.since_wt)
        data = ("latency_ms", latency_ms), ("duration_ms", duration_ms), ("token", row.token)
        states.append(StateRecord(SUCCEEDED, "", row.ended_wt, data, row.log_index))
    texts = len(spec.args) + len(row.worker) + len(row.result or b"")
    return Job(
        job_id_of(row.number), spec, row.created, row.created_wt, states[-1], tuple(states),
        order=row.order or row.created,
        deliveries=1 if row.token else 0,
        token=0 if row.expires_lt else row.token,
        expires_lt=row.expires_lt,
        result=row.result,
        size=FIRST_WEIGHTS.job + FIRST_WEIGHTS.state * len(states) + texts,
    )  # fmt: skip
