"""A job that kills its workers is quarantined without the jobs that ran beside it."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from tests.support.store_and_model import RestartingPair

pytestmark = pytest.mark.slow


def running(pair):
    return [lease.job_id for lease in pair.store.leases.values()]


def restart_worker(pair, slots):
    session = pair.do(c.OpenSession("worker", 60_000))
    pair.do(c.ReplaceSessions(), c.Subscribe(("default",), slots), session=session)


def states_after_poison(level, max_lost, position):
    pair = RestartingPair(level)
    pair.set_limits(max_lost_deliveries=max_lost)
    pair.worker(4)
    jobs = [*pair.jobs(4)]
    poison = jobs.pop(position)
    for _ in range(max_lost + 4):
        if poison in running(pair):
            restart_worker(pair, 4)
        else:
            for job_id in running(pair):
                pair.complete(job_id)
        pair.lt += 1000
        pair.do(c.ReleaseDue())
    return [pair.store.jobs[job_id].state for job_id in (poison, *jobs)]


@pytest.mark.parametrize("position", [0, 3])
@pytest.mark.parametrize("max_lost", [2, 3, 10])
def test_only_the_job_that_kills_its_workers_is_quarantined(max_lost, position):
    assert states_after_poison(5, max_lost, position) == ["Quarantined", *["Succeeded"] * 3]


def test_level_4_quarantines_the_poison_job_and_its_neighbors():
    assert states_after_poison(4, 3, 0) == ["Quarantined"] * 4


def test_jobs_still_run_in_parallel_until_they_have_lost_their_worker_six_times():
    pair = RestartingPair()
    pair.jobs(4)
    for _ in range(5):
        restart_worker(pair, 4)
        assert len(running(pair)) == 4
    restart_worker(pair, 4)
    assert len(running(pair)) == 1


def test_job_suspected_of_killing_workers_waits_for_another_worker_and_blocks_no_job():
    pair = RestartingPair()
    pair.set_limits(max_lost_deliveries=2)
    pair.worker(3)
    first, second = pair.jobs(2)
    restart_worker(pair, 3)
    (fresh,) = pair.jobs(1)
    length = len(pair.store.jobs[second].states)
    for pair.lt in (1000, 2000, 3000):
        pair.do(c.ReleaseDue())
    assert running(pair) == [first, fresh]
    assert len(pair.store.jobs[second].states) == length
    other = pair.worker(1)
    pair.lt = 4000
    pair.do(c.ReleaseDue())
    assert pair.store.leases[pair.token(second)].session == other


def two_suspects(**limits):
    """Return a store whose only worker runs one suspect, and another suspect that is postponed."""
    pair = RestartingPair()
    pair.set_limits(max_lost_deliveries=2, **limits)
    pair.worker(2)
    first, second = pair.jobs(2)
    restart_worker(pair, 2)
    assert running(pair) == [first]
    return pair, second


def test_suspect_is_not_passed_to_a_worker_that_lacks_its_task():
    pair, second = two_suspects(history_max=1)
    pair.do(c.Subscribe(("default",), 1, tasks=("other",)), session=pair.do(c.OpenSession("other", 60_000)))
    pair.lt += 1000
    pair.do(c.ReleaseDue())
    assert pair.store.jobs[second].state == "Scheduled"


def test_suspect_that_a_session_has_fetched_itself_keeps_no_other_suspect_away():
    pair, second = two_suspects()
    (first,) = running(pair)
    (session,) = pair.store.sessions
    pair.do(c.Subscribe(("default",), 0), c.ReleaseJob(first, pair.token(first)), session=session)
    pair.do(c.FetchJobs(("default",), 1), c.Subscribe(("default",), 1), session=session)
    pair.lt += 1000
    pair.do(c.ReleaseDue())
    assert running(pair) == [first, second]
