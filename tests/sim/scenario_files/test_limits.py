"""Every number of a case has a range. All numbers within it run, and seeds stay within."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs, DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs, RaftKnobs
from quorker_sim.cluster.cases.numbered_ops import op_from_number
from quorker_sim.cluster.cases.operations import OpKind, ProposeOp
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore, JobsOnStack
from quorker_sim.cluster.cases.variants import turned_into
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.limits import ELECTIONS_IN_RECOVERY
from quorker_sim.cluster.files.stack_limits import OF_REAL_PROCESSES
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.case_codec import slots_of
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.simulation.simulation import simulation_at
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed

FITTING = {"voters", "spares", "dead_in_calm", "colocated"}
"""The allowed values of these settings depend on each other."""
TROUBLE = (
    Fault(250 * MS, FaultKind.CRASH, 50 * MS, Target.LEADER),
    Fault(280 * MS, FaultKind.SNAPSHOT, 0, Target.LEADER),
)
BARE = Case(
    BareRaft(ops=tuple(ProposeOp(at * MS, 0) for at in range(100, 400, 20))),
    seed=1,
    chaos_ns=400 * MS,
    plan=TROUBLE,
)
JOBS = changed(
    turned_into(BARE, JobsOnCore),
    raft=RaftKnobs(election_ms=180, heartbeat_ms=36),
    ops=tuple(op_from_number(at * MS, OpKind.ENQUEUE, 1, 77 * at) for at in range(100, 400, 20)),
    jobs=JobsKnobs(),
)


def ends() -> Iterator[tuple[str, str, int]]:
    """Return (table, attribute, value) for both ends of each range."""
    for section in ("raft", "network", "disk", "machine", "jobs"):
        for slot in slots_of(type(getattr(CaseKeys.of(JOBS), section))):
            yield from ((section, slot.attribute, value) for value in slot.range or ())


def with_knob(section: str, name: str, value: int) -> Case:
    """A case with this value, and other values that fit it."""
    case = JOBS if section == "jobs" else BARE
    if name in OF_REAL_PROCESSES:
        case = turned_into(replace(case, plan=()), JobsOnStack)
    if name == "outlive_ppm":
        hosts = Path(__file__).parents[1] / "harness/test_step_faults.py"
        case = simulation_at(f"{hosts}:counting").case(2)
        return replace(case, network=replace(case.network, outlive_ppm=value))
    beside = {
        "election_ms": {"heartbeat_ms": 1},
        "heartbeat_ms": {"election_ms": 2 * value},
        "max_inflight_bytes": {"max_append_bytes": 1},
    }.get(name, {})
    on_files = name in ("segment_bytes", "reserve_bytes")
    changes: dict[str, Any] = {
        section: replace(getattr(CaseKeys.of(case), section), **{name: value}, **beside)
    }
    case = changed(case, **changes)
    calm_ns = max(case.calm_ns, ELECTIONS_IN_RECOVERY * CaseKeys.of(case).raft.election_ms * MS)
    events_max = case.events_max * calm_ns // case.calm_ns
    disk = replace(case.disk, files=on_files)
    return replace(case, calm_ns=calm_ns, events_max=events_max, disk=disk)


def test_every_numeric_setting_has_an_allowed_range() -> None:
    for cls in (CaseKeys, RaftKnobs, NetworkKnobs, DiskKnobs, MachineKnobs, JobsKnobs, ClockKnobs):
        without = {slot.attribute for slot in slots_of(cls) if slot.kind is int and slot.range is None}
        assert without <= FITTING, cls


@pytest.mark.slow
@pytest.mark.parametrize("end", list(ends()), ids=lambda end: f"{end[0]}.{end[1]}={end[2]}")
def test_simulation_runs_with_each_setting_at_the_ends_of_its_range(end: tuple[str, str, int]) -> None:
    """The cluster may be too slow to recover in time, but nothing may raise or loop forever."""
    case = with_knob(*end)
    check_case(case, "case")
    violation = run_case(case).violation
    assert violation is None or violation.oracle == "liveness"


@pytest.mark.slow
@pytest.mark.parametrize("profile", PROFILES.values(), ids=lambda profile: profile.name)
def test_seeds_generate_only_valid_cases(profile: Profile) -> None:
    for seed in range(10_000, 10_060):
        check_case(expand(seed, profile), f"seed {seed}")
