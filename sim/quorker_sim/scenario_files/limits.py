"""Defines limits of a case that no type expresses, each with its own message.

Only cases that users supply are checked. A test shows that generated cases also obey the limits.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final, SupportsIndex

from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.errors import InvalidInput
from quorker_core.jobs.steps.commands import WriteStep
from quorker_core.member.snapshot_plan import MARKS_KEPT
from quorker_sim.cases.case import (
    DURATION_MAX_NS,
    FASTEST_PPM,
    NODES_MAX,
    OF_MEMBERSHIP,
    Case,
    CustomStep,
    Fault,
    FaultKind,
    JobsKnobs,
    Move,
    Op,
    OpKind,
    Trap,
)
from quorker_sim.cluster.cases.deployments.faults import why_impossible
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS
from quorker_sim.cases.fault_rules import obstacle, why_idle
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cluster.cases.numbered_ops import OF_DEPLOYMENTS, OF_SCRIPTED_FETCH, USUAL
from quorker_sim.cluster.cases.store_moves import COMMANDS, FEATURES, OTHER_MOVES
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.cases.units import FRACTION, duration_text
from quorker_sim.cluster.files import stack_limits
from quorker_sim.scenario_files.case_codec import slots_of
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.world.units import MS

ELECTIONS_IN_RECOVERY: Final = 5  # votes can split, and members have to catch up
# A generated case may enqueue a duplicate job up to this long after the chaos phase.
AFTER_CHAOS_NS: Final = 50 * MS
COUNTER_CHARS_MAX: Final = 40
OF_BARE_MEMBERS: Final = frozenset({OpKind.PROPOSE, OpKind.READ, OpKind.RECONFIGURE})
OF_CLUSTERS: Final = ("plan", "traps", "ops", "clocks", "jobs", "real", "simulation", "spares", "steady")
CALLS_OF_DEPLOYMENTS: Final = (
    "enqueue",
    "offer",
    "fetch",
    "lock",
    "increment",
    "read-local",
    "read-linear",
    "set-rule",
)
ONLY_OF_HOSTS: Final = "{}: only a simulation of Hosts has this setting; leave it out"


def checked_seed(seed: SupportsIndex, where: str) -> int:
    """Return the seed if it is in range. Otherwise raise `InvalidInput` with a message that starts
    with `where`."""
    low, high = next(slot.range for slot in slots_of(CaseKeys) if slot.key == "seed") or (0, 0)
    number = seed.__index__() if hasattr(seed, "__index__") and not isinstance(seed, bool) else low - 1
    if not low <= number <= high:
        raise InvalidInput(f"{where} {seed!r}: must be a whole number from {low} to {high}")
    return number


def check_keys(keys: CaseKeys, where: str) -> None:
    """Raises `InvalidInput`, naming the first key that breaks a limit."""
    for problem in _problems(keys):
        raise InvalidInput(f"{where}.{problem}")


def check_case(case: Case, where: str) -> None:
    """Raise `InvalidInput` if no file could have this case."""
    check_keys(CaseKeys.of(case), where)


def check_fault(fault: Fault, case: Case, where: str) -> None:
    """Raise `InvalidInput` if the fault cannot strike in this case."""
    keys = CaseKeys.of(case)
    for problem in _of_fault(fault, keys):
        raise InvalidInput(f"{where}: {problem}")
    if keys.real:
        for problem in stack_limits.problems(replace(keys, plan=(fault,))):
            raise InvalidInput(f"{where}: {problem.removeprefix('plan[0].')}")


def is_meaningful(case: Case) -> bool:
    """Return whether the case is valid, so that `check_case` would accept it."""
    return next(_problems(CaseKeys.of(case)), None) is None


def _problems(keys: CaseKeys) -> Iterator[str]:
    yield from _out_of_range(keys)
    yield from _of_size(keys)
    for section in ("raft", "network", "disk", "machine", "jobs", "sizes", "store"):
        if (knobs := getattr(keys, section)) is not None:
            yield from (f"{section}.{each}" for each in _out_of_range(knobs))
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
    checks: dict[str, Callable[[Any], Iterator[str]]] = {
        "clocks": _out_of_range,
        "plan": lambda fault: _of_fault(fault, keys),
        "traps": _of_trap,
        "ops": lambda op: _of_op(op, keys),
        "custom": lambda step: _of_custom_step(step, keys),
        "moves": _of_move,
    }
    for name, check in checks.items():
        for number, item in enumerate(getattr(keys, name)):
            yield from (f"{name}[{number}].{each}" for each in check(item))


def _out_of_range(record: Any) -> Iterator[str]:
    """Yield a message for each number of the record that is outside its range."""
    for slot in slots_of(record.__class__):
        if slot.range is None:
            continue
        value = getattr(record, slot.attribute)
        (low, high) = slot.range
        if not low <= value <= high:
            write = slot.unit.write
            yield f"{slot.key}: {write(value)} must be from {write(low)} to {write(high)}"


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
    if keys.clocks and len(keys.clocks) < len(keys.case.nodes):
        yield f"clocks: {len(keys.clocks)} clocks for {len(keys.case.nodes)} nodes; give each one, or none"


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
    may_not_raise = keys.case.changes_versions or keys.dead_in_calm
    if jobs is not None and jobs.durable_jobs and (jobs.supports < WriteStep.LEVEL or may_not_raise):
        yield f"jobs.durable_jobs: all members must always support level {WriteStep.LEVEL}, and none may stay dead"
    if keys.network.outlive_ppm and not keys.simulation:
        yield ONLY_OF_HOSTS.format("network.outlive")
    if keys.monotonic_restarts and not keys.simulation:
        yield ONLY_OF_HOSTS.format("monotonic_restarts")
    if not keys.real:
        for name in ("fast_periods", "keep_going", "rejoin_if_empty", "disk_trial"):
            if getattr(keys, name):
                yield f"{name}: only the real stack has this setting; leave it out, or set real = true"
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


def _of_fault(fault: Fault, keys: CaseKeys) -> Iterator[str]:
    low = rule_of(fault.kind).bounds[0]
    unit = rule_of(fault.kind).unit
    if fault.at_ns < 0 or fault.for_ns < 0:
        yield "at: it and `for` must not be negative"
    if fault.node not in keys.case.nodes:
        yield f"node: {fault.node} must be one of the nodes 1 to {len(keys.case.nodes)}"
    if fault.kind is FaultKind.DISK_SLOW and fault.amount < 1:
        yield f"amount: {fault.amount} must be how many times slower, at least 1"
    is_drift = unit is FRACTION and fault.kind is not FaultKind.WALL_SLEW and not keys.deployment
    if is_drift and abs(fault.amount) > FASTEST_PPM:
        yield f"amount: must be within {FASTEST_PPM / 1e6} of 0, and is {fault.amount / 1e6}"
    if fault.amount < 0 <= low:
        yield f"amount: {fault.amount} must not be negative"
    if fault.waits and fault.for_ns > DURATION_MAX_NS:
        asked, most = map(duration_text, (fault.for_ns, DURATION_MAX_NS))
        yield f"for: {asked} is too long for a fault at a step; give at most {most}"
    yield from _out_of_range(fault)
    yield from _too_late(fault, keys.chaos_ns, keys, "strike")
    if fault.group and not keys.deployment:
        yield "group: only a file with [cluster] has groups; name a node"
    if fault.app and not keys.deployment:
        yield "app: only a file with [cluster] has versions of an App; leave it out"
    yield from (why_impossible if keys.deployment else why_idle)(fault, keys.case)


def _of_trap(trap: Trap) -> Iterator[str]:
    if trap.nth < 1:
        yield f"nth: {trap.nth} must be at least 1"
    if trap.for_ns < 0:
        yield "for: must not be negative"


def _too_late(item: Fault | Op | CustomStep, latest_ns: int, keys: CaseKeys, verb: str) -> Iterator[str]:
    if item.at_ns > latest_ns:
        chaos = duration_text(keys.chaos_ns)
        at = duration_text(item.at_ns)
        yield f"at: {at} is after the chaos of {chaos}; {verb} earlier, or make `chaos` longer"


def _of_op(op: Op, keys: CaseKeys) -> Iterator[str]:
    if op.at_ns < 0:
        yield f"at: {duration_text(op.at_ns)} must not be negative"
    yield from _too_late(op, keys.chaos_ns + AFTER_CHAOS_NS, keys, "ask")
    yield from _op_problems(op, keys)
    yield from _out_of_range(op)
    if len(op.counter) > COUNTER_CHARS_MAX or not op.counter.isprintable():
        yield f"counter: {op.counter!r:.80} must have at most {COUNTER_CHARS_MAX} characters, all printable"
    if op.kind is OpKind.FETCH and keys.jobs and not keys.jobs.reliable:
        for name in OF_SCRIPTED_FETCH:
            if getattr(op, name) != getattr(USUAL, name):
                yield f"{name.removesuffix('_ms')}: this fetch acts at random; add reliable = true to [jobs]"
    if not keys.deployment:
        for (kind, name), key_there in OF_DEPLOYMENTS.items():
            if op.kind is kind and getattr(op, name) != getattr(USUAL, name):
                yield (
                    f"{name.removesuffix('_ms')}: {kind} has this option only in a file with [cluster], "
                    f"where its key is `{key_there}`; leave it out"
                )
    if op.kind is OpKind.SWAP and op.replaces not in keys.case.nodes:
        yield f"replaces: {op.replaces} must be from 1 to {len(keys.case.nodes)}"


def _of_custom_step(step: CustomStep, keys: CaseKeys) -> Iterator[str]:
    if not keys.simulation:
        yield f'name: {step.name} belongs to a simulation; add simulation = "FILE.py"'
    if step.at_ns < 0:
        yield f"at: {duration_text(step.at_ns)} must not be negative"
    yield from _too_late(step, keys.chaos_ns, keys, "begin")
    yield from _out_of_range(step)
    if keys.jobs is not None and step.client > keys.jobs.clients:
        yield f"client: {step.client} must be one of the clients 1 to {keys.jobs.clients}"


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
    names = keys.case.process_names
    if keys.deployment is None:
        yield from ["round_trips: only a file with [cluster] has them"] if keys.round_trips else ()
        return
    has_all = keys.real and keys.timing and jobs and jobs.reliable and jobs.visitors == 1
    if not has_all or keys.simulation or keys.application or keys.restores or keys.disk_trial or keys.clocks:
        yield "deployment: this is no saved run of a file with [cluster]; write that table instead"
    if not 1 <= keys.deployment.leader <= keys.voters:
        yield f"deployment.leader: {keys.deployment.leader} must be from 1 to {keys.voters}"
    for name in {*keys.deployment.without} - {*SAFEGUARDS}:
        yield f"deployment.without: {name!r} must be one of: {', '.join(SAFEGUARDS)}"
    for kind in {op.kind for op in keys.ops} - {*CALLS_OF_DEPLOYMENTS, *OF_MEMBERSHIP}:
        yield f"ops: a deployment has no {kind}; leave it out"
    if any(each.one not in names or each.other not in names for each in keys.round_trips):
        yield f"round_trips: each must be between two of: {', '.join(names)}"


def _of_move(move: Move) -> Iterator[str]:
    if move.name not in COMMANDS and move.name not in OTHER_MOVES:
        yield f"name: {move.name!r} must be a command, such as EnqueueJobs, or one of: {', '.join(OTHER_MOVES)}"
    yield from _out_of_range(move)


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
