"""A full store evicts the results of Celery and Dramatiq, and lets their pipelines continue."""

import pytest

from quorker_core.jobs.capacity import LEAST_RETENTION, OLD_RESULT_MS, SETTINGS_KEY
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import PLACEHOLDER_TASK
from quorker_core.jobs.storage_api.keyed import EVICTABLE_FIELD
from quorker_core.jobs.store import JobStore
from quorker_core.member.job_counts import JobCounts
from quorker_core.member.store_health import store_findings
from tests.support.store_and_model import Pair, RestartingPair

DAY_MS = 86_400_000
JOBS = (c.NewJob("t"),)


def without_model(level=5):
    """Return a pair that runs only the store, because the model does not count bytes."""
    pair = Pair(level)
    pair.model.on_entry = lambda *_: None
    return pair


def store_result(pair, key, lifetime=str(DAY_MS)):
    pair.lt += 1
    pair.do(
        c.SetRangeInHash(key, (("value", "a" * 5000), (EVICTABLE_FIELD, lifetime))), c.ExpireHash(key, DAY_MS)
    )


def enqueue_when_full(pair):
    pair.set_limits(max_state_bytes=pair.store.state_bytes)
    return pair.do(c.EnqueueJobs(JOBS))


@pytest.mark.parametrize("restarts", [False, True])
def test_old_results_are_evicted_before_ended_jobs_and_recent_results_after_them(restarts):
    pair = without_model()
    store_result(pair, "old")
    pair.lt += OLD_RESULT_MS
    store_result(pair, "recent")
    store_result(pair, "newest")
    (job_id,) = pair.jobs(1)
    pair.do(c.DeleteJob(job_id))
    order = ["old", job_id, "recent", "newest"]
    for evicted in range(1, 5):
        if restarts:
            pair.store = JobStore.restore(pair.store.snapshot().chunks())
        assert enqueue_when_full(pair) != "store_full"
        assert [
            each for each in order if each in pair.store.jobs or each in pair.store.collections.hashes
        ] == order[evicted:]
    assert enqueue_when_full(pair) == "store_full"


@pytest.mark.parametrize(
    ("level", "change"),
    [
        (4, c.ExpireHash("kept", DAY_MS)),
        (5, c.PersistHash("kept")),
        (5, c.SetRangeInHash("kept", ((EVICTABLE_FIELD, None),))),
        (5, c.SetRangeInHash("kept", ((EVICTABLE_FIELD, "soon"),))),
        (5, c.SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, "1000"),))),
    ],
)
def test_hashes_that_are_not_task_results_are_not_evicted(level, change):
    pair = without_model(level)
    store_result(pair, "kept")
    pair.do(change)
    assert enqueue_when_full(pair) == "store_full"
    assert "kept" in pair.store.collections.hashes


def test_results_are_not_evicted_if_only_the_number_of_jobs_is_at_its_limit():
    pair = RestartingPair()
    store_result(pair, "kept")
    pair.lt += OLD_RESULT_MS
    pair.set_limits(max_jobs=1)
    pair.do(c.DeleteJob(pair.jobs(1)[0]))
    assert pair.do(c.EnqueueJobs(JOBS)) != "store_full"
    assert "kept" in pair.store.collections.hashes


def test_follow_up_messages_may_exceed_the_job_limit_only_by_the_store_reserve():
    pair = RestartingPair()
    pair.set_limits(max_jobs=5)
    first, *_ = pair.jobs(5)
    assert pair.do(c.EnqueueJobs(JOBS)) == "store_full"
    assert len(pair.do(c.EnqueueFollowUps(JOBS * 2))) == 2
    assert pair.do(c.EnqueueFollowUps(JOBS)) == "store_full"
    pair.do(c.DeleteJob(first))
    assert pair.do(c.EnqueueJobs(JOBS)) == "store_full"
    assert len(pair.do(c.EnqueueFollowUps(JOBS))) == 1
    assert Pair(level=4).do(c.EnqueueFollowUps(JOBS)) == "bad_command"


def test_placeholder_job_for_an_awaited_result_is_not_counted_as_a_success():
    pair, counts = Pair(), JobCounts()
    pair.do(
        c.CreateJob("waits", PLACEHOLDER_TASK, b"", "default", (), 1000),
        c.SetJobState("waits", "Succeeded", "", ()),
    )
    counts.on_applied(pair.store)
    assert not counts.ended
    assert pair.store.query("activity", {"state": "Succeeded"})["counts"] == []


def test_store_that_is_full_of_results_causes_no_health_warning():
    pair = without_model()
    for number in range(100):
        store_result(pair, f"result-{number}")
    pair.set_limits(max_state_bytes=pair.store.state_bytes)
    assert list(store_findings(pair.store, pair.store.wt)) == []


def test_update_of_a_result_does_not_evict_that_result():
    pair = without_model()
    store_result(pair, "oldest")
    store_result(pair, "other")
    pair.set_limits(max_state_bytes=pair.store.state_bytes)
    pair.do(c.SetRangeInHash("oldest", (("state", "done"),)))
    hashes = pair.store.collections.hashes
    assert hashes.bytes_of("oldest") > 5000
    assert "other" not in hashes
