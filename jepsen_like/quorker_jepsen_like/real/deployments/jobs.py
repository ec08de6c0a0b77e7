"""Gives a real worker or member the declarations of a deployment's App, and lets its attempts take
the time that the file says.

The process runs the usual command, but with the copy that `Declarations` makes in place of
`RECORDED_APP`. The runner gives its orders as files in one folder, so that they also reach a
process that starts later. Sync tasks run in real worker processes, under the real watchdog.
"""

import json
import os
import signal
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import trio

from quorker import connection_context
from quorker.admin.declared_schedules import declaring
from quorker.application import App
from quorker.context import current_job, enter_job
from quorker.demo.ledger import own_ledger
from quorker.tasks import AppHost, RegisteredTask
from quorker.values.failure import Failure, qualified_name
from quorker.values.payload import NO_RESULT, PAYLOAD_BYTES_MAX, encode_call
from quorker.worker import worker
from quorker.worker.children import Done
from quorker.worker.executor import Executor
from quorker.worker.pool import ChildPool
from quorker.worker.prefetch_backlog import GrantedJob
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_jepsen_like import recorded_tasks
from quorker_jepsen_like.real.deployments.worker_process import (
    END_POLL_SECONDS,
    STORY_HAS_ENDED,
    AttemptFailed,
    work,
)
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.deployments.vocabulary import OF_TASKS
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.deployment.declarations import Declarations, WorkerCrash, built_in_app, without_sentry
from quorker_sim.deployment.users_app import import_app
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_transport.connection import Connection

RealRun = Callable[[RegisteredTask, GrantedJob, None], Awaitable[Done | Failure]]
CLOCKS_ARE_SET: Final = "clocks-are-set"
STARTED: Final = "started.jsonl"
POLL_SECONDS: Final = 0.02


class JobOrders:
    """Reads and writes the folder of orders. An order holds while its file exists."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def write_case(self, case: Case[Deployment]) -> None:
        """Leave out the operations, which the runner sends one by one."""
        knobs = replace(case.subject.deployment, folder=str(Path(case.subject.deployment.folder).resolve()))
        self.folder.mkdir(parents=True)
        without_ops = case.with_subject(replace(case.subject, ops=(), deployment=knobs))
        (self.folder / "case").write_text(token_of(without_ops))

    def read_case(self) -> Case[Deployment]:
        case, _ = case_of((self.folder / "case").read_text())
        return case.of(Deployment)

    def install(self, process: str, app: str) -> None:
        """Let a process start with this version of the App from now on."""
        (self.folder / f"app-{process}").write_text(app)

    def installed(self, process: str) -> str:
        path = self.folder / f"app-{process}"
        return path.read_text() if path.exists() else ""

    def note_start(self, grant: JobGrant) -> None:
        with (self.folder / STARTED).open("a") as file:
            file.write(json.dumps([grant.job_id, dict(grant.headers)]) + "\n")

    def started(self) -> dict[str, dict[str, str]]:
        """Return the headers of each job that has started, by its id."""
        path = self.folder / STARTED
        return dict(map(json.loads, path.read_text().splitlines())) if path.exists() else {}

    def give(self, order: str) -> None:
        (self.folder / order).touch()

    def withdraw(self, order: str) -> None:
        (self.folder / order).unlink(missing_ok=True)

    def holds(self, order: str) -> bool:
        return (self.folder / order).exists()

    async def wait_for(self, order: str, poll_seconds: float) -> None:
        while not self.holds(order):  # noqa: ASYNC110  # Another process gives it.
            await trio.sleep(poll_seconds)


def fault_order(position: int, process: str) -> str:
    """Return the order by which a fault of a task strikes a process."""
    return f"fault-{position}-{process}"


class ScenarioJobs:
    """Runs the jobs of the process with this name."""

    def __init__(self, orders: JobOrders, name: str) -> None:
        self._orders = orders
        self._name = name
        self._case = orders.read_case()
        self.declarations = declarations = Declarations(self._apps(), self._case, in_process=work)
        self._version = declarations.version(orders.installed(name))
        if orders.holds(STORY_HAS_ENDED):  # The final checks need a worker for every task.
            self._version = declarations.all_tasks

    def _apps(self) -> dict[str, App]:
        knobs = self._case.subject.deployment
        if not knobs.app:
            return {"": built_in_app()}
        own = {name: value for name, value in os.environ.items() if name.startswith("QUORKER_")}
        sys.path.insert(0, knobs.folder)
        apps = {name: import_app(name, Path(knobs.folder)) for name in (knobs.app, *knobs.versions)}
        for name in [each for each in os.environ if each.startswith("QUORKER_")]:
            del os.environ[name]  # The import may have loaded the user's addresses and secrets.
        os.environ.update(own)
        return apps

    @contextmanager
    def serving(self) -> Generator[None]:
        with (
            without_sentry(),
            patch.object(recorded_tasks, "app", self._version.app),
            patch.object(worker, "Executor", self._executor),
            patch.object(connection_context, "declaring", self._declaring),
        ):
            yield

    @asynccontextmanager
    async def _declaring(self, app: AppHost, connection: Connection) -> AsyncGenerator[None]:
        """Keep the schedules stored while the story lasts."""

        async def declare() -> None:
            await self._orders.wait_for(CLOCKS_ARE_SET, POLL_SECONDS)
            async with declaring(app, connection):
                await self._orders.wait_for(STORY_HAS_ENDED, END_POLL_SECONDS)

        async with trio.open_nursery() as nursery:
            if not self._orders.holds(STORY_HAS_ENDED):
                nursery.start_soon(declare)
            yield
            nursery.cancel_scope.cancel()

    def _executor(self, pool: ChildPool, *more: Any) -> Executor:
        """Return an executor that runs no task of the App. The fork server starts in advance,
        because a simulated worker process starts at once."""

        async def prepare() -> None:
            child = await pool.starter.start(pool.nursery)
            await child.dismiss()

        if any(task.runs_in == "process" for task in self._version.app.tasks.values()):
            pool.nursery.start_soon(prepare)
        executor = Executor(pool, *more)
        vars(executor)["run"] = partial(self._run, partial(Executor.run, executor))
        return executor

    async def _run(self, real: RealRun, task: RegisteredTask, job: GrantedJob, _: object) -> Done | Failure:
        grant = job.grant
        has_story_ended = self._orders.holds(STORY_HAS_ENDED)
        if not has_story_ended and (unfit := self.declarations.unfit(self._version, grant)):
            return unfit
        self._orders.note_start(grant)
        work_ms, fault = self.declarations.plan_of(
            self._version, grant, [] if has_story_ended else self._faults()
        )
        if task.runs_in == "process":
            ended = await real(task, self._for_process(job, work_ms, fault), None)
            is_planned = isinstance(ended, Failure) and ended.kind == qualified_name(AttemptFailed)
            return self.declarations.failure_by(fault, task) if fault and is_planned else ended
        enter_job(job.context)
        failure = None
        with suppress(AttemptFailed), own_ledger().execution(current_job):
            if failure := await self._attempt(task, work_ms, fault):
                raise AttemptFailed
        return failure or Done(NO_RESULT)

    def _faults(self) -> list[Fault]:
        plan = enumerate(self._case.plan)
        return [
            each
            for at, each in plan
            if each.kind in OF_TASKS and self._orders.holds(fault_order(at, self._name))
        ]

    def _for_process(self, job: GrantedJob, work_ms: int, fault: Fault | None) -> GrantedJob:
        """Return the job with the arguments of `work`."""
        ending = {
            "fails": fault is not None,
            "crashes": fault is not None and fault.kind is FaultKind.CRASHING_TASK,
        }
        args = encode_call([str(self._orders.folder), work_ms / 1000], ending, bytes_max=PAYLOAD_BYTES_MAX)
        return replace(job, grant=job.grant._replace(args=args))

    async def _attempt(self, task: RegisteredTask, work_ms: int, fault: Fault | None) -> Failure | None:
        """After the story, each attempt succeeds at once, so that the final checks end soon."""
        with trio.move_on_after(work_ms / 1000):
            await self._orders.wait_for(STORY_HAS_ENDED, END_POLL_SECONDS)
            return None
        try:
            return None if fault is None else self.declarations.failure_by(fault, task)
        except WorkerCrash:
            os.kill(os.getpid(), signal.SIGKILL)
            raise
