"""Injects a scenario's faults into real processes and the links between them.

It makes the same random choices as the simulator, so a fault affects the same links in both.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final, TypeAlias

import trio

from quorker_core.errors import Rejected
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.links import Proxy
from quorker_jepsen_like.real.clients import ScenarioClient
from quorker_jepsen_like.real.cluster import LinkedCluster
from quorker_jepsen_like.real.disks import DiskFaults
from quorker_jepsen_like.real.knobs import jobs_of
from quorker_jepsen_like.real.machine import Controls
from quorker_jepsen_like.real.pace import TimeScale
from quorker_jepsen_like.real.workers import SupervisedWorker, job_holder
from quorker_jepsen_like.report import NO_EFFECT, Injected
from quorker_jepsen_like.waiting import poll
from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.fault_rules import length_of
from quorker_sim.cases.fault_table import OF_NO_MEMBER
from quorker_sim.cases.fault_targets import links_cut_by, swizzled
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.operations import MemberOp, Op, OpKind
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.disks.damage import DAMAGE
from quorker_sim.sans_io.network_faults import PARTITIONS
from quorker_sim.world.clock import STOPPED_PPM
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, US

K = FaultKind
Strike: TypeAlias = Callable[[int, Fault], Awaitable[bool | None]]
"""Injects a fault into a member, and ends it. It returns False if the fault had no effect."""
ELECTION_SECONDS: Final = 5.0  # how long a fault waits for a leader, or for the holder of a job
SYNC_SECONDS: Final = 1.0  # how long a power cut waits for a write to tear
TRANSFER_SECONDS: Final = 2.0
SLICE_SECONDS: Final = 0.005  # how long a slow member runs between two freezes


class RealNemesis:
    """Injects the faults of a plan, and makes the changes of the membership.

    `struck` counts by kind those that took effect, and `missed` those that did not, such as the
    freeze of a process that was down. `log` has each of them with its times.
    """

    def __init__(
        self,
        cluster: LinkedCluster,
        clients: Mapping[int, ScenarioClient],
        workers: Mapping[int, SupervisedWorker],
        case: Case[Members],
        pace: TimeScale,
    ) -> None:
        self.struck: Counter[str] = Counter()
        self.missed: Counter[str] = Counter()
        self.torn_bytes = 0
        self.log: list[Injected] = []
        self._cluster = cluster
        self._links = cluster.links
        self._clients = clients
        self._workers = workers
        self._case = case
        self._pace = pace
        self._power = trio.Lock()
        self.handlers = self._handlers()

    async def run(self, started: float) -> None:
        """Return when every fault has happened and ended. `started` is a time of the stopwatch."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._change_members, started)
            for fault in self._case.plan:
                nursery.start_soon(self._strike, fault, started)

    async def _strike(self, fault: Fault, started: float) -> None:
        await self._cluster.stopwatch.sleep_until(started + self._pace.seconds(fault.at_ns))
        fault = replace(fault, for_ns=length_of(fault, self._case))
        if fault.target is Target.HOLDER:
            fault = replace(fault, client=await self._holder())
            if not fault.client:
                self.missed[fault.kind] += 1
                return
        jobs = jobs_of(self._case)
        is_in_member = jobs is not None and 0 < fault.client <= jobs.colocated
        kind = K(fault.kind.removeprefix("client-")) if is_in_member else fault.kind
        target = fault.client or await self._target(fault)
        role = "client" if kind.startswith("client-") else "member"
        is_everywhere = role == "member" and kind in OF_NO_MEMBER
        nodes = [*self._cluster.addresses] if is_everywhere else [target, *filter(None, [fault.peer])]
        await self._record(fault.kind, nodes, role, self.handlers[kind](target, fault))

    async def _record(self, kind: str, nodes: list[int], role: str, strike: Awaitable[bool | None]) -> None:
        """Wait for a fault or a change of the membership, and count and log it."""
        self.log.append(entry := Injected(kind, nodes, trio.current_time(), trio.current_time(), role=role))
        try:
            is_missed = await strike is False
        finally:
            entry.ended = trio.current_time()
        entry.detail = NO_EFFECT if is_missed else ""
        (self.missed if is_missed else self.struck)[kind] += 1

    async def _target(self, fault: Fault) -> int:
        if fault.target is Target.ANY or fault.kind in OF_NO_MEMBER:
            return fault.node
        leader = await self._leader()
        if fault.target is Target.LEADER and leader is not None:
            return leader
        if fault.target is Target.FOLLOWER and fault.node == leader:
            return fault.node % self._case.subject.voters + 1
        return fault.node

    async def _leader(self) -> int | None:
        with self._cluster.stopwatch.held(), trio.move_on_after(ELECTION_SECONDS):
            return await poll(self._cluster.leader, "a member leads", math.inf)
        return None

    async def _holder(self) -> int:
        """Return the client that runs a job, or 0. A real worker may start it a moment later than a
        simulated one."""

        async def ask() -> int | None:
            return await trio.to_thread.run_sync(job_holder, self._cluster.ledger)

        with self._cluster.stopwatch.held(), trio.move_on_after(ELECTION_SECONDS):
            return await poll(ask, "a worker runs a job", math.inf)
        return 0

    def _handlers(self) -> dict[FaultKind, Strike]:
        links = self._links
        disks = DiskFaults(self._cluster, self._case, self._pace)
        of_members = self._cluster.controls
        of_clients = self._cluster.client_controls
        return {
            K.CRASH: lambda node, fault: self._cluster.crash(node, self._length(fault)),
            K.STOP: lambda node, fault: self._cluster.crash(node, self._length(fault), gently=True),
            K.POWER_CUT: self._power_cut,
            K.PAUSE: lambda node, fault: self._pause(node, self._length(fault)),
            K.SLOW_NODE: self._slow_node,
            K.TRANSFER: self._transfer,
            K.CLIENT_CRASH: self._client_crash,
            K.CLIENT_PAUSE: self._client_pause,
            **dict.fromkeys(PARTITIONS, self._cut),
            K.FLAPPING: self._flapping,
            K.CLOG: lambda node, fault: self._clog(links.of(links.around(node)), self._length(fault)),
            K.SWIZZLE: self._swizzle,
            K.THROTTLE: self._throttle,
            K.CONNECTION_RESET: lambda node, _: self._reset(links.of(links.around(node))),
            K.LINE_RESET: lambda node, _: self._reset([links.fronts[node]]),
            K.LINE_STALL: lambda node, fault: self._clog([links.fronts[node]], self._length(fault)),
            **dict.fromkeys((K.DISK_STALL, K.DISK_SLOW, K.FILE_FULL), disks.hinder),
            **dict.fromkeys((K.FSYNC_ERROR, K.FILE_ERROR), disks.fail),
            **dict.fromkeys(DAMAGE, disks.damage),
            K.WIPE: disks.wipe,
            K.ROLL_BACK: disks.roll_back,
            **dict.fromkeys((K.WALL_JUMP, K.WALL_STEP), partial(_set_clock, Controls.jump_wall, of_members)),
            K.CLOCK_RATE: partial(_set_clock, Controls.set_rate, of_members),
            K.CLIENT_WALL_JUMP: partial(_set_clock, Controls.jump_wall, of_clients),
            K.CLIENT_CLOCK_RATE: partial(_set_clock, Controls.set_rate, of_clients),
            **dict.fromkeys((K.WALL_SLEW, K.WALL_FREEZE), self._slew),
            K.WALL_STROBE: self._strobe,
        }

    def _length(self, fault: Fault) -> float:
        return self._pace.seconds(fault.for_ns)

    # ------------------------------------------------------------------ processes

    async def _power_cut(self, _: int, fault: Fault) -> None:
        """Kill all members, if possible in the middle of a sync. They lose all unsynced writes."""
        async with self._power, trio.open_nursery() as nursery:
            self.torn_bytes += await self._cluster.freeze_in_sync(self._cluster.awake, SYNC_SECONDS)
            for node in self._cluster.addresses:
                nursery.start_soon(self._cluster.crash, node, self._length(fault))

    async def _pause(self, node: int, seconds: float) -> bool:
        if node not in self._cluster.awake:
            return False
        self._cluster.pause(node)
        await trio.sleep(seconds)
        if node in self._cluster.paused:
            self._cluster.resume(node)
        return True

    async def _slow_node(self, node: int, fault: Fault) -> bool:
        """Let a member run for a moment after each freeze of `amount`."""
        end = trio.current_time() + self._length(fault)
        had_effect = False
        while (left := end - trio.current_time()) > 0:
            had_effect |= await self._pause(node, min(left, self._pace.seconds(fault.amount * US)))
            await trio.sleep(SLICE_SECONDS)
        return had_effect

    async def _transfer(self, node: int, _: Fault) -> bool:
        """Ask the leader to hand over, and return whether `node` leads soon afterwards."""
        with trio.move_on_after(TRANSFER_SECONDS):
            await self._cluster.change(MemberChange(Action.LEAD, node), lambda status: status.leader == node)
            return True
        return False

    async def _client_crash(self, number: int, fault: Fault) -> bool:
        if number in self._clients:
            self._clients[number].crash(self._length(fault))
        was_up = number in self._workers and self._workers[number].crash(self._length(fault))
        await trio.sleep(self._length(fault) if was_up else 0)
        return was_up

    async def _client_pause(self, number: int, fault: Fault) -> bool:
        return number in self._workers and await self._workers[number].freeze(self._length(fault))

    async def _change_members(self, started: float) -> None:
        """Make the changes of the membership, each after the one before is in force."""
        for op in by_time(self._case.subject.ops_of(MemberOp)):
            await self._cluster.stopwatch.sleep_until(started + self._pace.seconds(op.at_ns))
            await self._record(op.kind, [op.node], "member", self._change_member(op))

    async def _change_member(self, op: Op) -> bool:
        before = set(self._cluster.addresses)
        try:
            if op.kind is OpKind.REMOVE:
                await self._cluster.remove(op.node)
            else:
                await self._cluster.add(op.node, stays_learner=op.kind is OpKind.ADD_LEARNER)
        except Rejected:
            return False
        return before != set(self._cluster.addresses)

    # ------------------------------------------------------------------ clocks

    async def _slew(self, node: int, fault: Fault) -> None:
        controls = self._cluster.controls[node]
        controls.set_wall_rate(STOPPED_PPM if fault.kind is K.WALL_FREEZE else fault.amount)
        await trio.sleep(self._length(fault))
        controls.set_wall_rate(0)

    async def _strobe(self, node: int, fault: Fault) -> None:
        draw = Stream(self._case.seed, "strobe", fault.at_ns, fault.amount)
        end = trio.current_time() + self._length(fault)
        while trio.current_time() < end:
            for jump_ms in (fault.amount, -fault.amount):
                self._cluster.controls[node].jump_wall(jump_ms)
                await trio.sleep(self._pace.seconds(draw.between(1, 40) * MS))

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

    async def _throttle(self, node: int, fault: Fault) -> None:
        links = self._links.of(self._links.around(node))
        width = max(1, fault.amount) / self._pace.stretch
        for link in links:
            link.widths.append(width)
        await trio.sleep(self._length(fault))
        for link in links:
            link.widths.remove(width)


async def _set_clock(
    change: Callable[[Controls, int], None], controls: Mapping[int, Controls], number: int, fault: Fault
) -> None:
    change(controls[number], fault.amount)
    await trio.lowlevel.checkpoint()
