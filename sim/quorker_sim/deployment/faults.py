"""Performs the faults of a deployment, each exactly at its time."""

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

import trio

from quorker_sim.cases.faults import FOREVER_NS, Fault, FaultKind, Target
from quorker_sim.cluster.cases.deployments.faults import (
    OF_DISKS,
    OF_FREEZES,
    OF_RATES,
    OF_RUNNING_PROCESSES,
    TORN,
    Link,
    delay_ns,
    describe_deployment_fault,
    drift_words,
    has_other_targets,
    later_members,
    links_of,
)
from quorker_sim.cluster.cases.deployments.safeguards import BOUNDED_DRIFT, DRIFT_MAX_PPM
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.deployment.jobs import ScenarioWorkload
from quorker_sim.disks.damage import LOG, rot
from quorker_sim.stack_engine.faults import Strike
from quorker_sim.stack_engine.repairs import damage_files
from quorker_sim.stack_engine.slow_syncs import MemberProcess
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stories.events import NEMESIS, EventKind, Note, Trait
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.randomness import MILLION, mix
from quorker_sim.world.text import fill, lane
from quorker_sim.world.units import SECOND

K = FaultKind
SECOND_SIGTERM: Final = Note("ends at once at its second SIGTERM", Trait.EXIT | Trait.DEATH)


class PlannedFault(Strike):
    """Performs one line of the plan. `struck` names its processes once it has begun, and
    `later` the members for which it will hold when they join. `on_new_cluster` gets the name of
    a member that is about to begin a new cluster."""

    def __init__(self, stack: Stack, fault: Fault, on_new_cluster: Callable[[ProcessId], None]) -> None:
        super().__init__(stack, fault)
        self._case = stack.world.case.of(Deployment)
        self._on_new_cluster = on_new_cluster
        self.fault = fault
        self.struck: list[ProcessId] = []
        self.later: list[ProcessId] = []

    @property
    def _workload(self) -> ScenarioWorkload:
        assert isinstance(self._stack.workload, ScenarioWorkload)
        return self._stack.workload

    async def perform(self, length_ns: int, position: int | None = None) -> None:
        world = self._world
        fault = self.fault
        self._length_ns = length_ns
        await trio.sleep_until((world.origin_ns + fault.at_ns) / SECOND)
        is_optional = has_other_targets(fault, self._case, self._stack.exists)
        if is_optional:
            world.begun.add(position)
        tears = fault.kind is K.POWER_CUT and fault.amount == TORN
        with trio.move_on_at((world.origin_ns + fault.at_ns + length_ns) / SECOND):
            await self._wait_for_a_member()
            if tears:
                await self._tear(position)
        if not self.struck:
            targets = [] if tears else self._targets()
            if is_optional and not targets:
                return
            self._begin(targets, position)
        if self.struck and fault.kind is not K.ADD_WORKER:
            await self._last()

    def _begin(self, targets: list[ProcessId], position: int | None) -> None:
        """Tell that the fault strikes these processes, or that it has missed."""
        world = self._world
        fault = self.fault
        self.struck = targets
        self.later = self._future_members()
        if fault.others and fault.kind is not K.POWER_CUT and not links_of(fault, self.struck):
            self.struck = []  # The target has turned out to be the only process on the other side.
        start, details = describe_deployment_fault(self._rest(), self.struck, self.later, self._case)
        if not self.struck:
            world.tell(NEMESIS, EventKind.FAULT, start, missed=1, **details | {"for_ns": 0})
            return
        if fault.app:
            self._workload.installed |= dict.fromkeys(self.struck, fault.app)
        if fault.kind is K.ADD_WORKER:
            world.tell(NEMESIS, EventKind.FAULT, start, **details)
            self._add_worker(position)
            return
        for name in self.struck:
            self._process = self._stack.processes[name]
            self._count(name, position)
        self._began = world.tell(NEMESIS, EventKind.FAULT, start, **details)
        self._end_text = start.end_text

    async def _last(self) -> None:
        """Perform the fault until its end."""
        world = self._world
        fault = self.fault
        began = self._began
        # Of overlapping freezes, or faults of one disk or clock, only the last end counts.
        target: object = self
        if fault.kind in OF_FREEZES:
            target = self._process
        elif fault.kind in (*OF_DISKS, *OF_RATES):
            target = self._process.name
        with (
            ExitStack() as ending,
            trio.move_on_at((world.origin_ns + fault.at_ns + self._length_ns) / SECOND),
        ):
            ending.callback(world.overlaps.begin(fault.kind, target, self._undo.close))
            ending.callback(world.tell, NEMESIS, EventKind.FAULT_END, self._end_text, began, began=began)
            await self._ways()[fault.kind]()
            await trio.sleep_forever()

    def _ways(self) -> dict[FaultKind, Callable[[], Awaitable[None]]]:
        return {
            **super()._ways(), K.LOSSY_LINK: self.lossy_link, K.CLIENT_ISOLATE: self.isolate,
            K.DEAF: self.isolate, K.MUTE: self.isolate, K.FAILING_TASK: self.failing_task,
            K.CRASHING_TASK: self.failing_task,
        }  # fmt: skip

    async def _tear(self, position: int | None) -> None:
        """Strike between the next write of several sectors to the log of a target and its sync."""
        stack = self._stack
        done = trio.Event()

        def on_sync(process: MemberProcess) -> None:
            if not self.struck and process.name in self._targets() and process.has_large_write():
                self._begin(self._targets(), position)
                process.must_tear = True
                words = "was writing to its log, and only a part of that write reaches the disk"
                self._world.tell(process.name, EventKind.NOTE, words)
                stack.kill(*self.struck)
                done.set()

        self._world.before_sync.append(on_sync)
        try:
            await done.wait()
        finally:
            self._world.before_sync.remove(on_sync)

    def _future_members(self) -> list[ProcessId]:
        joined = self._stack.joined
        return [name for name in later_members(self.fault, self._case) if not joined[name].is_set()]

    async def _wait_for_a_member(self) -> None:
        """If the fault has no target yet, wait until the first one joins."""
        if (future := self._future_members()) and not self._targets():
            await self._stack.joined[future[0]].wait()

    def _rest(self) -> Fault:
        """Return the fault with the length that is left of it."""
        fault = self.fault
        if fault.for_ns >= FOREVER_NS or not self.struck:
            return fault
        return replace(fault, for_ns=fault.for_ns - max(0, self._world.run_ns() - fault.at_ns))

    def _targets(self) -> list[ProcessId]:
        """Return the processes that the fault strikes now. A member that has not been added yet, or
        was removed, has none."""
        stack = self._stack
        target = self.fault.target
        awake = {name: node for name, node in stack.nodes.items() if not self._is_frozen(name)}
        leaders = sorted((node.replica.raft.term, name) for name, node in awake.items() if node.is_leader)
        names = [*self.fault.group]
        if self.fault.kind is K.ADD_WORKER:
            return names
        if target is Target.LEADER:
            names = [name for _, name in leaders[-1:]]
        elif target is Target.FOLLOWER:
            names = [name for name in self._members if name in awake and not awake[name].is_leader][:1]
        elif target is Target.HOLDER and (holder := stack.leases.beliefs.job_holder()):
            names = [stack.processes_of_clients[holder - 1]]
        known = [name for name in names if stack.exists(name) and name in stack.processes]
        must_run = self.fault.kind in OF_RUNNING_PROCESSES
        return [name for name in known if not (must_run and stack.processes[name].is_dead)]

    def _is_frozen(self, name: ProcessId) -> bool:
        process = self._stack.processes[name]
        return process in self._world.frozen and not process.is_syncing

    def _hold_down(self) -> None:
        """Keep the processes from starting until this fault and each overlapping one have ended."""
        stack = self._stack

        def release(name: ProcessId) -> None:
            stack.computers[name].held_down -= 1
            if name in stack.processes:
                stack.processes[name].restart_seconds = 0  # It may still be shutting down.
            stack.start(name)

        for name in reversed([*self.struck, *self.later]):  # The callbacks run in reverse.
            stack.computers[name].held_down += 1
            self._undo.callback(release, name)

    def _add_worker(self, position: int | None) -> None:
        """Start a worker. That harms nobody, so the oracles learn of no fault."""
        self._world.begun.add(position)
        self._world.note(f"fault {self.fault.kind}")
        for name in self.struck:
            self._stack.computers[name].is_retired = False
            self._stack.start(name)
            self._stack.joined[name].set()

    async def crash(self) -> None:
        self._hold_down()
        self._stack.kill(*self.struck)

    async def stop(self) -> None:
        """Send SIGTERM. A process that is shutting down ends at once, as a real one does."""
        self._hold_down()
        process = self._process
        if process.stopped_at < self._world.seconds() and not self._is_frozen(process.name):
            process.kill(SECOND_SIGTERM)
        else:
            process.stop(0)

    async def power_cut(self) -> None:
        await self.crash()
        await self.isolate()  # The cut links also hold back the end of each connection.

    async def wipe(self) -> None:
        await self.crash()
        await super().wipe()
        if self._process.computer.has_lost_only_disk:
            self._undo.callback(self._on_new_cluster, self._process.name)

    async def file_rot(self) -> None:
        await self.crash()
        damage_files(self._process, lambda files: rot(files, mix(self._draw.below(1 << 32)), LOG))
        harm = self._process.computer.harm
        if harm.damage:
            harm.other_voters = len(self._stack.voters() - {self._process.name})
        else:
            self._world.tell(self._process.name, EventKind.NOTE, "has no synced log that could be damaged")

    async def clock_rate(self) -> None:
        world = self._world
        clock = self._process.computer.clock
        clock.set_rate(world.now_ns(), self.fault.amount)
        self._undo.callback(lambda: clock.set_rate(world.now_ns(), 0))
        if abs(self.fault.amount) > DRIFT_MAX_PPM:
            words = "the clock of {} runs {}, and the premise is that {}"
            because = fill(
                words, lane(self._process.name), drift_words(self.fault.amount), BOUNDED_DRIFT.meaning
            )
            world.lessons.expect(BOUNDED_DRIFT, because)
            world.leave_unchecked("The bounds of T1, T2, T3 and T5 on the length of a lease", because)

    async def lossy_link(self) -> None:
        losses = self._world.losses
        share = self.fault.amount / MILLION

        def end(link: Link) -> None:
            losses[link].remove(share)
            if not losses[link]:
                del losses[link]

        for link in links_of(self.fault, self.struck):
            losses.setdefault(link, []).append(share)
            self._undo.callback(end, link)

    async def disk_stall(self) -> None:
        computer = self._process.computer
        earlier_end = self._process.computer.stall_ends_at
        await super().disk_stall()
        computer.stall_ends_at = max(computer.stall_ends_at, earlier_end)

    async def file_full(self) -> None:
        stack = self._stack
        name = self._process.name

        def set_full(*, is_full: bool) -> None:
            stack.computers[name].is_disk_full = is_full
            stack.processes[name].notice_disk_space()

        set_full(is_full=True)
        self._undo.callback(stack.start, name)  # A start may have failed for lack of space.
        self._undo.callback(set_full, is_full=False)

    async def isolate(self) -> None:
        await self._cut(links_of(self.fault, self.struck))

    async def slow_pair(self) -> None:
        seconds = delay_ns(self.fault, self._case) / SECOND
        delays = self._world.delays

        def add(change: float) -> None:
            for link in links_of(self.fault, self.struck):
                delays[link] = max(0, round(delays.get(link, (0, 0))[0] + change, 9)), 0

        add(seconds)
        self._undo.callback(add, -seconds)

    async def failing_task(self) -> None:
        workload = self._workload
        workload.task_faults.append(entry := (self.fault, [*self.struck, *self.later]))
        self._undo.callback(workload.task_faults.remove, entry)
