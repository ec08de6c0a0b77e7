"""The oracles of members, disks and whole runs reject what breaks their promise."""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from quorker_core.disk.filesystem import DiskFull
from quorker_core.errors import StorageError
from quorker_core.raft.effects import DiskWentBack, Fatal, Persist
from quorker_core.raft.log import RaftLog
from quorker_core.raft.messages import ConfState, DataLoss, Entry, HardState, SnapshotMeta
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.cluster.cases.variants import turned_into
from quorker_sim.disks.file_disk import FileDisk
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.runner.any_case import run_case
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.kernel import SimKernel
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation, plain_name

CASE = Case(BareRaft(), seed=1, chaos_ns=200 * MS)
BASE = SnapshotMeta(1, 1, ConfState((1, 2, 3)))


def rejects(oracle: str, act: Callable[[], object]) -> None:
    with pytest.raises(Violation, match=f"^{re.escape(plain_name(oracle))}: "):
        act()


@pytest.fixture
def node() -> Any:
    """A running member with its internals."""
    cluster = Cluster(CASE, Trace())
    cluster.suffer()
    return cluster.nodes[1]


def test_oracle_rejects_an_undamaged_disk_that_lost_data(node: Any) -> None:
    effect = DiskWentBack(1, remembered=9, found=4)
    rejects("undamaged disks lose nothing", lambda: node.observer.on_disk_went_back(effect))
    node.observer.on_disk_went_back(replace(effect, node=2))
    node.disk.durable.lose_from(2)
    node.observer.on_disk_went_back(effect)


def test_oracle_rejects_a_write_that_refers_to_a_snapshot_that_never_arrived(node: Any) -> None:
    record = Persist(99, snapshot=SnapshotMeta(50, 2, BASE.conf_state))
    rejects("snapshot bytes", lambda: node._persist(record))


def test_fatal_error_of_a_member_is_reported_as_a_violation(node: Any) -> None:
    rejects("fatal", lambda: node.observer.on_fatal(Fatal("one leader per term", "two lead term 2")))


def test_broken_raft_invariant_is_reported_as_a_violation(node: Any) -> None:
    raft = node.raft
    assert raft is not None
    node.observer._check_invariants(raft)
    raft.commit_index = raft.last_index + 1
    rejects("invariant", lambda: node.observer._check_invariants(raft))


def test_oracle_rejects_disks_from_which_no_store_can_be_rebuilt() -> None:
    case = turned_into(CASE, JobsOnCore)
    jobs = replace(case, subject=replace(case.subject, ops=(EnqueueOp(100 * MS, 1),)), chaos_ns=1_000 * MS)
    cluster = JobsCluster(jobs, Trace())
    cluster.suffer()
    for node in cluster.nodes.values():
        node.disk.durable.lose_from(3)
    rejects("acknowledged is not lost [D1]", cluster.scan)


def test_leader_that_commits_missing_entries_is_rejected() -> None:
    disks = {node_id: DurableLog(HardState(1, 0, 1), BASE, 0) for node_id in (1, 2, 3)}
    oracles = Oracles(disks)

    class Hollow(RaftLog):
        """A log that ends at 3 and has no entries."""

        def entries(self, low: int, high: int, max_bytes: int | None = None) -> tuple[Entry, ...]:
            del low, high, max_bytes
            return ()

    class Member:
        term, commit_index, conf_state, last_index = 2, 1, BASE.conf_state, 3
        log = Hollow(1, 1, [Entry(2, 2, b""), Entry(2, 3, b"")])

    member = Member()
    oracles.on_started(1, member, 1)
    oracles.seen[2].granted[2] = 1
    oracles.on_leader(1, 2, member)
    for node_id in (1, 2):
        disks[node_id].write(
            Persist(1, HardState(2, 0, 1), entries=(Entry(2, 2, b""), Entry(2, 3, b""))), None
        )
    member.commit_index = 3
    rejects("log has no gaps", lambda: oracles.after_step(1, member, True))


# ---------------------------------------------------------------------- disks down to their files


@pytest.fixture
def disk() -> Any:
    disk = FileDisk(
        SimKernel(), 1, 1, DiskKnobs(files=True, segment_bytes=1_024), DurableLog(HardState(1, 0, 1), BASE, 0)
    )
    assert disk.open()
    return disk


def test_oracle_rejects_two_openings_with_one_incarnation_number(disk: Any) -> None:
    directory, _ = disk._opened
    disk.crash()
    disk._opened = (directory, 1 << 20)
    rejects("incarnations grow", disk.open)


def test_oracle_rejects_a_data_directory_that_loses_its_data_loss_flag(disk: Any) -> None:
    disk.crash()
    disk._acknowledged.hard_state = replace(disk._acknowledged.hard_state, forgotten=DataLoss.ENTRIES)
    disk.damaged = "by hand"
    rejects("the mark survives", disk.open)


@pytest.mark.parametrize("sync", ["fdatasync", "fsync_dir"])
def test_oracle_rejects_a_storage_that_retries_a_failed_fsync(disk: Any, sync: str) -> None:
    """The retry fails for a file and succeeds for a directory. Neither loses data in this run."""
    target = disk.fs.create("file") if sync == "fdatasync" else ""

    def retry() -> None:
        try:
            getattr(disk.fs, sync)(target)
        except OSError:
            getattr(disk.storage._fs, sync)(target)

    disk.failing = True
    rejects("a failed fsync is final [D4]", lambda: disk._attempt(retry))


def test_oracle_rejects_a_storage_that_stops_at_a_full_disk(disk: Any) -> None:
    def stop() -> None:
        disk.storage._fs.fail("allocating", DiskFull("no space left"))

    rejects("a full disk is not fatal [D5]", lambda: disk._attempt(stop))


def test_storage_that_fails_at_a_valid_write_is_rejected(disk: Any) -> None:
    def ask() -> None:
        with disk._planned_failure():
            raise StorageError("no such thing")

    rejects("disk lane", ask)


# ---------------------------------------------------------------------- the run as a whole


def test_run_that_exceeds_its_event_budget_is_rejected() -> None:
    violation = run_case(replace(CASE, events_max=10)).violation
    assert violation is not None
    assert violation.oracle == "event budget"


def test_cluster_without_progress_is_rejected() -> None:
    violation = run_case(replace(CASE, calm_ns=MS)).violation
    assert violation is not None
    assert violation.oracle == "liveness"


def test_exception_in_the_core_is_reported_as_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr("quorker_core.raft.core.Raft.tick", fail)
    violation = run_case(CASE).violation
    assert violation is not None
    assert violation.oracle == "exception"
    assert (
        violation.detail == f"ZeroDivisionError (raised at test_hosts.py:{fail.__code__.co_firstlineno + 1})"
    )
