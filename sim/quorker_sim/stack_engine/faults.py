"""Performs the faults of a case on the machines of real processes."""

from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import permutations
from typing import Any, Final

import trio

from quorker_sim.cases.fault_rules import HARMFUL, PAUSE_ENDED
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_NO_MEMBER, OF_PAIRS, UNNOTICED
from quorker_sim.cases.fault_targets import draws_of, links_across, peer_of, unseen
from quorker_sim.cases.fault_words import MEMBERS, NO_HOLDER, FaultStart, describe_fault
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.deployments.faults import Link
from quorker_sim.disks.damage import DAMAGE
from quorker_sim.stack_engine.computers import Harm
from quorker_sim.stack_engine.disk_errors import fail_next
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.repairs import DirectoryCopy, damage_files
from quorker_sim.stack_engine.stack import Stack, address_of
from quorker_sim.stories.events import NEMESIS, NOTHING, EventKind
from quorker_sim.world.clock import STOPPED_PPM
from quorker_sim.world.crash_states import UNLIMITED
from quorker_sim.world.kernel import ignore
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import MILLION, mix
from quorker_sim.world.units import MS, SECOND
from quorker_transport.member.identity import announced
from quorker_transport.member.node import Node

K = FaultKind
SYNC_WAIT_SECONDS: Final = 0.05
TRANSFER_WAIT_SECONDS: Final = 1.0
TRANSFER_POLL_SECONDS: Final = 0.002
WAITING_FOR_SYNC: Final = (K.CRASH, K.CLIENT_CRASH, K.POWER_CUT)
OF_PROCESSES: Final = (
    K.CRASH, K.STOP, K.PAUSE, K.CLIENT_CRASH, K.CLIENT_PAUSE, K.CAMPAIGN, K.SNAPSHOT, K.FILE_FULL, K.FILE_ERROR,
    K.FSYNC_ERROR, K.CONNECTION_RESET, K.LINE_RESET, K.LINE_DROP, K.CONNECTION_DROP, K.SILENT_CRASH,
)  # fmt: skip


class Strike:
    """Performs one fault. Its method in `_ways` starts the fault, and adds callbacks that end it
    to `_undo`. If that method still runs when the fault ends, it is cancelled."""

    _process: Process  # the process that the fault strikes
    _length_ns: int
    _began: int  # the event that tells its start
    _end_text: str

    def __init__(self, stack: Stack, fault: Fault) -> None:
        self._stack = stack
        self._world = stack.world
        self._members = stack.members
        self._fault = fault
        self._node_words = MEMBERS
        self._draw = draws_of(fault, self._world.case.seed)
        self._undo = ExitStack()
        self._untold: Callable[[], object] = ignore

    async def perform(self, length_ns: int, position: int | None = None) -> None:
        """Start the fault at its time, and end it after its duration or when cancelled. `length_ns`
        is the time until the first of the two, and `position` the fault's place in the plan."""
        world = self._world
        fault = self._fault
        self._length_ns = length_ns
        await trio.sleep_until(fault.at_ns / SECOND)
        if world.settings.aims_at_writes and any(op.at_ns == fault.at_ns for op in world.subject.ops):
            await self._wait_for_write()
        if world.settings.tests_disks and any(
            each.kind is K.CRASH and each.at_ns + each.for_ns == fault.at_ns for each in world.case.plan
        ):
            await self._wait_for_transfer()
        name = self._target()
        if name == NO_HOLDER:
            start, details = self._words(name)
            world.tell(NEMESIS, EventKind.FAULT, start, NOTHING, missed=1, **details)
        if name not in self._stack.processes:  # a member can be added before it starts
            return
        self._process = self._stack.processes[name]
        misses = self._misses()
        if not misses:
            self._count(name, position)
        self._untold = partial(self._tell_start, name, world.now_ns(), misses=misses)
        if misses or fault.kind not in WAITING_FOR_SYNC:
            self._announce()
        if misses and fault.kind in HARMFUL:
            return
        if misses and world.subject.skips_missed_faults:
            return  # The end of a crash would restart a process that another fault keeps down.
        target = frozenset(self._pair()) if fault.kind in OF_PAIRS else fault.kind is K.POWER_CUT or name
        with ExitStack() as ending, trio.move_on_after(fault.for_ns / SECOND):
            ending.callback(world.overlaps.begin(fault.kind, target, self._undo.close))
            self._undo.callback(self._tell_end)
            await self._ways()[fault.kind]()
            await trio.sleep_forever()

    def _announce(self) -> None:
        """Tell that the fault begins, unless the story has that already."""
        tell = self._untold
        self._untold = ignore
        tell()

    def _tell_start(self, name: ProcessId, due_ns: int, *, misses: bool) -> None:
        """A crash that waits for a sync is told when it strikes, with the time that remains."""
        world = self._world
        self._length_ns = max(0, self._length_ns - (world.now_ns() - due_ns))
        start, details = self._words(name)
        missed = {"missed": 1} if misses else {}
        self._began = world.tell(NEMESIS, EventKind.FAULT, start, NOTHING, **details | missed)
        self._end_text = start.end_text

    def _tell_end(self) -> None:
        self._world.tell(NEMESIS, EventKind.FAULT_END, self._end_text, self._began, began=self._began)

    def _ways(self) -> dict[FaultKind, Callable[[], Awaitable[None]]]:
        """Return the method that starts each kind of fault."""
        return {
            K.CRASH: self.crash, K.CLIENT_CRASH: self.crash, K.SILENT_CRASH: self.silent_crash,
            K.POWER_CUT: self.power_cut, K.WIPE: self.wipe, K.ROLL_BACK: self.roll_back,
            K.FILE_ROT: self.file_rot, K.FILE_STALE: self.file_rot, K.FILE_MISDIRECTED: self.file_rot,
            K.LOSE_SUFFIX: self.file_rot, K.SPOIL_SNAPSHOT: self.file_rot, K.DIVERGE: self.diverge,
            K.STOP: self.stop, K.UPGRADE: self.upgrade, K.DOWNGRADE: self.upgrade, K.PAUSE: self.pause,
            K.CLIENT_PAUSE: self.pause, K.TRANSFER: self.transfer, K.CAMPAIGN: self.campaign,
            K.SNAPSHOT: self.snapshot, K.CLIENT_CANCEL: self.client_cancel, K.DISK_SLOW: self.disk_slow,
            K.DISK_STALL: self.disk_stall, K.FILE_FULL: self.file_full, K.FSYNC_ERROR: self.fsync_error,
            K.FILE_ERROR: self.file_error, K.CLOCK_RATE: self.clock_rate,
            K.CLIENT_CLOCK_RATE: self.clock_rate, K.WALL_JUMP: self.wall_jump,
            K.CLIENT_WALL_JUMP: self.wall_jump, K.WALL_STEP: self.wall_jump,
            K.CLOCK_WRONG_FOR_GOOD: self.clock_wrong_for_good, K.WALL_STROBE: self.wall_strobe,
            K.WALL_SLEW: self.wall_slew, K.WALL_FREEZE: self.wall_slew, K.ISOLATE: self.isolate,
            K.CLOG: self.isolate, K.CLIENT_ISOLATE: self.client_isolate, K.DEAF: self.deaf, K.MUTE: self.mute,
            K.LINK: self.link, K.SPLIT: self.split, K.BRIDGE: self.bridge, K.RING: self.ring,
            K.LINE_STALL: self.line_stall, K.LINE_DROP: self.line_drop,
            K.CONNECTION_DROP: self.connection_drop, K.FLAPPING: self.flapping, K.SWIZZLE: self.swizzle,
            K.THROTTLE: self.throttle, K.CLIENT_THROTTLE: self.client_throttle, K.SLOW_PAIR: self.slow_pair,
            K.CONNECTION_RESET: self.connection_reset, K.LINE_RESET: self.connection_reset,
        }  # fmt: skip

    def _count(self, name: ProcessId, position: int | None) -> None:
        self._world.begun.add(position)
        if self._fault.kind is not K.CLIENT_CANCEL:  # That fault counts when it cancels a call.
            self._world.note(f"fault {self._fault.kind}")
            self._world.struck.add(name)
            self._stack.conditions.on_strike(name, self._fault.kind)
            self._stack.leases.situations.on_fault(self._fault.kind, self._process)

    def _misses(self) -> bool:
        """Return whether the fault needs a process that is down, links a node to itself, or would
        harm more data than the cluster can lose."""
        if self._fault.kind is K.WIPE:  # A workload may wipe several disks in turn.
            return any(f"fault {kind}" in self._world.sometimes for kind in HARMFUL - {K.WIPE})
        if self._fault.kind in HARMFUL:
            is_down = self._fault.kind is K.DIVERGE and self._process.name not in self._stack.nodes
            harms = (each.harm for each in self._stack.computers.values())
            return is_down or len(self._members) < 3 or any(harm != Harm() for harm in harms)
        if self._fault.kind in OF_PAIRS:
            return len({*self._pair()}) == 1
        return self._process.is_dead and self._fault.kind in OF_PROCESSES

    async def _wait_for_write(self) -> None:
        """Wait briefly until the leader writes to its log. A fault that has the time of an action
        so strikes after a command has arrived, and before it is answered."""
        if leader := self._stack.leader:
            written = trio.Event()
            self._stack.processes[member_id(leader.node_id)].before_call.setdefault("fdatasync", written.set)
            with trio.move_on_after(SYNC_WAIT_SECONDS):
                await written.wait()

    async def _wait_for_transfer(self) -> None:
        """Wait briefly until a member receives a snapshot, which it often does after a crash."""
        stack = self._stack
        with trio.move_on_after(TRANSFER_WAIT_SECONDS):
            while not any(map(is_receiving, stack.nodes.values())):  # noqa: ASYNC110  # There is no event.
                await trio.sleep(TRANSFER_POLL_SECONDS)
            self._world.note("snapshot interrupted")

    def _words(self, name: ProcessId) -> tuple[FaultStart, dict[str, Any]]:
        """Return the data and the details of the event with which the fault begins."""
        fault = replace(self._fault, for_ns=self._length_ns)
        nodes = self._world.case.nodes
        start = describe_fault(fault, name, peer_of(fault, len(nodes)), nodes, self._node_words)
        is_member = fault.kind not in OF_NO_MEMBER and name in self._stack.members
        return start, {"node": name.number if is_member else 0, **start.details(fault.for_ns)}

    def _target(self) -> ProcessId:
        fault = self._fault
        leader = self._stack.leader
        of_clients = self._stack.processes_of_clients
        if fault.target is Target.HOLDER:
            holder = self._stack.leases.beliefs.job_holder()
            return of_clients[holder - 1] if holder else ProcessId(NO_HOLDER)
        if fault.kind in OF_CLIENTS:
            return of_clients[self._world.subject.struck_client(fault) - 1]
        other = self._members[fault.node % len(self._members)]
        if leader is not None and fault.target is Target.LEADER:
            return member_id(leader.node_id)
        if fault.target is Target.LEADER and fault.kind not in OF_NO_MEMBER:
            self._world.note("no leader to strike")
        if leader is not None and fault.target is Target.FOLLOWER and leader.node_id == fault.node:
            return other
        return member_id(fault.node) if member_id(fault.node) in self._members else other

    # ------------------------------------------------------------------ processes

    async def crash(self) -> None:
        await self._cut_power([self._process.name])

    async def silent_crash(self) -> None:
        if not self._process.is_dead:
            self._process.computer.is_silent = True
            self._process.kill()
            self._undo.callback(self._stack.start, self._process.name)

    async def power_cut(self) -> None:
        await self._cut_power([*self._members])

    async def _cut_power(self, names: Sequence[ProcessId]) -> None:
        """Kill the processes `names` between the target's next write and its fsync, or after a
        short wait if the target writes nothing."""

        def kill() -> None:
            self._announce()
            self._stack.kill(*names)

        self._process.before_call["fdatasync"] = kill
        self._undo.callback(self._stack.start, *names)
        try:
            await trio.sleep(SYNC_WAIT_SECONDS)
        finally:
            kill()

    async def wipe(self) -> None:
        """Replace the target's disk. The cluster finds out that the member must rejoin. Just after
        a restore, the restored member has the only copy of the data, and keeps its disk."""
        stack = self._stack
        computer = self._process.computer
        if stack.log.store.epoch and not stack.log.is_at_all(self._members):
            return
        voters = stack.voters()
        members = dict.fromkeys((*self._members, computer.name))
        stack.retire(computer.name)
        stack.wipe(computer, computer.supports)
        computer.first_members = {name.number: address_of(name.number) for name in members}
        computer.rejoins_if_empty = self._fault.amount != UNNOTICED
        computer.rejoins = computer.name not in voters  # Only a voter finds that out by itself.
        computer.harm = Harm(is_replaced=True, must_rejoin=self._known_start() > 0)
        computer.harm.is_unnoticed = not computer.rejoins_if_empty
        computer.harm.other_voters = len(voters - {computer.name})
        self._undo.callback(stack.start, computer.name)

    def _known_start(self) -> int:
        """Return the target's newest incarnation that the log has recorded, or 0."""
        party = announced(bytes(16), self._stack.log.store).get(self._process.name.number)
        return party.incarnation if party else 0

    async def roll_back(self) -> None:
        """Copy the target's directory, and put the copy back at the end."""
        stack = self._stack
        computer = self._process.computer
        copy = DirectoryCopy.of(self._process)
        starts = computer.starts
        computer.harm = Harm(is_replaced=True)

        def put_back() -> None:
            stack.processes[computer.name].restart_seconds = self._length_ns / SECOND
            stack.kill(computer.name)
            copy.put_on(self._world, computer)
            computer.rejoins = self._fault.amount != UNNOTICED
            computer.harm.is_unnoticed = not computer.rejoins
            computer.harm.must_rejoin = computer.rejoins or self._known_start() > starts

        self._undo.callback(put_back)

    async def file_rot(self) -> None:
        """Damage the target's files. With an even amount, a `file-` fault leaves it running."""
        fault = self._fault
        process = self._process
        if fault.amount & 1 or fault.kind in (K.LOSE_SUFFIX, K.SPOIL_SNAPSHOT):
            process.kill()
            self._undo.callback(self._stack.start, process.name)
        damage_files(process, lambda files: DAMAGE[fault.kind](files, mix(fault.amount)))

    async def diverge(self) -> None:
        """Change a counter in the target's store, as faulty memory would."""
        replica = self._stack.nodes[self._process.name].replica
        replica.store.order += 1
        self._process.computer.harm = Harm(diverged_at=max(1, replica.store_index))

    async def stop(self) -> None:
        self._process.stop(self._length_ns / SECOND)

    async def upgrade(self) -> None:
        """Restart the target with the next version, or with the former one if the log allows it."""
        stack = self._stack
        level = stack.knobs.upgrades_to if self._fault.kind is K.UPGRADE else stack.knobs.supports
        if level >= stack.level_in_logs():
            stack.install(self._process.name, level, crashes=self._fault.amount == 1)

    async def pause(self) -> None:
        def end() -> None:
            if was_alive and self._process.is_dead:
                self._world.note(PAUSE_ENDED)
            self._process.resume()

        was_alive = not self._process.is_dead
        self._process.freeze()
        self._undo.callback(end)

    async def transfer(self) -> None:
        addressed = self._stack.nodes.get(member_id(self._fault.amount % (len(self._members) + 1)))
        if node := addressed or self._stack.leader:
            node.replica.transfer(self._process.name.number)
            node.wake()

    async def campaign(self) -> None:
        if node := self._stack.nodes.get(self._process.name):
            node.replica.campaign()
            node.wake()

    async def snapshot(self) -> None:
        if node := self._stack.nodes.get(self._process.name):
            node.replica.request_snapshot()
            node.wake()

    async def client_cancel(self) -> None:
        moments = self._process.computer.cancels_at
        moments.append(self._fault.amount)
        self._undo.callback(moments.remove, self._fault.amount)

    # ------------------------------------------------------------------ disks

    async def disk_slow(self) -> None:
        self._process.computer.disk_slowness = self._fault.amount
        self._undo.callback(setattr, self._process.computer, "disk_slowness", 1)

    async def disk_stall(self) -> None:
        """Delay the disk calls in threads, and freeze a process that syncs in its event loop."""
        computer = self._process.computer
        computer.stall_ends_at = self._world.seconds() + self._length_ns / SECOND
        self._undo.callback(setattr, computer, "stall_ends_at", 0.0)

    async def file_full(self) -> None:
        files = self._process.files
        if self._process.name in self._stack.nodes:  # a member refuses to start on a full disk
            files.capacity = files.used_bytes + self._fault.amount
            self._undo.callback(setattr, files, "capacity", UNLIMITED)
            self._process.history.is_full = True
            self._undo.callback(setattr, self._process.history, "is_full", False)

    async def fsync_error(self) -> None:
        fail_next(self._process, K.FSYNC_ERROR)

    async def file_error(self) -> None:
        fail_next(self._process, K.FILE_ERROR)

    # ------------------------------------------------------------------ clocks

    async def clock_rate(self) -> None:
        self._process.computer.clock.set_rate(self._world.now_ns(), self._fault.amount)

    async def wall_jump(self) -> None:
        self._process.computer.clock.jump_wall(self._fault.amount)

    async def clock_wrong_for_good(self) -> None:
        names = self._members if self._fault.target is Target.ALL else [self._process.name]
        for name in names:
            self._undo.enter_context(self._wall_ahead(name))

    async def wall_strobe(self) -> None:
        while True:
            with self._wall_ahead(self._process.name):
                await trio.sleep(self._draw.between(1, 40) / 1000)
            await trio.sleep(self._draw.between(1, 40) / 1000)

    @contextmanager
    def _wall_ahead(self, name: ProcessId) -> Generator[None]:
        clock = self._stack.computers[name].clock
        clock.jump_wall(self._fault.amount)
        try:
            yield
        finally:
            clock.jump_wall(-self._fault.amount)

    async def wall_slew(self) -> None:
        clock = self._process.computer.clock
        now_ns = self._world.now_ns
        clock.set_wall_rate(
            now_ns(), STOPPED_PPM if self._fault.kind is K.WALL_FREEZE else self._fault.amount
        )
        self._undo.callback(lambda: clock.set_wall_rate(now_ns(), 0))

    # ------------------------------------------------------------------ the network

    async def isolate(self) -> None:
        await self._cut(self._around(self._process.name))

    async def client_isolate(self) -> None:
        await self._cut(self._all_links())

    async def deaf(self) -> None:
        await self._cut([(other, self._process.name) for other in self._members])

    async def mute(self) -> None:
        await self._cut([(self._process.name, other) for other in self._members])

    async def link(self) -> None:
        await self._cut([self._pair()])

    async def split(self) -> None:
        await self._cut(self._across())

    async def bridge(self) -> None:
        await self._cut([link for link in self._across() if self._process.name not in link])

    async def ring(self) -> None:
        order = self._draw.sample([name.number for name in self._members], len(self._members))
        await self._cut([(member_id(one), member_id(other)) for one, other in unseen(order)])

    async def line_stall(self) -> None:
        name = self._process.name
        clients = self._clients()
        await self._cut([link for client in clients for link in ((name, client), (client, name))])

    async def line_drop(self) -> None:
        self._drop_connections(self._clients())

    async def connection_drop(self) -> None:
        self._drop_connections(self._members)

    def _drop_connections(self, others: Sequence[ProcessId]) -> None:
        self._process.broken_connections += 1
        for socket in self._process.sockets:
            if socket.other.process.name in others:
                socket.drop()
                socket.other.drop()

    async def flapping(self) -> None:
        seconds = max(1, self._fault.amount) / 1000
        while True:
            with trio.move_on_after(seconds):
                await self._cut(self._around(self._target()))
            await trio.sleep(seconds)

    async def swizzle(self) -> None:
        async def clog_for_a_while(name: ProcessId) -> None:
            half_ms = max(1, self._fault.for_ns // MS // 2)
            with trio.move_on_after((half_ms + self._draw.below(half_ms)) / 1000):
                await trio.sleep(self._draw.below(half_ms) / 1000)
                await self._cut(self._around(name))

        async with trio.open_nursery() as clogs:
            for name in self._draw.sample(self._members, (len(self._members) + 1) // 2):
                clogs.start_soon(clog_for_a_while, name)

    async def throttle(self) -> None:
        for link in self._around(self._process.name):
            self._slow_down(link, 0, 1 / max(1, self._fault.amount))

    async def client_throttle(self) -> None:
        for link in self._all_links():
            self._slow_down(link, 0, 1 / max(1, self._fault.amount))

    async def slow_pair(self) -> None:
        one, other = self._pair()
        for link in ((one, other), (other, one)):
            self._slow_down(link, self._fault.amount / MILLION, 0)

    async def connection_reset(self) -> None:
        self._process.broken_connections += 1
        of_members = self._fault.kind is K.CONNECTION_RESET
        for socket in [*self._process.sockets]:
            if (socket.other.process.name in self._members) == of_members:
                socket.close()
                socket.other.close()

    async def _cut(self, links: list[Link]) -> None:
        """Hold back all bytes on these links until cancelled."""
        self._world.cuts.update(links)
        try:
            await trio.sleep_forever()
        finally:
            self._world.cuts.subtract(links)

    def _slow_down(self, link: Link, seconds: float, seconds_per_byte: float) -> None:
        self._world.delays[link] = seconds, seconds_per_byte
        self._undo.callback(self._world.delays.pop, link, None)

    def _clients(self) -> list[ProcessId]:
        nodes = [*map(member_id, self._world.case.nodes)]
        return [name for name in self._stack.computers if name not in (*nodes, *self._members)]

    def _pair(self) -> Link:
        return self._process.name, member_id(peer_of(self._fault, len(self._members)))

    def _all_links(self) -> list[Link]:
        return [link for link in permutations(self._stack.computers, 2) if self._process.name in link]

    def _around(self, name: ProcessId) -> list[Link]:
        return [link for link in permutations(self._members, 2) if name in link]

    def _across(self) -> list[Link]:
        pairs = links_across(self._fault.amount, self._world.case.nodes)
        return [(member_id(one), member_id(other)) for one, other in pairs]


def is_receiving(node: Node) -> bool:
    """Return whether a snapshot is being sent to this member."""
    return node.snapshots.receiver._incoming is not None  # pyright: ignore[reportPrivateUsage]
