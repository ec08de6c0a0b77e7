"""Changes one job, queue, worker, batch or recurring job, or the limits of the store.

`actor` is the name under which a change appears in the audit trail.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields, replace
from functools import partial
from typing import Final, Literal, TypeAlias
from urllib.parse import urlencode

from quorker import batches, jobs
from quorker.admin import audit, kinds, reads
from quorker.admin.kinds import Kind
from quorker.admin.side_effects import NO_SIDE_EFFECTS, Deletions, SideEffects, counted, read_effects
from quorker.admin.text import count_text
from quorker.client.audit import audited
from quorker.client.gateway import QueryRequest, SubmitOne
from quorker.client.operations import Operation
from quorker.errors import JobNotFound
from quorker.jobs import restore_job
from quorker.recurring import why_stopped
from quorker.schedules import find_recurring
from quorker.values.checks import checked_option, shortened
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import (
    Command,
    DeleteJob,
    RequeueJob,
    SetLimits,
    SetQueuePaused,
    SetRangeInHash,
    SetServerPaused,
)
from quorker_core.jobs.queries.rows import BatchRow, RecurringRow
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, QUARANTINED, SCHEDULED, UNFINISHED
from quorker_core.jobs.records.limits import StoreLimits, range_of
from quorker_core.jobs.schedules.commands import PauseRecurring, RemoveRecurring, TriggerRecurring
from quorker_core.packing import Decoded

States: TypeAlias = tuple[str, ...]
Ending: TypeAlias = Literal["changed", "unchanged", "skipped", "failed"]
TRIGGER: Final = "Trigger: recurring job"
RECENT_AUDIT_ENTRIES: Final = 200
PAST_CANCEL: Final = "it has passed its commit or is being undone; `quorker job delete` stops it without undo"
SUSPENDED_REMEDY: Final = "start a member or a worker whose code declares it, or remove the schedule"


@dataclass(frozen=True, slots=True)
class ChangeResult:
    """Describes the outcome of a change to one job, queue, worker or recurring job. `ending` is
    `unchanged` if the target was already as requested, and `skipped` if its state does not allow
    the change. `more` has further fields for JSON output."""

    id: str
    ending: Ending
    why: str = ""
    error: QuorkerError | None = None
    more: Mapping[str, object] = field(default_factory=dict[str, object])
    # The ids of the dependent jobs (continuations) that were restored with this job.
    also_changed: tuple[str, ...] = ()
    side_effects: SideEffects = NO_SIDE_EFFECTS  # A delete changed these too.
    waits_for_parent: bool = False  # A skipped job may be restored after that job or batch.

    def document(self) -> Mapping[str, object]:
        return {"id": self.id, "ending": self.ending, "why": self.why, **self.more}


# Jobs -------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class JobVerb:
    """Describes an action on jobs, such as delete or requeue. `states` lists the states that allow
    the action; an empty tuple allows all states.

    `apply` changes one job if it is in an expected state. Its caller writes the audit entry.
    """

    name: str
    done: str
    apply: Callable[[str, States], Operation[ChangeResult]] = field(compare=False)
    states: States = ()

    @property
    def deletes(self) -> bool:
        return self.name in ("delete", "cancel")

    @property
    def cancels(self) -> bool:
        return self.name == "cancel"

    @property
    def title(self) -> str:
        return self.name.capitalize()


def _apply(command: type[DeleteJob | RequeueJob], job_id: str, expected: States) -> Operation[ChangeResult]:
    try:
        if (yield from jobs.change_job(command(job_id, expected))):
            return ChangeResult(job_id, "changed")
    except Rejected as refused:
        if refused.reason != "unknown_queue":
            raise
        return ChangeResult(job_id, "skipped", refused.detail)
    return (yield from _why_unchanged(job_id, expected))


def cancellable(expected: States) -> States:
    """Return the states in which a cancel is tried. Unlike other jobs, a durable job can also be
    cancelled while it is quarantined."""
    return (*expected, QUARANTINED) if set(expected) == set(UNFINISHED) else expected


def _cancel(job_id: str, expected: States) -> Operation[ChangeResult]:
    """Cancel a job. A durable job undoes its steps first, and cannot be cancelled after it has
    called `current_job.commit()`."""
    if (yield from jobs.cancel_job(job_id, cancellable(expected))):
        return ChangeResult(job_id, "changed")
    result = yield from _why_unchanged(job_id, expected or UNFINISHED)
    if result.ending == "skipped":
        return result
    return ChangeResult(job_id, "skipped", PAST_CANCEL)


def delete_with(
    deletions: Deletions, verb: JobVerb, job_id: str, expected: States
) -> Operation[ChangeResult]:
    """Delete or cancel a job, and add its side effects to the result."""
    result = yield from verb.apply(job_id, expected)
    if result.ending != "changed":
        return result
    found = deletions.add([job_id])
    if found == NO_SIDE_EFFECTS:
        return result
    return replace(result, why=counted([found]).text(is_done=True), side_effects=found)


def _delete_alone(verb: JobVerb, job_id: str, expected: States) -> Operation[ChangeResult]:
    graph = yield from read_effects([job_id], cancels=verb.cancels)
    return (yield from delete_with(Deletions(graph), verb, job_id, expected))


def _restore(job_id: str, expected: States) -> Operation[ChangeResult]:
    try:
        restored = yield from restore_job(job_id)
    except Rejected as refused:
        if refused.reason not in NOT_RESTORABLE:
            raise
        job = yield from reads.find_job(job_id, "local")
        former = [each.name for each in job.history[1:2]] if job else []
        return ChangeResult(job_id, "skipped", refused.detail, waits_for_parent=former == [AWAITING])
    if not restored:
        return (yield from _why_unchanged(job_id, expected))
    others = tuple(restored[1:])
    return ChangeResult(
        job_id,
        "changed",
        f"with {count_text(len(others), 'continuation')}" if others else "",
        also_changed=others,
    )


def _why_unchanged(job_id: str, expected: States) -> Operation[ChangeResult]:
    state = yield from reads.job_state(job_id)
    if not state:
        raise JobNotFound(f"job {job_id} has expired meanwhile")
    if expected and state not in expected:
        return ChangeResult(job_id, "skipped", f"it is {state}")
    return ChangeResult(job_id, "unchanged", f"it is {state} already")


REQUEUE: Final = JobVerb("requeue", "requeued", partial(_apply, RequeueJob))
RUN_NOW: Final = JobVerb("run now", "enqueued", partial(_apply, RequeueJob), (SCHEDULED, AWAITING))
DELETE: Final = JobVerb("delete", "deleted", partial(_apply, DeleteJob))
CANCEL: Final = JobVerb("cancel", "cancelled", _cancel, UNFINISHED)
RESTORE: Final = JobVerb("restore", "restored", _restore, (DELETED,))
NOT_RESTORABLE: Final = ("parent_deleted", "key_held", "not_restorable", "unknown_queue")


def change_job(actor: str, verb: JobVerb, job_id: str, expected: States = ()) -> Operation[ChangeResult]:
    """Change one job, if it is in an expected state. Raises `JobNotFound`."""
    kinds.JOB.checked([job_id])
    apply = partial(_delete_alone, verb) if verb.deletes else verb.apply
    return audited(
        apply(job_id, expected or verb.states),
        actor,
        f"{verb.title}: job {job_id}",
        f"/jobs/{job_id}",
        is_change=lambda result: result.ending == "changed",
    )


def cancel_batch(
    actor: str, batch: BatchRow, on_progress: Callable[[int], None] = lambda _: None
) -> Operation[int]:
    """Delete the unfinished jobs of a batch, and return how many there were. `on_progress` gets the
    running total."""
    what = f"Cancel: batch {batch.name or batch.id}"
    cancelling = batches.cancel_batch(batch.id, on_progress)
    return audited(cancelling, actor, what, f"/batches/{batch.id}", is_change=bool)


# Queues, workers and recurring jobs -------------------------------------------------------------

_PAUSE_COMMANDS: Final[Mapping[Kind, Callable[[str, bool, str, str], Command]]] = {
    kinds.QUEUE: SetQueuePaused,
    kinds.WORKER: SetServerPaused,
    kinds.RECURRING: PauseRecurring,
}


def pause(actor: str, kind: Kind, name: str, reason: str = "") -> Operation[bool]:
    """Pause a queue, worker or recurring job, and return whether it was running. If it was paused
    already, its reason and author are replaced."""
    kind.checked([name])
    checked_option("reason", reason, bounds.REASON)
    command = _PAUSE_COMMANDS[kind](name, True, reason, shortened(actor, bounds.NAME_CHARS_MAX))
    what = f"Pause: {kind.noun} {name}" + (reason and f" ({reason})")
    return audited(_submit(kind, name, command), actor, what, page_of(kind, name))


def resume(actor: str, kind: Kind, name: str) -> Operation[bool]:
    """Resume a queue, worker or recurring job, and return whether it was paused."""
    kind.checked([name])
    change = _submit(kind, name, _PAUSE_COMMANDS[kind](name, False, "", ""))
    return audited(change, actor, f"Resume: {kind.noun} {name}", page_of(kind, name), is_change=bool)


def why_still_stopped(kind: Kind, name: str) -> Operation[str]:
    """Return why a recurring job starts no jobs although it is not paused, with the remedy. Return
    "" if it runs, and for queues and workers."""
    row = (yield from find_recurring(name)) if kind is kinds.RECURRING else None
    if row is None:
        return ""
    if row.suspended:
        return f"it is {why_stopped(row)}: {SUSPENDED_REMEDY}"
    return f"it has stopped ({row.error}): set it again" if row.error else ""


@dataclass(frozen=True, slots=True)
class Triggered:
    """The job of a trigger. If it is not new, it holds the unique key of the recurring job."""

    job_id: str
    is_new: bool

    @property
    def warnings(self) -> tuple[str, ...]:
        why = f"no job was enqueued, because job {self.job_id} holds the unique key of this recurring job"
        return () if self.is_new else (why,)


def trigger_recurring(actor: str, name: str) -> Operation[Triggered]:
    """Enqueue a job of a recurring job now. Raises `RecurringNotFound`."""
    kinds.RECURRING.checked([name])
    what = f"{TRIGGER} {name}"
    return audited(_trigger(name), actor, what, page_of(kinds.RECURRING, name), lambda made: made.is_new)


def last_trigger_wt(name: str) -> Operation[int]:
    """Return when a user last triggered a recurring job, or 0 if no recent audit entry says so. The
    store itself does not tell triggers from the runs of the schedule."""
    recent = yield from audit.entries(RECENT_AUDIT_ENTRIES, routine=False)
    page = page_of(kinds.RECURRING, name)
    return next((each.at_wt for each in recent if each.path == page and each.what.startswith(TRIGGER)), 0)


def _trigger(name: str) -> Operation[Triggered]:
    """The store replies with a job id in both cases, but counts only the jobs that it creates."""
    found = yield QueryRequest("recurring:get", {"id": name}, "linearizable")
    job_id = yield from _submit(kinds.RECURRING, name, TriggerRecurring(name))
    if found is None or not (before := RecurringRow.of(found)).unique_key:
        return Triggered(job_id, True)
    after = yield from find_recurring(name)
    return Triggered(job_id, after is None or after.fired != before.fired)


def remove_recurring(actor: str, name: str) -> Operation[ChangeResult]:
    """Remove a recurring job, but not the jobs that it has enqueued. Raises `RecurringNotFound`."""
    kinds.RECURRING.checked([name])
    change = _submit(kinds.RECURRING, name, RemoveRecurring(name))
    if not (yield from audited(change, actor, f"Remove: recurring job {name}", is_change=bool)):
        raise kinds.RECURRING.not_found([name])
    return ChangeResult(name, "changed")


def page_of(kind: Kind, name: str) -> str:
    """Return the path of the dashboard page that shows this object."""
    return f"{kind.path}?{urlencode({'name': name})}"


def _submit(kind: Kind, name: str, command: Command) -> Operation[Decoded]:
    try:
        return (yield SubmitOne(command))
    except Rejected as refused:
        if refused.reason == "not_found":
            raise kind.not_found([name]) from None
        raise


# The store --------------------------------------------------------------------------------------


def submit_audited(actor: str, command: Command, what: str, path: str = "") -> Operation[None]:
    """Submit a command, and write `what` to the audit trail."""

    def submit() -> Operation[None]:
        yield SubmitOne(command)

    return audited(submit(), actor, what, path)


def set_store_limits(actor: str, limits: Mapping[str, int]) -> Operation[None]:
    """Change limits of the store. The keys are field names of `StoreLimitsRow`.

    Raises `InvalidInput` and changes nothing if any value is out of range.
    """
    check_limits(limits, lambda name: (0, bounds.DURATION_MAX) if name == LEAST_RETENTION else range_of(name))
    names = [each.name for each in fields(StoreLimits)]
    if given := ", ".join(f"{name}={limits[name]}" for name in names if name in limits):
        values = [limits.get(name) for name in names]
        yield from submit_audited(actor, SetLimits(tuple(values)), f"Set store limits: {given}")
    if (least_ms := limits.get(LEAST_RETENTION)) is not None:
        command = SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, str(least_ms)),))
        yield from submit_audited(actor, command, f"Set store limits: {LEAST_RETENTION}={least_ms}")


def store_limits_loss(limits: Mapping[str, int]) -> Operation[str]:
    """Return a warning if the store holds more than these limits allow, and otherwise ""."""
    sizes = yield from reads.store_sizes()
    if limits.get("max_jobs", sizes.jobs) < sizes.jobs:
        held = count_text(sizes.jobs, "job")
    elif limits.get("max_state_bytes", sizes.state_bytes) < sizes.state_bytes:
        held = f"{sizes.state_bytes / 2**20:.1f} MiB"
    else:
        return ""
    return (
        f"the store holds {held}, which is above the new limit. It evicts finished jobs to make room, "
        "which can delete them permanently, and then refuses new jobs"
    )


def check_limits(limits: Mapping[str, int], allowed: Callable[[str], tuple[int, int]]) -> None:
    """Raise `InvalidInput` if there is no limit, or one is outside the range for its name."""
    if not limits:
        raise InvalidInput("no limit was given: give a new value for at least one")
    for name, value in limits.items():
        low, high = allowed(name)
        if not low <= value <= high:
            raise InvalidInput(f"{name} is {shortened(str(value), 40)}: give {low} to {high}")
