"""The table of job states and their legal transitions."""

import pytest

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.kernel.transitions import enter
from quorker_core.jobs.records.lifecycle import (
    CONDITIONS,
    ENDED,
    FINAL,
    NO_STATE,
    PROCESSING,
    QUARANTINED,
    STATES,
    SUCCEEDED,
    TRANSITIONS,
    is_hopeless,
    is_legal,
    is_met,
)
from tests.support.lone_store import LoneStore


def test_every_transition_has_known_states_and_a_reason() -> None:
    for (current, target), what in TRANSITIONS.items():
        assert current in (*STATES, NO_STATE)
        assert target in STATES
        assert what


def test_every_state_can_be_entered_and_left() -> None:
    assert {target for _, target in TRANSITIONS} == set(STATES)
    assert {current for current, _ in TRANSITIONS} == {*STATES, NO_STATE}


def test_only_a_running_job_succeeds_or_fails() -> None:
    for target in (SUCCEEDED, "Failed"):
        sources = [
            current for (current, to), why in TRANSITIONS.items() if to == target and why != "restored"
        ]
        assert sources == [PROCESSING]


def test_job_leaves_a_final_state_only_by_a_restore_requeue_reschedule_or_delete() -> None:
    for current in FINAL:
        ways = {what for (start, _), what in TRANSITIONS.items() if start == current}
        assert {each for way in ways for each in way.split(", or ")} <= {
            "restored",
            "requeued by hand",
            "rescheduled by hand",
            "deleted",
        }


def test_custom_state_may_be_left_for_any_state() -> None:
    assert is_legal("Parked", "Enqueued")
    assert not is_legal(QUARANTINED, PROCESSING)


def test_illegal_transition_raises_an_assertion_error() -> None:
    lone = LoneStore()
    (job_id,) = lone.enqueue(NewJob("t"))
    with pytest.raises(AssertionError, match="Enqueued cannot become Succeeded"):
        enter(lone.store, lone.job(job_id), SUCCEEDED)


def test_every_final_state_meets_the_continuation_condition_any_and_a_more_specific_one() -> None:
    for state in ENDED:
        assert is_met("any", state)
        assert [on for on in CONDITIONS if on != "any" and is_met(on, state)]


def test_continuation_condition_becomes_impossible_only_in_a_final_state() -> None:
    for state in STATES:
        hopeless = [on for on in CONDITIONS if is_hopeless(on, state)]
        assert bool(hopeless) == (state in FINAL)
