"""The findings about jobs. tests/e2e/cluster/test_runbook.py follows their remedies."""

import pytest

from quorker_core.jobs.commands.catalogue import CompleteJob, NewJob, SetRangeInHash
from quorker_core.jobs.levels import RULES
from quorker_core.jobs.rules.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables.limits import Limits
from quorker_core.member.store_health import SUBJECTS_MAX, store_findings
from tests.support.lone_store import LoneStore
from tests.support.store_traffic import StoreTraffic


def limited(**limits):
    lone = LoneStore(Limits(**limits))
    lone.maintain()
    return lone


def keys(lone, prefix="store"):
    return [each.key for each in store_findings(lone.store, lone.store.wt) if each.code.startswith(prefix)]


@pytest.mark.parametrize("level", RULES)
def test_checks_work_on_any_state_and_change_nothing(level):
    """The leader runs them every second, so an error or a side effect would harm the cluster."""
    codes = set()
    for seed in range(4):
        traffic, checked = StoreTraffic(seed, level), JobStore(level=level)
        for entry, _ in traffic.entries(250):
            checked.apply(traffic.store.applied_index, entry)
            codes.update(each.code for each in store_findings(checked, checked.wt + 10**6))
        assert checked.digest() == traffic.store.digest()
    assert len(codes) >= 3


def test_large_waiting_jobs_give_a_warning_before_the_store_is_full():
    lone, seen = limited(max_state_bytes=1 << 20), []
    while ("store_full", "bytes") not in seen:
        lone.enqueue(NewJob("t", bytes(10_000)))
        seen += keys(lone)
    assert 15 <= seen.count(("store_nearly_full", "bytes")) <= 25


def test_succeeded_jobs_count_while_the_least_retention_protects_them():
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


def test_many_queues_reach_their_limit_and_only_the_longest_are_named():
    lone = limited(max_queues=30)
    lone.enqueue(*(NewJob("t", queue=f"q{number}") for number in (*range(30), 29)))
    assert keys(lone) == [("store_full", "queues")]
    named = [subject for _, subject in keys(lone, "queue_without_worker")]
    assert (named[0], len(named)) == ("q29", SUBJECTS_MAX)
