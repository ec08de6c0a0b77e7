"""Gives a scenario the timeouts of one of the timing profiles of real members."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.timing import HEARTBEATS_PER_ELECTION, TIMINGS, stuck_ms
from quorker_sim.cases.case import HOUR_NS, Case, Op, with_jobs
from quorker_sim.cases.data import Table, slots_of
from quorker_sim.cases.limits import ELECTIONS_IN_RECOVERY
from quorker_sim.cases.units import duration_text
from quorker_sim.world.units import MS

BARE: Final = {"at", "kind", "node"}
OF_REAL_STACK: Final = ("ttl", "timing")
OF_TWINS: Final = ("ttl", "election", "heartbeat", "retransmit", "stuck")


def with_timing(case: Case, written: Table, where: str) -> Case:
    """Return the case with the profile's value for each timeout that is not in `written`, the table
    from which the case was read. Raises `InvalidInput`."""
    profile = case.timing
    timing = next((each for name, each in TIMINGS.items() if name == profile), None)
    if timing is None:
        raise InvalidInput(f"{where}.timing: {profile!r} is not allowed; one of: {', '.join(TIMINGS)}")

    def unwritten(section: str, **values: int) -> Table:
        return {f"{key}_ms": ms for key, ms in values.items() if key not in written.get(section, {})}

    if case.jobs is not None:
        case = with_jobs(case, **unwritten("jobs", ttl=timing.session_ttl_ms))
    if case.jobs is not None and case.real and "timing" not in written.get("jobs", {}):
        case = with_jobs(case, timing=profile)
    if not case.real:
        raft = replace(case.raft, **unwritten("raft", election=timing.election_ms))
        heartbeat_ms = max(1, raft.election_ms // HEARTBEATS_PER_ELECTION)
        case = replace(case, raft=replace(raft, **unwritten("raft", heartbeat=heartbeat_ms)))
    if case.jobs is not None and not case.real:
        case = with_jobs(
            case, **unwritten("jobs", retransmit=timing.retransmit_ms, stuck=stuck_ms(case.jobs.ttl_ms))
        )
    # An operation without options means `amount = 1`, whose patience suits only fast timeouts.
    ops = zip(case.ops, written.get("ops", ()), strict=True)
    case = replace(
        case, ops=tuple(Op(op.at_ns, op.kind, op.node) if {*keys} == BARE else op for op, keys in ops)
    )
    # A new leader renews all sessions, so that of a dead client may last twice its time to live.
    needed_ms = ELECTIONS_IN_RECOVERY * case.raft.election_ms + (2 * case.jobs.ttl_ms if case.jobs else 0)
    return case if "calm" in written else replace(case, calm_ns=min(HOUR_NS, case.calm_ns + needed_ms * MS))


def keep_timeouts(case: Case, table: Table) -> None:
    """Add to the table of a case the default values that `with_timing` would replace."""
    table["calm"] = duration_text(case.calm_ns)
    sections = ("raft", "jobs") if case.jobs else ("raft",)
    for section in sections:
        knobs = getattr(case, section)
        for slot in slots_of(knobs.__class__):
            value = getattr(knobs, slot.attribute)
            if slot.key in (OF_REAL_STACK if case.real else OF_TWINS):
                table.setdefault(section, {})[slot.key] = value if slot.words else slot.unit.write(value)
