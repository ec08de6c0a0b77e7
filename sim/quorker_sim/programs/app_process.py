"""Connects a user's App in a simulated process, and adds the attempts of its jobs to the story.

All processes of a run share the one `App` object, so its connections are kept for each process.
"""

from collections import UserList
from collections.abc import AsyncGenerator, Generator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from importlib import import_module
from typing import Any, Final
from unittest.mock import patch

import trio

from quorker import App
from quorker.client.gateway import Gateway, LoopGateway, async_library
from quorker.isolation.error_rule import fails_test, leaves_of
from quorker.tasks import RegisteredTask, Task, result_limit
from quorker.values.failure import Failure
from quorker.values.folders import register_folder
from quorker.worker.children import Done as Returned
from quorker.worker.executor import Executor, RunsAttempts
from quorker.worker.loops import AsyncioLoop
from quorker.worker.prefetch_backlog import GrantedJob, PrefetchRun
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.programs.threading.long_pauses import LONG_PAUSES
from quorker_sim.stack_engine.app_support import Members, replacements
from quorker_sim.world.text import Tag, fill, tagged
from quorker_transport.connection import Connection
from quorker_transport.machine import running_on, this_machine

_USUAL_RUNS_IN: Final = vars(Task)["runs_in"].fget
LARGE_VALUES: Final = "memory://quorker-simulation"
"""Replaces the App's folder or bucket, because each simulated computer has a disk of its own."""


@asynccontextmanager
async def connecting(app: App, connection: Connection) -> AsyncGenerator[LoopGateway]:
    """Connect the App in the calling process."""
    async with trio.open_nursery() as nursery:
        gateway = _ProcessGateway(connection, nursery, Members(), cluster=app.name)
        app.add_gateway(gateway)
        yield gateway
        nursery.cancel_scope.cancel()


def narrated_executor(
    app: App, process: ProgramProcess, gateway: LoopGateway, asyncio_loop: AsyncioLoop
) -> RunsAttempts:
    unused: Any = None  # No task runs in a worker process.
    return _Narrator(
        Executor(unused, asyncio_loop, unused, result_limit(app), app.large_values, gateway), process
    )


class _Narrator:
    """Adds the start and the end of each attempt to the story (the run's list of events). It also
    shows an error to the judge, because the worker may die before it logs the error."""

    def __init__(self, executor: Executor, process: ProgramProcess) -> None:
        self._executor = executor
        self._process = process
        self.run_on_asyncio = executor.run_on_asyncio
        self.prepare = executor.prepare

    async def run(
        self, task: RegisteredTask, job: GrantedJob, run: PrefetchRun | None, /
    ) -> Returned | Failure:
        attempt = fill("{} as {}", task.name, tagged(Tag.JOB, job.grant.job_id, "job "))
        self._process.tell(fill("starts {}", attempt))
        is_process = _USUAL_RUNS_IN(task) == "process"
        try:
            with LONG_PAUSES.as_worker_process(self._process) if is_process else nullcontext():
                ended = await self._executor.run(task, job, run)
        except BaseException as error:
            if isinstance(error, Exception) or any(map(fails_test, leaves_of(error))):
                self._process.tell(fill("fails in {}: {}", attempt, repr(error)))
                self._process.errors.on_escaped_task(self._process, error)
            raise
        self._process.tell(fill("finishes {}", attempt))
        return ended


class _ProcessGateway(LoopGateway):
    """Makes requests from threads and from asyncio use the simulated machine of the process that
    created this gateway."""

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, **named)
        self._machine = this_machine()

    def is_loop_of_caller(self) -> bool:
        return async_library() == "trio"

    def _start_calls(self, calls: list[Any]) -> None:
        with running_on(self._machine):
            super()._start_calls(calls)


class _GatewaysByProcess(UserList[Gateway]):
    """Replaces an App's list of connections with one list for each simulated process."""

    def __init__(self) -> None:
        self._lists: dict[object, list[Gateway]] = {}

    @property
    def data(self) -> list[Gateway]:  # type: ignore[override]  # `UserList` only reads this attribute
        return self._lists.setdefault(this_machine().devices, [])


@contextmanager
def simulating_app(app: App, more: Mapping[str, object]) -> Generator[None]:
    """Make the App follow the simulated process that calls it. `more` has further patches."""
    changes = {**replacements(), "quorker.tasks.Task.runs_in": property(_runs_in), **more}
    with ExitStack() as undo:
        undo.enter_context(patch.object(app, "_gateways", _GatewaysByProcess()))
        for target, replacement in changes.items():
            undo.enter_context(patch(target, replacement))
        if app.large_values:
            undo.enter_context(patch.object(app, "large_values", register_folder(LARGE_VALUES)))
            undo.callback(_forget_large_values)
        yield


def _forget_large_values() -> None:
    with suppress(FileNotFoundError):
        import_module("fsspec").filesystem("memory").rm(LARGE_VALUES, recursive=True)


def needs_worker_processes(app: App) -> bool:
    """Return whether a task would run in a worker process outside the simulation."""
    return any(_USUAL_RUNS_IN(task) == "process" for task in app.tasks.values())


def _runs_in(task: RegisteredTask) -> str:
    usual: str = _USUAL_RUNS_IN(task)
    return "thread" if usual == "process" else usual
