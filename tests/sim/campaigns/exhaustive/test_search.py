"""The exhaustive search finds the real core safe, and finds planted bugs by a short history."""

import pytest

from quorker_sim.campaigns.exhaustive.search import Scope, search
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("scope", [Scope(proposals=0), Scope(members=2, elections=2, proposals=0)])
def test_every_reachable_raft_state_within_the_search_bounds_is_safe(scope):
    result = search(scope)
    assert (result.is_complete, result.violation) == (True, "")
    assert result.states > 500


@pytest.mark.parametrize(
    ("bug", "scope", "violation"),
    [
        ("several-votes-per-term", Scope(3, 2, 0, 0, instant_writes=True), ("election safety", "invariant")),
        ("vote-quorum-too-small", Scope(3, 2, 0, 0, instant_writes=True), "election safety"),
        ("vote-for-any-log", Scope(3, 2, 0, 0, instant_writes=True), "leader completeness"),
        ("commit-quorum-too-small", Scope(3, 1, 0, 0), "durability"),
        ("acknowledge-before-fsync", Scope(3, 1, 0, 0), "durability"),
    ],
)
def test_planted_bug_is_found(bug, scope, violation):
    with planted(MUTANTS[bug]):
        result = search(scope)
    assert result.violation.startswith(violation)
    assert result.steps[0] == "n1 starts an election"
    assert len(result.steps) < 15


def test_forgotten_vote_bug_shows_only_with_a_crash():
    with planted(MUTANTS["vote-not-persisted"]):
        result = search(Scope(3, 2, 0, 1, instant_writes=True))
    assert result.violation.startswith("election safety")
    assert any(step.endswith("crashes and restarts") for step in result.steps)
