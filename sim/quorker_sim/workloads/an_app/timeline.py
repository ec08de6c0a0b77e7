"""Checks the life of each job against the call that asked for it.

A timeline learns only from the facts that its methods are given. So the timeline of a restored
cluster can be rebuilt from the facts up to its backup.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, Unpack

from quorker import Debounce
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.new_job import (
    BATCH_REFERENCE,
    NewJob,
    RetentionByEnd,
    RetryPolicy,
    StartOptions,
)
from quorker_core.jobs.queries.jobs import last_error
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, PROCESSING, QUARANTINED, SUCCEEDED
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.workloads.an_app.calls import SHARED, TaskCall, ms_of
from quorker_sim.workloads.an_app.workflows import UNDONE, Workflow
from quorker_sim.world.phrases import listed
from quorker_sim.world.violation import About, Violation

HEADER: Final = "call"
ENDED: Final = (SUCCEEDED, FAILED, DELETED, QUARANTINED)
LOST: Final = "acknowledged is not lost"
KEPT: Final = "finished jobs are kept [D6]"
AS_SENT: Final = "tasks get what was sent"
IN_BOUNDS: Final = "workers keep their bounds"
RIGHT: Final = "readers get what was stored"
AS_DECLARED: Final = "jobs end as declared"
AS_ASKED: Final = "the API does what is asked"
TOLD_OF_LOSS: Final = "lost leases are reported"
ON_TIME: Final = "clients retry on time"
IN_ORDER: Final = "in the order of its key [F3]"
ROUNDING_MS: Final = 2


@contextmanager
def must_raise(
    kind: type[Exception], what: str, *, when: bool = True, oracle: str = AS_ASKED, **about: Unpack[About]
) -> Generator[None]:
    """Catch this kind of error, and check that the block does not end without an error."""
    with suppress(kind):
        yield
        require(not when, oracle, f"{what} does not raise {kind.__name__}", **about)


def require(holds: object, oracle: str, problem: str, **about: Unpack[About]) -> None:
    if not holds:
        raise Violation(oracle, problem, **about)


def name_of(job: Job) -> str:
    """Return the name of the `TaskCall` whose arguments the job has, or "" if there is none."""
    return dict(job.spec.headers).get(HEADER, "")


@dataclass(slots=True)
class Intents:
    """Holds what any process has requested. Restoring a backup clears none of it, because a request
    may still be on its way. The sets have job ids and names of queues."""

    calls: dict[str, TaskCall] = field(default_factory=dict[str, TaskCall])
    deleted: set[str] = field(default_factory=set[str])
    cancelled: set[str] = field(default_factory=set[str])
    moved: set[str] = field(default_factory=set[str])  # the jobs that were requeued or rescheduled
    brief: set[str] = field(default_factory=set[str])  # the queues with a short retention
    may_quarantine: set[str] = field(default_factory=set[str])
    got_unfit_signal: set[str] = field(default_factory=set[str])
    is_quiet: bool = False  # nothing fails in this run
    # True if networks and disks are fast enough to check delays in a run without faults.
    is_fast: bool = False


class AppliedEntry(NamedTuple):
    """Describes what a log entry did. `elapsed_ms` is how far log time or wall time has advanced,
    whichever is more."""

    log_index: int
    elapsed_ms: int
    changed: Sequence[Job]
    records: Sequence[Record]
    evicted: Sequence[str]
    level: int


class JobTimeline:
    """Holds the newest known version of each job, in memory or not, and checks each change."""

    def __init__(self, intents: Intents) -> None:
        self.index = self.clock_ms = self.last_record = 0
        self.jobs: dict[str, Job] = {}
        self.on_disk: dict[str, Record] = {}
        # These jobs may be missing, because a limit removed them or they are in a known gap of the
        # history.
        self.excused: set[str] = set()
        self.purged: set[int] = set()  # the records that were there when the history was turned off
        # The job id and the log index, by the name of the call.
        self.acknowledged: dict[str, tuple[str, int]] = {}
        self.results: dict[tuple[str, int], object] = {}  # what tasks returned, by job id and token
        self.workflows: dict[str, Workflow] = {}
        self.revived: set[str] = set()  # jobs that had ended, and were requeued or restored
        self._unlimited: set[str] = set()  # debounced jobs that were created without a limit
        self._unscoped: set[str] = set()  # jobs from before level 9, whose unique keys are global
        self._intents = intents
        # This maps each call to the log index and the time at which it began.
        self._asked: dict[str, tuple[int, int]] = {}
        self._refused: set[str] = set()
        self._ids = defaultdict[str, set[str]](set)  # by call
        self._unfinished: dict[str, TaskCall] = {}  # includes failed jobs, which may hold their key
        self._raised = Counter[str]()
        self._first_runs = defaultdict[str, list[str]](list)  # the calls of each ordered key
        self._tokens: set[int] = set()

    def call_of(self, job: Job) -> TaskCall:
        call = self._intents.calls.get(name_of(job))
        if call is None:
            problem = f"the store has {job.id}, which no client has enqueued: {format_record(job.spec)}"
            raise Violation("no job from nowhere", problem, job=job.id)
        return call

    def parents_of(self, job: Job) -> list[Job]:
        """Return the job that this one waits for, or the members of the batch that it waits for."""
        parent_id = job.spec.parent_id
        if parent_id.startswith(BATCH_REFERENCE):
            return [each for each in self.jobs.values() if BATCH_REFERENCE + each.spec.batch_id == parent_id]
        return [self.jobs[parent_id]] if parent_id in self.jobs else []

    def calls_on_disk(self) -> list[str]:
        """Return the ids of the jobs on disk, except for jobs of the hand-written durable tasks,
        which must end undisturbed."""
        return [job_id for job_id in self.on_disk if job_id in self.jobs]

    def holds(self, job_id: str, token: int) -> bool:
        """Return whether the run with this token still has its lease. Most guarantees do not cover
        a run that has lost it [T4]."""
        return job_id in self.jobs and self.jobs[job_id].token == token

    def must_exist(self, job_id: str) -> bool:
        """Return whether readers must find this job."""
        job = self.jobs.get(job_id)
        if job is None or job_id in self.excused:
            return False
        is_brief = self.call_of(job).is_brief or job.spec.queue in self._intents.brief
        return not is_brief or job.state not in ENDED

    # ------------------------------------------------------------------ callers

    def on_asked(self, name: str) -> None:
        self._asked.setdefault(name, (self.index, self.clock_ms))

    def on_refused(self, name: str) -> None:
        self._refused.add(name)
        problem = f"the call {name} is reported as refused, but has created {listed(sorted(self._ids[name]))}"
        require(not self._ids[name], "honest refusal [C3]", problem, job=self._ids[name])

    def on_acknowledged(self, name: str, job_id: str) -> None:
        problem = f"the call {name} returns {job_id}, which the log lacks"
        require(job_id in self.jobs, LOST, problem, job=job_id)
        call = self._intents.calls[name]
        found = self.call_of(self.jobs[job_id])
        has_text = "unique" in call.options and (call.task, call.key) == (found.task, found.key)
        is_shared = has_text and (job_id in self._unscoped or _scope_of(call) == _scope_of(found))
        problem = f"the call {name} returns {job_id}, which belongs to the call {found.name}"
        require(found is call or is_shared, LOST, problem, job=job_id)
        self.acknowledged[name] = job_id, self.index

    def _is_before(self, one: str, other: str) -> bool:
        """Return whether one call was acknowledged before the other began."""
        return (
            one in self.acknowledged
            and other in self._asked
            and (self.acknowledged[one][1] < self._asked[other][0])
        )

    # ------------------------------------------------------------------ tasks

    def on_started(self, job_id: str, token: int, name: str) -> None:
        problem = f"{job_id} starts twice with token {token}"
        require(token not in self._tokens, "started once", problem, token=token)
        self._tokens.add(token)
        call = self._intents.calls[name]
        if (
            not self.holds(job_id, token)
            or "ordered" not in call.options
            or not self._keeps_its_place(job_id)
        ):
            return
        earlier = self._first_runs[call.key]
        if name not in earlier:
            overtaking = [each for each in earlier if self._is_before(name, each)]
            later = (other for each in overtaking for other in self._ids[each])
            problem = f"{job_id} of the call {name} starts after the later calls {listed(overtaking)}"
            require(not overtaking, IN_ORDER, problem, job=(job_id, *later))
            earlier.append(name)

    def on_raised(self, job_id: str) -> None:
        self._raised[job_id] += 1

    def on_returned(self, job_id: str, token: int, result: object) -> None:
        self.results[job_id, token] = result

    def result_of(self, job: Job) -> object:
        """Return what the task returned in the run with which this job succeeded."""
        assert job.current is not None
        token: Any = dict(job.current.data)["token"]
        problem = f"{job.id} succeeds, but its task has not returned"
        require((job.id, token) in self.results, "reports are true", problem, job=job.id)
        return self.results[job.id, token]

    # ------------------------------------------------------------------ the log

    def on_applied(self, applied: AppliedEntry) -> None:
        self.index = applied.log_index
        self.clock_ms = self.clock_ms + applied.elapsed_ms
        before = {job.id: self.jobs.get(job.id) for job in applied.changed}
        if applied.level < 9:
            self._unscoped.update(job_id for job_id, old in before.items() if old is None)
        for job in applied.changed:
            self._update(before[job.id], job)
        self.last_record = applied.records[-1].number if applied.records else self.last_record
        replaced = {record.replaces for record in applied.records} - {0}
        before_on_disk = [*self.on_disk.values()] if replaced else []
        self.on_disk |= {record.job_id: record for record in applied.records if record.job_id}
        if replaced:
            outdated = replaced.difference(each.number for each in (*before_on_disk, *applied.records))
            problem = f"the outdated history records {listed(sorted(outdated))} return to memory"
            require(not outdated, KEPT, problem, job=before)
            self.on_disk = {key: each for key, each in self.on_disk.items() if each.number not in replaced}
        self.excused.update(job_id for job_id in applied.evicted if job_id not in self.on_disk)
        for job in applied.changed:
            self._check_change(before[job.id], job, self.call_of(job))

    def on_delays_derived(self, log_index: int, due_lts: Mapping[str, int]) -> None:
        """Add a missing `due_lt` to the current state of these jobs, and change nothing else."""
        self.index = log_index
        for job_id, due_lt in due_lts.items():
            if (job := self.jobs.get(job_id)) and (old := job.current) and not job.due_lt:
                new = old._replace(data=(*old.data, ("due_lt", due_lt)))
                states = tuple(new if each is old else each for each in job.states)
                self.jobs[job_id] = replace(job, current=new, states=states)

    def excuse(self, job_ids: Sequence[str]) -> None:
        self.excused.update(job_ids)

    def _update(self, old: Job | None, job: Job) -> None:
        call = self.call_of(job)
        self.jobs[job.id] = job
        self._ids[call.name].add(job.id)
        if job.state in (SUCCEEDED, DELETED):
            self._unfinished.pop(job.id, None)
        else:
            self._unfinished[job.id] = call
        states = [each.name for each in job.states if old is None or each not in old.states]
        ends = [state for state in (old.state if old else "", *states[:-1]) if state in ENDED]
        if ends:
            self.revived.add(job.id)
        if call.is_durable and (old is None or ends):
            self.workflows[job.id] = (
                self.workflows[job.id].after_requeue(ends[0]) if old else Workflow(job.id)
            )

    def _check_change(self, old: Job | None, job: Job, call: TaskCall) -> None:
        problem = f"the call {call.name} was reported as refused, but creates {job.id}"
        require(call.name not in self._refused, "honest refusal [C3]", problem, job=job.id)
        if old is None and not call.name.startswith("schedule"):
            self._check_options(job, call)
        if old is None and "debounce" in call.options and not (job.spec.start and job.spec.start.limit):
            self._unlimited.add(job.id)
        if old is None and len(self._ids[call.name]) > 1:
            self._check_repetition(call)
        if old is not None and not call.is_durable:  # A durable job gets its failure after its undos.
            _check_fence(old, job)
        if job.state == PROCESSING and (old is None or old.token != job.token):
            self._check_limit(job, call)
            if job.id not in self.revived and job.id not in self._intents.moved:
                self._check_first_start(job, call)
        if "timeout" not in call.options and "deadline" not in call.of_body and not call.is_vetoed:
            raised = self._raised[job.id]
            problem = f"{job.id} counts {job.failures} failures, but its task has raised {raised} times"
            require(job.failures <= raised, AS_DECLARED, problem, job=job.id)
        is_final = not call.is_retried and "timeout" not in call.options and not call.is_durable
        problem = f"{job.id} has failed {job.failures} times, more often than its retry policy allows"
        require(job.failures <= (1 if is_final else call.retry.max + 1), AS_DECLARED, problem, job=job.id)
        require(
            not (job.lost and self._intents.is_quiet),
            AS_DECLARED,
            f"{job.id} lost its worker without a fault",
            job=job.id,
        )
        if job.state in ENDED and (old is None or old.state != job.state):
            self._check_end(job, call)

    def _check_options(self, job: Job, call: TaskCall) -> None:
        """Check that a new job has the options of its call, or of a later debounced call that the
        same log entry merged into it."""
        if problem := difference(call, job.spec):
            merged = self._intents.calls.values() if "debounce" in call.options else ()
            alike = (each for each in merged if (each.task, each.key) == (call.task, call.key))
            is_merged = any(not difference(each, job.spec) for each in alike)
            require(is_merged, AS_SENT, f"{job.id} of {call.name} has the {problem}", job=job.id)
        if behind := call.options.get("behind"):
            is_linked = job.spec.parent_id in self._ids[behind]
            detail = f"{job.id} waits for {job.spec.parent_id or 'nothing'} instead of the call {behind}"
            require(is_linked, AS_SENT, detail, job=job.id)

    def has_started(self, token: int) -> bool:
        return token in self._tokens

    def _check_repetition(self, call: TaskCall) -> None:
        """Check that a call became several jobs only if it can have been made several times."""
        parent = call.name.rpartition("/")[0]
        is_repeated = call.name.startswith("schedule") or not self.revived.isdisjoint(self._ids[parent])
        is_repeated = is_repeated or len(self._ids[parent]) > 1
        oracle = "commands of a body apply once [W2]" if parent else "applied once [C2]"
        problem = f"the call {call.name} creates {listed(sorted(self._ids[call.name]))} instead of one job"
        require(is_repeated, oracle, problem, job=self._ids[call.name])

    def _others(self, job: Job) -> Iterator[tuple[Job, TaskCall]]:
        return ((self.jobs[job_id], call) for job_id, call in self._unfinished.items() if job_id != job.id)

    def limit_of(self, job_id: str, call: TaskCall) -> tuple[str, int] | None:
        """Return the limit under which a job runs a call. A merged call adds none to its job."""
        return None if job_id in self._unlimited and "ordered" not in call.options else call.limit

    def _check_limit(self, job: Job, call: TaskCall) -> None:
        if limit := self.limit_of(job.id, call):
            running = [
                other.id
                for other, its in self._others(job)
                if other.state == PROCESSING and its.limit == call.limit and not its.waits_for_child
            ]
            problem = f"{job.id} starts beside {listed(running)}, beyond their limit of {limit[1]}"
            require(len(running) < limit[1], "within its limit", problem, job=(job.id, *running))

    def _keeps_its_place(self, job_id: str) -> bool:
        job = self.jobs[job_id]
        return (
            not job.spec.parent_id and job_id not in self.revived and not name_of(job).startswith("schedule")
        )

    def _check_first_start(self, job: Job, call: TaskCall) -> None:
        """Check the start of a job that nobody has requeued or rescheduled."""
        if "ordered" in call.options and self._keeps_its_place(job.id):
            for other, its in self._others(job):
                is_in_line = its.limit == call.limit and (other.state not in ENDED or _holds_its_key(its))
                is_ahead = is_in_line and other.created < job.created and self._keeps_its_place(other.id)
                problem = f"{job.id} starts while {other.id}, which is ahead of it, is {other.state}"
                require(not is_ahead, IN_ORDER, problem, job=(job.id, other.id))
        if call.name in self._asked and "delay" in call.options:
            waited_ms = self.clock_ms - self._asked[call.name][1] + ROUNDING_MS
            is_due = waited_ms >= call.options["delay"] * 1000
            problem = f"{job.id} starts after {waited_ms} ms, despite a delay of {call.options['delay']} s"
            require(is_due, "not before it is due [T6]", problem, job=job.id)
        parents = self.parents_of(job)
        if parents and self.revived.isdisjoint(each.id for each in parents):
            ends = [
                next((each.name for each in parent.states if each.name in ENDED), "") for parent in parents
            ]
            on = call.options.get("on", "success")
            has_failed = {*ends} != {SUCCEEDED}
            is_released = all(ends) and (on == "any" or has_failed == (on != "success"))
            states = listed([end or "unfinished" for end in ends])
            problem = f"{job.id} starts despite `on={on}`, while its parents are {states}"
            require(is_released, AS_DECLARED, problem, job=(each.id for each in (job, *parents)))

    def _check_end(self, job: Job, call: TaskCall) -> None:
        intents = self._intents
        is_deleted = not intents.deleted.isdisjoint((job.id, job.spec.queue, job.spec.batch_id))
        if job.state == SUCCEEDED:
            self.result_of(job)
            runs = [token for job_id, token in self.results if job_id == job.id] if intents.is_quiet else ()
            is_once = (
                len(runs) <= 1
                or job.id in self.revived
                or job.id in intents.moved
                or "timeout" in call.options
            )
            require(
                is_once, AS_DECLARED, f"{job.id} has returned {len(runs)} times without a fault", job=job.id
            )
        elif job.state == FAILED:
            gives_up = job.failures > call.retry.max or not call.is_retried or call.is_durable
            gives_up = gives_up or bool(call.retry.on and "timeout" in call.options)
            kind, message = last_error(job) or ("", "")
            is_own = call.is_durable or "Planned" not in kind or message == call.name
            require(
                is_own,
                AS_SENT,
                f"{job.id} fails with the message {message!r} instead of {call.name!r}",
                job=job.id,
            )
            problem = f"{job.id} fails after {job.failures} of {call.retry.max + 1} allowed attempts"
            require(gives_up, AS_DECLARED, problem, job=job.id)
        elif job.state == DELETED:
            has_cause = is_deleted or job.id in intents.cancelled or _may_be_deleted(job, call)
            problem = f"{job.id} is deleted without a request: {job.current and job.current.reason}"
            require(has_cause, AS_DECLARED, problem, job=job.id)
        else:
            problem = f"{job.id} is {job.state} without a cause: {job.current and job.current.reason}"
            has_skipped = job.id in intents.got_unfit_signal and "signal that did not fit" in problem
            require(
                job.id in intents.may_quarantine or has_skipped or job.lost > 3 or "timeout" in call.options,
                AS_DECLARED,
                problem,
                job=job.id,
            )
        if call.is_durable and not (is_deleted and job.state == DELETED):
            self.workflows[job.id].on_ended(job.state, self.running_children(job.id))
        self._check_cause(job, call)

    def _check_cause(self, job: Job, call: TaskCall) -> None:
        """If a job ended because of its deadline or its parent's cancel, check that the deadline
        had passed or that the parent cancels its children."""
        assert job.current is not None
        if "its deadline" in str(dict(job.current.data).get("message")) and "unique" not in call.options:
            waited_ms = self.clock_ms - self._asked.get(call.name, (0, 0))[1] + ROUNDING_MS
            is_due = waited_ms >= call.of_body.get("deadline", math.inf) * 1000
            problem = f"{job.id} is told too early, after {waited_ms} ms, that its deadline has passed"
            require(is_due, UNDONE, problem, job=job.id)
        if parent := self.jobs.get(job.current.reason.removeprefix("cancelled with job ")):
            policy = self.call_of(parent).of_body.get("children", "cancel")
            problem = f"{parent.id} cancels {job.id} despite children={policy}"
            require(policy == "cancel", UNDONE, problem, job=(job.id, parent.id))

    def running_children(self, job_id: str) -> list[str]:
        """Return the unfinished children of a durable job that must end before its undos."""
        if self.call_of(self.jobs[job_id]).of_body.get("children") == "leave":
            return []
        children = self.workflows[job_id].uncommitted_children()
        return [each for each in children if each not in self.revived and self.jobs[each].state not in ENDED]

    # ------------------------------------------------------------------ the end

    def check_debounced(self) -> None:
        """Check that the job of each debounced call has ended with the arguments of that call or of
        a later one."""
        for name, (job_id, _) in self.acknowledged.items():
            last = name_of(self.jobs[job_id])
            if "debounce" in self._intents.calls[name].options and not self._holds_key_otherwise(last):
                is_dropped = self._is_before(last, name)
                problem = f"{job_id} has the arguments of the call {last} instead of the later {name}"
                require(not is_dropped, "newest arguments run [F4]", problem, job=job_id)

    def _holds_key_otherwise(self, name: str) -> bool:
        options = self._intents.calls[name].options
        return "debounce" not in options and any(each in options for each in SHARED)


def _check_fence(old: Job, job: Job) -> None:
    """Check that a new state which a run has reported comes from the run that held the job."""
    known = max(each.log_index for each in old.states)
    for state in (each for each in job.states if each.name != PROCESSING and each.log_index > known):
        token = int(dict(state.data).get("token") or old.token)
        problem = f"{job.id} becomes {state.name} by the old token {token}"
        require(token == old.token, "fenced [T4]", problem, job=job.id, token=token)


def _holds_its_key(failed: TaskCall) -> bool:
    return failed.options["ordered"].on_failure == "hold" and "debounce" not in failed.options


def _may_be_deleted(job: Job, call: TaskCall) -> bool:
    """Return whether the job's own options, its parent or a filter can have deleted it."""
    is_exceeded = call.retry.on_exceed == "delete" and job.failures > 0
    # A debounced job may have got an expiry from another call that was merged into it.
    has_expired = "expires" in call.options or "debounce" in call.options
    return is_exceeded or has_expired or call.is_vetoed or bool(job.spec.parent_id) or "/" in call.name


# ---------------------------------------------------------------------- options of a call


def _scope_of(call: TaskCall) -> tuple[object, ...]:
    """Return the tenant and the group of a call's unique key. A debounced call is merged whatever
    its group is."""
    group = None if "debounce" in call.options else call.options.get("unique_group")
    return call.tenant, group


def _further_pairs(call: TaskCall, spec: NewJob) -> Iterator[tuple[str, object, object]]:
    """Like `_pairs`, for the options in which a debounced job can mix several calls."""
    options = call.options
    retry = spec.retry or RetryPolicy()
    asked = call.retry
    delays: Any = asked.delays
    kept: Any = options.get("retention", 0)
    retention = ms_of(kept) if isinstance(kept, int | float) else RetentionByEnd(ms_of(kept[SUCCEEDED]))
    backoff = ms_of(asked.base or 0), ms_of(asked.cap or 0), bool(asked.base or asked.jitter)
    yield "retries", (retry.attempts, retry.delays_ms), (asked.max, tuple(map(ms_of, delays)))
    yield "backoff", (retry.base_ms, retry.cap_ms, retry.jitter), backoff
    yield "retention", spec.retention_ms, retention
    yield "timeout", spec.timeout_ms, ms_of(options.get("timeout", 0))
    yield "queue", spec.queue, options.get("queue", "default")
    yield "tags", [*spec.tags], options.get("tags", [])
    yield "unique", spec.unique_key, options.get("unique", "").format(key=call.key)
    yield "on", spec.on, options.get("on", "success")
    yield "parent", spec.parent_id, options.get("after", spec.parent_id)
    if call.limit:
        yield "limit key", spec.start and spec.start.key, call.limit[0]


def _pairs(call: TaskCall, spec: NewJob) -> Iterator[tuple[str, object, object]]:
    """Yield the name of each option, what the job has, and what the call has asked for."""
    options = call.options
    start = spec.start or StartOptions()
    retry = spec.retry or RetryPolicy()
    debounce: Any = options.get("debounce", 0)
    wait, at_most = (0.1, 0.25) if isinstance(debounce, Debounce) else (debounce, 0)
    ordered = options.get("ordered")
    rate = options.get("rate")
    yield "priority", spec.priority, options.get("priority", 0)
    yield "on_exceed", retry.on_exceed, call.retry.on_exceed
    yield "tenant", start.tenant or None, call.tenant
    yield "ordered", start.ordered, ordered.on_failure if ordered else ""
    yield "rate", start.rate and (start.interval_us, start.burst), (25_000, rate.burst) if rate else 0
    yield "expires", start.within_ms, ms_of(options.get("expires", 0))
    yield "debounce", (start.debounce, start.debounce_max_ms), ("debounce" in options, ms_of(at_most))
    yield "delay", spec.delay_ms, ms_of(options.get("delay", wait))
    yield "unique", bool(spec.unique_key), "unique" in options
    if call.limit and not ordered:
        yield "concurrency", start.limit, call.limit[1]
    if "timeout" in options:
        yield "timeout", spec.timeout_ms, ms_of(options["timeout"])
    if "at" in options:
        yield "at", spec.at_wt, ms_of(options["at"].timestamp())
    if "debounce" not in options:
        until_start = UNTIL_START if options.get("unique_while") == "queued" else 0
        yield "unique_for", spec.unique_ms, ms_of(options.get("unique_for", 0)) or until_start
        yield from _further_pairs(call, spec)


def difference(call: TaskCall, spec: NewJob) -> str:
    """Describe the first option in which the job differs from its call, or return ""."""
    wrong = (f"{name} {has}, not {asked}" for name, has, asked in _pairs(call, spec) if has != asked)
    return next(wrong, "")
