"""Injects a scenario's faults into real processes and the links between them.

It makes the same random choices as the simulator, so a fault affects the same links in both.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from quorker_jepsen_like.links import Proxies, Proxy
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.real.case import TimeScale
from quorker_jepsen_like.real.clients import ScenarioClient
from quorker_sim.cases.case import QUEUES, Case, Fault, FaultKind, Target
from quorker_sim.faults.network import PARTITIONS, links_cut_by, swizzled
from quorker_sim.world.kernel import MS

OPTIONS: Final = ("--workers", "8", "--queues", ",".join(QUEUES))


class LinkedCluster(ProcessCluster):
    """Runs members that reach each other through proxies that can inject network faults. A member
    can be killed while it starts."""

    def __init__(self, directory: Path, count: int) -> None:
        super().__init__(directory, count, options=OPTIONS)
        self.links = Proxies(self.addresses)
        self._held: Counter[int] = Counter()
        self._starting: dict[int, trio.CancelScope] = {}
        self._locks = {node: trio.Lock() for node in self.addresses}

    def seen_by(self, node: int) -> Mapping[int, str]:
        return self.links.seen_by(node, self.addresses[node])

    async def crash(self, node: int, seconds: float) -> None:
        """Kills a member, and restarts it when all its overlapping crashes are over."""
        self._held[node] += 1
        if node in self._starting:
            self._starting[node].cancel()
        async with self._locks[node]:
            if node in self.running:
                await self.kill(node)
        await trio.sleep(seconds)
        self._held[node] -= 1
        if not self._held[node]:
            await self._start_again(node)

    async def _start_again(self, node: int) -> None:
        async with self._locks[node]:
            with trio.CancelScope() as self._starting[node]:
                await self.start(node)
            del self._starting[node]

    @asynccontextmanager
    async def network(self) -> AsyncGenerator[None]:
        async with trio.open_nursery() as nursery:
            await self.links.open(nursery)
            yield
            nursery.cancel_scope.cancel()

    async def recover(self) -> None:
        """End the faults, and heal all links too."""
        self.links.free()
        await super().recover()

    async def leader(self) -> int | None:
        """Return the member that claims to lead in the highest term, or None if no member does."""
        found: list[tuple[int, int]] = []

        async def ask(node: int) -> None:
            status = await self.status(node) if node in self.addresses else None
            if status is not None and status.leader == node:
                found.append((status.term, node))

        async with trio.open_nursery() as nursery:
            for node in self.awake:
                nursery.start_soon(ask, node)
        return max(found)[1] if found else None


class RealNemesis:
    """Injects the faults of a plan. Cancelling `run` leaves the current ones in place."""

    def __init__(
        self, cluster: LinkedCluster, clients: Mapping[int, ScenarioClient], case: Case, pace: TimeScale
    ) -> None:
        self.struck: Counter[str] = Counter()
        self._cluster = cluster
        self._links = cluster.links
        self._clients = clients
        self._case = case
        self._pace = pace
        self._handle = self._handlers()
        self._struck_all = trio.Event()

    async def run(self, started: float) -> None:
        async with trio.open_nursery() as nursery:
            for fault in self._case.plan:
                nursery.start_soon(self._strike, fault, started)

    async def wait_struck(self) -> None:
        """Return when every fault has happened. On a busy machine the last fault may be late."""
        if self._case.plan:
            await self._struck_all.wait()

    async def _strike(self, fault: Fault, started: float) -> None:
        await trio.sleep_until(started + self._pace.seconds(fault.at_ns))
        node = await self._target(fault)
        self.struck[fault.kind] += 1
        if self.struck.total() == len(self._case.plan):
            self._struck_all.set()
        await self._handle[fault.kind](node, fault)

    async def _target(self, fault: Fault) -> int:
        if fault.target is Target.ANY:
            return fault.node
        leader = await self._cluster.leader()
        if fault.target is Target.LEADER and leader is not None:
            return leader
        if fault.target is Target.FOLLOWER and fault.node == leader:
            return fault.node % self._case.voters + 1
        return fault.node

    def _handlers(self) -> dict[FaultKind, Callable[[int, Fault], Awaitable[None]]]:
        links = self._links
        return {
            **dict.fromkeys(PARTITIONS, self._cut),
            FaultKind.CRASH: lambda node, fault: self._cluster.crash(node, self._length(fault)),
            FaultKind.POWER_CUT: self._power_cut,
            FaultKind.PAUSE: self._pause,
            FaultKind.FLAPPING: self._flapping,
            FaultKind.CLOG: lambda node, fault: self._clog(links.of(links.around(node)), self._length(fault)),
            FaultKind.SWIZZLE: self._swizzle,
            FaultKind.CONNECTION_RESET: lambda node, _: self._reset(links.of(links.around(node))),
            FaultKind.LINE_RESET: lambda node, _: self._reset([links.fronts[node]]),
            FaultKind.LINE_STALL: lambda node, fault: self._clog([links.fronts[node]], self._length(fault)),
            FaultKind.CLIENT_CRASH: self._client_crash,
        }

    def _length(self, fault: Fault) -> float:
        return self._pace.seconds(fault.for_ns)

    # ------------------------------------------------------------------ processes

    async def _power_cut(self, _: int, fault: Fault) -> None:
        async with trio.open_nursery() as nursery:
            for node in self._cluster.addresses:
                nursery.start_soon(self._cluster.crash, node, self._length(fault))

    async def _pause(self, node: int, fault: Fault) -> None:
        if node not in self._cluster.awake:
            return
        self._cluster.pause(node)
        await trio.sleep(self._length(fault))
        if node in self._cluster.paused:
            self._cluster.resume(node)

    async def _client_crash(self, _: int, fault: Fault) -> None:
        client = self._clients.get(fault.node)
        if client is not None:
            client.crash(self._length(fault))

    # ------------------------------------------------------------------ links

    async def _cut(self, node: int, fault: Fault) -> None:
        pairs = links_cut_by(fault, node, self._links.nodes, self._case.seed)
        await self._cut_for(self._links.of(pairs), self._length(fault))

    async def _cut_for(self, links: list[Proxy], seconds: float) -> None:
        for link in links:
            link.cut()
        try:
            await trio.sleep(seconds)
        finally:
            for link in links:
                link.heal()

    async def _flapping(self, node: int, fault: Fault) -> None:
        """Alternately isolate and reconnect the target. If the target is the leader, each isolation
        hits the leader of that moment."""
        period = self._pace.seconds(max(fault.amount, 1) * MS)
        with trio.move_on_after(self._length(fault)):
            while True:
                leader = await self._cluster.leader() if fault.target is Target.LEADER else None
                await self._cut_for(self._links.of(self._links.around(leader or node)), period)
                await trio.sleep(period)

    async def _clog(self, links: list[Proxy], seconds: float) -> None:
        for link in links:
            link.clog()
        try:
            await trio.sleep(seconds)
        finally:
            for link in links:
                link.unclog()

    async def _swizzle(self, _: int, fault: Fault) -> None:
        async with trio.open_nursery() as nursery:
            for node, begin_ns, end_ns in swizzled(fault, self._links.nodes, self._case.seed):
                nursery.start_soon(self._clog_between, node, begin_ns, end_ns)

    async def _clog_between(self, node: int, begin_ns: int, end_ns: int) -> None:
        await trio.sleep(self._pace.seconds(begin_ns))
        await self._clog(self._links.of(self._links.around(node)), self._pace.seconds(end_ns - begin_ns))

    async def _reset(self, links: list[Proxy]) -> None:
        for link in links:
            link.reset()
        await trio.lowlevel.checkpoint()
