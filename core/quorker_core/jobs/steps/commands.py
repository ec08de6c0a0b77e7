"""Declares the step records of durable jobs, and the commands that write them (decision 37)."""

from collections.abc import Mapping
from itertools import takewhile
from typing import Annotated, Final, Literal, NamedTuple, TypeAlias

from quorker_core.jobs.batches.commands import CancelBatch, EnqueueBatch
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.basic import EnqueueJobs, EnqueueUnique
from quorker_core.jobs.commands.declaration import Command, Urgency, declare
from quorker_core.jobs.commands.wire_form import from_numbered, from_wire
from quorker_core.replay import UNDO

STEP_RECORDS_MAX: Final = 10_000
STEP_BYTES_MAX: Final = 4 << 20
UNREAD_SIGNALS_MAX: Final = 1000
SIGNAL_KEY_MS: Final = 24 * 3600 * 1000
STEP_RETRY_REASONS: Final = frozenset({"store_full", "over_quota", "mailbox_full", "entry_full"})
"""These refusals depend on load, so they are never stored in a step record, and the durable job's
function must not see them."""
KEEPS_CHILDREN: Final = "children@#kept"
"""A step record with this name tells the store that a delete must not cancel the job's children."""

StepKind: TypeAlias = Literal["step", "sleep", "receive", "job", "any", "all", "command", "commit", "cancel"]
StepState: TypeAlias = Literal["waiting", "done", "failed", "due", "timed_out"]
RunEnd: TypeAlias = Literal["park", "restart", "quarantine", "closed"]
_REFERENCES_MAX: Final = bounds.JOBS_PER_COMMAND_MAX + bounds.CALLBACKS_MAX + 1
_References: TypeAlias = Annotated[tuple[str, ...], bounds.many("jobs", bounds.PARENT_ID, 0, _REFERENCES_MAX)]


class StepRecord(NamedTuple):
    """Records one call, such as a step or a sleep, that a durable job's function made. The store
    sets `state` and `value`, unless `kind` is "step".

    * "step" is "done" or "failed" with the worker's `value`. Before a retry it is "waiting" with a
      time, and then "due". Only a record that is "due" can be written again, with more `tries`.
    * "sleep" is "done" when its time has come. Other kinds of wait are "timed_out" when their time
      has come.
    * "receive" takes the oldest signal with the name in `signals`, and has its value.
    * "job" waits for the end of the job or `batch#ID` in `jobs`, and has a packed `JobEnd`. It is
      "failed" unless that has succeeded.
    * "any" waits for one of `jobs` and `signals`, consumes nothing, and has the packed index of
      the first ready one in `jobs + signals`.
    * "command" has the packed reply of the enclosed command, and is "failed" for a refusal. `jobs`
      has all jobs and batches in the reply, and `children` has the jobs that it created.
    * "commit" is the point after which the job cannot be cancelled.
    * "all" waits for all `jobs`, and drops them from the list as they end.
    * "cancel" drops shared children from `jobs`, cancels the rest, and then waits like "all".

    The time of a wait is `delay_ms` from now, or else the instant `due_wt`, or never if that is 0.
    `ran_ms` is the duration of a step's last try. The store fills the fields from `children` on.
    `generation` is that of the job when the record was first written.
    """

    place: Annotated[str, bounds.PLACE]
    kind: Annotated[StepKind, bounds.word("kind", StepKind)] = "step"
    digest: Annotated[bytes, bounds.binary("digest", 32)] = b""
    state: Annotated[StepState, bounds.word("state", StepState)] = "done"
    value: bounds.Result = b""
    tries: bounds.Token = 0
    ran_ms: bounds.Duration = 0
    has_undo: bounds.Flag = False
    delay_ms: bounds.MaybeDuration = None
    due_wt: bounds.Instant = 0
    jobs: _References = ()
    signals: Annotated[tuple[str, ...], bounds.many("signals", bounds.NAME, 0, bounds.PAIRS_MAX)] = ()
    children: _References = ()
    generation: bounds.Token = 0
    started_wt: bounds.Token = 0
    ended_wt: bounds.Token = 0
    due_lt: bounds.Token = 0

    @property
    def size(self) -> int:
        """Return the bytes that count against `STEP_BYTES_MAX`."""
        return len(self.place) + len(self.value) + sum(map(len, self.jobs + self.signals))


class JobEnd(NamedTuple):
    """Says how an awaited job or batch has ended. `state` is empty if it does not exist. `reason`
    and `data` are those of a job's state, so `data` has the error of a failed job. For a batch,
    `data` has the counts of its members."""

    state: str
    result: bytes | None = None
    reason: str = ""
    data: tuple[tuple[str, str | int | None], ...] = ()
    task: str = ""


def has_room_for_step(count: int, size: int, place: str) -> bool:
    """Return whether a job that has `count` step records, of `size` bytes in all, may add another
    record. The limits are doubled for records that undo steps, so that a job at its limit can still
    be cancelled."""
    factor = 2 if place.startswith(UNDO) else 1
    return count < factor * STEP_RECORDS_MAX and size < factor * STEP_BYTES_MAX


def uncommitted(records: Mapping[str, StepRecord]) -> list[StepRecord]:
    """Return a job's step records since its last commit, newest first, without the records that
    undo steps. When a job fails or is cancelled, only these steps are undone, and only their
    children are cancelled."""
    own = (each for each in reversed([*records.values()]) if not each.place.startswith(UNDO))
    return [*takewhile(lambda each: each.kind != "commit", own)]


def step_from_wire(value: object) -> StepRecord:
    """Decode a `StepRecord`, or raise `BadCommand`."""
    return from_wire(StepRecord, bounds.array("step record", value))


@declare(142, level=5)
class SignalJob(Command):
    """Put a signal into a job's mailbox. Return False if the job has finished or is closing
    (undoing its steps).

    For a day, another signal to this job with the same `unique` key only returns True. From level
    10 on, that time ends when the job skips the signal.
    """

    job_id: bounds.JobId
    name: bounds.Name
    value: bounds.Result = b""
    unique: Annotated[str, bounds.text("unique key", 0, bounds.KEY_CHARS_MAX)] = ""


@declare(143, level=5, urgency=Urgency.CLEANUP)
class CancelJob(Command):
    """Cancel a job. A durable job that has started begins to undo its steps, and any other
    unfinished job is deleted. Return False if the job has finished, has committed, or is already
    undoing its steps after a failure."""

    job_id: bounds.JobId
    expected_states: bounds.StateNames = ()


ENCLOSABLE: Final[dict[int, type[Command]]] = {
    each.OP: each
    for each in (
        EnqueueJobs, EnqueueUnique, EnqueueBatch, CancelBatch,
        SignalJob, CancelJob,
    )
}  # fmt: skip


def _enclosed(wire: object) -> Command:
    command: Command = from_numbered("command of a step record", wire, ENCLOSABLE)
    return command


@declare(140, level=5, makes_tokens=True)
class WriteStep(Command):
    """Store a step record, and apply the enclosed command with it. Any session may send this.

    Return whether the worker must end this run (park the job) because the job was cancelled, and
    the stored record. The record is None for a finished step that was stored as it was sent. If
    this call of the job's function (its `place`) already has a record, that record is returned and
    nothing changes, so a write can be repeated safely.

    A run during which the job was cancelled can only write records of kind "step", and a run that
    undoes the job's steps can only write undo records. Other records are refused with `closing`. If
    `has_room_for_step` is false, the refusal is `steps_full`.
    """

    job_id: bounds.JobId
    token: bounds.Token
    record: Annotated[StepRecord, step_from_wire]
    command: Annotated[Command | None, bounds.maybe(_enclosed)] = None


@declare(141, level=5, urgency=Urgency.REPORT)
class EndRun(Command):
    """End the lease of a durable job without spending an attempt, and return its new state.

    * "park" lets the job wait. `waits` has the `place` of each step record that the run saw
      waiting. If there are none, or one of these waits has ended, the job runs again at once.
    * "restart" drops all records, and enqueues the job with `args`.
    * "quarantine" sets the job aside with `reason`.
    * "closed" says that the run has finished undoing the job's steps.
    """

    job_id: bounds.JobId
    token: bounds.Token
    how: Annotated[RunEnd, bounds.word("end of a run", RunEnd)]
    waits: Annotated[tuple[str, ...], bounds.many("waits", bounds.PLACE, 0, STEP_RECORDS_MAX)] = ()
    reason: bounds.Reason = ""
    args: bounds.Args = b""
