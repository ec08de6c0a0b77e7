"""Holders whose beliefs overlap in true time are rejected, unless one was frozen."""

from dataclasses import dataclass

import pytest

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.oracles.overlapping_holders import Beliefs
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import Callback
from quorker_sim.world.violation import Violation


@dataclass
class Process:
    id: int
    paused: bool = False
    waking: bool = False


def nowhere(_: Callback) -> None: ...


@pytest.fixture
def world() -> SimWorld:
    return SimWorld(Case(BareRaft(), 1), Trace(), nowhere, Oracles({}))


def test_oracle_accepts_a_new_holder_of_a_job_after_the_previous_holder_released_it(world: SimWorld) -> None:
    beliefs = Beliefs(world)
    beliefs.hold("job", 1, Process(1))
    beliefs.let_go("job", 1)
    beliefs.hold("job", 2, Process(2))
    beliefs.hold("another job", 3, Process(1))


def test_oracle_rejects_two_holders_at_the_same_time(world: SimWorld) -> None:
    beliefs = Beliefs(world)
    beliefs.hold("job", 1, Process(1))
    with pytest.raises(Violation, match="no overlap"):
        beliefs.hold("job", 2, Process(2))


def test_second_holder_of_a_job_is_rejected_even_if_its_grant_is_older(world: SimWorld) -> None:
    beliefs = Beliefs(world)
    beliefs.hold("job", 2, Process(2))
    with pytest.raises(Violation, match="no overlap"):
        beliefs.hold("job", 1, Process(1))


@pytest.mark.parametrize("state", ["paused", "waking"])
def test_second_holder_is_counted_but_not_rejected_while_the_first_holder_is_frozen(
    world: SimWorld, state: str
) -> None:
    beliefs, frozen = Beliefs(world), Process(1)
    beliefs.hold("job", 1, frozen)
    setattr(frozen, state, True)
    beliefs.hold("job", 2, Process(2))
    assert world.sometimes == {"overlap with a frozen holder": 1}


def test_crashed_process_no_longer_counts_as_the_holder_of_a_job(world: SimWorld) -> None:
    beliefs, dead = Beliefs(world), Process(1)
    beliefs.hold("job", 1, dead)
    beliefs.forget(dead)
    beliefs.hold("job", 2, Process(2))


def test_former_holder_of_a_revoked_job_does_not_count_as_a_second_holder(world: SimWorld) -> None:
    beliefs = Beliefs(world)
    beliefs.hold("job", 1, Process(1))
    beliefs.revoke("job", 1)
    beliefs.hold("job", 2, Process(2))
    beliefs.hold("job", 1, Process(1))


@pytest.mark.parametrize("crashes", [False, True])
def test_story_shows_the_holder_of_a_revoked_job_until_it_stops(world: SimWorld, crashes: bool) -> None:
    story = world.trace.story = Story()
    beliefs, holder = Beliefs(world), Process(1)
    beliefs.hold("job", 1, holder)
    beliefs.revoke("job", 1)
    assert [event.kind for event in story.events] == [EventKind.HOLD]
    if crashes:
        beliefs.forget(holder)
    else:
        beliefs.let_go("job", 1)
    assert [event.kind for event in story.events] == [EventKind.HOLD, EventKind.LET_GO]


def test_oracle_rejects_starting_a_job_twice_under_one_grant(world: SimWorld) -> None:
    beliefs, holder = Beliefs(world), Process(1)
    beliefs.hold("job", 1, holder)
    beliefs.let_go("job", 1)
    with pytest.raises(Violation, match="started once"):
        beliefs.hold("job", 1, holder)


def test_lease_that_the_store_ends_early_is_not_called_expired(world: SimWorld) -> None:
    beliefs = Beliefs(world)
    beliefs.hold("job", 1, Process(1))
    beliefs.expire(1, "the store has ended its lease early")
    with pytest.raises(Violation, match="token 1, although the store has ended its lease early"):
        beliefs.check()
