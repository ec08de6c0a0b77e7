"""Defines planted bugs that need real settings, small sizes, or the checks of entries and bounds.

All but three of them are searched for in the unchanged runs of a campaign.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from quorker_core.disk import storage_open
from quorker_core.jobs import capacity
from quorker_core.jobs.options.tables import StartDeadlines
from quorker_core.jobs.records.limits import Limits
from quorker_core.jobs.records.ordered import Numbered
from quorker_core.jobs.storage_api.table import Collections
from quorker_core.member.replica import Replica
from quorker_core.member.snapshot_plan import SnapshotPlan
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import Heartbeat
from quorker_core.raft.progress import InflightWindow
from quorker_sim.cases.case import Case, Fault, FaultKind, MachineKnobs
from quorker_sim.cases.expansion import JOBS, SHORT, expand
from quorker_sim.cases.expansion_settings import with_small_store
from quorker_sim.mutants.cases import FILES_TRIO
from quorker_sim.mutants.jobs import DIFFERENT, MODEL
from quorker_sim.mutants.mutant import always, around, bug, instead, keeping
from quorker_sim.oracles.bounds import MEMORY, WORK
from quorker_sim.oracles.expiry import EXPIRES
from quorker_sim.oracles.work import BOUNDED
from quorker_sim.world.kernel import MS


def ordinary(seed: int) -> Case:
    return expand(seed, SHORT)


def ordinary_jobs(seed: int) -> Case:
    return expand(seed, JOBS)


def small_store(seed: int) -> Case:
    return with_small_store(expand(seed, JOBS), 8_000)


def small_pieces(seed: int) -> Case:
    """Return a case without the reference model, which would report other grants first."""
    case = small_store(seed)
    return replace(case, jobs=case.jobs and replace(case.jobs, piece=1))


def spoiled_snapshot(seed: int) -> Case:
    case = expand(seed, FILES_TRIO)
    spoil = Fault(case.chaos_ns - MS, FaultKind.SPOIL_SNAPSHOT, MS, amount=seed)
    return replace(case, plan=(spoil,), dead_in_calm=0, machine=MachineKnobs(snapshot_every=4))


def _announce_by_heartbeat(raft: Any, peer: int) -> None:
    if raft.leader == raft.node_id and peer in raft.progress:
        raft.send(Heartbeat(raft.node_id, peer, raft.term, raft.commit_index, 0, raft.progress[peer].session))


def _split_one_late(split: Any, rows: Any, at: int, grows_at_end: bool) -> None:
    split(rows, at, grows_at_end)
    rows._starts[at + 1] += 1


def _due_by_entries(is_due: Any, plan: Any) -> bool:
    replica = plan._replica
    is_long = replica.raft.applied_index - plan.index >= replica.config.snapshot_after_entries
    return bool((is_long or replica.raft.wants_snapshot) and is_due(plan))


def _only_newest_snapshot(choose: Any, fs: Any, cluster_id: bytes, log: Any) -> Any:
    shape = log.shape.copy()
    shape.snapshots = shape.snapshots[-1:]
    return choose(fs, cluster_id, replace(log, shape=shape))


SETTINGS: Final = (
    bug("commit-is-announced-beyond-the-match", "A lazy leader announces entries that the follower may lack.",
        instead(Raft, "announce_commit", _announce_by_heartbeat),
        oracles=("undamaged disks lose nothing", "state-machine safety"), budget=30, case=ordinary),
    bug("acknowledged-bytes-stay-in-flight", "An acknowledgement frees its append, but not the bytes.",
        keeping(InflightWindow, "free_to", "bytes"),
        oracles=("invariant", "liveness", "event budget"), budget=70, case=ordinary),
    bug("applying-stays-paused", "A member that reached its limit of unapplied bytes never applies again.",
        keeping(Raft, "applied", "applying_paused"),
        oracles=("invariant", "liveness", "event budget"), case=ordinary),
    bug("store-ignores-its-bytes", "A store has room as long as it has few jobs.",
        instead(capacity, "has_capacity", lambda tables, jobs: len(tables.jobs) + jobs <= tables.limits.max_jobs),
        oracles=(MEMORY,), budget=10, case=small_store),
    bug("dispatch-has-no-bound", "One entry grants as many jobs as there are free slots.",
        instead(Limits, "dispatch_max", 10**9), oracles=(BOUNDED,), budget=20, case=small_pieces, known="quorker 0.3.0"),
    bug("snapshots-are-not-spaced", "A large store saves snapshots as often as a small one.",
        instead(Replica, "space_snapshots", always(None)), oracles=(WORK,), case=ordinary_jobs),
    bug("failed-snapshot-never-ends", "After a failed snapshot, a member believes that it is still saving.",
        keeping(Replica, "snapshot_failed", "saving"), oracles=(WORK,), budget=30, case=ordinary_jobs),
    bug("log-bytes-cause-no-snapshot", "Only the number of entries makes a snapshot due.",
        around(SnapshotPlan, "is_due", _due_by_entries), oracles=(WORK,), budget=30, case=ordinary_jobs),
    bug("log-waits-for-a-snapshot", "The log in memory is not trimmed between two snapshots.",
        instead(Raft, "trim", always(None)), oracles=(MEMORY,), budget=80, case=ordinary_jobs),
    bug("split-hides-an-item", "After a chunk is split, the first item of the new chunk cannot be found.",
        around(Numbered, "_split", _split_one_late),
        oracles=("exception", "entries make sense", "store invariant", *DIFFERENT, *MODEL), case=ordinary_jobs),
    bug("start-deadlines-are-late", "A job may start one millisecond after its deadline.",
        around(StartDeadlines, "put", lambda put, deadlines, job_id, at: put(deadlines, job_id, at and at + 1)),
        oracles=MODEL, case=ordinary_jobs),
    bug("collections-wake-no-leader", "Expired collections go only when another record expires.",
        instead(Collections, "next_expiry", always(None)), oracles=(EXPIRES,), case=ordinary_jobs),
    bug("older-snapshot-is-not-tried", "A member whose newest snapshot is damaged discards all its data.",
        around(storage_open, "_choose_snapshot", _only_newest_snapshot),
        oracles=("redundant copies are used",), case=spoiled_snapshot),
)  # fmt: skip
