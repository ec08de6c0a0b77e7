"""Connects a user's App in a simulated process, and runs its tasks and callers there.

All processes of a run share the one `App` object, so its connections are kept for each process.
Sync code runs in threads that take turns with the event loop, and asyncio code on a loop that trio
drives. Both see the simulated clocks.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections import UserList
from collections.abc import AsyncGenerator, Callable, Generator, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import patch

import trio

from quorker import App
from quorker.admin.declared_schedules import declaring
from quorker.client.gateway import Gateway, LoopGateway, async_library, wait_for
from quorker.options import WorkerSettings
from quorker.tasks import RegisteredTask, Task, result_limit
from quorker.testing.stepped_loop import SteppedAsyncioLoop, SteppedLoop, open_stepped_loop
from quorker.values.aliases import UserFunction
from quorker.values.failure import Failure
from quorker.worker.backlog import GrantedJob, PrefetchRun
from quorker.worker.children import Done as Returned
from quorker.worker.executor import Executor, RunsAttempts
from quorker.worker.loops import AsyncioLoop
from quorker.worker.worker import serve_jobs
from quorker_core.errors import InvalidInput, QuorkerError, Unknown
from quorker_sim.framework.handles import Done
from quorker_sim.framework.programs.time.timeouts import duration_of
from quorker_sim.real.app_support import GRACE_SECONDS, Members, replacements
from quorker_sim.real.cancellation import cancellable
from quorker_sim.real.devices import Process
from quorker_sim.real.threads import call_in_loop, is_simulated_thread, run_in_thread
from quorker_sim.world.text import Tag, fill, tagged
from quorker_transport.connection import Connection
from quorker_transport.machine import running_on, this_machine

_REAL: Final = SimpleNamespace(
    time=time.time, sleep=time.sleep, result=Future[object].result, runs_in=vars(Task)["runs_in"]
)


class AppProcess:
    """Performs the calls of a workload in a client process, from its start to its end."""

    def __init__(self, process: Process, nursery: trio.Nursery, asyncio_loop: SteppedAsyncioLoop) -> None:
        self._process = process
        self._nursery = nursery
        self._asyncio_loop = asyncio_loop

    @property
    def is_running(self) -> bool:
        return self._process.is_running

    def call(self, function: UserFunction, seconds: float, done: Done) -> None:
        with running_on(self._process.machine):
            self._nursery.start_soon(self._call, function, seconds, done)

    async def _call(self, function: UserFunction, seconds: float, done: Done) -> None:
        start = partial(run_in_thread, function)
        if inspect.iscoroutinefunction(function):
            start = partial(self._asyncio_loop.run, cancellable(self._process, function))
        ended: tuple[object, Exception | None] = None, Unknown("the process ended, or the time ran out")
        try:
            with self._process.judging(), trio.move_on_after(seconds):
                ended = await _outcome_of(start)
        finally:
            done(*((None, Unknown("the process died")) if self._process.is_dead else ended))


async def _outcome_of(start: UserFunction) -> tuple[object, Exception | None]:
    """Await `start()`, and return its value and its error, one of which is None. Only quorker's
    errors are returned. `InvalidInput` and all other errors end the run."""
    try:
        return await start(), None
    except InvalidInput:
        raise
    except QuorkerError as error:
        return None, error


@asynccontextmanager
async def open_app_process(
    app: App, process: Process, connection: Connection, slots: int
) -> AsyncGenerator[AppProcess]:
    """Connect the App and run its worker during the block, as `quorker worker` does."""
    async with open_stepped_loop() as loop, connecting(app, connection) as (gateway, nursery):
        asyncio_loop = SteppedAsyncioLoop(loop)
        async with working(app, process, gateway, asyncio_loop, slots):
            yield AppProcess(process, nursery, asyncio_loop)


@asynccontextmanager
async def connecting(app: App, connection: Connection) -> AsyncGenerator[tuple[LoopGateway, trio.Nursery]]:
    """Connect the App in the calling process."""
    async with trio.open_nursery() as nursery:
        gateway = _ProcessGateway(connection, nursery, Members(), cluster=app.name)
        app.add_gateway(gateway)
        yield gateway, nursery
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def working(
    app: App, process: Process, gateway: LoopGateway, asyncio_loop: AsyncioLoop, slots: int
) -> AsyncGenerator[None]:
    """Run the App's jobs during the block, without the hooks and the relays of a real worker."""
    executor = narrated_executor(app, process, gateway, asyncio_loop)
    async with (
        serve_jobs(gateway, app, executor, WorkerSettings(slots, None, GRACE_SECONDS)),
        declaring(app, gateway.connection),
    ):
        yield


def narrated_executor(
    app: App, process: Process, gateway: LoopGateway, asyncio_loop: AsyncioLoop
) -> RunsAttempts:
    unused: Any = None  # No task runs in a worker process.
    return _Narrator(
        Executor(unused, asyncio_loop, unused, result_limit(app), app.large_values, gateway), process
    )


class _Narrator:
    """Adds the start and the end of each attempt to the story (the run's list of events)."""

    def __init__(self, executor: Executor, process: Process) -> None:
        self._executor = executor
        self._process = process
        self.run_on_asyncio = executor.run_on_asyncio
        self.prepare = executor.prepare

    async def run(
        self, task: RegisteredTask, job: GrantedJob, run: PrefetchRun | None, /
    ) -> Returned | Failure:
        attempt = fill("{} as {}", task.name, tagged(Tag.JOB, job.grant.job_id, "job "))
        self._process.tell(fill("starts {}", attempt))
        try:
            ended = await self._executor.run(task, job, run)
        except Exception as error:
            self._process.tell(fill("fails in {}: {}", attempt, repr(error)))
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
def simulating(app: App) -> Generator[None]:
    """Make the App and the standard library follow the simulated process that calls them."""
    changes = {
        "time.time": _time,
        "time.sleep": _sleep,
        "concurrent.futures.Future.result": _result,
        "quorker.testing.stepped_loop.SteppedLoop.run_in_executor": _run_in_executor,
    }
    with simulating_app(app, changes):
        yield


@contextmanager
def simulating_app(app: App, more: Mapping[str, object] | None = None) -> Generator[None]:
    """Make the App follow the simulated process that calls it. `more` has further patches."""
    changes = {**replacements(), "quorker.tasks.Task.runs_in": property(_runs_in), **(more or {})}
    with ExitStack() as undo:
        undo.enter_context(patch.object(app, "_gateways", _GatewaysByProcess()))
        for target, replacement in changes.items():
            undo.enter_context(patch(target, replacement))
        yield


def _time() -> float:
    process = this_machine().devices
    return process.time_ns() / 1e9 if isinstance(process, Process) else float(_REAL.time())


def _sleep(seconds: float) -> None:
    if is_simulated_thread():
        call_in_loop(partial(trio.sleep, duration_of(seconds)))
    else:
        _REAL.sleep(seconds)


def _result(future: Future[object], timeout: float | None = None) -> object:
    """Wait for a future without blocking the event loop, which must settle it."""
    if is_simulated_thread() and not future.done():
        return call_in_loop(partial(wait_for, future))
    return _REAL.result(future, timeout)


def _run_in_executor(
    loop: SteppedLoop, _: object, function: Callable[..., object], *args: object
) -> asyncio.Task[object]:
    return loop.create_task(loop.wait_in_trio(partial(run_in_thread, partial(function, *args))))


def needs_worker_processes(app: App) -> bool:
    """Return whether a task would run in a worker process outside the simulation."""
    return any(_REAL.runs_in.fget(task) == "process" for task in app.tasks.values())


def _runs_in(task: RegisteredTask) -> str:
    usual: str = _REAL.runs_in.fget(task)
    return "thread" if usual == "process" else usual
