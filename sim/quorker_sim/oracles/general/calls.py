"""Accounts for every acknowledged call, and checks the order of the calls of an ordered key.

A *call* is a job in an enqueue that the store has accepted. It creates a job, or an existing job
stands for it. The checks compare what clients asked for with what workers get:

* The job stays in the store until it ends.
* Each run gets the arguments of the job's newest call or edit, and the options of its call.
* The job does not end before such a run, unless somebody asked for that or its options allow it.
* No call of an ordered key starts while an earlier call is unfinished.

A job that a storage API call has moved is *foreign*. Its caller decides its fate.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_command, decode_entry, decode_group
from quorker_core.jobs.commands.new_job import UNIQUE_HEADER
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.kernel.store import awaits_reply
from quorker_core.jobs.records.jobs import number_of
from quorker_core.jobs.records.lifecycle import DELETED, ENDED, FAILURES, QUARANTINED
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.world.violation import Violation, call_of

ACCOUNTED: Final = "acknowledged calls are accounted for"
IN_ORDER: Final = "calls keep their order [F3]"
# Below this format level, a debounced call may overtake jobs of its ordered key.
DEBOUNCE_KEEPS_ORDER: Final = 6
Accepted: TypeAlias = Sequence[tuple[c.Command, Decoded]]
"""Lists the commands of clients that take effect in an entry, each with the value of its reply."""
_NO_RULES: Final = c.StartOptions()
_UPKEEP: Final = {
    each.OP
    for each in (
        c.OpenSession, c.ExpireSessions, c.SuspendSessions, c.ReleaseDue, c.ExpireRecords, c.Maintain, c.SetLimits,
        c.ClaimDigest, c.RecallJobs, c.ConfigureHistory,
    )
}  # fmt: skip
_MOVE_JOBS: Final = (c.CreateJob, c.SetJobState, c.AddToQueue, c.ExpireJob, c.PersistJob)


@dataclass(slots=True)
class CalledJob:
    """Holds what clients were promised about one job. The indexes are those of log entries."""

    spec: c.NewJob
    created_index: int
    args: bytes | None  # the arguments of its next run, if they are known
    may_be_deleted: bool
    is_owed: bool = True  # This is true if the job has not started a run since its newest call.
    ended_index: int = 0
    scope: tuple[str, str] | None = None  # the group and the tenant of its unique key


def enqueued_by(command: c.Command, value: Decoded) -> list[tuple[c.NewJob, str]]:
    """Return each job of an accepted command, with the id that the reply gives it."""
    if isinstance(command, c.EnqueueBatch):
        batch_id, members, callbacks = value
        specs = [
            *(job._replace(batch_id=batch_id) for job in command.jobs),
            *(job._replace(parent_id=c.BATCH_REFERENCE + batch_id) for job in command.callbacks),
        ]
        return [*zip(specs, (*members, *callbacks), strict=True)]
    if isinstance(command, c.EnqueueJobs):
        return [*zip(command.jobs, value[0] if isinstance(command, c.EnqueueUnique) else value, strict=True)]
    return []


class Calls:
    """Checks what becomes of each job that clients enqueue. `store` must have applied each log
    entry before the entry is passed to this class."""

    def __init__(self, store: JobStore) -> None:
        self.jobs: dict[str, CalledJob] = {}
        self.foreign: dict[str, None] = {}
        self._store = store
        self._unanswered: dict[tuple[int, int], Decoded] = {}  # A deferred command is answered later.
        self._answered: set[tuple[int, int]] = set()
        self._enclosed: dict[tuple[str, c.StepRecord], c.Command] = {}  # by job id and step record
        self._lines: dict[str, dict[str, None]] = {}  # job ids by ordered key, in the order of the calls
        self._started: list[str] = []
        self._of_slots: set[str] = set()  # the jobs for which schedules have asked in this entry
        self._first_token = 0

    def on_entry(self, accepted: Accepted, outcome: ApplyResult, first_token: int) -> None:
        """Check an entry. The jobs that it has created have ids from `first_token` on."""
        self._first_token = first_token
        self._started = []
        self._of_slots = set()
        for command, value in accepted:
            self._on_accepted(command, value)
        for notice in outcome.notices:
            if isinstance(notice.payload, c.JobGrant):
                self._on_granted(notice.payload)
        for job_id in outcome.finished:
            self._on_ended(job_id)
        for job_id in self._started:
            self._check_order(job_id)

    def check_none_is_lost(self) -> None:
        for job_id, job in self.jobs.items():
            state = (
                None if job.ended_index or job_id in self.foreign else self._store.jobs.state_of(job_id) or ""
            )
            if state == "" or state in ENDED:
                raise Violation(
                    ACCOUNTED,
                    f"job {job_id} is {state or 'gone'}, but no entry has reported its end",
                    job=job_id,
                )

    def deferred(self) -> list[str]:
        """Return the calls that wait for a job from the history and can still take effect."""
        sessions = self._store.sessions
        return [
            call_of(each, seq)
            for each, seq in self._unanswered
            if each in sessions and awaits_reply(sessions[each], seq)
        ]

    # ------------------------------------------------------------------ what clients ask for

    def accepted(self, data: bytes, outcome: ApplyResult) -> Iterator[tuple[c.Command, Decoded]]:
        """Yield each command of a client or schedule that takes effect in this entry, and its
        value."""
        groups = [*map(decode_group, decode_entry(data).groups)]
        for group in groups:
            self._unanswered.update(((group.session, seq), wire) for seq, wire in group.commands)
        of_members = (wire for group in groups if not group.session for _, wire in group.commands)
        for session, seq, reply in outcome.replies:
            wire = self._unanswered.pop((session, seq), None) if session else next(of_members)
            if reply[0] or not wire:
                continue
            if not session and wire[0] not in _UPKEEP:
                yield self._as_applied(c.decode(wire), reply[1]), reply[1]
            elif session and (session, seq) not in self._answered:
                self._answered.add((session, seq))
                yield self._as_applied(c.decode(wire), reply[1]), reply[1]

    def _as_applied(self, command: c.Command, value: Decoded) -> c.Command:
        """Return a `WriteStep` without its enclosed command if the reply is the record of another
        call, which had that place before. The store has then ignored the enclosed command."""
        if not isinstance(command, c.WriteStep) or command.command is None:
            return command
        record = c.step_from_wire(value[1])
        first = self._enclosed.setdefault((command.job_id, record), command.command)
        return (
            command
            if record.kind == "command" and first == command.command
            else replace(command, command=None)
        )

    def _on_accepted(self, command: c.Command, value: Decoded) -> None:
        match command:
            case c.Transaction():
                for each in zip(command.ops, value, strict=True):
                    self._on_accepted(*each)
            case c.FetchNext() if value:
                self._disown(value[0])
            case c.FetchJobs():
                for wire in value:
                    self._on_granted(c.grant_from_wire(wire))
            case c.WriteStep(command=c.Command() as enclosed):
                self._on_enclosed(enclosed, c.step_from_wire(value[1]))
            case c.WriteStep(record=c.StepRecord(kind="cancel", jobs=job_ids)):
                self._allow_deletion(*job_ids)
            case c.EditJob(job_id, args) if job_id in self.jobs:
                self.jobs[job_id].args = args
            case c.EndRun(job_id, how="restart") if job_id in self.jobs:
                # The job's next arguments are unknown: the restart replaces them, unless a cancel
                # prevents the restart.
                self.jobs[job_id].args = None
            case c.TriggerRecurring():
                self._on_slot(value)
            case c.AdvanceRecurring():
                for _, _, job_id in value:
                    self._on_slot(job_id)
            case c.DeleteJob(job_id) | c.CancelJob(job_id):
                self._allow_deletion(job_id)
            case c.DeleteJobs(job_ids):
                self._allow_deletion(*job_ids)
            case _ if isinstance(command, _MOVE_JOBS):
                self._disown(command.job_id or value)
            case _:
                for spec, job_id in enqueued_by(command, value):
                    self._on_call(spec, job_id)

    def _on_enclosed(self, command: c.Command, record: c.StepRecord) -> None:
        """Account for the enqueue command inside a step record. Its jobs may be deleted, because
        cancelling the parent can delete its children."""
        is_repeated = any(job_id in self.jobs for job_id in record.children)
        if record.state == "done" and not is_repeated:
            self._on_accepted(command, decode_command(record.value)[1])
            self._allow_deletion(*record.children)

    def _scope_of(self, spec: c.NewJob) -> tuple[str, str] | None:
        """Return the group and the tenant of a unique key, or None if the key is global."""
        group = dict(spec.headers).get(UNIQUE_HEADER) if self._store.level >= 9 else None
        return (group, (spec.start or _NO_RULES).tenant) if group else None

    def _on_call(self, spec: c.NewJob, job_id: str) -> None:
        rules = spec.start or _NO_RULES
        job = self.jobs.get(job_id)
        may_be_deleted = bool(spec.parent_id or spec.batch_id or rules.within_ms or rules.by_wt)
        if job is None and number_of(job_id) >= self._first_token and job_id not in self._of_slots:
            self.jobs[job_id] = CalledJob(spec, self._store.applied_index, spec.args, may_be_deleted)
            self.jobs[job_id].scope = self._scope_of(spec)
            # A job that waits for a parent joins the order of its key only when the parent releases
            # it.
            if rules.ordered and not spec.parent_id:
                self._join_line(rules.key, job_id)
        elif job is not None and job_id not in self.foreign:
            if not spec.unique_key or spec.unique_key != job.spec.unique_key:
                raise Violation(
                    ACCOUNTED,
                    f"the store answers an enqueue with the existing job {job_id}, but the two share no unique key",
                    job=job_id,
                )
            scope = self._scope_of(spec)
            if not rules.debounce and scope and job.scope and scope != job.scope:
                raise Violation(
                    ACCOUNTED,
                    f"the store answers an enqueue with job {job_id}, whose unique key belongs to another task or tenant",
                    job=job_id,
                )
            if rules.debounce:
                self._on_merged(job, spec, job_id)
                job.may_be_deleted |= may_be_deleted

    def _on_slot(self, job_id: str) -> None:
        """Account for a slot of a schedule, which may be merged into a client's debounced job."""
        self._of_slots.add(job_id)
        job = self.jobs.get(job_id)
        stored = self._store.jobs.get(job_id)
        if job and stored and (job.spec.start or _NO_RULES).debounce:
            if (stored.spec.args, stored.spec.headers) != (job.args, job.spec.headers):
                self._on_merged(job, stored.spec, job_id)
            job.may_be_deleted = True  # The slot may have brought a start deadline.

    def _on_merged(self, job: CalledJob, spec: c.NewJob, job_id: str) -> None:
        job.args = spec.args
        job.is_owed = True
        job.ended_index = 0
        job.spec = job.spec._replace(headers=spec.headers)
        rules = spec.start or _NO_RULES
        if job_id in self._lines.get(rules.key, ()) and self._store.level >= DEBOUNCE_KEEPS_ORDER:
            self._join_line(rules.key, job_id)

    def _join_line(self, key: str, job_id: str) -> None:
        line = self._lines.setdefault(key, {})
        line.pop(job_id, None)
        if job_id not in self.foreign:
            line[job_id] = None

    def _leave_line(self, job_id: str) -> None:
        if job := self.jobs.get(job_id):
            self._lines.get((job.spec.start or _NO_RULES).key, {}).pop(job_id, None)

    def _allow_deletion(self, *job_ids: str) -> None:
        for job_id in filter(self.jobs.__contains__, job_ids):
            self.jobs[job_id].may_be_deleted = True

    def _disown(self, job_id: str) -> None:
        self.foreign[job_id] = None
        self._leave_line(job_id)

    # ------------------------------------------------------------------ what happens to the jobs

    def _on_granted(self, grant: c.JobGrant) -> None:
        job = self.jobs.get(grant.job_id)
        if job is None or grant.job_id in self.foreign:
            return
        if job.args not in (None, grant.args):
            raise Violation(
                ACCOUNTED,
                f"job {grant.job_id} runs with the arguments {format_record(grant.args)}, "
                f"but its caller gave {format_record(job.args)}",
                job=grant.job_id,
            )
        spec = job.spec
        asked = spec.task, spec.timeout_ms, spec.batch_id, (spec.start or _NO_RULES).tenant, spec.headers
        given = grant.task, grant.timeout_ms, grant.batch_id, grant.tenant, grant.headers[: len(spec.headers)]
        if given != asked:
            raise Violation(
                ACCOUNTED,
                f"job {grant.job_id} is granted with the task, timeout, batch, tenant and headers {format_record(given)}, "
                f"but its caller gave {format_record(asked)}",
                job=grant.job_id,
            )
        job.is_owed = False
        self._started.append(grant.job_id)

    def _on_ended(self, job_id: str) -> None:
        job = self.jobs.get(job_id)
        state = self._store.jobs.state_of(job_id)
        if job is None or job_id in self.foreign:
            return
        is_excused = state == QUARANTINED or (job.may_be_deleted and state in (DELETED, None))
        if job.is_owed and state in ENDED and not is_excused:
            raise Violation(
                ACCOUNTED,
                f"job {job_id} is {state}, but has never run with its acknowledged arguments {format_record(job.args)}",
                job=job_id,
            )
        job.is_owed = False
        job.ended_index = self._store.applied_index
        holds_line = state in FAILURES and (job.spec.start or _NO_RULES).ordered == "hold"
        if not holds_line or self._store.outcome.finished.count(job_id) > 1:
            self._leave_line(job_id)

    def _check_order(self, job_id: str) -> None:
        key = (self.jobs[job_id].spec.start or _NO_RULES).key
        line = self._lines.get(key, {})
        if job_id in line and (first := next(iter(line))) != job_id:
            raise Violation(
                IN_ORDER,
                f"job {job_id} starts, but should wait for job {first}, which is ahead of it under the ordered key {key}",
                job=(job_id, first),
            )
