"""Runs your own state machine on quorker's Raft. See docs/simulate/state-machines.md.

`open_member` and `connect` take `async with` on asyncio and trio, and `with` in sync code.
"""

import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Final, TypeAlias, cast

import trio

from quorker.client.gateway import LoopGateway, RunThere, async_library, refuse_blocking
from quorker.connection_context import NO_MEMBERS, ConnectionContext, Former, OpenConnection
from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_core.member.machine_store import check_machine
from quorker_core.member.state_machine import (
    ASKS_TIME,
    CHANGE_MARK,
    NEEDS_TIME,
    READ_QUERY,
    MachineCommand,
    MachineError,
    StateMachine,
    cluster_name,
    error_for_caller,
    pack_value,
    unpack_value,
)
from quorker_core.packing import UserValue
from quorker_core.wire.handshake import Secret
from quorker_transport.client.client import Client, open_client
from quorker_transport.connection import Connection, Status
from quorker_transport.machine import this_machine
from quorker_transport.member.config import ANY_PORT, NodeConfig
from quorker_transport.network.tls import TlsPaths
lazy from quorker_transport.member.node import Node
lazy from quorker_transport.member.start import open_node

__all__ = [
    "MachineConnection",
    "MachineError",
    "Rejected",
    "StateMachine",
    "SyncMachineConnection",
    "TlsPaths",
    "connect",
    "open_member",
]

Open: TypeAlias = Callable[..., AbstractAsyncContextManager[Connection]]

# A connection has at most this many commands in flight, because this many results of the largest
# size fit into one message.
COMMANDS_AT_ONCE: Final = 48
# A caller that waits for a change reads at most this often, however busy the machine is.
REREAD_SECONDS: Final = 0.02
WAIT_SECONDS: Final = 60.0  # how long one request waits for a change at the member


class MachineConnection:
    """Sends commands and queries to a cluster that runs a state machine. Each `timeout` is in
    seconds, and covers all waiting of the call."""

    def __init__(
        self, connection: Connection, timeout: float = 30.0, gateway: LoopGateway | None = None
    ) -> None:
        self._connection = connection
        self._timeout = timeout
        self._gateway = gateway  # It is needed if the connection has a thread of its own.
        self._in_flight = trio.Semaphore(COMMANDS_AT_ONCE)

    async def submit(self, command: object, *, timeout: float | None = None) -> UserValue:
        """Apply a command exactly once, and return what `apply` returned.

        The command is sent again until a leader answers or `timeout` seconds have passed. After
        `NotApplied` and `Rejected` it had no effect. After `Unknown` it may have had one.
        """
        request = MachineCommand(pack_value(command, "the command"))
        return await self._run(partial(self._submit, request, self._timeout if timeout is None else timeout))

    async def read(
        self, query: object = None, *, linearizable: bool = True, timeout: float | None = None
    ) -> UserValue:
        """Return the answer of the state machine's `read` method. The state includes every command
        that was acknowledged before this call.

        Args:
            query: The argument of `read`.
            linearizable: If False, the member answers without a leader, and may have an old state.
            timeout: The seconds to wait. The default is that of the connection.
        """
        packed = pack_value(query, "the query")
        seconds = _seconds(timeout, self._timeout)
        read = partial(self._read, packed, seconds, linearizable=linearizable, asks_time=linearizable)
        answer, _ = await self._run(read)
        return answer

    async def wait_for_change(
        self, query: object, seen: object, *, timeout: float | None = None
    ) -> UserValue:
        """Wait until `read(query)` differs from `seen`, and return the new answer. The query is
        repeated after commands and timers.

        It may skip answers in between. Each read has the `now_ms` of the last log entry, so waiting
        callers add nothing to the log. If an answer changes with time alone, set a timer, or a
        waiting caller notices it about a minute late.

        Args:
            query: The argument of `read`.
            seen: The answer that the caller already has.
            timeout: The seconds after which `TimeoutError` is raised. The default is no limit.
        """
        packed = pack_value(query, "the query")
        seen = unpack_value(pack_value(seen, "the answer", None))
        return await self._run(partial(self._wait_for_change, packed, seen, _seconds(timeout, math.inf)))

    async def wait_for_leadership(self, *, leads: bool = True) -> None:
        """Wait until the member of this process leads, or with `leads=False` until it does not. A
        member that is cut off learns late that it was replaced, so this is no lock."""
        await self._run(partial(self._wait_for_leadership, leads=leads))

    async def status(self) -> Status:
        """Return the status of the member that answers, with its leader and its address book."""
        return await self._run(self._connection.status)

    async def _run[T](self, call: Callable[[], Awaitable[T]]) -> T:
        return (
            await call() if self._gateway is None else cast("T", await self._gateway.request(RunThere(call)))
        )

    # ---------------------------------------- in the loop of the connection

    async def _submit(self, request: MachineCommand, seconds: float) -> UserValue:
        try:
            self._in_flight.acquire_nowait()
        except trio.WouldBlock:
            seconds = await self._wait_for_place(seconds)
        try:
            return unpack_value(await self._connection.submit(request, timeout=seconds))
        except Rejected as refusal:
            raise error_for_caller(refusal) from None
        finally:
            self._in_flight.release()

    async def _wait_for_place(self, seconds: float) -> float:
        """Take a place among the commands in flight, and return the seconds that are left."""
        with trio.move_on_after(_seconds(seconds, 0)) as scope:
            await self._in_flight.acquire()
            return max(0.001, scope.deadline - trio.current_time())
        raise NotApplied(f"{COMMANDS_AT_ONCE} earlier commands got no answer within {seconds:g} s")

    async def _read(
        self, query: bytes, seconds: float, *, linearizable: bool, asks_time: bool
    ) -> tuple[UserValue, int]:
        """Return the answer, and the log index of the state that gave it. Without `asks_time`,
        `now_ms` is the time of the last log entry, so the read never writes."""
        why = f"the read got no answer within {seconds:g} s"
        is_default = seconds == self._timeout
        # At its own timeout the connection raises an error with the cause, so it gets a head start.
        retried = () if is_default else (NotApplied, Unknown)
        head_start = REREAD_SECONDS if is_default else 0
        with trio.move_on_after(seconds + head_start):
            while True:
                try:
                    return await self._ask(query, linearizable=linearizable, asks_time=asks_time)
                except retried as error:
                    why = str(error)
                await trio.sleep(REREAD_SECONDS)
        raise NotApplied(why)

    async def _ask(self, query: bytes, *, linearizable: bool, asks_time: bool) -> tuple[UserValue, int]:
        consistency: Final = "linearizable" if linearizable else "local"
        ask = partial(self._connection.query, READ_QUERY, consistency=consistency)
        answer = await ask({"query": query, ASKS_TIME: asks_time})
        if answer.value[0] and answer.value[1] == NEEDS_TIME:
            # The time goes through the log, so that no later command can get an earlier time.
            await self._connection.submit(KeepAlive())
            answer = await ask({"query": query})
        failed, *reply = answer.value
        if failed:
            raise error_for_caller(Rejected(*reply))
        return unpack_value(reply[0]), answer.applied_index

    async def _wait_for_change(self, query: bytes, seen: object, seconds: float) -> UserValue:
        index = 0
        with trio.move_on_after(seconds):
            while True:
                # A repeated read has the time of the entry that woke it, so it writes nothing.
                answer, index = await self._read(query, math.inf, linearizable=True, asks_time=not index)
                if answer != seen:
                    return answer
                await trio.sleep(REREAD_SECONDS)
                with suppress(trio.TooSlowError, NotApplied, Unknown):
                    await self._connection.wait_finished(f"{CHANGE_MARK}{index}", WAIT_SECONDS)
        raise TimeoutError(f"no other answer arrived within {seconds:g} s")

    async def _wait_for_leadership(self, *, leads: bool) -> None:
        if not isinstance(node := self._connection, Node):
            raise InvalidInput("a client never leads: use the connection of open_member")
        while node.is_leader != leads:
            await node.driver.changed.wait()


def _seconds(timeout: float | None, default: float) -> float:
    if timeout is not None and not timeout >= 0:  # This form also refuses NaN.
        raise InvalidInput(f"timeout is {timeout!r}: give 0 or more seconds")
    return default if timeout is None else timeout


class SyncMachineConnection:
    """Has the methods of `MachineConnection` for sync code. Threads can share it."""

    def __init__(self, connection: MachineConnection, gateway: LoopGateway) -> None:
        self._connection = connection
        self._gateway = gateway

    def submit(self, command: object, *, timeout: float | None = None) -> UserValue:
        """Apply a command exactly once, and return what `apply` returned."""
        return self._run(partial(self._connection.submit, command, timeout=timeout))

    def read(
        self, query: object = None, *, linearizable: bool = True, timeout: float | None = None
    ) -> UserValue:
        """Return the answer of the state machine's `read` method.

        Args:
            query: The argument of `read`.
            linearizable: If False, the member answers without a leader, and may have an old state.
            timeout: The seconds to wait. The default is that of the connection.
        """
        return self._run(partial(self._connection.read, query, linearizable=linearizable, timeout=timeout))

    def wait_for_change(self, query: object, seen: object, *, timeout: float | None = None) -> UserValue:
        """Wait until `read(query)` differs from `seen`, and return the new answer.

        Args:
            query: The argument of `read`.
            seen: The answer that the caller already has.
            timeout: The seconds after which `TimeoutError` is raised. The default is no limit.
        """
        return self._run(partial(self._connection.wait_for_change, query, seen, timeout=timeout))

    def wait_for_leadership(self, *, leads: bool = True) -> None:
        """Wait until the member of this process leads, or with `leads=False` until it does not."""
        self._run(partial(self._connection.wait_for_leadership, leads=leads))

    def status(self) -> Status:
        """Return the status of the member that answers."""
        return self._run(self._connection.status)

    def _run[T](self, call: Callable[[], Awaitable[T]]) -> T:
        refuse_blocking("async with connect(...) as machine: await machine.submit(...)")
        return cast("T", self._gateway.request_blocking(RunThere(call)))


class MachineContext:
    """Keeps a member or a client open for a block. On trio it runs in the caller's event loop, and
    elsewhere in a thread of its own."""

    def __init__(self, open_connection: Open, timeout: float, made_by: str, *, reopens: bool = False) -> None:
        self._open = open_connection
        self._timeout = timeout
        self._in_thread = ConnectionContext(self._open_with_gateway, made_by=made_by, reopens=reopens)
        self._context: AbstractAsyncContextManager[object] = self._in_thread
        self._for_sync: SyncMachineConnection
        self._for_asyncio: MachineConnection

    @asynccontextmanager
    async def _open_with_gateway(self, former: Former | None = None) -> AsyncGenerator[OpenConnection]:
        opening = self._open(former.client) if former else self._open()
        async with opening as connection, trio.open_nursery() as nursery:
            gateway = LoopGateway(connection, nursery, NO_MEMBERS)
            for_sync = SyncMachineConnection(MachineConnection(connection, self._timeout), gateway)
            for_asyncio = MachineConnection(connection, self._timeout, gateway)
            if former:  # The block keeps the object that it has received.
                vars(self._for_sync).update(vars(for_sync))
                vars(self._for_asyncio).update(vars(for_asyncio))
            else:
                self._for_sync = for_sync
                self._for_asyncio = for_asyncio
            yield OpenConnection(gateway, "", 0)
            nursery.cancel_scope.cancel()

    def __enter__(self) -> SyncMachineConnection:
        self._in_thread.__enter__()
        return self._for_sync

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._in_thread.__exit__(kind, error, trace)

    async def __aenter__(self) -> MachineConnection:
        if async_library() == "asyncio":
            self._context = self._in_thread
            await self._in_thread.__aenter__()
            return self._for_asyncio
        self._context = context = self._open()
        return MachineConnection(await context.__aenter__(), self._timeout)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        return await self._context.__aexit__(kind, error, trace)


def open_member(
    machine: type[StateMachine],
    data_dir: str | Path,
    *,
    node_id: int = 1,
    members: Mapping[int, str] | None = None,
    listen: str | None = None,
    cluster: str = "default",
    **settings: UserValue,
) -> MachineContext:
    """Run a member of `machine`'s cluster during the block.

    The block gets a connection to the cluster.

    Args:
        machine: The class of the state machine.
        data_dir: The folder for this member's log and snapshots.
        node_id: The id of this member.
        members: The "host:port" of each member by id. Without it, this member is the whole cluster.
        listen: The address to listen on. The default is this member's address in `members`.
            A sole member without an address opens no port, and is at `unix:/path/to/data`.
        cluster: The name of the cluster.
        **settings: Further fields of `NodeConfig`, such as `secret`, `tls` and `join`.
    """
    addresses = members or {}

    def open_connection() -> AbstractAsyncContextManager[Connection]:
        check_machine(machine)
        config = NodeConfig(
            machine=machine,
            data_dir=Path(data_dir),
            node_id=node_id,
            members=addresses,
            listen=listen or addresses.get(node_id, ANY_PORT),
            port_needs_peers=not listen and node_id not in addresses,
            cluster=cluster_name(machine, cluster),
            **settings,
        )
        return open_node(config)

    return MachineContext(open_connection, settings.get("default_timeout", 30.0), "open_member")


def connect(
    machine: type[StateMachine],
    addresses: str | Sequence[str],
    *,
    cluster: str = "default",
    secret: Secret | Path | None = None,
    tls: TlsPaths | None = None,
    timeout: float = 30.0,
) -> MachineContext:
    """Connect to a cluster of `machine` during the block.

    Args:
        machine: The class of the state machine.
        addresses: The "host:port" of members. The client moves to another when its member fails.
        cluster: The name of the cluster.
        secret: The cluster's shared secret, or its file.
        tls: The files for TLS. Pass `TlsPaths(certificate, key, authority)`.
        timeout: The default for each call, in seconds.
    """

    def open_connection(replaces: Client | None = None) -> AbstractAsyncContextManager[Connection]:
        check_machine(machine)
        return open_client(
            addresses.split(",") if isinstance(addresses, str) else [*addresses],
            secret=secret,
            tls=tls,
            cluster=cluster_name(machine, cluster),
            # The name must be unique, because a client ends any other session with the same name.
            name=f"client-{this_machine().random.getrandbits(64):016x}",
            default_timeout=timeout,
            follows_leader=True,
            replaces=replaces,
        )

    return MachineContext(open_connection, timeout, "connect", reopens=True)
