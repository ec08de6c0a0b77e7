"""Connects an App in the processes of programs, and runs its workers there.

A process with its own memory imports its own copy of the App. That copy gets the connection of the
process too, and a worker on such a host runs the tasks of the copy.
"""

import importlib
import signal
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from quorker import App
from quorker.client.gateway import LoopGateway
from quorker.connection_context import OpenConnection
from quorker.options import WorkerSettings
from quorker.runtime.loop_choice import enter_internal_loop
from quorker_sim.harness.evidence import Demands
from quorker_sim.programs.app_process import connecting, simulating_app
from quorker_sim.programs.network.asyncio_loop import WorkerLoop
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.processes.in_member import log_failure_as_guest
from quorker_sim.programs.processes.named_programs import SeveralPrograms
from quorker_sim.programs.processes.outbox_watch import OutboxWatch
from quorker_sim.programs.processes.process import ProgramProcess, here, refuse
from quorker_sim.programs.processes.real_worker import OF_WORKERS, open_real_worker, worker_patches
from quorker_sim.programs.processes.worker_command import hosts_with_worker_command, worker_command
from quorker_sim.programs.standard_library import Replacements, instead
from quorker_sim.programs.threading.threads import in_thread
from quorker_sim.stack_engine.app_support import GRACE_SECONDS
from quorker_transport.connection import Connection


class AppConnections:
    """Holds the connections of one run. Without an App, it refuses programs that connect."""

    def __init__(self, app: App | None, stack: ProgramStack, proofs: Demands) -> None:
        self._app = app
        self._stack = stack
        self._proofs = proofs
        self._installation = stack.installation
        self._with_command = hosts_with_worker_command(self._installation.mains)
        self.outboxes = OutboxWatch(self._installation, self._has_relay, proofs)
        self._gateways: dict[ProgramProcess, LoopGateway] = {}
        self._worker_ends: dict[ProgramProcess, trio.Event] = {}
        self._copies: dict[ProgramProcess, App] = {}
        self.lacks_tasks = False  # whether only clients could run jobs, and know no task

    def simulating(self) -> AbstractContextManager[None]:
        def run_in_thread(call: Callable[[], object]) -> Awaitable[object]:
            return in_thread(call)()

        more = {
            "quorker.worker.executor.Executor._run_in_thread": staticmethod(run_in_thread),
            "quorker.worker.reports.log_failure": log_failure_as_guest,
        }
        return nullcontext() if self._app is None else simulating_app(self._app, {**more, **worker_patches()})

    def replacements(self) -> Replacements:
        """Return replacements with which `app.connect` and `app.node` give the connection that the
        process has already."""

        def enter(_: object) -> OpenConnection:
            if here() not in self._gateways:
                refuse("connects to a quorker cluster", "pass app=... to Programs")
            return OpenConnection(self._gateways[here()], "", 0)

        def leave(*_: object) -> None: ...

        async def aenter(context: object) -> OpenConnection:
            return enter(context)

        async def aleave(*_: object) -> None: ...

        methods: dict[str, Any] = {
            "__enter__": enter,
            "__exit__": leave,
            "__aenter__": aenter,
            "__aexit__": aleave,
        }
        context = "quorker.connection_context:ConnectionContext"
        return {
            **{f"{context}.{name}": instead(each) for name, each in methods.items()},
            "quorker.application:App.__init__": self._make_app,
            **worker_command(self._real_worker, self._stack.knobs.slots, self._proofs.expect),
            **self.outboxes.replacements(),
            **OF_WORKERS,
        }

    def _make_app(self, real: Any, made: App, /, *args: Any, **named: Any) -> None:
        real(made, *args, **named)
        if self._app is not None and here().memory is not None and made.name == self._app.name:
            vars(made)["_gateways"] = vars(self._app)["_gateways"]
            self._copies[here()] = made

    @asynccontextmanager
    async def connected(self, process: ProgramProcess, cluster: Connection | None) -> AsyncGenerator[None]:
        """Connect the App during the block, and run a worker if this computer has one."""
        if self._app is None or cluster is None:
            yield
            return
        async with connecting(self._app, cluster) as gateway:
            self._gateways[process] = gateway
            if self._adds_worker(process):
                process.has_foreign_jobs = process.is_client
                self._worker_ends[process] = trio.Event()
                process.spawn(partial(self._run_worker, self._app, process))
            yield

    async def until_client_ends(self, client: ProgramProcess) -> None:
        """Wait until the client's worker has shut down. A client without one ends on SIGTERM."""
        if client not in self._worker_ends:
            await trio.sleep_forever()
        client.handlers[signal.SIGTERM] = signal.SIG_IGN  # The worker waits for `stopping`.
        await self._worker_ends[client].wait()

    def _has_added_worker(self, computer: ProgramProcess) -> bool:
        """Return whether a computer has a worker that none of its own commands starts."""
        if computer.is_client:
            return not self._installation.workers_on and not self._with_command
        return computer.name in self._installation.workers_on and computer.name not in self._with_command

    def _adds_worker(self, process: ProgramProcess) -> bool:
        """Return whether that worker runs in this process, which is the last of its computer."""
        main = self._installation.mains.get(process.name)
        is_last = (
            not isinstance(main, SeveralPrograms) or self._stack.program_of(process) is main.programs[-1]
        )
        return is_last and self._has_added_worker(process)

    def _has_relay(self, computer: ProgramProcess) -> bool:
        return self._has_added_worker(computer) or computer.name in self._with_command

    def _loop_of(self, process: ProgramProcess) -> WorkerLoop:
        return WorkerLoop(self._stack.loop_of(process))

    async def _load(self, app: App, process: ProgramProcess) -> App:
        """Return the process's own copy of the App, or else the shared App, with all its tasks."""

        def load() -> App:
            if process.memory is not None:
                for module in app.setup_modules:
                    importlib.import_module(module)
            own = self._copies.get(process, app)
            own.load_imports()
            return own

        await process.up.wait()  # The program has set its variables, such as Django's settings.
        return await in_thread(load)()

    async def _run_worker(self, app: App, process: ProgramProcess) -> None:
        if self._installation.runs_in == "asyncio":  # Otherwise the user's trio code opens the worker.
            enter_internal_loop()  # The simulator's own trio must not decide the loop of a task.
        settings = WorkerSettings(self._stack.knobs.slots, None)
        if process.is_client:
            settings = replace(settings, shutdown_seconds=GRACE_SECONDS)  # A shutdown interrupts jobs.
        app = await self._load(app, process)
        if process.is_client and self._installation.mains and not app.tasks:
            self.lacks_tasks = True
            if not _has_work_besides_tasks(app):  # A worker would take jobs of the storage API.
                settings = replace(settings, slots=0)
        async with self._real_worker(app, settings):
            await process.stopping.wait()
        self._worker_ends[process].set()

    @asynccontextmanager
    async def _real_worker(self, app: App, settings: WorkerSettings) -> AsyncGenerator[OpenConnection]:
        if (process := here()) not in self._gateways or not app.is_connected:
            refuse(f"runs a worker of the App {app.name!r}", "pass that App as app=... to Programs")
        gateway = self._gateways[process]
        async with (
            open_real_worker(app, gateway, self._loop_of(process), settings)
            if settings.slots
            else nullcontext()
        ):
            yield OpenConnection(gateway, "", 0)


def _has_work_besides_tasks(app: App) -> bool:
    return any(
        (app.at_worker_start, app.at_worker_stop, app.at_process_start, app.at_process_stop, app.outboxes)
    )
