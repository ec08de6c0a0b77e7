"""Connects an App in the processes of programs, and runs its workers there.

A process with its own memory imports its own copy of the App. That copy gets the connection of the
process too, and a worker on such a host runs the tasks of the copy.
"""

from __future__ import annotations

import importlib
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import Any

import trio

from quorker import App
from quorker.client.gateway import LoopGateway
from quorker.connection_context import OpenConnection
from quorker_sim.framework.app_process import connecting, simulating_app, working
from quorker_sim.framework.programs.network.asyncio_loop import WorkerLoop
from quorker_sim.framework.programs.processes.hosts import ProgramDeployment
from quorker_sim.framework.programs.processes.process import ProgramProcess, here, refuse
from quorker_sim.framework.programs.standard_library import Replacements, instead
from quorker_sim.framework.programs.threading.threads import in_thread
from quorker_transport.connection import Connection


class AppConnections:
    """Holds the connections of one run. Without an App, it refuses programs that connect."""

    def __init__(self, app: App | None, deployment: ProgramDeployment) -> None:
        self._app, self._deployment = app, deployment
        self._gateways: dict[ProgramProcess, LoopGateway] = {}
        self._copies: dict[ProgramProcess, App] = {}

    def simulating(self) -> AbstractContextManager[None]:
        def run_in_thread(call: Callable[[], object]) -> Awaitable[object]:
            return in_thread(call)()

        more = {"quorker.worker.executor.Executor._run_in_thread": staticmethod(run_in_thread)}
        return nullcontext() if self._app is None else simulating_app(self._app, more)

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
        hosts = self._deployment.installation.workers_on
        async with connecting(self._app, cluster) as (gateway, nursery):
            self._gateways[process] = gateway
            process.has_foreign_jobs = not hosts and process.name not in self._deployment.hosts
            if process.name in hosts:
                nursery.start_soon(self._work_on_host, self._app, process)
            async with self._working(self._app, process) if process.has_foreign_jobs else nullcontext():
                yield

    def _working(self, app: App, process: ProgramProcess) -> Any:
        loop = WorkerLoop(self._deployment.loop_of(process))
        return working(app, process, self._gateways[process], loop, self._deployment.knobs.slots)

    async def _work_on_host(self, app: App, process: ProgramProcess) -> None:
        def load() -> App:
            for module in app.setup_modules if process.memory is not None else ():
                importlib.import_module(module)
            own = self._copies.get(process, app)
            own.load_imports()
            return own

        await process.up.wait()  # The program has set its variables, such as Django's settings.
        async with self._working(await in_thread(load)(), process):
            await trio.sleep_forever()
