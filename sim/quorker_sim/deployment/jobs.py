"""Enqueues and runs the jobs of a deployment, for the user's App and for the built-in one."""

from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from operator import attrgetter
from typing import Final

import trio

from quorker.admin.declared_schedules import declaring
from quorker.application import App
from quorker.context import timeout_seconds
from quorker.tasks import RegisteredTask
from quorker.values.failure import Failure, timed_out
from quorker.worker.children import Done
from quorker.worker.prefetch_backlog import GrantedJob, PrefetchRun
from quorker.worker.watchdog import LEASE_OVER, KillReason, LeaseOver
from quorker_core.errors import OperationError, QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.jobs.queries.blockers import job_blockers
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENQUEUED, SCHEDULED
from quorker_core.jobs.schedules.commands import SLOT_HEADER
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cases.faults import Fault
from quorker_sim.client_requests.recorder import CallRecorder
from quorker_sim.cluster.cases.deployments.faults import RETRIES_AWAITED_MS, planned_ns
from quorker_sim.cluster.cases.deployments.rules import Rule
from quorker_sim.cluster.cases.deployments.task_calls import AppRefused, TaskCall
from quorker_sim.cluster.cases.operations import Op, RuleOp, TaskOp
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.deployment.declarations import RESTART_SECONDS, Declarations, Version, WorkerCrash
from quorker_sim.deployment.handles import NO_HANDLE, Enqueued, Handles, command_of, needed_by
from quorker_sim.deployment.jobs_ahead import with_jobs_ahead
from quorker_sim.deployment.rules import rule_words, set_rule
from quorker_sim.deployment.worker_processes import WorkerProcesses
from quorker_sim.oracles.applied_entries import Order
from quorker_sim.oracles.owed_jobs import WAITING
from quorker_sim.stack_engine.plain_commands import PATIENCE_MS, CommandWorkload, StackClient
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.worker import RESULT, TaskRunner
from quorker_sim.stories.events import EventKind, Note, Trait
from quorker_sim.world.process_ids import ProcessId, client_id, member_id
from quorker_sim.world.text import fill, job_id, lane
from quorker_sim.world.units import MS
from quorker_transport.client.client import Client
from quorker_transport.machine import running_on
from quorker_transport.member.node import Node

CRASH: Final = Trait.EXIT | Trait.DEATH


class ScenarioRunner(TaskRunner):
    """Lets each attempt take its time, and then end as the file says."""

    workload: ScenarioWorkload
    version: Version
    processes: WorkerProcesses

    @property
    def app(self) -> App:
        return self.version.app

    @property
    def queues(self) -> tuple[str, ...]:
        return self.version.queues

    @asynccontextmanager
    async def working(self, tasks: trio.Nursery) -> AsyncGenerator[None]:
        versions = self.workload.declarations.versions.values()
        if any(task.runs_in == "process" for task in self.app.tasks.values()):
            tasks.start_soon(self.processes.renew)
        async with super().working(tasks):
            if any(each.app.declared for each in versions) and not self.process.world.is_calm:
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
        if not process.world.is_calm:
            if unfit := declarations.unfit(self.version, grant):
                self._note_unfit(grant, unfit)
                return unfit
            work_ms, fault = declarations.plan_of(self.version, grant, self.workload.faults_of(process.name))
        if fault:
            self.workload.felt.add(fault)
        async with self.attempt(grant):
            seconds = self.work_seconds(work_ms / 1000)
            self._recorder.on_work(grant.token, round(seconds * 1000 * MS))
            if task.runs_in != "process" or not seconds:
                await trio.sleep(seconds)
            elif failure := await self._work_in_process(grant, seconds, fails=fault is not None):
                return failure
            if fault and not process.world.is_calm:
                try:
                    return declarations.failure_by(fault, task)
                except WorkerCrash:
                    await self.workload.crash(process, grant.job_id)
        self._checks.returned.add(grant.job_id)
        return Done(RESULT)

    def _note_unfit(self, grant: JobGrant, failure: Failure) -> None:
        self.workload.unfit.add((self.version.name, grant.task, grant.args))
        if story := self.process.world.trace.story:
            facts_of(story).unfit[grant.token] = failure.message

    async def _work_in_process(self, grant: JobGrant, seconds: float, *, fails: bool) -> Failure | None:
        """Return the failure of a timeout, or raise `LeaseOver`, as `ChildPool.run` does."""

        def on_end(reason: KillReason) -> None:
            story = self.process.world.trace.story
            if story is not None and self.process.is_paused:
                own_end = "failed" if fails else "finished"
                facts_of(story).process_ends[grant.token] = (
                    own_end if reason is KillReason.NONE else reason.value
                )
            self.let_go(grant.job_id, grant.token)
            if story is not None and reason is KillReason.LEASE:
                facts_of(story).given_up.add(grant.token)

        timeout = timeout_seconds(grant)
        reason = await self.processes.run(grant.token, seconds, timeout, on_end)
        if reason is KillReason.LEASE:
            raise LeaseOver(LEASE_OVER)
        return timed_out(grant.task, timeout) if reason is KillReason.TIMEOUT else None


class ScenarioClient(StackClient):
    """Makes the job of each `enqueue` as its task does, and sets rules."""

    runner = ScenarioRunner
    holder: ScenarioRunner

    def enqueue_all(self, ops: Sequence[TaskOp], calls: Sequence[TaskCall], ids: Mapping[int, str]) -> None:
        """Enqueue the jobs of these operations with one command."""
        workload = self.holder.workload
        made = [self._order(op, call) for op, call in zip(ops, calls, strict=True)]
        orders = [order for order, _, _ in made]
        command = command_of(calls, [job for _, job, _ in made], ids)
        if calls[0].step:
            for order in orders:
                order.batch = orders

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            answer = None if error else Enqueued.of(command, value)
            self.on_enqueued(orders, answer and answer.job_ids, error)
            workload.handles.settle(calls, answer)

        if calls[0].step or calls[0].handle:
            self._process.at_end.append(partial(workload.handles.settle, calls))
        self.submit(command, round(max(seconds for _, _, seconds in made) * 1000), on_answer)

    def _order(self, op: TaskOp, call: TaskCall) -> tuple[Order, NewJob, float]:
        """Return the order of an `enqueue`, its job, and the seconds that its caller waits."""
        workload = self.holder.workload
        self._ordered += 1
        name = f"job {self.id}.{self.incarnation}.{self._ordered}"
        job, seconds = workload.declarations.new_job(op, call, name)
        order = Order(shared=bool(job.unique_key), brief=bool(job.retention_ms), work_ms=op.work_ms)
        self.oracles.orders[name.encode()] = order
        if job.start:
            workload.starts.add(job.start)
        if story := self._process.world.trace.story:
            facts_of(story).jobs_of_ops.setdefault(op, []).append(order.ids)
            if op.call:
                facts_of(story).task_calls[name.encode()] = call.words()
        return order, job, seconds

    def set_rule(self, rule: Rule) -> None:
        record = self.recorder.begin("SetRule")

        async def change() -> None:
            try:
                await set_rule(self._cluster, rule)
            except OperationError as error:
                record(None, error)
                return
            record(None, None)
            if not self._process.is_dead:
                news = fill("{} has set {}", lane(client_id(self.id)), rule_words(rule))
                self._process.world.tell(self._process.name, EventKind.OPERATION, "has set a rule", news=news)

        self.call(change)


class ScenarioWorkload(CommandWorkload):
    """Holds what the clients of a deployment share. `task_faults` has the faults of tasks that
    last, each with its workers. `refusal` is why the App has ended the run."""

    clients: dict[int, ScenarioClient]  # type: ignore[assignment]  # `new_client` makes no others

    def __init__(self, stack: Stack, declarations: Declarations) -> None:
        super().__init__(stack)
        self.declarations = declarations
        self.handles = Handles()
        self.installed: dict[ProcessId, str] = {}  # the App of each worker's next start, if it was changed
        declared = (
            each for version in declarations.versions.values() for each in version.app.declared.values()
        )
        self.starts = {each.command.job.start for each in declared if each.command.job.start}  # of all jobs
        self.clocks_are_set = trio.Event()
        self.story_has_ended = trio.Event()
        self.task_faults: list[tuple[Fault, list[ProcessId]]] = []
        self.felt: set[Fault] = set()  # the faults of tasks that have struck an attempt
        self.unfit: set[tuple[str, str, object]] = set()  # the version, task and arguments of each refusal
        self.crashed: set[Process] = set()  # by a job
        self.refusal: AppRefused | None = None
        self._stack = stack
        self._world = stack.world
        self._planned_ms = planned_ns(self._case.of(Deployment)) // MS
        self._waiting: dict[trio.CancelScope, Op] = {}  # the calls that need the answer to an earlier one

    @property
    def _cleaner(self) -> StackClient:
        """Return the client that only makes calls. The first one may have ended with its removed
        member."""
        return self.clients[len(self._computers)]

    def new_client(self, number: int, process: Process, cluster: Client | Node) -> StackClient:
        """The final checks need every client as a worker, and a worker for every task."""
        client = ScenarioClient(number, process, cluster, self._checks)
        holder = client.holder
        holder.workload = self
        holder.version = self.declarations.all_tasks if self._world.is_calm else self.version_on(process.name)
        holder.processes = WorkerProcesses(process, lambda: cluster.lease_seconds)
        client.takes_jobs |= self._world.is_calm
        return client

    def version_on(self, name: ProcessId) -> Version:
        return self.declarations.version(self.installed.get(name, ""))

    def has_refused(self, name: ProcessId, job: Job) -> bool:
        """Return whether the version on a worker is known not to take the arguments of a job."""
        return (self.version_on(name).name, job.spec.task, job.spec.args) in self.unfit

    def can_run(self, name: ProcessId, job: Job) -> bool:
        return self.version_on(name).can_run(job.spec) and not self.has_refused(name, job)

    def _clients_to_serve(self) -> Iterable[int]:
        """Leave out the clients inside members that were removed."""
        return [number for number, each in enumerate(self._computers, 1) if not each.is_retired]

    def perform(self, op: Op) -> None:
        if isinstance(op, RuleOp):
            self._perform_as(op, lambda client: client.set_rule(Rule.of(op.call)))
        elif not isinstance(op, TaskOp):
            super().perform(op)
        elif ops := self.handles.take(op):
            calls = [TaskCall.of(each.call) for each in ops]
            if needed_by(calls):
                self._waiting[scope := trio.CancelScope()] = op
                self._world.nursery.start_soon(self._enqueue_later, scope, ops, calls)
            else:
                self._enqueue(ops, calls, {})

    def _perform_as(self, op: Op, act: Callable[[ScenarioClient], None]) -> bool:
        """Let the client of an operation act, and return whether it could."""
        client = self.clients.get(op.node)
        if client is None or client.hindrance:
            super().perform(op)  # It records why the operation is skipped.
            return False
        try:
            with running_on(client.holder.process.machine):
                client.perform(op, partial(act, client))
        except AppRefused as refusal:
            self.refusal = refusal
            self._world.end()
        return True

    def _enqueue(self, ops: Sequence[TaskOp], calls: Sequence[TaskCall], ids: Mapping[int, str]) -> None:
        if not self._perform_as(ops[-1], lambda client: client.enqueue_all(ops, calls, ids)):
            self.handles.settle(calls)

    async def _enqueue_later(
        self, scope: trio.CancelScope, ops: Sequence[TaskOp], calls: Sequence[TaskCall]
    ) -> None:
        with scope:
            ids = await self.handles.ids_for(calls)
            if self._waiting.pop(scope, None) is None:
                return
            if ids is None:
                self._skip(ops[-1])
                self.handles.settle(calls)
            else:
                self._enqueue(ops, calls, ids)

    def _skip(self, op: Op) -> None:
        CallRecorder(self._story, op.node).skip(op.kind, NO_HANDLE)

    def skip_waiting_calls(self) -> None:
        for scope, op in self._waiting.items():
            scope.cancel()
            self._skip(op)
        self._waiting.clear()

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
        one whose next attempt is far away, or one that waits for such a job. Otherwise many
        stories would never end."""
        return any(map(self._is_far, with_jobs_ahead(self._stack.log.store, job)))

    def _is_far(self, job: Job) -> bool:
        last_wt = (
            self._stack.computers[member_id(1)].clock.epoch_ms
            + self._world.origin_ns // MS
            + self._planned_ms
        )
        slot = dict(job.spec.headers).get(SLOT_HEADER)
        if slot is not None and int(slot) > last_wt:
            return True
        return job.state == SCHEDULED and job.deliveries > 0 and job.due_wt > last_wt + RETRIES_AWAITED_MS

    def unfinished(self, store: JobStore) -> dict[str, str]:
        jobs = (job for state in sorted(WAITING) for job in self._awaited(store, state))
        return {job.id: job.state for job in sorted(jobs, key=attrgetter("created"))}

    def _awaited(self, store: JobStore, state: str) -> Iterator[Job]:
        """Yield the unfinished jobs of one state, so that a caller can stop at the first."""
        owed = self._checks.jobs.owed(store, self.declarations.all_tasks.queues)
        jobs = filter(owed.is_owed, map(store.jobs.__getitem__, store.index.states[state].values()))
        return (job for job in jobs if self._world.is_calm or not self.is_beyond_story(job))

    def delayed(self, store: JobStore, now_wt: int) -> Iterator[Job]:
        """Yield the jobs that wait for a time, unless the last of such times has passed."""
        latest_wt = super().latest_wt()
        return (job for job in self._awaited(store, SCHEDULED) if now_wt <= max(latest_wt, job.due_wt))

    def waits_for_rate(self, store: JobStore) -> Iterator[Job]:
        """Yield the unfinished jobs that a rate limit holds back."""
        for job in self._awaited(store, ENQUEUED):
            start = job.spec.start
            has_rate = (
                start and start.key and (start.rate or store.run_rules.effective("limit", start.key).rate)
            )
            if has_rate and any(row.code == "rate" for row in job_blockers(store, job.id) or ()):
                yield job

    def latest_wt(self) -> int:
        """The final checks set the clocks ahead only when no schedule would fire for that."""
        store = self._stack.log.store
        if self._world.is_calm and store.recurring:
            return 0
        return max([super().latest_wt(), *(store.jobs[each].due_wt for each in self.unfinished(store))])

    def missing(self, store: JobStore) -> str:
        """Also delete the jobs behind a rate limit, which no clock can hasten."""
        if (missing := super().missing(store)) and not self._owed_to_clients():
            for each in self.waits_for_rate(store):
                self._cleaner.submit(c.DeleteJob(each.id), PATIENCE_MS)
        return missing
