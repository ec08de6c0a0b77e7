"""Each mutant gets the right runs and the right verdict, and the shares follow from these."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.campaigns.score import measure as measuring
from quorker_sim.campaigns.score.measure import Baseline, measure, runs_for
from quorker_sim.campaigns.score.mutations import Mutation, Switches
from quorker_sim.campaigns.score.verdicts import DetectedShare, MutantVerdict, Result, shares
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")

VERDICTS = {
    "one vote": MutantVerdict.FOUND,
    "exception": MutantVerdict.CRASHED,
    "raises": MutantVerdict.CRASHED,
    "hangs": MutantVerdict.CRASHED,
    "changes": MutantVerdict.SURVIVED,
    "is harmless": MutantVerdict.UNCHANGED,
    "is elsewhere": MutantVerdict.UNREACHED,
}


@pytest.fixture
def switches(monkeypatch):
    """Replace the simulation by one in which each mutant does what its name says."""
    switches = Switches()

    def run_case(_):
        switches.effects.update(set(VERDICTS) - {"is elsewhere"})
        while switches.active == "hangs":
            pass
        if switches.active == "raises":
            raise StopIteration
        violation = Violation(switches.active, "") if switches.active in ("one vote", "exception") else None
        return SimpleNamespace(digest=switches.active == "changes", events=10, violation=violation)

    monkeypatch.setattr(measuring, "switchable", lambda _: nullcontext(switches))
    monkeypatch.setattr(measuring, "run_case", run_case)
    monkeypatch.setattr(measuring, "HANG_S", 0.5)
    return switches


@pytest.mark.slow
@pytest.mark.usefixtures("switches")
def test_each_kind_of_mutant_gets_its_expected_verdict():
    results = measure([Mutation(name, "", "") for name in VERDICTS], ["jobs"], 2, 100, jobs=2)
    assert {each.mutation.name: each.verdict for each in results} == VERDICTS


def test_run_that_fails_without_a_mutant_stops_the_measurement(switches):
    switches.active = "one vote"
    with pytest.raises(InvalidInput, match=r"fails without a mutant.*--seed 0 --profile jobs"):
        list(measure([], ["jobs"], 1, 100))


def test_mutant_is_tested_only_with_runs_that_it_affects_and_within_its_budget():
    rows = [("jobs", 250, 10), ("short", 100, 1), ("short", 100, 0), ("short", 100, 5), ("short", 100, 2)]
    runs = [
        Baseline(name, seed, "", events, 0, {"m": hits}, weight=10 if name == "jobs" else 1)
        for seed, (name, events, hits) in enumerate(rows)
    ]
    assert [each.seed for each in runs_for("m", runs, 2)] == [3, 4, 0, 1]
    assert [each.seed for each in runs_for("m", runs, 1)] == [3, 4, 1]


def test_share_of_detected_mutants_is_computed_in_three_ways():
    results = [Result(Mutation(name, "", ""), verdict) for name, verdict in VERDICTS.items()]
    assert list(shares(results).values()) == [DetectedShare(4, 5), DetectedShare(4, 6), DetectedShare(4, 7)]
    assert DetectedShare(90, 100).interval == pytest.approx((0.8256, 0.9448), abs=1e-4)
    assert DetectedShare(0, 0).interval == pytest.approx((0, 1))
