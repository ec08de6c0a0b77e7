"""Defines the App of the simulated processes: its tasks, filters and schedule, and its worker."""

from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Final

import trio

from quorker import App, Applied, Enqueuing, Filter, Performing, QuorkerError, TaskGroup, current_job
from quorker.admin.declared_schedules import declaring
from quorker.options import WorkerSettings
from quorker.tasks import RegisteredTask, result_limit
from quorker.values.failure import Failure
from quorker.worker.children import Done
from quorker.worker.executor import Executor
from quorker.worker.prefetch_backlog import GrantedJob, PrefetchRun
from quorker.worker.worker import serve_jobs
from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_sim.cluster.cases.operations import QUEUES
from quorker_sim.stack_engine.app_support import Members
from quorker_sim.stack_engine.process import Process
from quorker_sim.workloads.an_app.bodies import NOT_FOR_CHILDREN, workflow
from quorker_sim.workloads.an_app.calls import (
    DURABLE_TASKS,
    PAYLOAD_BYTES_MAX,
    RETRY,
    ChildWait,
    Features,
    Options,
    Parcel,
    TaskCall,
    parcel_of,
)
from quorker_sim.workloads.an_app.ledger import Ledger
from quorker_sim.workloads.an_app.program import Attempt, Planned, Program, attempt_of, this_program
from quorker_sim.workloads.an_app.timeline import AS_SENT, HEADER, require
from quorker_sim.workloads.an_app.uses import RecordingGateway
from quorker_transport.connection import Connection

FOLDER: Final = "memory://quorker-simulation"
CHILD_SECONDS: Final = 1.3  # long enough for the worker to lend its slot
DECLARED: Final = TaskCall("schedule in code", "plain")


async def plain(name: str, key: str, parcel: Parcel) -> Parcel:
    async with attempt_of(name, key, parcel) as attempt:
        call = attempt.call
        if call.work_ms > 2:
            current_job.log(f"works for {name}")
            current_job.progress(1, 2)
        if current_job.parent_id and call.options.get("on", "success") == "success":
            await _check_parent(attempt, current_job.parent_id)
        if call.waits:
            await _wait_for_children(attempt)
        elif call.waits_for_child:
            await _wait_for_child(attempt)
        seconds = attempt.program.holder.work_seconds(call.work_ms / 1000, is_endless=call.is_endless)
        await attempt.work(round(1000 * seconds))
        if current_job.attempt <= call.failures:
            raise Planned(name)
        if call.work_ms > 2:
            current_job.log(f"ends {name}\nas {attempt.token}")
            current_job.progress(2, 2, name)
        result = parcel_of(f"{name} as {attempt.token}", is_large=call.is_large)
        attempt.returns(result)
        return result


async def _check_parent(attempt: Attempt, parent_id: str) -> None:
    with suppress(QuorkerError):
        result = await current_job.aparent_result()
        timeline = attempt.program.timeline
        parent = timeline.jobs.get(parent_id)
        if parent and parent_id not in timeline.revived and timeline.holds(attempt.job_id, attempt.token):
            with attempt.program.process.judging():
                is_right = parent.state == SUCCEEDED and result == timeline.result_of(parent)
                problem = f"{attempt.job_id} gets {result}, which is not the result of its parent {parent_id}"
                require(is_right, AS_SENT, problem, job=(attempt.job_id, parent_id))


async def _wait_for_child(attempt: Attempt) -> None:
    """Wait for a child that has the limit of its parent, if the parent's limit can be shared. The
    child may still be at work when the wait times out, and the parent may work in a subtask."""
    program = attempt.program
    call = attempt.call
    name = f"{attempt.call.name}/{attempt.token}"
    program.has_lent_slots = True
    given: Options = {"delay": CHILD_SECONDS - 0.1} if call.work_ms > 20 else {}
    shared = {each: call.options[each] for each in ("concurrency", "mutex") if each in call.options}
    child = program.ledger.features.call(name, "plain", NOT_FOR_CHILDREN, call.tenant, **given, **shared)
    child = replace(child, key=call.key, work_ms=max(child.work_ms, 300)) if shared else child
    async with trio.open_nursery() as nursery:
        if shared and call.work_ms == 20:
            nursery.start_soon(attempt.work, 400)
        with suppress(QuorkerError):
            await (await program.prepare(child).aenqueue()).aresult(CHILD_SECONDS)


async def _wait_for_children(attempt: Attempt) -> None:
    """Do the first wait in the job's own task, and the others beside it."""
    first, *others = attempt.call.waits
    async with trio.open_nursery() as nursery:
        for number, wait in enumerate(others, 1):
            nursery.start_soon(_wait_as_planned, attempt, number, wait)
        await _wait_as_planned(attempt, 0, first)


async def _wait_as_planned(attempt: Attempt, number: int, wait: ChildWait) -> None:
    """Wait for a child that needs the place of its parent, and use that place right afterwards."""
    program = attempt.program
    name = f"{attempt.call.name}/{attempt.token}/{number}"
    if program.process.world.is_calm:
        return
    program.has_lent_slots = True
    child = replace(attempt.call, name=name, waits_for_child=False, waits=(), work_ms=wait.work_ms)
    with suppress(QuorkerError):
        job = await program.prepare(child).aenqueue()
        with trio.move_on_after(wait.patience):
            await job.aresult(wait.timeout, lend=wait.lend)
    if not current_job.is_cancelled:
        await attempt.work(50)


class Labelling(Filter):
    """Writes the name of each job's `TaskCall` into a header, by which the oracles identify the
    job."""

    def enqueuing(self, call: Enqueuing) -> None:
        call.change(headers={HEADER: call.arguments()[0][0]})


class Vetoing(Filter):
    """Deletes some jobs instead of running them. Its hooks make the worker take its slow path."""

    async def performing(self, attempt: Performing) -> None:
        call = this_program.get().ledger.intents.calls[attempt.job.headers[HEADER]]
        # A durable job may be vetoed in a later run.
        if call.is_vetoed and not (call.is_durable and attempt.job.fence % 3):
            attempt.cancel("it is vetoed")

    def applied(self, change: Applied) -> None:
        this_program.get().tell(f"has left {change.job.id} {change.state or change.error}")


def declarations(features: Features) -> dict[str, Options]:
    """Return the options of `@app.task` for each task."""
    tasks: dict[str, Options] = {}
    for name, drawn in features.declared.items():
        tasks[name] = {"name": name, "runs_in": "trio", "retry": RETRY, **drawn}
        if name in DURABLE_TASKS:
            tasks[name] |= {"durable": True, "version": 2, **features.of_bodies[name]}
        if name.startswith("fancy"):
            tasks[name] |= {"filters": [Vetoing()], "hide": ["parcel"]}
    return tasks


async def _on_worker_start() -> None:
    this_program.get().is_working = True


async def _on_worker_stop() -> None:
    this_program.get().is_working = False


def _around_job() -> Generator[None]:
    inside = this_program.get().inside_hook
    token = current_job.fence
    inside.add(token)
    try:
        yield
    finally:
        inside.discard(token)


def make_app(ledger: Ledger) -> App:
    sizes: Options = {} if ledger.has_default_sizes else {"payload_bytes_max": PAYLOAD_BYTES_MAX}
    app = App("default", large_values=FOLDER, runs_in="trio", **sizes)
    group = TaskGroup()
    app.add_filter(Labelling())
    app.on_worker_start(_on_worker_start, runs_in="trio")
    app.on_worker_stop(_on_worker_stop, runs_in="trio")
    if ledger.world.case.seed % 5 == 1:
        app.around_job(_around_job)
    for name, options in declarations(ledger.features).items():
        (group if name == "fancy" else app).task(**options)(workflow if name in DURABLE_TASKS else plain)
    app.include(group)
    if ledger.world.case.seed % 3 == 0:
        call = ledger.intents.calls[DECLARED.name] = DECLARED
        app.recurring(every=1, id="in-code", args=call.arguments, headers={HEADER: call.name})(
            app.tasks[call.task]
        )
    return app


@asynccontextmanager
async def open_program(process: Process, connection: Connection, ledger: Ledger) -> AsyncGenerator[Program]:
    """Connect a new App during the block."""
    program = Program(make_app(ledger), process, connection, ledger)
    this_program.set(program)
    async with trio.open_nursery() as nursery:
        gateway = RecordingGateway(connection, nursery, Members(), cluster=program.app.name)
        gateway.program = program
        program.app.add_gateway(gateway)
        yield program
        nursery.cancel_scope.cancel()


class _ReportingExecutor(Executor):
    """Reports each attempt of any task to the oracle of overlaps."""

    async def run(self, task: RegisteredTask, job: GrantedJob, run: PrefetchRun | None) -> Done | Failure:
        holder = this_program.get().holder
        grant = job.grant
        holder.start_job(grant)
        try:
            return await super().run(task, job, run)
        finally:
            holder.let_go(grant.job_id, grant.token)


async def run_worker(program: Program, slots: int) -> None:
    """Run jobs until the process is asked to stop, and then shut down as `quorker worker` does. A
    worker that ends earlier is followed by a new one."""
    while not program.process.stopping.is_set():
        outer, inner = program.worker_scopes = trio.CancelScope(), trio.CancelScope()
        with outer:
            await _work(program, slots, inner)
        if trio.current_time() < program.next_worker_at:
            with trio.move_on_at(program.next_worker_at):
                await program.process.stopping.wait()


async def _work(program: Program, slots: int, until: trio.CancelScope) -> None:
    """Run jobs until the process stops or `until` is cancelled. All tasks run on trio, so the
    executor needs neither worker processes nor an asyncio loop."""
    program.slots = slots
    app = program.app
    nothing = SimpleNamespace(run=None)
    gateway: Any = app.gateway()
    executor = _ReportingExecutor(nothing, nothing, nothing, result_limit(app), app.large_values, gateway)  # type: ignore[arg-type]
    settings = WorkerSettings(slots, QUEUES, program.grace_seconds)
    async with (
        app.during_worker(),
        serve_jobs(gateway, app, executor, settings) as program.holder.worker,
        declaring(app, program.connection),
    ):
        with until:
            await program.process.stopping.wait()
