"""Defines the limits of the keys of quorker's cluster, each with its own message."""

from collections.abc import Iterator
from typing import Final

from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.jobs.steps.commands import WriteStep
from quorker_core.member.snapshot_plan import MARKS_KEPT
from quorker_sim.cases.case import NODES_MAX, Case
from quorker_sim.cases.faults import Fault
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.cases.units import duration_text
from quorker_sim.cluster.cases.deployments.faults import why_impossible
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import (
    IN_DEPLOYMENTS,
    OF_MEMBERSHIP,
    CounterOp,
    DeploymentOp,
    IncrementOp,
    Move,
    Op,
    OpKind,
    SwapOp,
)
from quorker_sim.cluster.cases.store_moves import COMMANDS, FEATURES, OTHER_MOVES
from quorker_sim.cluster.cases.subjects import BareRaft, Deployment
from quorker_sim.cluster.cases.variants import changes_versions, obstacle
from quorker_sim.cluster.files import stack_limits
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.codec import OF_DEPLOYMENTS, changed_options
from quorker_sim.scenario_files.limits import (
    ONLY_OF_HOSTS,
    numbers_of_fault,
    of_clocks,
    of_custom_step,
    of_each,
    of_fault,
    of_trap,
    out_of_range,
    refuse,
    too_late,
)
from quorker_sim.world.units import MS

ELECTIONS_IN_RECOVERY: Final = 5  # votes can split, and members have to catch up
# A generated case may enqueue a duplicate job up to this long after the chaos phase.
AFTER_CHAOS_NS: Final = 50 * MS
COUNTER_CHARS_MAX: Final = 40
OF_BARE_MEMBERS: Final = frozenset({OpKind.PROPOSE, OpKind.READ, OpKind.RECONFIGURE})
OF_CLUSTERS: Final = ("plan", "traps", "ops", "clocks", "jobs", "real", "simulation", "spares", "steady")


def check_keys(keys: CaseKeys, where: str) -> None:
    """Raises `InvalidInput`, naming the first key that breaks a limit."""
    refuse(problems_of_keys(keys), where)


def problems_of_keys(keys: CaseKeys) -> Iterator[str]:
    yield from out_of_range(keys)
    yield from _of_size(keys)
    for section in ("raft", "network", "disk", "machine", "jobs", "sizes", "store"):
        if (knobs := getattr(keys, section)) is not None:
            yield from (f"{section}.{each}" for each in out_of_range(knobs))
    yield from _of_knobs(keys)
    yield from _of_small_limits(keys)
    yield from _of_store(keys)
    yield from _of_deployment(keys)
    if keys.simulation:
        yield from _of_simulation(keys)
    if keys.real:
        yield from stack_limits.problems(keys)
    elif keys.restores:
        yield "restores: only real members have backups; add real = true"
    elif keys.application:
        yield "application: an App needs real members; add real = true"
    elif keys.jobs is not None:
        for name in stack_limits.OF_REAL_PROCESSES:
            if getattr(keys.jobs, name) != getattr(JobsKnobs(), name):
                yield f"jobs.{name.partition('_')[0]}: only real processes have this setting; add real = true"
    yield from of_each("clocks", keys.clocks, out_of_range)
    yield from of_each("plan", keys.plan, lambda fault: problems_of_fault(fault, keys))
    yield from of_each("traps", keys.traps, of_trap)
    yield from of_each("ops", keys.ops, lambda op: _of_op(op, keys))
    yield from of_each("custom", keys.custom, lambda step: _of_custom_step(step, keys))
    yield from of_each("moves", keys.moves, _of_move)


def problems_of_fault(fault: Fault, keys: CaseKeys) -> Iterator[str]:
    if keys.deployment:
        yield from numbers_of_fault(fault, keys.case)
        yield from why_impossible(fault, keys.case.of(Deployment))
    else:
        yield from of_fault(fault, keys.case)


def _of_custom_step(step: CustomStep, keys: CaseKeys) -> Iterator[str]:
    if not keys.simulation:
        yield f'name: {step.name} belongs to a simulation; add simulation = "FILE.py"'
    yield from of_custom_step(step, keys.case)


def _of_size(keys: CaseKeys) -> Iterator[str]:
    if not 1 <= keys.voters <= NODES_MAX:
        yield f"voters: {keys.voters} must be from 1 to {NODES_MAX}"
    if not 0 <= keys.spares <= NODES_MAX - keys.voters:
        yield f"spares: {keys.spares} must be from 0 to {NODES_MAX - keys.voters}"
    if not 0 <= keys.dead_in_calm <= (keys.voters - 1) // 2:
        yield f"dead_in_calm: {keys.dead_in_calm} must leave a majority of {keys.voters}"
    if keys.steady and keys.real:
        yield "steady: needs the simulated drivers; leave real out"
    elif keys.steady and (problem := obstacle(Case(BareRaft.like(keys), plan=keys.plan))):
        yield f"steady: {problem}"
    yield from of_clocks(keys.case)


def _of_knobs(keys: CaseKeys) -> Iterator[str]:
    """Yield a message for each pair of knobs whose values contradict each other."""
    raft = keys.raft
    disk = keys.disk
    jobs = keys.jobs
    if keys.calm_ns < (needed_ns := ELECTIONS_IN_RECOVERY * raft.election_ms * MS):
        recovery, election, needed = map(duration_text, (keys.calm_ns, raft.election_ms * MS, needed_ns))
        yield f"calm: {recovery} is too short to elect a leader; raft.election = {election} needs {needed}"
    if raft.heartbeat_ms >= raft.election_ms:
        yield f"raft.heartbeat: {raft.heartbeat_ms}ms must be below raft.election, {raft.election_ms}ms"
    may_not_raise = changes_versions(keys.case) or keys.dead_in_calm
    if jobs is not None and jobs.durable_jobs and (jobs.supports < WriteStep.LEVEL or may_not_raise):
        yield f"jobs.durable_jobs: all members must always support level {WriteStep.LEVEL}, and none may stay dead"
    if keys.network.outlive_ppm and not keys.simulation:
        yield ONLY_OF_HOSTS.format("network.outlive")
    if keys.monotonic_restarts and not keys.simulation:
        yield ONLY_OF_HOSTS.format("monotonic_restarts")
    if not keys.real:
        for name in ("fast_periods", "keep_going", "rejoin_if_empty", "disk_trial"):
            if getattr(keys, name):
                yield f"{name}: only the stack engine has this setting; leave it out, or set real = true"
    if disk.segment_bytes % SECTOR_BYTES:
        yield f"disk.segment_bytes: {disk.segment_bytes} must be a multiple of {SECTOR_BYTES}"
    if jobs is not None and not 0 <= jobs.colocated <= (most := min(jobs.clients, keys.voters)):
        yield f"jobs.colocated: {jobs.colocated} must be from 0 to {most}, as there are clients and voters"


def _of_small_limits(keys: CaseKeys) -> Iterator[str]:
    raft = keys.raft
    jobs = keys.jobs
    if raft.max_inflight_bytes < raft.max_append_bytes:
        yield f"raft.max_inflight_bytes: {raft.max_inflight_bytes} must be at least raft.max_append_bytes, {raft.max_append_bytes}"
    for name, lowest in (("bucket_rows", 2), ("log_marks", MARKS_KEPT)):
        if 0 < (value := getattr(keys.sizes, name)) < lowest:
            yield f"sizes.{name}: {value} must be at least {lowest}, or 0 for the real value"
    if jobs is not None and jobs.max_bytes and jobs.durable_jobs:
        yield "jobs.max_bytes: the checks of jobs.durable_jobs do not allow evictions; leave one of the two out"


def _of_op(op: Op, keys: CaseKeys) -> Iterator[str]:
    if op.at_ns < 0:
        yield f"at: {duration_text(op.at_ns)} must not be negative"
    yield from too_late(op, keys.chaos_ns + AFTER_CHAOS_NS, keys.case, "ask")
    yield from _op_problems(op, keys)
    yield from out_of_range(op)
    counter = op.counter if isinstance(op, CounterOp | IncrementOp) else ""
    if len(counter) > COUNTER_CHARS_MAX or not counter.isprintable():
        yield f"counter: {counter!r:.80} must have at most {COUNTER_CHARS_MAX} characters, all printable"
    for slot in changed_options(op):
        if op.kind is OpKind.FETCH and slot.key != "draw" and keys.jobs and not keys.jobs.reliable:
            yield f"{slot.key}: this fetch acts at random; add reliable = true to [jobs]"
        if (key_there := OF_DEPLOYMENTS.get((op.kind, slot.attribute))) and not keys.deployment:
            yield (
                f"{slot.key}: {op.kind} has this option only in a file with [cluster], "
                f"where its key is `{key_there}`; leave it out"
            )
    if isinstance(op, SwapOp) and op.replaces not in keys.case.nodes:
        yield f"replaces: {op.replaces} must be from 1 to {len(keys.case.nodes)}"


def _of_store(keys: CaseKeys) -> Iterator[str]:
    if keys.store is None and keys.moves:
        yield "moves: they need a job store that runs alone; add [store]"
    if keys.store and keys.store.model and keys.store.small_caps:
        yield "store.small_caps: the reference model does not know the caps; leave one of the two out"
    if keys.store and keys.store.focus not in ("", *FEATURES):
        yield f"store.focus: {keys.store.focus!r} must be one of: {', '.join(FEATURES)}"
    if keys.store:
        for name in OF_CLUSTERS:
            if getattr(keys, name):
                yield f"{name}: a run with [store] has no cluster; leave one of the two out"


def _of_deployment(keys: CaseKeys) -> Iterator[str]:
    jobs = keys.jobs
    if keys.deployment is None:
        yield from ["round_trips: only a file with [cluster] has them"] if keys.round_trips else ()
        return
    names = keys.case.of(Deployment).subject.process_names
    has_all = keys.real and keys.timing and jobs and jobs.reliable and jobs.visitors == 1
    if not has_all or keys.simulation or keys.application or keys.restores or keys.disk_trial or keys.clocks:
        yield "deployment: this is no saved run of a file with [cluster]; write that table instead"
    if not 1 <= keys.deployment.leader <= keys.voters:
        yield f"deployment.leader: {keys.deployment.leader} must be from 1 to {keys.voters}"
    for name in {*keys.deployment.without} - {*SAFEGUARDS}:
        yield f"deployment.without: {name!r} must be one of: {', '.join(SAFEGUARDS)}"
    for kind in {op.kind for op in keys.ops if not issubclass(IN_DEPLOYMENTS[op.kind], DeploymentOp)}:
        yield f"ops: a deployment has no {kind}; leave it out"
    if any(each.one not in names or each.other not in names for each in keys.round_trips):
        yield f"round_trips: each must be between two of: {', '.join(names)}"


def _of_move(move: Move) -> Iterator[str]:
    if move.name not in COMMANDS and move.name not in OTHER_MOVES:
        yield f"name: {move.name!r} must be a command, such as EnqueueJobs, or one of: {', '.join(OTHER_MOVES)}"
    yield from out_of_range(move)


def _of_simulation(keys: CaseKeys) -> Iterator[str]:
    if keys.jobs is None:
        yield "simulation: it needs clients; add [jobs]"
    for name in ("steady", "dead_in_calm", "restores", "application", "keep_going", "disk_trial"):
        if getattr(keys, name):
            yield f"{name}: a simulation of your own does not have this setting; leave it out"


def _op_problems(op: Op, keys: CaseKeys) -> Iterator[str]:
    """Yield the reasons why no member or client of the case can perform this operation."""
    if op.kind in OF_MEMBERSHIP:
        if op.node not in keys.case.nodes:
            yield f"node: {op.node} must be one of the nodes 1 to {len(keys.case.nodes)}"
    elif keys.simulation:
        yield f"kind: {op.kind} is no request of your simulation; use [[custom]]"
    elif op.kind is OpKind.USE and not keys.application:
        yield "kind: use needs an App; add real = true and application = true"
    elif keys.jobs is None:
        if op.kind not in OF_BARE_MEMBERS:
            yield f"kind: {op.kind} is for clients of a job store; add [jobs]"
        elif not 0 <= op.node <= len(keys.case.nodes):
            yield f"node: {op.node} must be one of the nodes 1 to {len(keys.case.nodes)}, or 0 for the leader"
    elif op.kind in OF_BARE_MEMBERS:
        yield f"kind: {op.kind} is for bare members; leave [jobs] out"
    elif not 1 <= op.node <= keys.jobs.clients:
        yield f"node: {op.node} must be one of the clients 1 to {keys.jobs.clients}"
