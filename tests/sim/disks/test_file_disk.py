"""A member's disk as files: what survives crashes and faults, and what the oracle rejects."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.disk.identity import IDENT
from quorker_core.disk.storage_open import Trust
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, DataLoss, Entry, HardState, SnapshotMeta
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.disks.damage import make_stale, misdirect, proven, rot, spoil_snapshot
from quorker_sim.disks.file_disk import FileDisk
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.profiles import FILES, SHORT, expand
from quorker_sim.world.crash_states import ForgetfulFileSystem
from quorker_sim.world.kernel import SimKernel
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

BASE = SnapshotMeta(1, 1, ConfState((1,)))


@dataclass
class Machine:
    """A disk that records its reports."""

    seed: int = 1
    knobs: DiskKnobs = field(default_factory=lambda: DiskKnobs(files=True, segment_bytes=1_024))
    kernel: SimKernel = field(default_factory=SimKernel)
    safe: list[int] = field(default_factory=list[int])
    problems: list[str] = field(default_factory=list[str])
    last: int = 1

    def __post_init__(self) -> None:
        self.durable = DurableLog(HardState(1, 0, 1), BASE, 0)
        self.disk = FileDisk(self.kernel, self.seed, 1, self.knobs, self.durable)
        self.disk.on_durable = lambda record, problem: self.safe.append(record.seq)
        self.disk.on_flushed = lambda seq: None
        self.disk.on_failed = lambda record: self.problems.append(f"failed {record.seq}")
        self.disk.on_broken = lambda: self.problems.append("broken")
        assert self.disk.open()

    def append(self, count: int = 1, size: int = 100) -> None:
        for _ in range(count):
            self.last += 1
            entry = Entry(1, self.last, bytes([self.last % 256]) * size)
            self.disk.submit(Persist(self.last, entries=(entry,)), None, 0)

    def run(self, for_ns: int = SECOND) -> None:
        self.kernel.run(until=self.kernel.now + for_ns)

    def restart(self) -> bool:
        self.disk.crash()
        self.last = self.durable.last
        return self.disk.open()


def used(seed: int = 1) -> Machine:
    """A machine with several segments and a snapshot, all sealed."""
    machine = Machine(seed)
    for _ in range(12):
        machine.append(3)
        machine.run()
    assert machine.disk.save_snapshot(SnapshotMeta(20, 1, BASE.conf_state), 77)
    machine.append(3)
    machine.run()
    return machine


# ---------------------------------------------------------------------- crashes


def test_acknowledged_writes_survive_every_crash() -> None:
    for seed in range(30):
        machine = Machine(seed=seed)
        machine.append(5)
        machine.run()
        assert machine.safe == [2, 3, 4, 5, 6]
        assert machine.restart()
        assert machine.durable.last == 6
        assert machine.durable.entries[-1].data == bytes([6]) * 100


@pytest.mark.slow
def test_interrupted_write_survives_whole_or_not_at_all() -> None:
    kept: set[int] = set()
    for seed in range(60):
        machine = Machine(seed=seed)
        machine.append(1)
        machine.run()
        machine.append(1, size=900)
        machine.append(1)
        assert machine.restart()
        assert machine.safe == [2]
        kept.add(machine.durable.last)
    assert kept == {2, 3}


def test_torn_write_is_truncated_at_recovery_and_reported() -> None:
    happened: set[str] = set()
    for seed in range(60):
        machine = Machine(seed=seed, knobs=DiskKnobs(files=True, segment_bytes=16_384))
        machine.append(1, size=2_000)
        assert machine.restart()
        happened.update(machine.disk.happened)
    assert {"torn tail cut", "recovery interrupted"} <= happened


def test_writing_continues_after_a_crash() -> None:
    machine = Machine()
    for round_number in range(10):
        machine.append(2, size=300)
        if round_number % 3:
            machine.run()
        assert machine.restart()
        machine.append(1)
        machine.run()
        assert machine.durable.last == machine.last


def test_snapshot_and_later_entries_survive() -> None:
    for seed in range(8):
        machine = used(seed=seed)
        machine.disk.compact(21)
        assert machine.restart()
        assert (machine.durable.snapshot.index, machine.durable.state) == (20, 77)
        assert machine.durable.last == 40


def test_received_snapshot_is_the_start_of_the_log_after_a_restart() -> None:
    machine, meta = Machine(), SnapshotMeta(50, 3, BASE.conf_state)
    machine.append(3)
    record = Persist(5, HardState(3, 0, 50), snapshot=meta)
    machine.disk.submit(record, 1234, 0)
    machine.run()
    assert machine.restart()
    assert (machine.durable.snapshot, machine.durable.state, machine.durable.last) == (meta, 1234, 50)
    assert machine.disk.load_snapshot() == 1234


def test_later_of_two_snapshots_received_in_one_write_survives_a_restart() -> None:
    machine = Machine()
    machine.append(1)
    for index in (50, 60):
        meta = SnapshotMeta(index, 3, BASE.conf_state)
        machine.disk.submit(Persist(index, HardState(3, 0, index), snapshot=meta), index, 0)
    machine.run()
    assert machine.safe == [2, 50, 60]
    assert machine.restart()
    assert (machine.durable.snapshot.index, machine.durable.state) == (60, 60)


# ---------------------------------------------------------------------- faults


def test_failed_fsync_makes_nothing_durable() -> None:
    for seed in range(20):
        machine = Machine(seed=seed)
        machine.append(1)
        machine.run()
        machine.disk.failing = True
        machine.append(1)
        machine.run()
        assert machine.problems == ["failed 3"]
        assert machine.safe == [2]
        assert machine.restart()
        # Entries that were only in the page cache may have been written again.
        assert machine.durable.last in (2, 3)
        found = machine.durable.last
        assert machine.restart()
        assert machine.durable.last == found


def test_write_error_ends_the_process() -> None:
    machine = Machine()
    machine.disk.faults.failing_write = True
    machine.append(1)
    machine.run()
    assert machine.problems == ["failed 2"]
    assert machine.restart()
    assert machine.durable.last == 1


def test_full_disk_delays_writes_until_it_has_space_again() -> None:
    machine = Machine()
    machine.disk.fs.capacity = machine.disk.fs.used_bytes
    machine.append(1)
    machine.append(1, size=3_000)
    machine.run()
    assert machine.safe == [2]
    assert machine.problems == []
    assert machine.disk.oldest_issued_ms == 0
    assert not machine.disk.save_snapshot(SnapshotMeta(2, 1, BASE.conf_state), 5)
    machine.disk.heal()
    machine.run()
    assert machine.safe == [2, 3]
    assert machine.restart()
    assert machine.durable.last == 3


def test_stalled_disk_finishes_when_it_resumes() -> None:
    machine = Machine()
    machine.append(1)
    machine.disk.stall()
    machine.run()
    assert machine.safe == []
    machine.disk.resume()
    machine.run()
    assert machine.safe == [2]


@pytest.mark.slow
@pytest.mark.parametrize("damage", [rot, make_stale, misdirect, spoil_snapshot])
def test_file_damage_is_either_detected_at_restart_or_loses_no_entry(
    damage: Callable[[ForgetfulFileSystem, int], str],
) -> None:
    noticed = 0
    for word in range(1, 60):
        machine = used()
        machine.disk.damaged = damage(machine.disk.fs, word * 0x9E3779B97F4A7C15 & (1 << 64) - 1)
        if machine.restart():
            assert machine.durable.last == 40, machine.disk.damaged
            noticed += "older snapshot taken" in machine.disk.happened
        else:
            assert machine.disk.happened[-1] == "recovery refused", machine.disk.damaged
            noticed += 1
    assert noticed > 15


def test_damaged_snapshot_is_replaced_by_the_one_before() -> None:
    machine = used()
    path = max(path for path in proven(machine.disk.fs) if path.endswith(".snap"))
    machine.disk.fs.overwrite(path, b"X", 70)
    machine.disk.damaged = "by hand"
    assert machine.disk.load_snapshot() is None
    assert machine.problems == ["broken"]
    assert machine.restart()
    assert (machine.durable.snapshot.index, machine.durable.last) == (1, 40)
    assert "older snapshot taken" in machine.disk.happened


def test_data_is_known_to_be_durable_only_after_a_state_slot_is_written() -> None:
    machine = Machine()
    machine.append(1)
    machine.run()
    before = proven(machine.disk.fs)
    machine.append(1)
    machine.run(20 * MS)
    assert machine.safe == [2, 3]
    assert proven(machine.disk.fs)[segment_of(machine)] == before[segment_of(machine)]
    machine.run()
    assert proven(machine.disk.fs)[segment_of(machine)] > before[segment_of(machine)]


def segment_of(machine: Machine) -> str:
    return max(path for path in proven(machine.disk.fs) if path.endswith(".wal"))


@pytest.mark.slow
def test_faults_damage_no_more_disks_than_the_cluster_tolerates() -> None:
    case = expand(1, FILES)
    blows = tuple(
        Fault((10 + node) * MS, kind, 5 * MS, node=node, amount=1)
        for kind in (FaultKind.FILE_ROT, FaultKind.WIPE, FaultKind.ROLL_BACK)
        for node in range(1, 6)
    )
    for voters, spares, hurt in ((1, 0, 0), (2, 0, 0), (3, 0, 1), (4, 0, 1), (5, 0, 2), (3, 1, 0)):
        some = tuple(blow for blow in blows if blow.node <= voters)
        report = run_case(
            replace(
                case,
                subject=replace(case.subject, voters=voters, spares=spares, ops=()),
                clocks=(),
                traps=(),
                plan=some,
            )
        )
        assert report.violation is None
        assert report.sometimes.get("disk damaged", 0) == hurt


def test_file_faults_have_no_effect_on_a_disk_without_simulated_files() -> None:
    case = expand(1, SHORT)
    assert not case.disk.files
    plan = tuple(Fault(MS, kind, MS) for kind in FaultKind if kind.startswith("file-"))
    report = run_case(replace(case, plan=plan, traps=()))
    assert report.violation is None
    assert "disk damaged" not in report.sometimes


# ---------------------------------------------------------------------- the oracle


def test_lost_acknowledged_write_is_a_violation() -> None:
    machine = Machine()
    before = machine.disk.fs.image()
    machine.append(1)
    machine.run()
    machine.disk.crash()
    machine.disk.fs.restore(before)
    with pytest.raises(Violation, match="acknowledged writes survive"):
        machine.disk.open()


def test_refusing_to_start_from_an_undamaged_disk_is_a_violation() -> None:
    machine = used()
    rot_the_oldest_segment(machine)
    with pytest.raises(Violation, match="intact disks are read"):
        machine.restart()


def test_modifying_damaged_files_during_recovery_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    for help_of_others, method in ((False, "_open_files"), (True, "_believe")):
        machine = used()
        machine.disk.damaged = "by hand"
        machine.disk.trust = Trust(others_help=help_of_others)
        rot_the_oldest_segment(machine)
        act = getattr(machine.disk, method)

        def tidy_up_first(
            *given: object, act: Any = act, fs: ForgetfulFileSystem = machine.disk.fs
        ) -> object:
            fs.unlink(max((path for path in fs.image() if ".wal" in path), key=len))
            return act(*given)

        monkeypatch.setattr(machine.disk, method, tidy_up_first)
        with pytest.raises(Violation, match="damage is left as it is"):
            machine.restart()


def test_member_is_not_blamed_for_what_a_power_cut_during_its_recovery_loses(monkeypatch) -> None:
    disk = Machine().disk
    disk.crash()
    disk.damaged, disk.damaged_files = "by hand", {IDENT}
    disk.fs.overwrite(IDENT, b"rot", 20)
    disk.fs.pwrite(disk.fs.create("unsynced"), b"only in the page cache", 0)
    draws = iter((0, 0, 3))  # The recovery crashes at its first call, and all unsynced data is lost.
    monkeypatch.setattr(disk, "_below", lambda _: next(draws))
    assert not disk.open()
    assert "unsynced" not in disk.fs.image()
    assert disk.happened[-2:] == ["recovery interrupted", "recovery refused"]


def test_member_with_a_damaged_disk_restarts_empty_and_keeps_the_old_files() -> None:
    machine = used()
    machine.disk.damaged = "by hand"
    machine.disk.trust = Trust(others_help=True)
    rot_the_oldest_segment(machine)
    kept = {data for path, data in machine.disk.fs.at_rest().items() if path.endswith((".wal", ".snap"))}
    assert machine.restart()
    assert machine.durable.hard_state == HardState(1, 0, 0, DataLoss.ENTRIES)
    assert (machine.durable.last, machine.durable.held(40, 1), machine.durable.holds(40, 1)) == (
        0,
        True,
        False,
    )
    assert kept <= set(machine.disk.fs.at_rest().values())
    assert "began anew" in machine.disk.happened


def test_replaced_or_lost_disk_is_marked_as_having_lost_data() -> None:
    machine = used()
    early = machine.disk.keep()
    machine.append(3)
    machine.run()
    machine.disk.crash()
    machine.disk.put_back(early, "rolled back")
    machine.disk.set_rejoin_flag(True)
    assert machine.disk.open()
    assert (machine.durable.last, machine.durable.hard_state.forgotten) == (40, DataLoss.HARD_STATE)
    machine.disk.crash()
    machine.disk.put_back(machine.disk.nothing(), "wiped")
    machine.disk.set_rejoin_flag(True)
    assert machine.disk.open()
    assert (machine.durable.last, machine.durable.hard_state.forgotten) == (0, DataLoss.HARD_STATE)
    assert machine.restart()
    assert machine.durable.hard_state.forgotten is DataLoss.HARD_STATE


def test_entry_that_was_never_written_is_a_violation() -> None:
    machine, other = Machine(), Machine()
    machine.append(1)
    other.append(1, size=101)
    machine.run()
    other.run()
    machine.disk.crash()
    other.disk.crash()
    machine.disk.fs.restore(other.disk.fs.image())
    with pytest.raises(Violation, match="corruption is never served"):
        machine.disk.open()


def rot_the_oldest_segment(machine: Machine) -> None:
    path = min(path for path in proven(machine.disk.fs) if path.endswith(".wal"))
    machine.disk.fs.overwrite(path, b"\xff", 200)


# ---------------------------------------------------------------------- the file system


def two_sectors() -> ForgetfulFileSystem:
    fs = ForgetfulFileSystem({"file": b"a" * 2 * SECTOR_BYTES})
    fs.pwrite(fs.open("file"), b"b" * 2 * SECTOR_BYTES, 0)
    return fs


def after(fs: ForgetfulFileSystem, *choices: int) -> dict[str, bytes | None]:
    rest = iter(choices)
    fs.power_cut(lambda count: min(next(rest), count - 1))
    return fs.image()


def test_unsynced_sectors_are_lost_torn_and_reordered() -> None:
    one, other = b"a" * SECTOR_BYTES, b"b" * SECTOR_BYTES
    for choices, content in (
        ((0, 0, 0), one + one),
        ((1, 0, 0), other + one),
        ((0, 1, 0), one + other),
        ((1, 1, 0), other + other),
    ):
        assert after(two_sectors(), *choices) == {"file": content}


def test_power_cut_may_undo_a_rename_that_was_not_synced() -> None:
    for choice, names in ((0, ["a"]), (1, ["b"]), (2, ["a", "b"])):
        fs = ForgetfulFileSystem({"a": b""})
        fs.rename("a", "b")
        assert list(after(fs, choice, 0)) == names


def test_killing_the_process_keeps_unsynced_writes_in_the_page_cache() -> None:
    fs = two_sectors()
    fs.kill()
    assert fs.image() == {"file": b"b" * 2 * SECTOR_BYTES}


def test_data_that_survives_a_power_cut_is_durable_afterwards() -> None:
    fs = two_sectors()
    assert fs.at_rest() == {}
    fs.power_cut(lambda count: count - 1)
    assert fs.at_rest() == {"file": b"b" * 2 * SECTOR_BYTES}
    assert list(fs.crash_images(10)) == [fs.image()]


def test_simulated_file_system_can_corrupt_durable_data() -> None:
    fs = ForgetfulFileSystem({"file": b"abc"})
    fs.overwrite("file", b"X", 1)
    assert fs.pread(fs.open("file"), 3, 0) == b"aXc"
    assert fs.image() == fs.at_rest() == {"file": b"aXc"}


@pytest.mark.parametrize("others_help", [False, True])
def test_oracle_rejects_a_recovery_that_fails_although_an_intact_snapshot_should_exist(
    others_help: bool,
) -> None:
    """The oracle hears of damage to one snapshot only, so it expects the other one to be used."""
    machine = used()
    disk = machine.disk
    disk.trust = Trust(others_help=others_help)
    older, newer = sorted(path for path in disk.fs.at_rest() if path.endswith(".snap"))
    disk.damaged, disk.damaged_files = "a snapshot", {newer}
    disk.fs.overwrite(newer, b"rot", 0)
    assert machine.restart()
    disk.fs.overwrite(older, b"rot", 0)
    with pytest.raises(Violation, match="redundant copies are used"):
        machine.restart()
