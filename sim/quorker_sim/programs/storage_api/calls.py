"""Makes the calls of the storage API steps, at which a fault can strike.

Each `StorageConnection` of a program gets a `WatchedConnection`. The calls of an App's tasks and
workers use the plain connection, and are no steps.

`after-call` counts only the calls that have found or changed something, so that polls do not use
up the steps of a fault. The queries with which the API itself waits for a job or a lock are
no calls.
"""

from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import Any, Final

import trio

from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.commands.catalogue import (
    AckFetched,
    Command,
    FetchNext,
    Heartbeat,
    KeepAlive,
    RenewFetched,
    RequeueFetched,
    TryLock,
    Unlock,
)
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
from quorker_sim.cases.faults import Fault, FaultKind, Step
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.processes.process import ProgramProcess, here
from quorker_sim.programs.standard_library import Replacements
from quorker_sim.programs.storage_api.story import StorageStory
from quorker_sim.world.units import SECOND
from quorker_transport.connection import Connection, QueryResult
from quorker_transport.hangfire_api.records import LeaseLost

OWN_QUERIES: Final = ("has_waiting", "lock_ticket", "store_limits")
MAY_DO_NOTHING: Final = (FetchNext, AckFetched, RequeueFetched, RenewFetched, TryLock, Unlock, Heartbeat)
"""These commands return a false value if they have changed nothing."""


def watching_storage(stack: ProgramStack, story: StorageStory) -> Replacements:
    """Return the replacements with which a run sees what its programs do with the storage API."""

    def connect(real: Any, storage: object, /, connection: Any, *args: Any, **named: Any) -> None:
        real(storage, connection, *args, **named)  # This checks the arguments.
        if not isinstance(connection, WatchedConnection):
            real(storage, WatchedConnection(connection, stack, story), *args, **named)

    def lose(real: Any, error: LeaseLost, /, *args: Any, **named: Any) -> None:
        real(error, *args, **named)
        story.on_lease_lost(here(), error)

    return {
        "quorker_transport.hangfire_api.storage:StorageConnection.__init__": connect,
        "quorker_transport.hangfire_api.records:LeaseLost.__init__": lose,
    }


class WatchedConnection:
    """Passes everything on to a `Connection`, and counts the steps before and after each call."""

    def __init__(self, connection: Connection, stack: ProgramStack, story: StorageStory) -> None:
        self._connection = connection
        self._stack = stack
        self._story = story
        self._process = here()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    async def submit(self, command: Command, **named: Any) -> Decoded:
        return await self._write(command, partial(self._connection.submit, command, **named))

    async def submit_followed(self, command: Command, *args: Any, **named: Any) -> Decoded:
        return await self._write(command, partial(self._connection.submit_followed, command, *args, **named))

    def submit_nowait(self, command: Command, resolve: Resolve) -> None:
        self._story.on_send(command)
        self._strikes(Step.BEFORE_CALL)
        self._connection.submit_nowait(command, resolve)

    async def query(self, name: str, args: dict[str, Decoded], **named: Any) -> QueryResult:
        if name in OWN_QUERIES:
            return await self._connection.query(name, args, **named)
        await self._reach(Step.BEFORE_CALL)
        try:
            answer = await self._connection.query(name, args, **named)
        except (NotApplied, Unknown) as error:
            self._story.on_failed_read(self._process, name, args, error)
            raise
        self._story.on_read(self._process, name, args, answer.value)
        if answer.value:
            await self._reach(Step.AFTER_CALL)
        return answer

    async def _write(self, command: Command, send: Callable[[], Awaitable[Decoded]]) -> Decoded:
        if isinstance(command, KeepAlive):
            return await send()
        self._story.on_send(command)
        await self._reach(Step.BEFORE_CALL)
        try:
            value = await send()
        except (NotApplied, Unknown) as error:
            self._story.on_failed_write(self._process, command, error)
            raise
        if value or not isinstance(command, MAY_DO_NOTHING):
            await self._reach(Step.AFTER_CALL)
        return value

    async def _reach(self, step: Step) -> None:
        """A dead or frozen process stops at its next checkpoint. That must not cancel the call,
        whose caller would then lose a job or a lock that it has got."""
        if self._strikes(step):
            await trio.lowlevel.cancel_shielded_checkpoint()

    def _strikes(self, step: Step) -> bool:
        process = self._process
        fault = process.fault_at(step)
        if fault is None:
            return False
        if fault.kind is FaultKind.PAUSE:
            self._pause(process.host, fault)
        elif fault.kind is FaultKind.HOLD:
            self._hold(process, fault)
        else:
            process.crash_for(fault)
        return True

    def _pause(self, host: ProgramProcess, fault: Fault) -> None:
        host.freeze()
        self._end_later(fault, host.world.overlaps.begin(fault.kind, host.name, host.resume))

    def _hold(self, process: ProgramProcess, fault: Fault) -> None:
        """Hold all that the computer sends to the members, so that its calls keep their order."""
        links = [(process.name, member) for member in self._stack.members]
        process.world.cuts.update(links)
        self._end_later(fault, partial(process.world.cuts.subtract, links))

    def _end_later(self, fault: Fault, end: Callable[[], None]) -> None:
        world = self._process.world
        end_at = world.seconds() + fault.for_ns / SECOND

        async def wait_and_end() -> None:
            await trio.sleep_until(end_at)
            end()

        Context().run(world.nursery.start_soon, wait_and_end)  # The task belongs to no process.
