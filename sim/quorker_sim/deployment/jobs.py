"""Enqueues and runs the jobs of a deployment, for the user's App and for the built-in one."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import asynccontextmanager
from operator import attrgetter
from typing import Final

import trio

from quorker.admin.declared_schedules import declaring
from quorker.application import App
from quorker.tasks import RegisteredTask
from quorker.values.failure import Failure
from quorker.worker.children import Done
from quorker.worker.prefetch_backlog import GrantedJob, PrefetchRun
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.blockers import job_blockers
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENQUEUED, SCHEDULED
from quorker_core.jobs.schedules.commands import SLOT_HEADER
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cases.case import Fault, Op, OpKind
from quorker_sim.cases.deployments.faults import RETRIES_AWAITED_MS, planned_ns
from quorker_sim.cases.deployments.task_calls import AppRefused, TaskCall
from quorker_sim.deployment.declarations import RESTART_SECONDS, Declarations, WorkerCrash
from quorker_sim.oracles.applied_entries import Order
from quorker_sim.oracles.owed_jobs import WAITING
from quorker_sim.stack_engine.devices import Process
from quorker_sim.stack_engine.plain_commands import PATIENCE_MS, CommandWorkload, RealClient
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.worker import RESULT, TaskRunner
from quorker_sim.stories.events import Note, Trait
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.text import fill, job_id
from quorker_sim.world.units import MS
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node

CRASH: Final = Trait.EXIT | Trait.DEATH


class ScenarioRunner(TaskRunner):
    """Lets each attempt take its time, and then end as the file says."""

    workload: ScenarioWorkload

    @property
    def app(self) -> App:
        return self.workload.declarations.app

    @property
    def queues(self) -> tuple[str, ...]:
        return self.app.task_queues

    @asynccontextmanager
    async def working(self, tasks: trio.Nursery) -> AsyncGenerator[None]:
        async with super().working(tasks):
            if self.app.declared and not self.process.site.is_calm:
                tasks.start_soon(self._declare)
            yield

    async def _declare(self) -> None:
        await self.workload.clocks_are_set.wait()
        async with declaring(self.app, self._connection):
            await self.workload.story_has_ended.wait()

    async def run(self, task: RegisteredTask, job: GrantedJob, run: PrefetchRun | None, /) -> Done | Failure:
        process = self.process
        grant = job.grant
        declarations = self.workload.declarations
        work_ms, fault = 0, None
        if not process.site.is_calm:
            work_ms, fault = declarations.plan_of(grant, self.workload.faults_of(process.name))
        if fault:
            self.workload.felt.add(fault)
        async with self.attempt(grant):
            seconds = self.work_seconds(work_ms / 1000)
            self._recorder.on_work(grant.token, round(seconds * 1000 * MS))
            await trio.sleep(seconds)
            if fault and not process.site.is_calm:
                try:
                    return declarations.failure_by(fault, grant)
                except WorkerCrash:
                    await self.workload.crash(process, grant.job_id)
        self._checks.returned.add(grant.job_id)
        return Done(RESULT)


class ScenarioClient(RealClient):
    """Makes the job of each `enqueue` as its task does."""

    runner = ScenarioRunner
    holder: ScenarioRunner

    def enqueue(self, op: Op) -> Order:
        if op.kind is not OpKind.ENQUEUE:
            return super().enqueue(op)
        self._ordered += 1
        name = f"job {self.id}.{self.incarnation}.{self._ordered}"
        job, seconds = self.holder.workload.declarations.new_job(op, name)
        order = Order(shared=bool(job.unique_key), brief=bool(job.retention_ms), work_ms=op.work_ms)
        self.oracles.orders[name.encode()] = order
        if op.call and (story := self._process.site.trace.story):
            story.facts.task_calls[name.encode()] = TaskCall.of(op.call).words()

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            self.on_enqueued((order,), value[0] if job.unique_key and value else value, error)

        kind = c.EnqueueUnique if job.unique_key else c.EnqueueJobs
        self.submit(kind((job,)), round(seconds * 1000), on_answer)
        return order


class ScenarioWorkload(CommandWorkload):
    """Holds what the clients of a deployment share. `task_faults` has the faults of tasks that
    last, each with its workers. `refusal` is why the App has ended the run."""

    def __init__(self, stack: Stack, declarations: Declarations) -> None:
        super().__init__(stack)
        self.declarations = declarations
        self.clocks_are_set = trio.Event()
        self.story_has_ended = trio.Event()
        self.task_faults: list[tuple[Fault, list[ProcessId]]] = []
        self.felt: set[Fault] = set()  # the faults of tasks that have struck an attempt
        self.crashed: set[Process] = set()  # by a job
        self.refusal: AppRefused | None = None
        self._stack = stack
        self._site = stack.site
        self._planned_ms = planned_ns(self._case) // MS

    def new_client(self, number: int, process: Process, cluster: Client | Node) -> RealClient:
        client = ScenarioClient(number, process, cluster, self._checks)
        client.holder.workload = self
        client.takes_jobs |= self._site.is_calm  # The final checks need every client as a worker.
        return client

    def _clients_to_serve(self) -> Iterable[int]:
        """Leave out the clients inside members that were removed."""
        return [number for number, each in enumerate(self._computers, 1) if not each.is_retired]

    def perform(self, op: Op) -> None:
        try:
            super().perform(op)
        except AppRefused as refusal:
            self.refusal = refusal
            self._site.end()

    def faults_of(self, name: ProcessId) -> list[Fault]:
        return [fault for fault, names in self.task_faults if name in names]

    async def crash(self, process: Process, job: str) -> None:
        """End the process that runs a job, and with it the caller."""
        if not process.is_dead:
            self.crashed.add(process)
            process.restart_seconds = RESTART_SECONDS
            process.kill(Note(fill("is crashed by {}", job_id(job)), CRASH))
        await trio.sleep_forever()

    # ------------------------------------------------------------------ the end

    def is_beyond_story(self, job: Job) -> bool:
        """Return whether the story does not wait for a job: that of a slot after the last line,
        one whose retry is far away, or one that waits for such a job. Otherwise many stories would
        never end."""
        store = self._stack.log.store
        first = store.jobs.get(store.ordered_keys.first_ahead_of(job)) if job.state == ENQUEUED else None
        if first is not None and self.is_beyond_story(first):
            return True
        last_wt = (
            self._stack.computers[member_id(1)].clock.epoch_ms + self._site.origin_ns // MS + self._planned_ms
        )
        slot = dict(job.spec.headers).get(SLOT_HEADER)
        if slot is not None and int(slot) > last_wt:
            return True
        return job.state == SCHEDULED and job.failures > 0 and job.due_wt > last_wt + RETRIES_AWAITED_MS

    def unfinished(self, store: JobStore) -> dict[str, str]:
        jobs = (job for state in sorted(WAITING) for job in self._awaited(store, state))
        return {job.id: job.state for job in sorted(jobs, key=attrgetter("created"))}

    def _awaited(self, store: JobStore, state: str) -> Iterator[Job]:
        """Yield the unfinished jobs of one state, so that a caller can stop at the first."""
        owed = self._checks.jobs.owed(store, self.declarations.app.task_queues)
        jobs = filter(owed.is_owed, map(store.jobs.__getitem__, store.index.states[state].values()))
        return (job for job in jobs if self._site.is_calm or not self.is_beyond_story(job))

    def has_delayed_job(self, store: JobStore, now_wt: int) -> bool:
        """Return whether a job waits for a time, and the last of such times has not passed."""
        latest_wt = super().latest_wt()
        return any(now_wt <= max(latest_wt, job.due_wt) for job in self._awaited(store, SCHEDULED))

    def waits_for_rate(self, store: JobStore) -> Iterator[str]:
        """Yield the unfinished jobs that a rate limit holds back."""
        for job in self._awaited(store, ENQUEUED):
            has_rate = job.spec.start and job.spec.start.rate
            if has_rate and any(row.code == "rate" for row in job_blockers(store, job.id) or ()):
                yield job.id

    def latest_wt(self) -> int:
        """The final checks set the clocks ahead only when no schedule would fire for that."""
        store = self._stack.log.store
        if self._site.is_calm and store.recurring:
            return 0
        return max([super().latest_wt(), *(store.jobs[each].due_wt for each in self.unfinished(store))])

    def missing(self, store: JobStore) -> str:
        """Also delete the jobs behind a rate limit, which no clock can hasten."""
        if (missing := super().missing(store)) and not self._owed_to_clients():
            for each in self.waits_for_rate(store):
                self._cleaner.submit(c.DeleteJob(each), PATIENCE_MS)
        return missing
