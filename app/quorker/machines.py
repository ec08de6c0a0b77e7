"""Runs your own state machine on quorker's Raft, with trio. See docs/state-machines.md.

async with open_member(KeyValue, "data") as member:
    await member.submit(["put", "color", "blue"])
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from quorker_core.errors import Rejected
from quorker_core.member.machine_store import check_machine
from quorker_core.member.state_machine import (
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
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection, Status
from quorker_transport.machine import this_machine
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from quorker_transport.network.tls import TlsPaths

__all__ = ["MachineConnection", "MachineError", "Rejected", "StateMachine", "connect", "open_member"]

# A connection has at most this many commands in flight, because this many results of the largest
# size fit into one message.
COMMANDS_AT_ONCE: Final = 48


class MachineConnection:
    """Sends commands and queries to a cluster that runs a state machine."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._in_flight = trio.Semaphore(COMMANDS_AT_ONCE)

    async def submit(self, command: object, *, timeout: float | None = None) -> UserValue:
        """Apply a command exactly once, and return what `apply` returned.

        The command is sent again until a leader answers or `timeout` seconds have passed. After
        `NotApplied` and `Rejected` it had no effect. After `Unknown` it may have had one.
        """
        request = MachineCommand(pack_value(command, "the command"))
        try:
            async with self._in_flight:
                return unpack_value(await self._connection.submit(request, timeout=timeout))
        except Rejected as refusal:
            raise error_for_caller(refusal) from None

    async def read(self, query: object = None, *, linearizable: bool = True) -> UserValue:
        """Return the answer of the state machine's `read` method. The state includes every command
        that was acknowledged before this call. With `linearizable=False`, the member answers
        without a leader, from a state that may be old."""
        args = {"query": pack_value(query, "the query")}
        consistency: Final = "linearizable" if linearizable else "local"
        failed, *reply = (await self._connection.query(READ_QUERY, args, consistency=consistency)).value
        if failed:
            raise error_for_caller(Rejected(*reply))
        return unpack_value(reply[0])

    async def status(self) -> Status:
        """Return the status of the member that answers, with its leader and its address book."""
        return await self._connection.status()


@asynccontextmanager
async def open_member(
    machine: type[StateMachine],
    data_dir: str | Path,
    *,
    node_id: int = 1,
    members: Mapping[int, str] | None = None,
    listen: str | None = None,
    cluster: str = "default",
    **settings: UserValue,
) -> AsyncGenerator[MachineConnection]:
    """Run a member of `machine`'s cluster during the block.

    `members` has the "host:port" of each member by id. Without it, this member is the whole
    cluster. `listen` defaults to its own address. `settings` are further fields of `NodeConfig`,
    such as `secret`, `tls` and `join`.
    """
    check_machine(machine)
    members = members or {}
    config = NodeConfig(
        machine=machine,
        data_dir=Path(data_dir),
        node_id=node_id,
        members=members,
        listen=listen or members.get(node_id, "127.0.0.1:0"),
        cluster=cluster_name(machine, cluster),
        **settings,
    )
    async with open_node(config) as node:
        yield MachineConnection(node)


@asynccontextmanager
async def connect(
    machine: type[StateMachine],
    addresses: str | Sequence[str],
    *,
    cluster: str = "default",
    secret: Secret | Path | None = None,
    tls: TlsPaths | None = None,
    timeout: float = 30.0,
) -> AsyncGenerator[MachineConnection]:
    """Connect to a cluster of `machine` during the block. The client moves to another of the
    `addresses` when its member fails. `timeout` is the default for each call, in seconds."""
    check_machine(machine)
    async with open_client(
        addresses.split(",") if isinstance(addresses, str) else [*addresses],
        secret=secret,
        tls=tls,
        cluster=cluster_name(machine, cluster),
        # The name must be unique, because a client ends any other session with the same name.
        name=f"client-{this_machine().random.getrandbits(64):016x}",
        default_timeout=timeout,
        follows_leader=True,
    ) as client:
        yield MachineConnection(client)
