"""The disk of Persist records: what is durable when, and what a crash leaves."""

from dataclasses import dataclass, field

from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.disks.record_disk import WRITE_MAX_NS, DurableLog, SimDisk
from quorker_sim.world.kernel import SimKernel
from quorker_sim.world.units import MS, SECOND

BASE = SnapshotMeta(1, 1, ConfState((1,)))


@dataclass
class Machine:
    """A disk that records its reports."""

    knobs: DiskKnobs = field(default_factory=DiskKnobs)
    seed: int = 1
    kernel: SimKernel = field(default_factory=SimKernel)
    safe: list[int] = field(default_factory=list[int])
    flushed: list[int] = field(default_factory=list[int])
    failed: list[int] = field(default_factory=list[int])

    def __post_init__(self) -> None:
        self.durable = DurableLog(HardState(1, 0, 1), BASE, 0)
        self.disk = SimDisk(self.kernel, self.seed, 1, self.knobs, self.durable)
        self.disk.on_durable = lambda record, _: self.safe.append(record.seq)
        self.disk.on_flushed = self.flushed.append
        self.disk.on_failed = lambda record: self.failed.append(record.seq)

    def append(self, *indexes: int) -> None:
        for index in indexes:
            self.disk.submit(Persist(index, entries=(Entry(1, index),)), None, 0)

    def run(self) -> None:
        self.kernel.run(until=self.kernel.now + SECOND)


def test_waiting_records_share_one_fsync() -> None:
    machine = Machine()
    machine.append(2, 3, 4)
    machine.run()
    assert machine.safe == [2, 3, 4]
    assert machine.flushed == [2, 4]
    assert machine.durable.last == 4


def test_each_record_gets_its_own_fsync_without_group_commit() -> None:
    machine = Machine(DiskKnobs(grouped_max=1))
    machine.append(2, 3, 4)
    machine.run()
    assert machine.flushed == [2, 3, 4]


def test_crash_keeps_a_prefix_of_the_pending_writes_and_acknowledges_none() -> None:
    kept: set[int] = set()
    for seed in range(40):
        machine = Machine(seed=seed)
        machine.append(2, 3, 4)
        survived = machine.disk.crash()
        machine.run()
        assert machine.safe == machine.flushed == []
        assert machine.durable.last == 1 + survived
        kept.add(survived)
    assert kept == {0, 1, 2, 3}


def test_flushed_records_survive_every_crash() -> None:
    machine = Machine()
    machine.append(2, 3)
    machine.run()
    machine.disk.crash()
    assert machine.durable.last == 3


def test_stalled_disk_finishes_when_it_resumes() -> None:
    machine = Machine()
    machine.append(2)
    machine.disk.stall()
    machine.run()
    assert machine.safe == []
    assert machine.disk.oldest_issued_ms == 0
    machine.disk.resume()
    machine.run()
    assert machine.safe == [2]
    assert machine.disk.oldest_issued_ms is None


def test_failed_fsync_makes_nothing_durable() -> None:
    machine = Machine()
    machine.disk.failing = True
    machine.append(2)
    machine.run()
    assert machine.failed == [2]
    assert machine.safe == []


def test_slow_disk_fault_delays_writes() -> None:
    for slowness, done in ((1, True), (50, False)):
        machine = Machine(DiskKnobs(latency="constant", median_ns=MS))
        machine.disk.slowness = slowness
        machine.append(2)
        machine.kernel.run(until=2 * MS)
        assert (machine.safe == [2]) is done


def test_write_on_a_slow_disk_finishes_within_the_maximum_write_time() -> None:
    """In one run a single write took longer than the time to recover."""
    machine = Machine(DiskKnobs(latency="constant", median_ns=SECOND))
    machine.disk.slowness = 99
    machine.append(2)
    machine.kernel.run(until=WRITE_MAX_NS + MS)
    assert machine.safe == [2]


def test_gap_in_the_log_is_reported() -> None:
    durable = DurableLog(HardState(1, 0, 1), BASE, 0)
    assert (
        durable.write(Persist(1, entries=(Entry(1, 3),)), None)
        == "appends entry 3 to a log that ends at entry 1"
    )


def test_truncation_into_the_snapshot_is_reported() -> None:
    durable = DurableLog(HardState(1, 0, 1), BASE, 0)
    assert "inside the snapshot" in durable.write(Persist(1, truncate_from=1), None)


def test_installed_snapshot_keeps_later_entries_only_if_the_log_matches_it() -> None:
    for term, kept in ((1, 1), (2, 0)):
        durable = DurableLog(HardState(2, 0, 1), BASE, 0)
        durable.write(Persist(1, entries=(Entry(1, 2), Entry(1, 3), Entry(1, 4))), None)
        durable.install(SnapshotMeta(3, term, ConfState((1,))), 99)
        assert len(durable.entries) == kept
        assert durable.first == 4
        assert durable.state == 99


def test_installing_an_older_snapshot_changes_nothing() -> None:
    durable = DurableLog(HardState(2, 0, 1), SnapshotMeta(9, 2, ConfState((1,))), 99)
    durable.install(SnapshotMeta(3, 1, ConfState((1,))), 5)
    assert durable.snapshot.index == 9
    assert durable.state == 99


def test_crash_may_lose_an_unsynced_commit_index_but_keeps_the_vote() -> None:
    durable = DurableLog(HardState(1, 0, 1), BASE, 0)
    durable.write(Persist(1, HardState(2, 1, 1)), None)
    durable.write(Persist(2, HardState(2, 1, 8), must_sync=False), None)
    assert durable.hard_state.commit_index == 8
    durable.lose_unsynced_commit()
    assert durable.hard_state == HardState(2, 1, 1)
