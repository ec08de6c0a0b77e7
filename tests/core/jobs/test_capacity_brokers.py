"""When a full store evicts the results of Celery and Dramatiq, and how their pipelines continue."""

import pytest

from quorker_core.jobs.capacity import LEAST_RETENTION, OLD_RESULT_MS, RECENTLY_MS, SETTINGS_KEY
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
def test_level_9_evicts_old_results_before_ended_jobs_and_recent_results_after_them(restarts):
    pair = without_model(9)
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
        (10, c.PersistHash("kept")),
        (10, c.SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, "1000"),))),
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


@pytest.mark.parametrize("level", [9, 10])
def test_store_that_is_full_of_results_causes_no_health_warning(level):
    pair = without_model(level)
    for number in range(100):
        store_result(pair, f"result-{number}")
    pair.set_limits(max_state_bytes=pair.store.state_bytes)
    assert list(store_findings(pair.store, pair.store.wt)) == []


@pytest.mark.parametrize("level", [9, 10])
def test_update_of_a_result_does_not_evict_that_result(level):
    pair = without_model(level)
    store_result(pair, "oldest")
    store_result(pair, "other")
    pair.set_limits(max_state_bytes=pair.store.state_bytes)
    pair.do(c.SetRangeInHash("oldest", (("state", "done"),)))
    hashes = pair.store.collections.hashes
    assert hashes.bytes_of("oldest") > 5000
    assert "other" not in hashes


def fill_with_backlog(pair):
    for _ in range(1000):
        if pair.do(c.EnqueueJobs((c.NewJob("t", b"a" * 1000),))) == "store_full":
            return
    raise AssertionError("the store is not full")


def with_results(count, percent_of_store):
    pair = without_model(10)
    keys = [f"result-{number:02}" for number in reversed(range(count))]
    for key in keys:
        store_result(pair, key)
    pair.set_limits(max_state_bytes=pair.store.collections.size() * 100 // percent_of_store)
    return pair, keys


def stored(pair, keys):
    return [key for key in keys if pair.store.query("hash_entries", {"key": key})]


def summaries(pair):
    return {each.code: each.summary for each in store_findings(pair.store, pair.store.wt)}


@pytest.mark.parametrize("age_ms", [0, OLD_RESULT_MS])
def test_backlog_evicts_no_result_while_results_fill_at_most_half_of_the_store(age_ms):
    pair, keys = with_results(10, percent_of_store=50)
    pair.lt += age_ms
    fill_with_backlog(pair)
    assert stored(pair, keys) == keys
    assert "results_evicted" not in summaries(pair)


@pytest.mark.parametrize("restarts", [False, True])
def test_oldest_results_are_evicted_with_a_finding_until_the_others_fill_half_of_the_store(restarts):
    pair, keys = with_results(20, percent_of_store=98)
    if restarts:
        pair.store = JobStore.restore(pair.store.snapshot().chunks())
    fill_with_backlog(pair)
    assert stored(pair, keys) == keys[10:]
    assert "evicted 10 results" in summaries(pair)["results_evicted"]
    pair.lt += RECENTLY_MS
    pair.do(c.Maintain(0))
    assert "results_evicted" not in summaries(pair)


def test_ended_jobs_are_evicted_before_results_of_any_age():
    pair, keys = with_results(5, percent_of_store=80)
    pair.lt += OLD_RESULT_MS
    (job_id,) = pair.jobs(1)
    pair.do(c.DeleteJob(job_id))
    assert enqueue_when_full(pair) != "store_full"
    assert job_id not in pair.store.jobs
    assert stored(pair, keys) == keys


def test_results_that_must_stay_count_towards_a_nearly_full_store():
    pair, _ = with_results(10, percent_of_store=45)
    while pair.store.state_bytes < 0.9 * pair.store.limits.max_state_bytes:
        pair.do(c.EnqueueJobs((c.NewJob("t", b"a" * 1000),)))
    assert "store_nearly_full" in summaries(pair)
