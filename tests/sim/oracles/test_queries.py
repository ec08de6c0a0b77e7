"""A survey accepts the answers of a store, and rejects wrong ones."""

import pytest

from quorker_core.jobs.commands.catalogue import (
    DeleteJob,
    EnqueueJobs,
    NewJob,
    RestoreJob,
    SetRule,
    StartOptions,
)
from quorker_core.jobs.queries import activity
from quorker_core.jobs.queries.catalogue import QUERIES
from quorker_sim.oracles.queries import Having, Survey, difference
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation
from tests.support.lone_store import LoneStore


@pytest.mark.parametrize(
    ("name", "wrong"),
    [
        ("state_count", 2),
        ("job_details", None),
        ("waiting_below", []),
        ("jobs_by_tag", {"rows": [], "total": 0, "next": None}),
        ("search_jobs", {"rows": [{"id": "another"}], "next": None, "by": "created"}),
    ],
)
def test_oracle_rejects_a_query_result_that_does_not_match_the_store(monkeypatch, name, wrong):
    lone = LoneStore(careful=False)
    lone.entry(
        (0, EnqueueJobs((NewJob("task", tags=("red",)), NewJob("task", tags=("red",), parent_id="#0"))))
    )
    Survey(lone.store, Stream(1)).check(None)
    monkeypatch.setitem(QUERIES, name, QUERIES[name]._replace(answer=lambda *_: wrong))
    with pytest.raises(Violation, match=f"queries match the records.*{name}"):
        Survey(lone.store, Stream(1)).check(None)


def test_oracle_rejects_activity_that_counts_a_restored_job(monkeypatch):
    lone = LoneStore(careful=False)
    lone.enqueue(NewJob("task"), NewJob("task"))
    for job_id in [*lone.store.jobs]:
        lone.do(DeleteJob(job_id))
        lone.do(RestoreJob(job_id))

    def survey():
        for seed in range(10):
            Survey(lone.store, Stream(seed)).check(None)

    survey()
    monkeypatch.setattr(activity, "RESTORED", "another reason")
    with pytest.raises(Violation, match=r"queries match the records.*activity"):
        survey()


def test_mismatch_in_a_query_result_is_reported_with_its_field():
    assert difference([{"id": 1, "more": 2}], (Having(id=1),)) == ""
    assert difference([{"id": 1}], [Having(id=2)]) == "[0]['id'] is 1, but should be 2"
    assert difference({}, Having(id=None))
    assert difference([1, 2], [1])


def test_list_of_tenants_at_their_quota_is_judged_when_a_new_rule_has_reached_them_all(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.tenants.handlers.SWEPT_MAX", 1)
    lone = LoneStore(careful=False)
    lone.enqueue(*(NewJob("task", start=StartOptions(tenant=name)) for name in "abcdef"))
    lone.do(SetRule("tenant", "*", waiting_max=1))
    assert lone.store.query("tenants", {"at_quota": True})["total"] < 6
    Survey(lone.store, Stream(1)).check(None)
    lone.maintain()
    assert lone.store.query("tenants", {"at_quota": True})["total"] == 6
