"""The findings about jobs. tests/e2e/cluster/test_runbook.py follows their remedies."""

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.capacity import FAILED_EVICTED_RECENTLY, LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    DeleteJob,
    ExpireHash,
    FetchNext,
    IncrementCounter,
    NewJob,
    PauseRecurring,
    SetLimits,
    SetQueuePaused,
    SetRangeInHash,
    SetRecurring,
    Subscribe,
    SuspendRecurring,
)
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.storage_api.keyed import EVICTABLE_FIELD
from quorker_core.jobs.store import JobStore
from quorker_core.member import store_health
from quorker_core.member.last_backup import BACKUP_KEY
from quorker_core.member.restore import PAUSED_BY
from quorker_core.member.store_health import QUEUES_CHECKED_MAX, SUBJECTS_MAX, QueueRotation, store_findings
from quorker_sim.workloads.store_alone.traffic import apply_item
from tests.support.drawn_logs import drawn_log
from tests.support.lone_store import LoneStore
from tests.support.manual import blocks_of

pytestmark = pytest.mark.slow


def limited(**limits):
    lone = LoneStore(StoreLimits(**limits))
    lone.maintain()
    return lone


def keys(lone, prefix="store"):
    return [each.key for each in store_findings(lone.store, lone.store.wt) if each.code.startswith(prefix)]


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


def test_unique_keys_of_evicted_jobs_cause_a_nearly_full_warning_that_names_them():
    lone = limited(max_state_bytes=20_000)
    worker = lone.worker("default")
    while lone.store.unique_keys.size() < 16_100:
        lone.enqueue(NewJob("t", unique_key=str(len(lone.store.unique_keys)), unique_ms=10**6))
        grant = lone.take_grant()
        lone.do(CompleteJob(grant.job_id, grant.token, b""), worker)
    (found,) = store_findings(lone.store, lone.wt)
    assert (found.code, "`remember` of an outbox" in found.remedy) == ("store_nearly_full", True)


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


def summaries(lone, later_ms=0):
    return [each.full_summary for each in store_findings(lone.store, lone.store.wt + later_ms)]


def test_backup_is_reported_once_it_is_older_than_its_limit():
    lone, made = LoneStore(), {"warn_after_ms": "60000", "bytes": "9" * 5_000}
    lone.do(SetRangeInHash(BACKUP_KEY, (("made_wt", f"{lone.wt}"), *made.items())))
    assert [summaries(lone, minutes * 60_000) for minutes in (1, 119, 120)] == [
        [],
        ["the last complete backup is 119 minutes old"],
        ["the last complete backup is 2 hours old"],
    ]


def test_last_finding_of_a_kind_counts_those_that_are_not_listed():
    lone = LoneStore()
    lone.enqueue(*(NewJob("t", queue=f"q{number}") for number in range(SUBJECTS_MAX + 2)))
    assert summaries(lone)[-1].endswith("(at least 2 more like this are not listed)")


def test_queue_from_which_a_program_has_fetched_a_job_needs_no_worker():
    lone = LoneStore()
    lone.enqueue(NewJob("t"), NewJob("t"))
    assert keys(lone, "queue") == [("queue_without_worker", "default")]
    lone.do(FetchNext(("default",)))
    assert keys(lone, "queue") == []


def test_task_is_reported_until_a_worker_has_it():
    lone = LoneStore()
    lone.do(Subscribe(("default",), 1, tasks=("other",)), lone.open("old"))
    lone.enqueue(NewJob("t"))
    lone.pass_time(30_000)
    assert keys(lone, "task") == [("task_without_worker", "t")]
    lone.do(Subscribe(("default",), 1, tasks=("t",)), lone.open("new"))
    assert keys(lone, "task") == []


def test_schedule_that_a_restore_has_paused_is_reported():
    lone = LoneStore()
    lone.do(SetRecurring("tick", NewJob("t"), every_ms=60_000))
    lone.do(PauseRecurring("tick", paused=True, author=PAUSED_BY))
    assert summaries(lone) == ["the restore has paused 0 queues and 1 schedule"]


def test_health_check_visits_only_the_schedules_that_it_reports(monkeypatch):
    lone = LoneStore()
    for number in range(3 * SUBJECTS_MAX):
        lone.do(SetRecurring(f"tick{number:02}", NewJob("t"), every_ms=60_000))
    for entry in [*lone.store.recurring.values()][SUBJECTS_MAX:]:
        lone.do(SuspendRecurring(entry.id, entry.revision))
    for name in ("__iter__", "values", "items"):
        monkeypatch.setattr(type(lone.store.recurring), name, None, raising=False)
    found = store_findings(lone.store, lone.store.wt)
    assert [each.subject for each in found] == [
        f"tick{SUBJECTS_MAX + number}" for number in range(SUBJECTS_MAX)
    ]
    assert found[-1].unlisted == SUBJECTS_MAX


def test_evicted_failures_are_not_reported_once_the_store_has_room():
    lone = LoneStore()
    lone.do(IncrementCounter(FAILED_EVICTED_RECENTLY, 1))
    assert summaries(lone) == []


def test_deleted_jobs_count_at_level_3_where_a_purge_is_no_remedy():
    lone = LoneStore(StoreLimits(max_jobs=10), level=3)
    for job_id in lone.enqueue(*9 * [NewJob("t")]):
        lone.do(DeleteJob(job_id))
    (found,) = store_findings(lone.store, lone.store.wt)
    assert (found.code, "purge" in found.remedy) == ("store_nearly_full", False)


def test_results_under_minimum_retention_cause_a_nearly_full_warning():
    lone = limited(max_state_bytes=100_000)
    lone.do(SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, "5000"),)))
    lone.do(SetRangeInHash("result", (("value", "a" * 85_000), (EVICTABLE_FIELD, "60000"))))
    lone.do(ExpireHash("result", 60_000))
    assert keys(lone) == [("store_nearly_full", "bytes")]


def test_full_store_is_reported_also_if_the_last_entry_has_evicted_all_that_it_may(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.capacity.SURPLUS_MAX", 1)
    lone = LoneStore(careful=False)
    ids = lone.enqueue(*[NewJob("task")] * 10)
    lone.entry(*[(0, DeleteJob(each)) for each in ids[:3]])
    lone.do(SetLimits(StoreLimits(max_jobs=5).values()))
    lone.enqueue()
    assert len(lone.store.outcome.evicted) == 2
    assert keys(lone) == [("store_full", "jobs")]
    with pytest.raises(Rejected, match="store_full"):
        lone.enqueue()


def test_runbook_shows_a_real_finding():
    lone = LoneStore()
    lone.enqueue(*[NewJob("t", queue="mail")] * 120)
    found = [f"{each.severity}: {each}\n" for each in store_findings(lone.store, lone.wt)]
    assert blocks_of("runbook.md")[0].text in found
