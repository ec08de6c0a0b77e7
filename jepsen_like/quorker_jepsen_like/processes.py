"""Implements clusters of member processes that tests kill, freeze, stop and restart."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from typing import Final

import trio

from quorker.demo.ledger import ledger_environment
from quorker.members.local_members import LocalMembers
from quorker_core.errors import QuorkerError
from quorker_core.raft.messages import NOBODY
from quorker_jepsen_like.recorded_tasks import RECORDED_APP
from quorker_jepsen_like.waiting import poll
from quorker_transport.client.client import open_client
from quorker_transport.connection import Status

STATUS_SECONDS: Final = 1.0
LEADER_SECONDS: Final = 30.0


class ProcessCluster(LocalMembers):
    """Runs a cluster of member processes, made by `process_cluster`. A paused member counts as
    running, but gets no requests."""

    def __init__(self, directory: Path, count: int, *, options: Sequence[str] = ()) -> None:
        super().__init__(directory, count, RECORDED_APP, options=options)
        self.paused: set[int] = set()
        self.ledger = directory / "ledger"
        self.ledger.mkdir()

    def environment(self, node: int) -> Mapping[str, str]:
        return ledger_environment(self.ledger, node)

    def network(self) -> AbstractAsyncContextManager[None]:
        """Run the network between the members during the block. This base class runs nothing,
        because its members connect directly."""
        return nullcontext()

    async def recover(self) -> None:
        """Resume and restart all members. No fault may be in progress."""
        self.resume(*(node for node in sorted(self.paused) if node in self.running))
        self.paused.clear()
        async with trio.open_nursery() as nursery:
            for node in self.addresses:
                if node not in self.running:
                    nursery.start_soon(self.start, node)

    async def restart(self, *nodes: int) -> None:
        """Restart the members one after the other."""
        for node in nodes:
            await self.stop(node)
            await self.start(node)

    async def kill(self, *nodes: int) -> None:
        await super().kill(*nodes)
        self.paused.difference_update(nodes)

    def pause(self, *nodes: int) -> None:
        for node in nodes:
            self[node].pause()
            self.paused.add(node)

    def resume(self, *nodes: int) -> None:
        for node in nodes:
            self[node].resume()
            self.paused.discard(node)

    async def status(self, node: int) -> Status | None:
        """Return the status of this member; None when it does not answer."""
        with trio.move_on_after(STATUS_SECONDS):
            try:
                async with open_client([self.addresses[node]], name="observer", observer=True) as member:
                    return await member.status()
            except QuorkerError:
                return None
        return None

    async def wait_leader(self, *unwanted: int) -> int:
        """Wait until all running members name the same leader that is not in `unwanted`, and return
        it."""

        async def ask() -> int | None:
            return self._agreed([await self.status(node) for node in self.awake], unwanted)

        return await poll(ask, "all members follow one leader", LEADER_SECONDS)

    @property
    def awake(self) -> list[int]:
        return [node for node in self.running if node not in self.paused]

    def _agreed(self, found: list[Status | None], unwanted: tuple[int, ...]) -> int | None:
        named = {NOBODY if status is None else status.leader for status in found}
        leader = named.pop() if len(named) == 1 else NOBODY
        return leader if leader in self.awake and leader not in unwanted else None

    async def wait_applied_equally(self) -> int:
        """Wait until all running members have applied their whole logs up to the same index, and
        return that index."""

        async def ask() -> int | None:
            found = [await self.status(node) for node in self.awake]
            logs = {(0, 1) if each is None else (each.applied_index, each.last_index) for each in found}
            applied, last = logs.pop()
            return applied if not logs and applied == last else None

        return await poll(ask, "all members have applied the same", LEADER_SECONDS)


@asynccontextmanager
async def process_cluster(
    directory: Path,
    count: int = 3,
    *,
    start: bool = True,
    options: Sequence[str] = (),
) -> AsyncGenerator[ProcessCluster]:
    """Start `count` members with data and logs in `directory`. They end with the block."""
    async with running(ProcessCluster(directory, count, options=options), start=start) as cluster:
        yield cluster


@asynccontextmanager
async def running[C: ProcessCluster](cluster: C, *, start: bool = True) -> AsyncGenerator[C]:
    """Start the cluster's members, and stop them when the block ends."""
    try:
        if start:
            await cluster.start_all()
        yield cluster
    finally:
        await cluster.stop_all()
