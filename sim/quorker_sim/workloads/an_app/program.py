"""Holds the App of one process, and what its tasks and callers need to report to the ledger."""

import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeAlias

import trio

from quorker import App, Call, NotApplied, Rejected, current_job
from quorker.jobs import AnyHandle
from quorker.tasks import RegisteredTask
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_sim.stack_engine.oracles.leases import Holder
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.violation_words import mismatch
from quorker_sim.stories.events import NO_TRAIT, Note, Trait
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.workloads.an_app.calls import Parcel, TaskCall, with_handles
from quorker_sim.workloads.an_app.ledger import HELD_SECONDS, Fact, Ledger
from quorker_sim.workloads.an_app.timeline import AS_SENT, HEADER, IN_BOUNDS, JobTimeline, require
from quorker_sim.workloads.an_app.workflows import Workflow
from quorker_sim.world.phrases import listed
from quorker_sim.world.text import Tag, fill, tagged, token
from quorker_sim.world.violation import Violation
from quorker_transport.connection import Connection

WITHIN_LIMIT: Final = "within its limit"
Work: TypeAlias = Callable[[], Awaitable[object]]
this_program: Final = ContextVar["Program"]("simulated program")


class Program:
    """Stands for the application's code in one process, from its start to its end."""

    def __init__(self, app: App, process: Process, connection: Connection, ledger: Ledger) -> None:
        self.app = app
        self.process = process
        self.connection = connection
        self.ledger = ledger
        self.holder: Holder  # The operator's program has none.
        self.grace_seconds = ledger.world.subject.jobs.grace_ms / 1000
        self.running: dict[int, str] = {}  # job ids, by token
        self.slots = 0
        self.has_lent_slots = self.is_working = False
        self.next_worker_at = 0.0  # If the worker ends, no other one starts before this time.
        # A cancel of the first scope cancels the worker, and one of the second shuts it down.
        self.worker_scopes = trio.CancelScope(), trio.CancelScope()
        self.inside_hook: set[int] = set()  # the tokens of the jobs that the hook `around_job` wraps

    @property
    def timeline(self) -> JobTimeline:
        """Return the timeline, after recording all log entries that a member in this process has
        committed."""
        if not self.process.is_dead:
            self.process.on_io()
        return self.ledger.timeline

    def record(self, fact: Fact) -> None:
        """Record a fact, unless this process was killed and its tasks are only being cancelled."""
        if not self.process.is_dead:
            # First record the entries that a member in this process has committed since its last
            # I/O.
            self.process.on_io()
            self.ledger.record(fact)

    async def live(self) -> None:
        """Return at once if this process is alive. If it was killed, block until cancelled."""
        if self.process.is_dead:
            await trio.sleep_forever()

    def tell(self, text: str, traits: Trait = NO_TRAIT) -> None:
        self.process.tell(Note(recognized(text), traits))

    def task_for(self, call: TaskCall, **using: Any) -> RegisteredTask:
        """Announce a call to the oracles, and return its task with its options."""
        self.ledger.intents.calls[call.name] = call
        self.record(lambda timeline: timeline.on_asked(call.name))
        return self.app.tasks[call.task].using(**{**call.as_written, **using})

    def prepare(self, call: TaskCall, **using: object) -> Call[object]:
        """Announce a call, and return it in the form that the App enqueues."""
        made: Call[object] = self.task_for(call, **using).call(*call.arguments)
        return made

    async def enqueue(
        self, calls: Sequence[TaskCall], send: Callable[[], Awaitable[Sequence[AnyHandle]]]
    ) -> Sequence[AnyHandle]:
        """Enqueue `calls` by calling `send`, and record the outcome."""
        era = self.ledger.era
        shown = "; ".join(f"{call.name} {dict(call.options)}" for call in calls[:4])
        self.tell(f"enqueues {shown}", Trait.ENQUEUE)
        try:
            handles = await send()
        except NotApplied, Rejected:
            if era == self.ledger.era:
                for call in calls:
                    self.record(lambda timeline, name=call.name: timeline.on_refused(name))  # type: ignore[misc]
            raise
        self.tell(f"is told {', '.join(handle.id for handle in handles[:4])} for {calls[0].name}")
        if era == self.ledger.era:
            for call, handle in zip(with_handles(calls), handles, strict=True):
                self._on_acknowledged(call.name, handle.id)
        return handles

    def _on_acknowledged(self, name: str, job_id: str) -> None:
        self.record(lambda timeline: timeline.on_acknowledged(name, job_id))


# --------------------------------------------------------- attempts, checked from inside their task

NOTICE_SECONDS: Final = 0.05  # A worker must notice a timeout within this time.
STOP_SECONDS: Final = 0.3  # Without faults, a worker stops a deleted job within this time.


class Attempt:
    """Stands for one run of a task, whether plain or durable."""

    def __init__(self, program: Program, call: TaskCall) -> None:
        self.program = program
        self.call = call
        self.job_id = current_job.id
        self.token = current_job.fence
        self._era = program.ledger.era
        self._limit = program.timeline.limit_of(self.job_id, call)
        self._began = trio.current_time()
        self.began_seconds = program.ledger.world.seconds()  # in true time

    def record(self, fact: Callable[[JobTimeline], object]) -> None:
        if self._era == self.program.ledger.era:
            self.program.record(fact)

    def follow(self, fact: Callable[[Workflow], object]) -> None:
        """Record a fact about a durable job, if this run still has its lease."""
        if self.program.timeline.holds(self.job_id, self.token):
            self.record(lambda timeline: fact(timeline.workflows[self.job_id]))

    def returns(self, result: object) -> None:
        self.program.ledger.returned_at[self.token] = trio.current_time()
        self.record(lambda timeline: timeline.on_returned(self.job_id, self.token, result))

    def _require(self, holds: object, oracle: str, problem: str) -> None:
        if not holds:
            raise Violation(oracle, f"{self.program.holder.lane} {problem}", token=self.token)

    def check_arguments(self, key: str, parcel: Parcel) -> None:
        call = self.call
        headers = dict(current_job.headers)
        got = key, parcel, current_job.task, current_job.queue, current_job.tenant, headers
        own_headers = {**call.options.get("headers", {}), HEADER: call.name}
        sent = (
            call.key,
            call.parcel,
            call.task,
            call.options.get("queue", "default"),
            call.tenant,
            own_headers,
        )
        names = "key", "argument", "task", "queue", "tenant", "headers"
        self._require(got == sent, AS_SENT, f"starts {self.job_id} with {mismatch(names, got, sent)}")

    def check_context(self) -> None:
        """Check what the task reads about its job, and that the hooks of the App surround it."""
        program = self.program
        job = self.program.timeline.jobs.get(self.job_id)
        is_wrapped = self.token in program.inside_hook or not program.app.job_hooks
        problem = f"starts {self.job_id} outside of the App's hooks"
        self._require(program.is_working and is_wrapped, IN_BOUNDS, problem)
        if job is not None and job.token == self.token:
            parent = current_job.parent_id or current_job.parent_batch_id or ""
            got = current_job.attempt, current_job.batch_id or "", parent
            stored = job.failures + 1, job.spec.batch_id, job.spec.parent_id.removeprefix(BATCH_REFERENCE)
            problem = f"starts {self.job_id} with {mismatch(('attempt', 'batch', 'parent'), got, stored)}"
            self._require(got == stored, AS_SENT, problem)

    def check_slots(self) -> None:
        slots = self.program.slots
        busy = sum(
            self.program.timeline.holds(job_id, token) for token, job_id in self.program.running.items()
        )
        is_within = busy <= slots or self.program.has_lent_slots
        self._require(is_within, IN_BOUNDS, f"starts {self.job_id}, and so runs {busy} jobs in {slots} slots")

    def check_still_allowed(self) -> None:
        """Check that this task is not running past its timeout, or the deletion of its job."""
        program = self.program
        now = trio.current_time()
        if program.process.resumed_at + NOTICE_SECONDS > self._began:
            return
        late = now - self._began - self.call.options.get("timeout", now)
        problem = f"still runs {self.job_id} {late:.3f} s after its timeout"
        self._require(late <= NOTICE_SECONDS, IN_BOUNDS, problem)
        if program.ledger.intents.is_quiet and not program.timeline.holds(self.job_id, self.token):
            late = now - program.ledger.changed_at[self.job_id]
            problem = f"still runs {self.job_id} {late:.3f} s after it was taken away"
            self._require(late <= STOP_SECONDS, IN_BOUNDS, problem)

    def check_start(self) -> None:
        """Check that the worker starts this job soon after the grant, and not long after it has
        lost the job."""
        ledger = self.program.ledger
        if ledger.intents.is_quiet and ledger.intents.is_fast:
            late = self.began_seconds - ledger.changed_at[self.job_id]
            is_held = self.program.timeline.holds(self.job_id, self.token)
            most, since = (HELD_SECONDS, "getting it") if is_held else (HELD_SECONDS / 4, "losing it")
            problem = f"starts {self.job_id} {late:.3f} s after {since}, but may take only {most:g} s"
            self._require(late <= most, IN_BOUNDS, problem)

    def check_cancellation(self) -> None:
        """Check that the worker has a reason to stop this task."""
        program = self.program
        now = trio.current_time()
        has_timed_out = now - self._began >= self.call.options.get("timeout", math.inf) - NOTICE_SECONDS
        is_grace_over = now - program.process.stopped_at >= program.grace_seconds - 0.001
        has_reason = has_timed_out or is_grace_over or not program.timeline.holds(self.job_id, self.token)
        problem = f"stops {self.job_id} while it holds the lease, before any timeout or grace period ends"
        self._require(has_reason or not program.ledger.intents.is_quiet, IN_BOUNDS, problem)

    def check_limit(self) -> None:
        """Check that no more jobs work than their limit allows. A job that waits does not work."""
        ledger = self.program.ledger
        timeline = self.program.timeline
        limit = self._limit
        working = {
            job_id
            for era, token, job_id, its_limit in ledger.at_work
            if (era, its_limit) == (ledger.era, limit) and timeline.holds(job_id, token)
        }
        is_within = limit is None or len(working) <= limit[1]
        problem = f"{listed(sorted(working))} work at once, beyond their limit of {limit and limit[1]}"
        require(is_within, WITHIN_LIMIT, problem, job=working)

    async def work(self, ms: int) -> None:
        at_work = self.program.ledger.at_work
        piece = (self._era, self.token, self.job_id, self._limit)
        at_work.append(piece)
        try:
            with self.program.process.judging():
                self.check_limit()
            if ms:
                await trio.sleep(ms / 1000)
        finally:
            at_work.remove(piece)
        with self.program.process.judging():
            self.check_still_allowed()


@asynccontextmanager
async def attempt_of(name: str, key: str, parcel: Parcel) -> AsyncGenerator[Attempt]:
    """Check the start of the running task, and record whether it raises."""
    program = this_program.get()
    await program.live()
    attempt = Attempt(program, program.ledger.intents.calls[name])
    program.tell(
        fill("starts {} ({}) with {}", tagged(Tag.JOB, attempt.job_id), name, token(attempt.token)),
        Trait.JOB_START,
    )
    program.running[attempt.token] = attempt.job_id
    try:
        with program.process.judging():
            attempt.check_arguments(key, parcel)
            attempt.check_context()
            attempt.check_slots()
            attempt.check_start()
            attempt.check_still_allowed()
        attempt.record(lambda timeline: timeline.on_started(attempt.job_id, attempt.token, name))
        yield attempt
    except Planned:
        attempt.record(lambda timeline: timeline.on_raised(attempt.job_id))
        raise
    except trio.Cancelled:
        with program.process.judging():
            attempt.check_cancellation()
        raise
    finally:
        del program.running[attempt.token]


class Planned(LookupError):
    """Raised by a task or a step to fail on purpose, as its `TaskCall` has planned."""
