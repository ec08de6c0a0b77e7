"""The same cases everywhere give the same runs, and hidden randomness is found and named."""

from typing import Final

import pytest

from quorker_sim.runner.determinism import check, everywhere
from quorker_sim.search.interpreter import ChildFailed, Interpreter
from quorker_sim.stories.trace import CHECKPOINT_EVENTS
from quorker_sim.workloads.profiles import CHURN, JOBS, LONG, expand

CASES: Final = {"short": expand(11), "churn": expand(12, CHURN), "jobs": expand(13, JOBS)}
ONE: Final = {"seed 11": expand(11)}
PLANTED: Final = """
from quorker_sim.sans_io import links as network
network.mix = lambda word, mix=network.mix: mix(word ^ hash("salt"))
"""


@pytest.mark.slow
def test_runs_are_identical_under_different_python_hash_seeds() -> None:
    places = everywhere()
    assert len(places) == 3
    assert check(CASES, places) == []


@pytest.mark.slow
def test_planted_randomness_is_found_at_its_first_event() -> None:
    (found,) = check(
        ONE, [Interpreter(hash_seed="1", setup=PLANTED), Interpreter(hash_seed="2", setup=PLANTED)]
    )
    assert found.events[0] != found.events[1]
    assert "PYTHONHASHSEED=2" in found.places[1]
    assert f"seed 11 differs first at event {found.event}" in str(found)
    assert "delivered" in str(found)


@pytest.mark.slow
def test_store_that_depends_on_hashes_is_found_at_its_first_event() -> None:
    """Such a byte changes no message or write for a long time, only the digest of the store."""
    salted = """
from quorker_core.jobs.store import JobStore
def apply_entry(self, entry, plain=JobStore._apply_entry):
    plain(self, entry)
    self.order += hash("salt") % 1_000 if self.applied_index == 40 else 0
JobStore._apply_entry = apply_entry
"""
    (found,) = check(
        {"jobs": expand(13, JOBS)},
        [Interpreter(hash_seed="1", setup=salted), Interpreter(hash_seed="2", setup=salted)],
    )
    (one, *first), (other, *second) = (event.rsplit(" ", 1)[::-1] for event in found.events)
    assert first == second
    assert first[0].partition(" ms ")[2] in {f"applied n{node} 40" for node in range(1, 10)}
    assert one != other


@pytest.mark.slow
def test_difference_late_in_a_run_is_found_although_earlier_checkpoints_are_equal() -> None:
    late = """
from quorker_sim.sans_io.links import Network
def schedule(self, link, delay, payload, rank, schedule=Network._schedule):
    schedule(self, link, delay + (self.sent == 1_500), payload, rank)
Network._schedule = schedule
"""
    (found,) = check({"long": expand(0, LONG)}, [Interpreter(), Interpreter(setup=late)])
    assert found.event > CHECKPOINT_EVENTS
    assert found.events[0] != found.events[1]


def test_interpreter_that_fails_to_run_the_check_is_reported_with_its_error() -> None:
    with pytest.raises(ChildFailed, match="no such thing"):
        check(ONE, [Interpreter(setup="raise SystemExit('no such thing')")])
