"""Hypothesis strategies for whole cases of quorker's own members, with or without a job store.

Each list item is independent, and each choice begins with the plainest value, so a failing case
shrinks to a few short faults and default settings. Expanding seeds is ten times as fast. Use these
strategies for tests that need a readable counterexample.
"""

from collections.abc import Sequence
from dataclasses import fields, replace
from functools import cache
from typing import Any, Final

from hypothesis import strategies as st

from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_sim.cases.case import (
    GROUPED_MAX,
    LATENCIES,
    OF_MEMBERSHIP,
    Case,
    ClockKnobs,
    DiskKnobs,
    JobsKnobs,
    MachineKnobs,
    NetworkKnobs,
    Op,
    OpKind,
    Point,
    RaftKnobs,
    SizeKnobs,
    Trap,
    by_time,
)
from quorker_sim.cases.fault_rules import VOTERS_MIN, without_idle_faults
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.numbered_ops import parts_of
from quorker_sim.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.generators.settings import SMALL
from quorker_sim.generators.strategies import (
    DURATIONS,
    FAULTS_MAX,
    SEED_MAX,
    faults,
    instants,
    kinds_of_faults,
)
from quorker_sim.scenario_files.limits import OF_BARE_MEMBERS
from quorker_sim.world.units import MS, SECOND, US

TRAPS_MAX: Final = 3
_TRAPS: Final = st.builds(Trap, st.sampled_from(tuple(Point)), st.integers(1, 60), DURATIONS)
CHANGES: Final = tuple(kind for kind in OpKind if kind in OF_MEMBERSHIP)
MEMBER_OP_KINDS: Final = (OpKind.PROPOSE, OpKind.READ)
CLIENT_OP_KINDS: Final = tuple(
    kind for kind in OpKind if kind not in {*OF_BARE_MEMBERS, *OF_MEMBERSHIP, OpKind.USE}
)

CHOICES: Final[dict[type, dict[str, Sequence[object]]]] = {
    RaftKnobs: {
        "election_ms": (60, 30, 120),
        "heartbeat_ms": (12, 6),
        "pre_vote": (True, False),
        "check_quorum": (True, False),
        "max_append_bytes": (1 << 20, 200, 0),
        "max_inflight_messages": (256, 8, 1),
        "max_uncommitted_bytes": (1 << 24, 1 << 10),
        "forwarding": (True, False),
        "lazy_commit": (False, True),
        "announce_ms": (0, 25),
        "max_inflight_bytes": (8 << 20, 200),
        "max_apply_bytes": (4 << 20, 100),
    },
    NetworkKnobs: {
        "latency": LATENCIES,
        "median_ns": (MS, 250 * US, 4 * MS),
        "loss_ppm": (0, 20_000, 150_000),
        "duplicate_ppm": (0, 100_000),
        "late_ppm": (0, 50_000, 300_000),
        "late_max_ns": (64 * MS, 512 * MS),
        "in_order": (False, True),
        "bytes_per_s": (0, 0, 0, 2_000_000, 50_000),
        "queue_bytes": (1 << 20, 8 << 10),
        "wire_bytes": (False, False, False, True),
    },
    DiskKnobs: {
        "latency": LATENCIES,
        "median_ns": (200 * US, 4 * MS),
        "grouped_max": (GROUPED_MAX, 1),
        "files": (False, False, False, True),
        "segment_bytes": (4_096, 1_024, 16_384),
        "reserve_bytes": (0, 4_096),
    },
    MachineKnobs: {
        "snapshot_every": (0, 4, 16),
        "keep_entries": (0, 3),
        "apply_ns": (0, MS),
        "chunk_bytes": (1 << 16, 100),
        "keep_bytes": (0, 1, 600),
        "snapshot_bytes": (16 << 20, 1_000),
        "spaced_snapshots": (False, True),
        "snapshot_failure_ppm": (0, 500_000),
        "batch_bytes": (1 << 20, 100),
        "pending_bytes": (16 << 20, 1_000),
    },
    SizeKnobs: {name: (0, lowest) for name, (lowest, _) in SMALL[SizeKnobs].items()},
    ClockKnobs: {"rate_ppm": (0, 20_000, -20_000, 90_000, -90_000), "wall_offset_ms": (0, 1_000, -60_000)},
    JobsKnobs: {
        "clients": (1, 2, 3, 4),
        "colocated": (0, 1, 2),
        "visitors": (0, 1),
        "ttl_ms": (1_000, 1_500),
        "retransmit_ms": (150, 30, 400),
        "stuck_ms": (400, 100, 800),
        "slots": (2, 1, 4),
        "work_ms": (60, 8, 300, 1_500),
        "piece": (500, 2, 1),
        "rounds": (2, 1, 8),
        "history_max": (50, 3),
        "invisibility_ms": (300_000, 1_500, 300),
        "pending_groups": (0, 0, 0, 1, 4),
        "max_lost_deliveries": (10, 1, 2),
        "supports": tuple(sorted(LEVELS, reverse=True)),
        "upgrades_to": (NEWEST,),
        "serves_from": (0,),
        "max_jobs": (1_000_000, 1_000_000, 5),
        "least_retention_ms": (0, 200),
        "max_locks": (100_000, 1),
        "durable_jobs": (0,),  # Durable jobs would switch the reference model off.
        "max_bytes": (0,),  # This limit would switch the reference model off.
        "compare_entries": (True,),
        "expire_all": (True,),
    },
}
"""Lists the values that Hypothesis may choose for each setting, the simplest first."""


@cache
def _knobs(cls: type) -> st.SearchStrategy[Any]:
    return st.builds(cls, **{name: st.sampled_from(values) for name, values in CHOICES[cls].items()})


def raft_cases(chaos_ms: int = 512, ops_max: int = 30) -> st.SearchStrategy[Case]:
    """Return a strategy for bare members with proposals, reads and membership changes."""
    return _cases(chaos_ms, ops_max, has_jobs=False)


def jobs_cases(chaos_ms: int = 2_048, ops_max: int = 30) -> st.SearchStrategy[Case]:
    """Return a strategy for members with a job store, and clients that use all of it."""
    return _cases(chaos_ms, ops_max, has_jobs=True)


@st.composite
def _cases(draw: st.DrawFn, chaos_ms: int, ops_max: int, *, has_jobs: bool) -> Case:
    voters, spares = draw(st.sampled_from((3, 1, 2, 5))), draw(st.sampled_from((0, 0, 1, 2)))
    nodes, clients, jobs = voters + spares, 0, None
    raft = draw(_knobs(RaftKnobs))
    raft = replace(raft, max_append_bytes=min(raft.max_append_bytes, raft.max_inflight_bytes))
    requested = member_ops(chaos_ms, nodes, spares)
    if has_jobs:
        jobs = draw(_knobs(JobsKnobs))
        clients = jobs.clients
        colocated = min(jobs.colocated, voters, clients)
        visitors = min(jobs.visitors, max(0, clients - colocated - 1))  # One client must run jobs.
        jobs = replace(jobs, colocated=colocated, visitors=visitors)
        raft = replace(raft, election_ms=3 * raft.election_ms, heartbeat_ms=3 * raft.heartbeat_ms)
        requested = client_ops(chaos_ms, clients, nodes, spares)
    wrong = draw(st.lists(_knobs(ClockKnobs), max_size=nodes + clients))
    subject = BareRaft(
        voters=voters, spares=spares, raft=raft, ops=by_time(draw(st.lists(requested, max_size=ops_max)))
    )
    case = Case(
        JobsOnCore.like(subject, jobs=jobs) if has_jobs else subject,
        seed=draw(st.integers(0, SEED_MAX)),
        chaos_ns=chaos_ms * MS,
        calm_ns=(30 if has_jobs else 10) * SECOND,
        clocks=(*wrong, *(nodes + clients - len(wrong)) * (ClockKnobs(),)),
    )
    return _troubled(draw, case)


def _troubled(draw: st.DrawFn, case: Case) -> Case:
    """Return the case with drawn faults and settings, and perhaps a steady phase if the cluster
    allows one."""
    steady = draw(st.booleans()) and case.subject.voters >= VOTERS_MIN and not case.subject.spares
    disk = draw(_knobs(DiskKnobs))
    kinds = kinds_of_faults(
        jobs=case.subject.jobs is not None, files=disk.files, spares=case.subject.spares, steady=steady
    )
    plan = draw(st.lists(faults(kinds, len(case.nodes), case.chaos_ns // MS), max_size=FAULTS_MAX))
    is_damaged = any(rule_of(fault.kind).of in ("files", "losses") for fault in plan)
    dead_max = 0 if steady or is_damaged or case.subject.spares else (case.subject.voters - 1) // 2
    case = case.changed(
        raft=replace(case.subject.raft, pre_vote=True, check_quorum=True) if steady else case.subject.raft,
        network=draw(_knobs(NetworkKnobs)),
        disk=disk,
        machine=draw(_knobs(MachineKnobs)),
        sizes=draw(_knobs(SizeKnobs)) if case.subject.jobs else SizeKnobs(),
        plan=by_time(plan),
        traps=tuple(draw(st.lists(_TRAPS, max_size=TRAPS_MAX))),
        dead_in_calm=min(dead_max, draw(st.integers(0, 2))),
        thorough=draw(st.booleans()),
        steady=steady,
    )
    return without_idle_faults(case)


@cache
def member_ops(chaos_ms: int, nodes: int, spares: int) -> st.SearchStrategy[Op]:
    """Return a strategy for operations on bare members. Membership changes need spare nodes."""
    plain = _draw_ops(MEMBER_OP_KINDS, chaos_ms, st.integers(0, nodes))
    changes = _draw_ops((*CHANGES, OpKind.RECONFIGURE), chaos_ms, st.integers(1, nodes))
    return plain | changes if spares else plain


@cache
def client_ops(chaos_ms: int, clients: int, nodes: int, spares: int) -> st.SearchStrategy[Op]:
    """Return a strategy for operations of clients, and membership changes."""
    plain = _draw_ops(CLIENT_OP_KINDS, chaos_ms, st.integers(1, clients))
    return plain | _draw_ops(CHANGES, chaos_ms, st.integers(1, nodes)) if spares else plain


def _draw_ops(
    kinds: tuple[OpKind, ...], chaos_ms: int, node: st.SearchStrategy[int]
) -> st.SearchStrategy[Op]:
    at = instants(chaos_ms)
    by_kind = {kind: st.builds(Op, at, st.just(kind), node, **details_of(kind, node)) for kind in kinds}
    return st.sampled_from(kinds).flatmap(by_kind.__getitem__)


def details_of(kind: OpKind, node: st.SearchStrategy[int]) -> dict[str, st.SearchStrategy[object]]:
    """Return a separate strategy for each field of the operation, so that each field shrinks by
    itself."""
    defaults = {each.name: each.default for each in fields(Op)}
    found: dict[str, st.SearchStrategy[object]] = {}
    for name, (_, values) in parts_of(kind).items():
        if name == "replaces":
            found[name] = node
        elif len(values) > 256:
            found[name] = st.integers(1, 4) if name == "count" else st.integers(0, (1 << 16) - 1)
        else:
            found[name] = st.sampled_from(sorted(set(values), key=lambda value: value != defaults[name]))
    return found
