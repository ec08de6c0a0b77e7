"""Fills in the timeouts of a timing profile, and the budget of events, that a file leaves out."""

from collections.abc import Container, Iterator
from dataclasses import replace
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.timing import HEARTBEATS_PER_ELECTION, SHUTDOWN_SECONDS, TIMINGS, stuck_ms
from quorker_sim.cases.case import EVENTS_LIMIT
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cases.fields import HOUR_NS
from quorker_sim.cases.units import Table, duration_text
from quorker_sim.cluster.cases.long_work import waiting_ns
from quorker_sim.cluster.cases.operations import Op, OpKind, ProposeOp, PullOp, RecurOp, SendOp
from quorker_sim.cluster.cases.stack_times import blocking_sync_ns
from quorker_sim.cluster.cases.subjects import JobsOnStack, Members
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.limits import ELECTIONS_IN_RECOVERY
from quorker_sim.scenario_files.case_codec import slots_of
from quorker_sim.world.units import MS, SECOND

K = FaultKind
BARE: Final = {"at", "kind", "node"}
OF_STACK: Final = ("ttl", "timing")
OF_STAND_INS: Final = ("ttl", "election", "heartbeat", "retransmit", "stuck")
# The event budget of a scenario has these shares for each member and client.
EVENTS_PER_SECOND: Final = 1_000
EVENTS_PER_HEARTBEAT: Final = 10
EVENTS_PER_REQUEST: Final = 100


def with_timing(keys: CaseKeys, written: Table, where: str) -> CaseKeys:
    """Return the case with the profile's value for each timeout that is not in `written`, the table
    from which the case was read. Raises `InvalidInput`."""
    profile = keys.timing
    timing = next((each for name, each in TIMINGS.items() if name == profile), None)
    if timing is None:
        raise InvalidInput(f"{where}.timing: {profile!r} is not allowed; one of: {', '.join(TIMINGS)}")

    def unwritten(section: str, **values: int) -> Table:
        return {f"{key}_ms": ms for key, ms in values.items() if key not in written.get(section, {})}

    if keys.jobs is not None:
        keys = keys.with_jobs(**unwritten("jobs", ttl=timing.session_ttl_ms))
    if keys.jobs is not None and keys.real and "timing" not in written.get("jobs", {}):
        keys = keys.with_jobs(timing=profile)
    if not keys.real:
        raft = replace(keys.raft, **unwritten("raft", election=timing.election_ms))
        heartbeat_ms = max(1, raft.election_ms // HEARTBEATS_PER_ELECTION)
        keys = replace(keys, raft=replace(raft, **unwritten("raft", heartbeat=heartbeat_ms)))
    if keys.jobs is not None and not keys.real:
        keys = keys.with_jobs(
            **unwritten("jobs", retransmit=timing.retransmit_ms, stuck=stuck_ms(keys.jobs.ttl_ms))
        )
    # An operation without options means `amount = 1`, whose patience suits only fast timeouts.
    written_ops: list[Table] = written.get("ops", [])
    ops = zip(keys.ops, written_ops, strict=True)
    keys = replace(keys, ops=tuple(op.with_defaults() if {*names} == BARE else op for op, names in ops))
    # A new leader renews all sessions, so that of a dead client may last twice its time to live.
    needed_ms = ELECTIONS_IN_RECOVERY * keys.raft.election_ms + (2 * keys.jobs.ttl_ms if keys.jobs else 0)
    return keys if "calm" in written else replace(keys, calm_ns=min(HOUR_NS, keys.calm_ns + needed_ms * MS))


def keep_timeouts(keys: CaseKeys, table: Table) -> None:
    """Add to the table of a case the default values that `with_timing` would replace."""
    table["calm"] = duration_text(keys.calm_ns)
    sections = ("raft", "jobs") if keys.jobs else ("raft",)
    for section in sections:
        knobs = getattr(keys, section)
        for slot in slots_of(knobs.__class__):
            value = getattr(knobs, slot.attribute)
            if slot.key in (OF_STACK if keys.real else OF_STAND_INS):
                table.setdefault(section, {})[slot.key] = value if slot.words else slot.unit.write(value)


def fitting_budget(keys: CaseKeys) -> int:
    """Return an `events_max` that suits the length and the operations of a scenario."""
    if keys.simulation:  # Its budget is renewed as time passes.
        return keys.events_max
    length_ns = keys.chaos_ns + (0 if keys.store else waiting_ns(keys.case.of(Members)))
    requests = sum(_requests_of(op, keys.chaos_ns) for op in keys.ops)
    each = (
        EVENTS_PER_SECOND * length_ns // SECOND
        + EVENTS_PER_HEARTBEAT * length_ns // (keys.raft.heartbeat_ms * MS)
        + EVENTS_PER_REQUEST * requests
    )
    processes = len(keys.case.nodes) + keys.case.subject.clients
    return min(max(keys.events_max, each * processes), EVENTS_LIMIT)


def _requests_of(op: Op, chaos_ns: int) -> int:
    if isinstance(op, RecurOp):
        return chaos_ns // (op.interval_ms * MS)
    return op.count if isinstance(op, ProposeOp | SendOp | PullOp) else 1


def doubts_of_timing(keys: CaseKeys, written: Container[str]) -> Iterator[str]:
    """Yield where the stack engine with `timing` will not answer as a real cluster does. `written`
    has the keys of the scenario."""
    if not (keys.real and keys.timing and keys.jobs) or keys.simulation or keys.deployment:
        return
    kinds = {fault.kind for fault in keys.plan}
    jobs = keys.jobs
    sync_ns = blocking_sync_ns(keys.case.of(JobsOnStack))
    if "disk.median" in written and 0 < keys.disk.median_ns < sync_ns:
        yield (
            "real: the stack engine syncs its log in no time if `disk.median` is below "
            f"{duration_text(sync_ns)}; to measure such a fast disk, leave `real` out"
        )
    stops = (jobs.colocated and kinds & {K.STOP, K.UPGRADE, K.DOWNGRADE}) or any(
        op.kind is OpKind.CLOSE for op in keys.ops
    )
    if stops and jobs.work_ms > jobs.grace_ms and "jobs.grace" not in written:
        yield (
            f"jobs.grace: a worker that stops gives its jobs only {jobs.grace_ms}ms to finish; "
            f'for the default shutdown timeout of real workers, set grace = "{SHUTDOWN_SECONDS:g}s"'
        )
    due_ns = max((op.at_ns + op.delay_ms * MS for op in keys.delayed), default=0)
    if due_ns > keys.chaos_ns:
        yield (
            f"chaos: a delayed job starts early, because the simulator sets the clocks ahead at "
            f"{duration_text(keys.chaos_ns)}; make `chaos` longer than {duration_text(due_ns)}"
        )
