"""Damages disks, but never so many of them that committed data could be lost permanently.

A fault changes only the disk, and the real recovery must notice the damage. No recovery can see a
replaced directory, so a simulated operator then passes `--rejoin`. Without the flag, only Raft can
detect a roll-back.

A disk of records loses the end of its log, its snapshot, everything, or all writes since a backup.
On a disk of files, damage hits only bytes that the member's state file records as durable, because
damage to later bytes may look like a torn write (docs/decisions/0004).
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

from quorker_core.raft.messages import DataLoss, HardState, NodeId, SnapshotMeta
from quorker_sim.cases.fault_table import UNNOTICED
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.stories.words import damaged_disk
from quorker_sim.core_engine.members.driver import SimMember
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.disks.damage import DAMAGE, FilesAtRest
from quorker_sim.disks.damaged_copies import check_damaged_copy
from quorker_sim.disks.file_disk import DiskCopy, FileDisk
from quorker_sim.disks.record_disk import DurableLog, SimDisk
from quorker_sim.disks.record_files import RecordFiles
from quorker_sim.oracles.raft_checks import FIRST, majorities_of
from quorker_sim.sans_io.faults import End, Faults, Strike, missed
from quorker_sim.stories.events import EventKind
from quorker_sim.world.crash_states import UNLIMITED, Image
from quorker_sim.world.phrases import format_members
from quorker_sim.world.randomness import Stream, mix
from quorker_sim.world.violation import Violation


class LogDamage(Faults[SimWorld, SimMember]):
    """Damages the simulated disks that store log records instead of files. Fewer than half of each
    voter set may have lost data at the same time."""

    def __init__(self, world: SimWorld, nodes: Mapping[NodeId, SimMember]) -> None:
        super().__init__(world, nodes)
        self._empty = next(iter(nodes.values())).disk.durable.state

    def strikes(self) -> dict[FaultKind, Strike]:
        return {
            FaultKind.LOSE_SUFFIX: self.lose_suffix, FaultKind.SPOIL_SNAPSHOT: self.spoil_snapshot,
            FaultKind.WIPE: self.wipe, FaultKind.ROLL_BACK: self.roll_back,
        }  # fmt: skip

    def lose_suffix(self, node: SimMember, fault: Fault) -> End | None:
        def lose(durable: DurableLog) -> None:
            _damage_files(durable, RecordFiles.with_damaged_log)
            durable.lose_from(durable.last + 1 - fault.amount)

        return self._damage(node, fault, lose)

    def spoil_snapshot(self, node: SimMember, fault: Fault) -> End | None:
        def spoil(durable: DurableLog) -> None:
            _damage_files(durable, RecordFiles.with_damaged_snapshot)
            left = DurableLog(replace(durable.hard_state, commit_index=0), SnapshotMeta(), self._empty)
            left.files = durable.files
            left.unmarked = durable.unmarked
            durable.put_back(left)

        return self._damage(node, fault, spoil)

    def wipe(self, node: SimMember, fault: Fault) -> End | None:
        def wipe(durable: DurableLog) -> None:
            durable.put_back(DurableLog(HardState(), SnapshotMeta(), self._empty))
            durable.files = {}
            _act_as_operator(node.disk, fault)

        return self._damage(node, fault, wipe)

    def roll_back(self, node: SimMember, fault: Fault) -> End:
        image = node.disk.durable.image()

        def put_back(durable: DurableLog) -> None:
            durable.put_back(image)
            _act_as_operator(node.disk, fault)

        def end() -> None:
            if self._damage(node, fault, put_back) is not missed:
                self._world.note(f"fault {fault.kind}")

        return end

    def _damage(self, node: SimMember, fault: Fault, spoil: Callable[[DurableLog], None]) -> End | None:
        """Crash the member and then damage its disk. Damage under a running process is a different
        fault."""
        others = [other for other in self._nodes.values() if other is not node and _may_have_forgotten(other)]
        if 2 * (len(others) + 1) >= self._smallest_set():
            return missed
        node.crash(fault.for_ns)
        spoil(node.disk.durable)
        self._world.note(f"damage {fault.kind}")
        return None

    def _smallest_set(self) -> int:
        """Return the size of the smallest voter set that any member, running or not, still uses."""
        if not self._world.subject.spares:
            return self._world.subject.voters
        known = [seen.conf_state for seen in self._world.oracles.seen.values()]
        return min((len(voters) for each in known for voters in majorities_of(each) if voters), default=0)


def _may_have_forgotten(node: SimMember) -> bool:
    loss = max(node.disk.durable.hard_state.forgotten, node.disk.durable.unmarked)
    return loss is not DataLoss.NOTHING or (node.raft is not None and node.raft.rejoining is not None)


def _damage_files(durable: DurableLog, damage: Callable[[RecordFiles], Image]) -> None:
    """Leave damaged files for the next start, unless the directory is already damaged or empty."""
    if durable.files is None:
        durable.files = damage(RecordFiles(durable.recovered()))
    durable.unmarked = max(durable.unmarked, DataLoss.ENTRIES)


def _act_as_operator(disk: SimDisk, fault: Fault) -> None:
    """Pass `--rejoin` for a replaced directory. An unnoticed roll-back gets the flag only if the
    directory already needed it when it was copied."""
    if fault.kind is FaultKind.WIPE or fault.amount != UNNOTICED:
        disk.durable.unmarked = DataLoss.HARD_STATE
    disk.set_rejoin_flag(disk.durable.unmarked is DataLoss.HARD_STATE)


class FileFaults(Faults[SimWorld, SimMember]):
    """Damages the simulated disks that store files, and lists their members in `damaged`. Each
    member is damaged at most once, so that later damage cannot hide the first."""

    def __init__(self, world: SimWorld, nodes: Mapping[NodeId, SimMember]) -> None:
        super().__init__(world, nodes)
        self._budget = 0 if world.subject.spares else (world.subject.voters - 1) // 2
        self.damaged: list[NodeId] = []
        disks = [*map(_files_of, nodes.values())]
        draw = Stream(world.case.seed, "damaged copies")
        for disk in disks:
            disk.on_recovered = partial(check_damaged_copy, disks, draw)

    def strikes(self) -> dict[FaultKind, Strike]:
        return {
            FaultKind.FILE_ERROR: self.file_error, FaultKind.FILE_FULL: self.file_full,
            FaultKind.FILE_ROT: self.file_rot, FaultKind.FILE_MISDIRECTED: self.file_rot,
            FaultKind.FILE_STALE: self.file_rot, FaultKind.LOSE_SUFFIX: self.file_rot,
            FaultKind.SPOIL_SNAPSHOT: self.file_rot, FaultKind.WIPE: self.wipe,
            FaultKind.ROLL_BACK: self.roll_back,
        }  # fmt: skip

    def file_error(self, node: SimMember, _: Fault) -> None:
        _files_of(node).faults.failing_write = True

    def file_full(self, node: SimMember, fault: Fault) -> End:
        fs = _files_of(node).fs
        fs.capacity = fs.used_bytes + fault.amount
        return lambda: setattr(fs, "capacity", UNLIMITED)

    def file_rot(self, node: SimMember, fault: Fault) -> End | None:
        return self._damage(node, fault, DAMAGE[fault.kind])

    def wipe(self, node: SimMember, fault: Fault) -> End | None:
        if not self._can_afford(node):
            return missed
        self._replace(node, _files_of(node).nothing(), fault, "wiped")
        return None

    def roll_back(self, node: SimMember, fault: Fault) -> End:
        if not self._can_afford(node):
            return missed
        before = _files_of(node).keep()

        def put_back() -> None:
            self._replace(node, before, fault, "rolled back")
            self._world.note(f"fault {fault.kind}")

        return put_back

    def scan(self) -> None:
        """Check that at least one undamaged member has all committed data."""
        for node in self._nodes.values():
            for what in _files_of(node).happened:
                self._world.note(what)
        oracles = self._world.oracles
        if not self.damaged or oracles.commit_index == FIRST:
            return
        last = oracles.committed[-1]
        whole = [node_id for node_id in self._nodes if node_id not in self.damaged]
        if not any(oracles.disks[node_id].holds(last.index, last.term) for node_id in whole):
            raise Violation(
                "durability",
                f"the committed entry {last.index} is on none of the undamaged disks, which are those of {format_members(whole)}",
                entry=last.index,
            )

    def _can_afford(self, node: SimMember) -> bool:
        """Return whether this member can be damaged without risking committed data. If so, count it
        as damaged."""
        if node.id in self.damaged or len(self.damaged) >= self._budget:
            return False
        self.damaged.append(node.id)
        return True

    def _damage(self, node: SimMember, fault: Fault, act: Callable[[FilesAtRest, int], str]) -> End | None:
        disk = _files_of(node)
        if not self._can_afford(node):
            return missed
        before = dict(disk.fs.at_rest())
        what = act(disk.fs, mix(fault.amount))
        if not what:
            self.damaged.remove(node.id)
            return missed
        disk.damaged = f"{fault.kind}: {what}"
        disk.damaged_files = {path for path, data in disk.fs.at_rest().items() if data != before[path]}
        self._record_damage(node, disk.damaged)
        if fault.amount & 1:
            node.crash(fault.for_ns)
        return None

    def _replace(self, node: SimMember, backup: DiskCopy, fault: Fault, what: str) -> None:
        node.crash(fault.for_ns)
        _files_of(node).put_back(backup, what)
        _act_as_operator(node.disk, fault)
        self._record_damage(node, what)

    def _record_damage(self, node: SimMember, what: str) -> None:
        self._world.note("disk damaged")
        node.observer.tell(EventKind.NOTE, damaged_disk(what))


def _files_of(node: SimMember) -> FileDisk:
    assert isinstance(node.disk, FileDisk)
    return node.disk


# ---------------------------------------------------------------------- kinds of damage


# Each function returns a description of the damage that it did, or "".
