"""Starts the processes of a run with the real `open_node` and `open_client`."""

from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import trio

from quorker_core.disk.filesystem import DiskFull
from quorker_core.errors import (
    ConfigurationError,
    CorruptionError,
    IdentityMismatch,
    MemberRemoved,
    StorageFailed,
)
from quorker_core.history.ranges import without
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.store import JobStore
from quorker_core.member.membership_changes import table_in
from quorker_core.raft.messages import CONFIG_KINDS, Entry
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.deployments.faults import later_workers
from quorker_sim.cluster.cases.knobs import JobsKnobs, lowest_served
from quorker_sim.cluster.cases.lease_situations import Disruption
from quorker_sim.cluster.cases.stack_times import lease_ms_of, member_lease_ms_of
from quorker_sim.stack_engine.computers import Computer, Harm
from quorker_sim.stack_engine.oracles.conditions import Conditions
from quorker_sim.stack_engine.oracles.leases import LeaseChecks
from quorker_sim.stack_engine.oracles.log import CommittedLog
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.repairs import EMPTY, replace_diverged, restart_refused
from quorker_sim.stack_engine.slow_syncs import MemberProcess
from quorker_sim.stack_engine.violation_words import gaps_words
from quorker_sim.stack_engine.workload import StackWorkload
from quorker_sim.stack_engine.world import SECRET, StackWorld
from quorker_sim.stories.events import REJOINS, EventKind, Note, Trait
from quorker_sim.stories.names import later_name
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.process_ids import ProcessId, client_id, member_id
from quorker_sim.world.violation import Violation
from quorker_transport.client.client import Client, open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.driver import StateDiverged
from quorker_transport.member.node import Node
from quorker_transport.member.start import open_node

AGREED: Final = "members agree on their state [C5]"
DATA_DIR: Final = Path("simulated")
RECORDING_MEMBER: Final = "n1"
RECORD_EVERY: Final = 4  # One in this many seeds records the inputs of a member.
RAISE_AFTER_MS: Final = 200
RESTART_SECONDS: Final = 0.05
FINDS_DAMAGE: Final = (
    "has found a wrong checksum and dropped its log, and does not vote until it has caught up"
)
FINDS_NOTHING: Final = "has an empty disk, so it has no vote in this cluster until it has caught up"
LEFT_BEHIND: Final = "stops, because its version is too old for the cluster, and is upgraded"
CANNOT_REJOIN: Final = (
    "cannot start, because it has lost its data, and too few members are left for it to rejoin"
)


def address_of(node: int) -> str:
    return f"127.0.0.1:{node}"


class MemberChecks(Protocol):
    """Describes further checks of each member, which a subject may add."""

    def watch(self, process: MemberProcess, node: Node) -> None: ...
    def on_entry(self, entry: Entry) -> None: ...


class Stack:
    """Holds the computers of a run and their newest processes, by the names n1, n2, c1 and so on.
    The first clients live in the processes of members, as `jobs.colocated` says.

    `members` lists the members that the committed log has, in the order of their ids.
    """

    workload: StackWorkload

    def __init__(self, world: StackWorld, knobs: JobsKnobs) -> None:
        case = world.case
        self.world = world
        self.knobs = knobs
        self.processes: dict[ProcessId, Process] = {}
        self.conditions = Conditions(self)
        self.leases = LeaseChecks(world, self.processes, self.conditions)
        self.members: list[ProcessId] = []
        self.recordings: list[Path] = []
        self.committed = 0  # committed entries, including those before a restore
        self._colocated = min(knobs.colocated, knobs.clients, case.subject.voters)
        nodes = [*map(member_id, case.nodes)]
        clients = [*map(client_id, range(1, knobs.clients + 1))]
        self.processes_of_clients = nodes[: self._colocated] + clients[self._colocated :]
        clocks = dict(zip(nodes + clients, case.clocks, strict=False))
        self.computers: dict[ProcessId, Computer] = {}
        for name in nodes + clients[self._colocated :]:
            clock = clocks.get(name, ClockKnobs())
            self.computers[name] = Computer(
                name, NodeClock(clock.rate_ppm, clock.wall_offset_ms), supports=knobs.supports
            )
        for name in nodes:
            self.computers[name].is_retired = name in nodes[case.subject.voters :]
            self.computers[name].rejoins_if_empty = case.subject.rejoin_if_empty
            self.computers[name].first_members = {
                node: address_of(node) for node in case.nodes[: case.subject.voters]
            }
        for name in later_workers(case):
            self.computers[name].is_retired = True
        self.joined = {name: trio.Event() for name in self.computers if not self.exists(name)}
        self._stores: dict[str, JobStore] = {}
        self._in_repair: set[Process] = set()
        self._nodes: dict[Process, Node] = {}
        self._newest: dict[ProcessId, Node] = {}  # unlike `_nodes`, also those that are still opening
        self.member_checks: MemberChecks | None = None
        self.logs: list[CommittedLog] = []  # Each restore begins another one.
        self.begin_log(JobStore(), nodes[: case.subject.voters])

    def begin_log(self, store: JobStore, members: list[ProcessId]) -> None:
        """Follow the log of a new or restored cluster."""
        self.log = CommittedLog(self.world, store, self._on_entry)
        self.logs.append(self.log)
        self.members[:] = members

    def _on_entry(self, node: int, entry: Entry, outcome: ApplyResult | None) -> None:
        self.committed += 1
        if any(before.term < entry.term for before in self.log.entries[-2:-1]) and len(self.members) > 1:
            self.leases.situations.on_disruption(Disruption.NEW_LEADER)
            self.world.note("new leader committed")
        if entry.kind in CONFIG_KINDS:
            table = table_in(self.log.store)
            ids = {name.number for name in self.members}.union(table.places) - table.removed
            if len(ids) != len(self.members):
                self.world.note("member added" if len(ids) > len(self.members) else "member removed")
            self.members[:] = [member_id(each) for each in sorted(ids)]
        if self.world.violation or self.world.lessons.have_lost_the_model:
            return  # The run goes on, but the oracles cannot follow it.
        self.leases.on_term(entry.term)
        if outcome is not None:
            self.leases.on_applied(self.log.store, outcome, self.log.made_index)
        if self.member_checks:
            self.member_checks.on_entry(entry)
        self.workload.on_entry(node, entry, outcome)

    def uncommitted(self) -> Iterator[Entry]:
        """Yield the uncommitted entries that members have, or had when they died."""
        first = self.log.commit_index + 1
        for node in self._newest.values():
            if (log := node.replica.raft.log).last_index >= first:
                yield from log.entries(max(first, log.first_index), log.last_index + 1)

    def level_in_logs(self) -> int:
        """Return the highest format level that the disk of any member needs."""
        return max([self.log.store.level, *(node.disk.level for node in self._nodes.values())])

    @property
    def nodes(self) -> dict[ProcessId, Node]:
        """Return the members that are running."""
        return {process.name: node for process, node in self._nodes.items() if not process.is_dead}

    @property
    def leader(self) -> Node | None:
        leaders = (node for node in self.nodes.values() if node.is_leader)
        return max(leaders, key=lambda node: node.replica.raft.term, default=None)

    def voters(self) -> set[ProcessId]:
        """Return the voters of the newest configuration that any member has applied."""
        rafts = (node.replica.raft for name, node in self._newest.items() if name in self.members)
        known = (raft for raft in rafts if raft.conf_state.voters)  # A new member knows none.
        newest = max(known, key=lambda raft: raft.applied_index, default=None)
        return {*map(member_id, newest.conf_state.voters)} if newest else {*self.members}

    def exists(self, name: ProcessId) -> bool:
        """Return whether this process has joined, and is not turned off."""
        return not self.computers[name].is_retired

    def start_all(self) -> None:
        self.start(*self.computers)

    def start(self, *names: ProcessId) -> None:
        """Start a process on each of these computers that has none."""
        for name in names:
            is_off = self.world.is_over or self.computers[name].is_retired or self.computers[name].held_down
            if not is_off and (name not in self.processes or self.processes[name].is_dead):
                kind, main = (MemberProcess, self._member) if name.is_member else (Process, self._client)
                process = self.processes[name] = kind(self.world, self.computers[name])
                process.start(partial(main, name.number))
                process.at_end.append(partial(self._on_ended, process))

    def _on_ended(self, process: Process) -> None:
        self.world.nursery.start_soon(self._supervise, process)

    async def _supervise(self, process: Process) -> None:
        if process.restart_seconds is not None:
            await trio.sleep(process.restart_seconds)
            self.start(process.name)

    def kill(self, *names: ProcessId) -> None:
        for name in names:
            if name in self.processes:
                self.processes[name].kill()

    def retire(self, name: ProcessId) -> None:
        """Turn the computer of a member off, so that no fault starts it again."""
        self.computers[name].is_retired = True
        if name in self.processes:
            self.processes[name].kill(Note("is turned off", Trait.EXIT))

    def wipe(self, computer: Computer, supports: int) -> None:
        """Give a retired computer an empty disk and a version, so that it can be used again."""
        EMPTY.put_on(self.world, computer)
        computer.supports = supports
        computer.harm = Harm()
        computer.first_members = {}
        computer.join = ()
        computer.is_retired = False
        computer.rejoins_if_empty = computer.rejoins = False

    def join(self, node: int) -> None:
        """Start a member that waits to be added, unless it is running or was removed."""
        computer = self.computers[member_id(node)]
        if computer.is_retired and node not in table_in(self.log.store).removed:
            self.wipe(computer, max(self.computers[name].supports for name in self.members))
            computer.join = tuple(address_of(name.number) for name in self.members)
            self.start(computer.name)
            if computer.name in self.joined:
                self.joined[computer.name].set()

    def install(self, name: ProcessId, level: int, *, crashes: bool = False) -> None:
        """Restart a member with the version that supports the format level `level`."""
        self.computers[name].supports = level
        self.processes[name].stop(RESTART_SECONDS)
        if crashes:
            self.kill(name)

    async def _member(self, number: int, process: Process) -> None:
        supports = process.computer.supports
        try:
            await self._run_member(number, process)
        except MemberRemoved:
            if number not in table_in(self.log.store).removed:
                raise
        except StateDiverged as error:
            if not process.computer.harm.diverged_at:
                raise Violation(AGREED, f"{process.name} stops, because {error}", who=process.name) from error
            if not process.is_dead:
                self.world.note("diverged member stopped")
                replace_diverged(process)
        except (CorruptionError, IdentityMismatch) as error:
            if process.computer.cannot_rejoin and process.computer.harm.damage:
                self.world.tell(process.name, EventKind.NOTE, CANNOT_REJOIN)
            elif not process.is_dead:
                restart_refused(process, error)
        except StorageFailed:
            if process.has_opened or not process.computer.is_disk_full:
                raise
            self.world.tell(process.name, EventKind.NOTE, "cannot start, because its disk is full")
        except ConfigurationError:
            if process.computer.cannot_rejoin:
                self.world.tell(process.name, EventKind.NOTE, CANNOT_REJOIN)
            elif supports >= min(self.knobs.serves_from, self.level_in_logs()):
                raise
            elif not process.is_dead:  # Upgraded members raise such a level without waiting for it.
                self.world.tell(process.name, EventKind.NOTE, LEFT_BEHIND)
                self.install(process.name, self.knobs.upgrades_to)
        except DiskFull as error:
            problem = f"{process.name} exits instead of waiting for disk space: {error}"
            raise Violation("a full disk is not fatal [D5]", problem, file=process.name) from error

    async def _run_member(self, number: int, process: Process) -> None:
        computer = process.computer
        tells_recovery = not self.world.settings.takes_shortcuts
        is_emptied = computer.image is None and computer.harm.must_rejoin
        if tells_recovery and is_emptied and not computer.cannot_rejoin:  # It may wait long before it opens.
            self.world.tell(process.name, EventKind.NOTE, FINDS_NOTHING)
        config = NodeConfig(
            data_dir=DATA_DIR,
            node_id=number,
            listen=address_of(number),
            members=computer.first_members,
            join=computer.join,
            rejoin=computer.rejoins,
            rejoin_if_empty=computer.rejoins_if_empty,
            record=self._recording_of(process),
            secret=SECRET,
            profile=self.world.subject.profile,
            election_timeout=self.world.subject.election_timeout_ms / 1000,
            lease=(self.world.settings.member_lease_ms or member_lease_ms_of(self.world.case, number)) / 1000,
            unix_socket=False,
            default_timeout=self.world.settings.call_seconds,
            **self.world.settings.file_sizes,
            supports=computer.supports,
            serves_from=lowest_served(self.knobs, computer.supports),
            raise_after_ms=RAISE_AFTER_MS,
            history_database=process.history,
            observe=lambda: nullcontext(partial(self._observe, process)),
        )
        async with open_node(config) as node:
            self._nodes[process] = node
            process.spawn(partial(self._tell_roles, node))
            if tells_recovery:
                self._tell_recovery(process, node, is_emptied=is_emptied)
            await (
                self._serve(number, process, node) if number <= self._colocated else process.stopping.wait()
            )

    def _recording_of(self, process: Process) -> Path | None:
        """Return the file to which this member records its inputs, or None. To save time, only n1
        records, and only for some seeds. A fault that changes its state is no input."""
        if any(fault.kind is FaultKind.DIVERGE for fault in self.world.case.plan):
            return None
        if process.name != RECORDING_MEMBER or self.world.case.seed % RECORD_EVERY != 1:
            return None
        self.recordings.append(self.world.scratch / f"recording-{process.computer.starts}")
        return self.recordings[-1]

    def _observe(self, process: Process, node: Node) -> None:
        process.at_end.append(partial(setattr, node, "faulted", "killed"))  # prevents a hand-over
        if not process.is_dead:
            self._newest[process.name] = node
            process.on_io = partial(self._on_io, process, node, self.log)
            process.has_opened = True
            process.computer.rejoins = False
            if process.computer.harm.damage:  # It could start nevertheless.
                process.computer.harm.other_voters = None
            if self.world.settings.slow_disk_writes:
                node.driver.writer.slow_disk.writes_min = self.world.settings.slow_disk_writes
            if not process.computer.harm.damage:
                self._check_history_was_synced(process, node)
            if self.member_checks and isinstance(process, MemberProcess):
                self.member_checks.watch(process, node)

    def _tell_recovery(self, process: Process, node: Node, *, is_emptied: bool) -> None:
        """Record the log that a member has read from its disk, and why it has no vote."""
        self.log.tell(node.replica.raft)
        if not node.replica.raft.rejoining:
            return
        self._in_repair.add(process)
        if not is_emptied:
            words = FINDS_DAMAGE if process.computer.harm.damage else REJOINS
            self.world.tell(process.name, EventKind.NOTE, words)

    def _on_io(self, process: Process, node: Node, log: CommittedLog) -> None:
        if process in self._in_repair and not node.replica.raft.rejoining:
            self._in_repair.remove(process)
            self.world.tell(process.name, EventKind.NOTE, "has caught up, and votes again")
        if self._stores.get(process.name) is not (store := node.replica.store):  # from a snapshot
            self._stores[process.name] = store
            process.history.made_after = store.history.last
            process.on_disruption(Disruption.SNAPSHOT)
        has_diverged = process.computer.harm.diverged_at > 0
        log.observe(node.replica, has_diverged=has_diverged, is_ahead=process.is_ahead)

    def _check_history_was_synced(self, process: Process, node: Node) -> None:
        """Check that a restarted member can rebuild from its log all history records that its crash
        lost."""
        lost = process.computer.lost_records
        if for_good := without(lost, without(lost, node.job_history.gaps)):
            problem = f"{process.name} loses {gaps_words(for_good)} of its history by a crash alone"
            self.world.fail(Violation("finished jobs are kept [D6]", problem, file=process.name))

    async def _tell_roles(self, node: Node) -> None:
        """Also tell the roles that a member takes without sending or writing anything."""
        while True:
            self.log.tell_role(node.replica.raft)
            await node.driver.changed.wait()

    async def _client(self, number: int, process: Process) -> None:
        keeps_name = self.world.settings.reuses_names or process.start_number == 1
        async with open_client(
            [*map(address_of, self.world.case.nodes)],
            secret=SECRET,
            name=process.session_name
            if keeps_name
            else later_name(process.session_name, process.start_number),
            default_timeout=self.world.settings.call_seconds,
            session_ttl=lease_ms_of(self.world.case, number) / 1000,
            wait=False,
            follows_leader=number not in self.world.settings.stay_with_their_member,
        ) as client:
            client.driver.session.config.idle_ms = self.knobs.idle_ms
            await self._serve(number, process, client)
        if (holder := self.leases.holders.get(number)) and not process.is_dead:
            holder.check_closed(self.log.store)

    async def _serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        """Run a client until it has shut down. It has its own task, so that a dead member does not
        keep running while its worker unwinds."""
        ended = trio.Event()

        async def serve() -> None:
            await self.workload.serve(number, process, cluster)
            ended.set()

        process.spawn(serve)
        await ended.wait()
