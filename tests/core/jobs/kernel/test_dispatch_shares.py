"""Slots of a worker shared by queues: by weight, or with a number for each."""

from collections import Counter

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import CompleteJob, Subscribe
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.records.sessions import Shares
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def fill(lone: LoneStore, **counts: int) -> None:
    for queue, count in counts.items():
        lone.enqueue(*[NewJob("t", queue=queue)] * count)


def work(lone: LoneStore, session: int, jobs: int) -> str:
    """Run the next jobs, and return their queues in order."""
    found = ""
    for _ in range(jobs):
        grant = lone.take_grant()
        found += grant.queue
        lone.do(CompleteJob(grant.job_id, grant.token), session)
    return found


# --- weights ---


def test_free_slots_alternate_between_queues_by_weight(lone: LoneStore) -> None:
    session = lone.open()
    fill(lone, a=9, b=9, c=9)
    lone.do(Subscribe(("a", "b", "c"), 1, (4, 2, 1)), session)
    assert work(lone, session, 14) == "abacaba" * 2


def test_slots_are_shared_by_weight(lone: LoneStore) -> None:
    session = lone.open()
    fill(lone, a=20, b=20)
    lone.do(Subscribe(("a", "b"), 8, (3, 1)), session)
    assert Counter(grant.queue for grant in lone.take_grants()) == {"a": 6, "b": 2}


def test_empty_queue_gives_its_share_to_other_queues_and_does_not_catch_up_later(
    lone: LoneStore,
) -> None:
    session = lone.open()
    fill(lone, a=30)
    lone.do(Subscribe(("a", "b"), 1, (1, 1)), session)
    assert work(lone, session, 10) == "a" * 10
    fill(lone, b=10)
    assert work(lone, session, 9).count("b") in (4, 5)


def test_queue_with_a_low_weight_does_not_starve(lone: LoneStore) -> None:
    session = lone.open()
    fill(lone, a=60, b=1)
    lone.do(Subscribe(("a", "b"), 1, (50, 1)), session)
    assert "b" in work(lone, session, 51)


# --- slots for each queue ---


def test_each_queue_has_its_own_slots(lone: LoneStore) -> None:
    session = lone.open()
    fill(lone, mail=5, default=5)
    lone.do(Subscribe(("mail", "default"), 5, (), (2, 3)), session)
    grants = lone.take_grants()
    assert Counter(grant.queue for grant in grants) == {"mail": 2, "default": 3}
    first = next(grant for grant in grants if grant.queue == "mail")
    lone.do(CompleteJob(first.job_id, first.token), session)
    assert lone.take_grant().queue == "mail"


def test_slots_of_an_empty_queue_stay_free_for_it(lone: LoneStore) -> None:
    session = lone.open()
    fill(lone, default=9)
    lone.do(Subscribe(("mail", "default"), 5, (), (2, 3)), session)
    assert len(lone.take_grants()) == 3
    fill(lone, mail=1)
    assert lone.take_grant().queue == "mail"


def test_jobs_go_to_other_workers_when_one_worker_has_used_its_slots_for_their_queue(lone: LoneStore) -> None:
    bounded, free = lone.open("bounded"), lone.open("free")
    lone.do(Subscribe(("a", "b"), 4, (), (1, 3)), bounded)
    lone.do(Subscribe(("a",), 4), free)
    fill(lone, a=4)
    sessions = [notice.session for notice in lone.outcome.notices if notice.kind == "job"]
    assert Counter(sessions) == {bounded: 1, free: 3}


def test_running_jobs_count_against_the_slots_of_a_changed_subscription(lone: LoneStore) -> None:
    session = lone.worker("a", slots=3)
    fill(lone, a=5)
    grants = lone.take_grants()
    lone.do(Subscribe(("a", "b"), 5, (), (2, 3)), session)
    assert lone.take_grants() == []
    for grant in grants[:2]:
        lone.do(CompleteJob(grant.job_id, grant.token), session)
    assert len(lone.take_grants()) == 1
    lone.do(Subscribe(("a", "b"), 5), session)
    assert len(lone.take_grants()) == 1


def test_weights_and_slots_per_queue_work_together(lone: LoneStore) -> None:
    session = lone.open()
    fill(lone, a=9, b=9)
    lone.do(Subscribe(("a", "b"), 4, (3, 1), (2, 4)), session)
    assert Counter(grant.queue for grant in lone.take_grants()) == {"a": 2, "b": 2}


@pytest.mark.parametrize("shares", [((1,), ()), ((), (1, 1, 1))])
def test_weights_and_slots_must_cover_every_queue(
    lone: LoneStore, shares: tuple[tuple[int, ...], tuple[int, ...]]
) -> None:
    session = lone.open()
    with pytest.raises(Rejected, match="2 different queues need as many weights and slots, or none"):
        lone.do(Subscribe(("a", "b"), 2, *shares), session)


def test_scheduling_credits_of_weighted_queues_stay_bounded() -> None:
    shares = Shares("abc", (5, 3, 1), ())
    for round_number in range(200):
        shares.choose("abc" if round_number % 3 else "bc")
        assert sum(shares.credit.values()) == 0
        assert all(abs(credit) <= 2 * 9 for credit in shares.credit.values())
