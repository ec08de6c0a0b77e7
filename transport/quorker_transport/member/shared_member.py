"""Lets processes share a data directory. The first process runs the member. The others are
standbys, which connect to it as clients.

A standby has its own session, over the unix socket beside the data. When the member's process ends,
one standby gets the lock, opens the member from its disk and serves the others. The standbys keep
their sessions, jobs and locks.
"""

import os
import platform
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from secrets import token_hex
from typing import Final

import trio

from quorker_core.errors import ConfigurationError, NotApplied, QuorkerError
from quorker_transport.client.client import Client, open_client
from quorker_transport.connection import Connection
from quorker_transport.directory.disk import DirectoryInUse, read_lock
from quorker_transport.loggers import get_logger
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.node import Node
from quorker_transport.member.sharing_terms import why_not_shared
from quorker_transport.member.start import open_node
from quorker_transport.network.endpoint import UNIX_PREFIX

log = get_logger("quorker.transport.node")

AGAIN_SECONDS: Final = 0.02  # the time between attempts to lock the directory
SHUTDOWN_SECONDS: Final = 2.0

OnMember = Callable[[str], None]


class SharedMember:
    """Gives this process access to a member that runs here or in another process on the same data
    directory. `connection` stays valid when another process takes the member over."""

    def __init__(self, connection: Connection, address: str) -> None:
        self.connection = connection
        self.address = address  # where the member listens while it runs in this process, else ""
        self._on_member: OnMember | None = None

    def announce_address(self, on_member: OnMember) -> None:
        """Call `on_member` now, and when this process becomes the member."""
        self._on_member = on_member
        on_member(self.address)

    def became_member(self, address: str) -> None:
        self.address = address
        if self._on_member is not None:
            self._on_member(address)


@asynccontextmanager
async def open_share(config: NodeConfig) -> AsyncGenerator[SharedMember]:
    """Run the member of this directory, or share the one that another process runs.

    Raises like `open_node`, and `ConfigurationError` if that process does not share or has other
    settings.
    """
    async with AsyncExitStack() as stack:
        found = await _open_or_find_taken(stack, config)
        if isinstance(found, DirectoryInUse):
            yield await stack.enter_async_context(_inheriting(config, found))
        else:
            yield SharedMember(found, found.address)


async def _open_or_find_taken(stack: AsyncExitStack, config: NodeConfig) -> Node | DirectoryInUse:
    try:
        return await stack.enter_async_context(open_node(config))
    except DirectoryInUse as taken:
        if not config.shared:
            raise
        return taken


@asynccontextmanager
async def _inheriting(config: NodeConfig, taken: DirectoryInUse) -> AsyncGenerator[SharedMember]:
    standby = StandbyMember(replace(config, rejoin=False))  # only the first start rejoins
    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(standby.run, nursery.cancel_scope)
        try:
            async with _client_of(config, standby, taken) as client:
                yield standby.begin_sharing(client)
                await _wait_for_member(client)
        except Exception as error:  # noqa: BLE001  # raised again below, so that no ExceptionGroup wraps it
            failure = error
        finally:
            standby.retire()
    failure = standby.failure or failure
    if failure is not None:
        raise failure


async def _wait_for_member(client: Client) -> None:
    """Wait briefly for a connection to a member, which this process needs to release its jobs and
    locks."""
    with suppress(QuorkerError):
        await client.route.wait_up(SHUTDOWN_SECONDS)


@asynccontextmanager
async def _client_of(
    config: NodeConfig, standby: StandbyMember, taken: DirectoryInUse
) -> AsyncGenerator[Client]:
    """Yield a client of the directory's member, once it is connected. The member may by then run in
    this process."""
    opening = open_client(
        [f"{UNIX_PREFIX}{config.data_dir.absolute()}"],
        cluster=config.cluster,
        # The name must be unique, because a new session ends older sessions of the same name.
        name=f"{platform.node()[:100]}:{os.getpid()}:{token_hex(4)}",
        default_timeout=config.default_timeout,
        session_ttl=config.timing.session_ttl_ms / 1000,
    )
    async with AsyncExitStack() as stack:
        try:
            client = await stack.enter_async_context(opening)
        except QuorkerError as error:
            # If the settings differ, raise that error, which explains more than the refusal does.
            _require_same_terms(config, standby, taken)
            if not isinstance(error, NotApplied):
                raise
            raise NotApplied(f"{taken}, which does not answer: {error}") from error
        _require_same_terms(config, standby, taken)
        yield client


def _require_same_terms(config: NodeConfig, standby: StandbyMember, taken: DirectoryInUse) -> None:
    """Raise `ConfigurationError` unless the directory's owner shares it and has the same settings.
    Call this once the owner answers: until then, the lock file may describe the previous owner."""
    if standby.address:
        return
    holder, terms = read_lock(taken.root)
    if why := why_not_shared(terms, config):
        raise ConfigurationError(f"data directory {taken.root} is in use by {holder}, {why}")


class StandbyMember:
    """Takes over the member when the process that runs it stops. If that fails, `failure` holds the
    error."""

    def __init__(self, config: NodeConfig) -> None:
        self.address = ""
        self.failure: Exception | None = None
        self._config = config
        self._client: Client | None = None
        self._share: SharedMember | None = None
        self._retired = trio.Event()
        self._waiting = trio.CancelScope()

    def begin_sharing(self, client: Client) -> SharedMember:
        self._client = client
        self._share = SharedMember(client, self.address)
        return self._share

    def retire(self) -> None:
        """Stop the member gracefully if it is here; another standby opens it again."""
        self._retired.set()
        self._waiting.cancel()

    async def run(self, block: trio.CancelScope) -> None:
        """Try to take over the member until `retire` is called. The task is shielded, so that a
        cancelled `block` can still release its jobs and locks."""
        with trio.CancelScope(shield=True):
            try:
                while not self._retired.is_set():
                    await self._try_to_be_member()
            except Exception as error:  # noqa: BLE001  # `_inheriting` raises it again
                log.error("this process can no longer be node %s: %s", self._config.node_id, error)
                self.failure = error
                block.cancel()

    async def _try_to_be_member(self) -> None:
        try:
            async with open_node(self._config) as node:
                self._begin(node)
                await self._retired.wait()
        except DirectoryInUse:
            await self._wait_for_chance()

    def _begin(self, node: Node) -> None:
        log.info("this process takes over node %s", self._config.node_id)
        self.address = node.address
        if self._share is not None:
            self._share.became_member(node.address)

    async def _wait_for_chance(self) -> None:
        """Wait until the directory's lock may be free. It cannot be free while this process is
        connected to the member that holds it."""
        self._waiting = trio.CancelScope()
        with self._waiting:
            if self._client is not None:
                await self._client.route.wait_down()
            await trio.sleep(AGAIN_SECONDS)
