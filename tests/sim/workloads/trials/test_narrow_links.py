"""A narrow link makes work slow and not endless, and the oracle notices if it does not."""

from dataclasses import replace

import pytest

from quorker_sim.campaigns.score.runs_of_verify import runs_of_verify
from quorker_sim.cases.case import by_time
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.runner.any_case import run_case
from quorker_sim.stack_engine import tcp
from quorker_sim.stack_engine.oracles import narrow_links
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.verification.mutants.narrow_links import NARROW_LINKS
from quorker_sim.workloads.trials import narrow_links as trials
from quorker_sim.world.units import MS, SECOND
from quorker_transport.directory import snapshot_receiver
from tests.support.plain_words import assert_plain

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("bug", NARROW_LINKS, ids=lambda bug: bug.name)
def test_default_verify_finds_the_bug(bug):
    (runs,) = (each for each in runs_of_verify() if each.source == f"case {bug.case.__name__}")
    with planted(bug):
        failed = next(report for seed in runs.seeds if (report := run_case(bug.case(seed))).violation)
    assert failed.violation.oracle in bug.oracles
    assert_plain(str(failed.violation))
    assert run_case(failed.case).violation is None


def test_job_that_never_arrives_is_noticed():
    with planted(MUTANTS["real-grants-are-not-confirmed"]):
        found = run_case(trials.jobs_on_a_narrow_link(0)).violation
    assert found.oracle == "a narrow link only delays [A4]"
    assert "c1 has not started" in str(found)


@pytest.mark.parametrize("make_case", [trials.jobs_on_a_narrow_link, trials.huge_job_on_a_narrow_link])
@pytest.mark.parametrize("seed", [0, 2, 4])
def test_jobs_cross_a_narrow_link_with_a_round_trip_of_600_ms(monkeypatch, make_case, seed):
    monkeypatch.setattr(narrow_links, "FAST_NS", SECOND)
    case = make_case(seed)
    plan = tuple(each for each in case.plan if each.kind is FaultKind.CLIENT_THROTTLE)
    assert run_case(replace(case, network=NetworkKnobs("constant", 300 * MS), plan=plan)).violation is None


def large_snapshot():
    """A follower needs a snapshot that is larger than the sender's window."""
    case = trials.follower_on_a_narrow_link(0)
    at_ns = case.subject.ops[0].at_ns
    length_ns = 200 * SECOND
    plan = [
        *(each for each in case.plan if each.kind is FaultKind.TRANSFER),
        Fault(at_ns - MS, FaultKind.THROTTLE, length_ns, node=3, amount=trials.NARROWEST),
        Fault(at_ns + 500 * MS, FaultKind.SNAPSHOT, MS),
        Fault(at_ns + SECOND, FaultKind.CONNECTION_RESET, MS, node=3),
    ]
    ops = 50 * (replace(case.subject.ops[0], delay_ms=length_ns // MS),)
    return replace(
        case, subject=replace(case.subject, ops=ops), plan=by_time(plan), chaos_ns=at_ns + length_ns
    )


def test_snapshot_crosses_a_narrow_link_behind_a_large_buffer(monkeypatch):
    monkeypatch.setattr(tcp, "SEND_BUFFER_BYTES", 4 << 20)
    assert run_case(large_snapshot()).violation is None
    monkeypatch.setattr(snapshot_receiver, "CONFIRM_BYTES", 512 << 10)  # It takes 21 seconds.
    assert "n3 has not received entry" in str(run_case(large_snapshot()).violation)
