"""The findings about jobs. tests/e2e/cluster/test_runbook.py follows their remedies."""

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    DeleteJob,
    NewJob,
    SetLimits,
    SetQueuePaused,
    SetRangeInHash,
)
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_core.member import store_health
from quorker_core.member.restore import PAUSED_BY
from quorker_core.member.store_health import QUEUES_CHECKED_MAX, SUBJECTS_MAX, QueueRotation, store_findings
from quorker_sim.store.traffic import apply_item
from tests.support.drawn_logs import drawn_log
from tests.support.lone_store import LoneStore


def limited(**limits):
    lone = LoneStore(StoreLimits(**limits))
    lone.maintain()
    return lone


def keys(lone, prefix="store"):
    return [each.key for each in store_findings(lone.store, lone.store.wt) if each.code.startswith(prefix)]


@pytest.mark.slow
@pytest.mark.parametrize("level", LEVELS)
def test_health_checks_work_on_any_store_and_do_not_change_it(level):
    """The leader runs them every second, so an error or a side effect would harm the cluster."""
    codes = set()
    for seed in range(8):
        store, checked = JobStore(level=level), JobStore(level=level)
        for item in drawn_log(seed, store):
            apply_item(checked, item)
            codes.update(each.code for each in store_findings(checked, checked.wt + 10**6))
        assert checked.digest() == store.digest()
    assert len(codes) >= 3


@pytest.mark.slow
def test_large_waiting_jobs_give_a_warning_before_the_store_is_full():
    lone, seen = limited(max_state_bytes=1 << 20), []
    while ("store_full", "bytes") not in seen:
        lone.enqueue(NewJob("t", bytes(10_000)))
        seen += keys(lone)
    assert 15 <= seen.count(("store_nearly_full", "bytes")) <= 25


def test_succeeded_jobs_under_minimum_retention_cause_a_nearly_full_warning():
    lone = limited(max_jobs=10)
    lone.do(SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, "5000"),)))
    worker = lone.worker("default")
    for _ in range(9):
        lone.enqueue(NewJob("t"))
        grant = lone.take_grant()
        lone.do(CompleteJob(grant.job_id, grant.token, b""), worker)
    assert keys(lone) == [("store_nearly_full", "jobs")]
    lone.advance(6_000)
    lone.open()
    assert keys(lone) == []


def test_queue_limit_is_reported_and_only_the_longest_queues_are_listed():
    lone = limited(max_queues=30)
    lone.enqueue(*(NewJob("t", queue=f"q{number}") for number in (*range(30), 29)))
    assert keys(lone) == [("store_full", "queues")]
    named = [subject for _, subject in keys(lone, "queue_without_worker")]
    assert (named[0], len(named)) == ("q29", SUBJECTS_MAX)


def test_every_queue_is_checked_in_turn_and_a_health_finding_lasts_as_long_as_its_cause():
    def check():
        return {each.key for each in store_findings(lone.store, lone.wt, rotation)}

    lone, rotation = LoneStore(careful=False), QueueRotation()
    for prefix in "aabb":
        lone.enqueue(*(NewJob("t", queue=f"{prefix}{number}") for number in range(QUEUES_CHECKED_MAX)))
    (job_id,) = lone.enqueue(NewJob("t", queue="shortest"))
    lone.do(SetQueuePaused("shortest", True))
    lone.do(SetQueuePaused("restored", True, author=PAUSED_BY))
    wanted = {("queue_paused", "shortest"), ("restore_paused", "")}
    assert [wanted <= check() for _ in range(7)] == [False] * 2 + [True] * 5
    assert len(rotation.take(lone.store)) <= QUEUES_CHECKED_MAX + SUBJECTS_MAX + 2
    lone.do(DeleteJob(job_id))
    lone.do(SetQueuePaused("restored", False))
    assert not wanted & check()


@pytest.mark.parametrize("level", [4, 5])
def test_lowering_the_minimum_retention_frees_an_overfull_store(level):
    lone = LoneStore(level=level)
    lone.do(SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, "5000"),)))
    worker = lone.worker("default")
    lone.enqueue(NewJob("t", bytes(50_000)))
    grant = lone.take_grant()
    lone.do(CompleteJob(grant.job_id, grant.token, b""), worker)
    lone.do(SetLimits((None, 20_000)))
    assert keys(lone) == [("store_full", "bytes")]
    for field in (("other", "0"), (LEAST_RETENTION, "0" * 100)):
        with pytest.raises(Rejected, match="reserve"):
            lone.do(SetRangeInHash(SETTINGS_KEY, (field,)))
    lone.reply(SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, "0"),)))
    lone.advance(1)
    lone.open()
    assert keys(lone) == ([] if level == 5 else [("store_full", "bytes")])


def test_fewer_queues_are_checked_at_a_time_if_they_have_many_tenants(monkeypatch):
    monkeypatch.setattr(store_health, "LINES_CHECKED_MAX", 30)
    lone, rotation = LoneStore(), QueueRotation()
    for queue in "abcdef":
        lone.enqueue(*(NewJob("t", queue=queue, start=StartOptions(tenant=f"t{n}")) for n in range(10)))
    turns = ["".join(queue.name for queue in rotation.take(lone.store)) for _ in range(3)]
    assert turns == ["abc", "cde", "aef"]
