"""Gives a real worker or member the declarations of a deployment's App, and lets its attempts take
the time that the file says.

The process runs the usual command, but with the copy that `Declarations` makes in place of
`RECORDED_APP`. The runner gives its orders as files in one folder, so that they also reach a
process that starts later.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final
from unittest.mock import patch

import trio

from quorker import connection_context
from quorker.admin.declared_schedules import declaring
from quorker.application import App
from quorker.context import current_job, enter_job
from quorker.demo.ledger import own_ledger
from quorker.tasks import AppHost, RegisteredTask
from quorker.values.failure import Failure
from quorker.values.payload import NO_RESULT
from quorker.worker.children import Done
from quorker.worker.executor import Executor
from quorker.worker.prefetch_backlog import GrantedJob
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_jepsen_like import recorded_tasks
from quorker_sim.cases.case import Case
from quorker_sim.cases.deployments.vocabulary import OF_TASKS
from quorker_sim.cases.subjects import Deployment
from quorker_sim.deployment.declarations import Declarations, WorkerCrash, built_in_app, without_sentry
from quorker_sim.deployment.users_app import import_app
from quorker_sim.scenario_files.case_codec import RAW, from_table, to_table
from quorker_sim.scenario_files.case_keys import CaseKeys
from quorker_transport.connection import Connection

CLOCKS_ARE_SET: Final = "clocks-are-set"
STORY_HAS_ENDED: Final = "story-has-ended"
POLL_SECONDS: Final = 0.02
END_POLL_SECONDS: Final = 0.5


class JobOrders:
    """Reads and writes the folder of orders. An order holds while its file exists."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def write_case(self, case: Case[Deployment]) -> None:
        """Leave out the operations, which the runner sends one by one."""
        knobs = replace(case.subject.deployment, folder=str(Path(case.subject.deployment.folder).resolve()))
        self.folder.mkdir(parents=True)
        (self.folder / "case").write_text(
            json.dumps(to_table(CaseKeys.of(case.changed(ops=(), deployment=knobs)), RAW))
        )

    def read_case(self) -> Case[Deployment]:
        table = json.loads((self.folder / "case").read_text())
        return from_table(CaseKeys, table, "case", RAW).case.of(Deployment)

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


class _AttemptFailed(Exception):
    """Tells the ledger that an attempt has failed."""


class ScenarioJobs:
    """Runs the jobs of the process with this name."""

    def __init__(self, orders: JobOrders, name: str) -> None:
        self._orders = orders
        self._name = name
        self._case = orders.read_case()
        self.declarations = Declarations(self._app(), self._case)

    def _app(self) -> App:
        knobs = self._case.subject.deployment
        if not knobs.app:
            return built_in_app()
        own = {name: value for name, value in os.environ.items() if name.startswith("QUORKER_")}
        sys.path.insert(0, knobs.folder)
        app = import_app(knobs.app, Path(knobs.folder))
        for name in [each for each in os.environ if each.startswith("QUORKER_")]:
            del os.environ[name]  # The import may have loaded the user's addresses and secrets.
        os.environ.update(own)
        return app

    @contextmanager
    def serving(self) -> Generator[None]:
        with (
            without_sentry(),
            patch.object(recorded_tasks, "app", self.declarations.app),
            patch.object(Executor, "run", staticmethod(self._run)),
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

    async def _run(self, _: RegisteredTask, job: GrantedJob, __: object) -> Done | Failure:
        enter_job(job.context)
        failure = None
        with suppress(_AttemptFailed), own_ledger().execution(current_job):
            if failure := await self._attempt(job.grant):
                raise _AttemptFailed
        return failure or Done(NO_RESULT)

    async def _attempt(self, grant: JobGrant) -> Failure | None:
        """After the story, each attempt succeeds at once, so that the final checks end soon."""
        plan = enumerate(self._case.plan)
        faults = [
            each
            for at, each in plan
            if each.kind in OF_TASKS and self._orders.holds(fault_order(at, self._name))
        ]
        work_ms, fault = self.declarations.plan_of(grant, faults)
        with trio.move_on_after(work_ms / 1000):
            await self._orders.wait_for(STORY_HAS_ENDED, END_POLL_SECONDS)
            return None
        try:
            return None if fault is None else self.declarations.failure_by(fault, grant)
        except WorkerCrash:
            os.kill(os.getpid(), signal.SIGKILL)
            raise
