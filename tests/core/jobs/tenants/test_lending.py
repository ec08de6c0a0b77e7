"""A job that waits for another job lends it its place under a concurrency limit."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from tests.support.store_and_model import RestartingPair

OF_TENANT, OF_KEY = c.StartOptions(tenant="a"), c.StartOptions("k", 1)


class Parent(RestartingPair):
    """A store in which one job runs, and fills its limit and the only slot."""

    def __init__(self, rules=OF_TENANT, **options):
        super().__init__(**options)
        self.do(c.SetRule("tenant", "*", concurrency=1))
        (self.id,) = self.jobs(1, start=rules)
        self.worker(1)

    def borrower(self, awaited_id):
        args = {"job_id": self.id, "token": self.token(self.id), "awaited_id": awaited_id}
        return self.store.query("borrower", args)["job_id"]

    @property
    def is_lent(self):
        args = {"job_id": self.id, "token": self.token(self.id), "awaited_id": "any"}
        return self.store.query("borrower", args).get("is_lent", False)

    def lend(self, job_id):
        return self.do(c.LendPlace(self.id, self.token(self.id), job_id)) is not None


@pytest.mark.parametrize("rules", [OF_TENANT, OF_KEY, OF_KEY._replace(tenant="a")])
def test_children_run_one_at_a_time_in_the_concurrency_slot_of_their_waiting_parent(rules):
    parent = Parent(rules)
    other, first, second = parent.jobs(3, start=rules)
    assert parent.borrower(first) == first
    assert parent.lend(first)
    assert parent.borrower(second) is None
    assert not parent.lend(second)
    parent.complete(first)
    assert parent.lend(second)
    parent.complete(second)
    assert parent.store.jobs[other].state == "Enqueued"


@pytest.mark.parametrize("rules", [OF_TENANT, OF_KEY])
def test_place_stays_lent_if_its_borrower_passes_it_on_and_is_deleted(rules):
    parent = Parent(rules)
    child, grandchild, other = parent.jobs(3, start=rules)
    assert not parent.is_lent
    assert parent.lend(child)
    assert parent.do(c.LendPlace(child, parent.token(child), grandchild))
    assert parent.is_lent
    parent.do(c.DeleteJob(child))
    assert parent.is_lent
    assert parent.borrower(other) is None
    parent.complete(grandchild)
    assert not parent.is_lent
    assert parent.borrower(other) == other


def test_parent_has_its_place_back_while_another_parent_lends():
    rules = c.StartOptions("k", 2)
    parent = Parent(rules)
    parent.worker(1)
    other, child, others_child = parent.jobs(3, start=rules)
    assert parent.lend(child)
    assert parent.do(c.LendPlace(other, parent.token(other), others_child))
    parent.complete(child)
    assert not parent.is_lent


def test_concurrency_slot_is_lent_to_the_job_that_the_awaited_job_depends_on():
    parent = Parent()
    line = parent.jobs(2, start=c.StartOptions("line", tenant="a", ordered="hold"))
    assert not parent.lend(line[1])
    member = c.NewJob("t", parent_id=line[1])
    _, _, (callback,) = parent.do(c.EnqueueBatch("batch", (member,), (c.NewJob("t"),)))
    assert parent.borrower(callback) == line[0]


@pytest.mark.parametrize(
    "obstacle", [c.SetRule("limit", "k", paused=True), c.SetQueuePaused("default", paused=True)]
)
def test_pauses_also_stop_a_job_that_borrows_a_concurrency_slot(obstacle):
    parent = Parent(OF_KEY)
    (child,) = parent.jobs(1, start=OF_KEY)
    parent.do(obstacle)
    assert not parent.lend(child)


def test_rate_limit_also_applies_to_a_job_that_borrows_a_concurrency_slot():
    rules = OF_KEY._replace(rate=1, rate_ms=1000)
    parent = Parent(rules)
    (child,) = parent.jobs(1, start=rules)
    assert not parent.lend(child)
    parent.lt += 1000
    assert parent.lend(child)


def test_parent_lends_its_slot_only_to_jobs_under_the_same_limit():
    parent = Parent()
    parent.worker(1)
    _, blocked = parent.jobs(2, start=OF_KEY._replace(tenant="b"))
    (unlimited,) = parent.jobs(1)
    assert not parent.lend(blocked)
    assert not parent.lend(unlimited)


def test_level_5_tells_the_worker_that_slots_cannot_be_lent():
    parent = Parent(level=5)
    args = {"job_id": parent.id, "token": parent.token(parent.id), "awaited_id": "any"}
    assert parent.store.query("borrower", args) == {"can_lend": False, "job_id": None}


def test_parent_has_its_place_back_if_only_older_jobs_exceed_a_lowered_limit():
    parent = Parent()
    parent.do(c.SetRule("tenant", "*", concurrency=2))
    parent.worker(1)
    _, child = parent.jobs(2, start=OF_TENANT)
    assert parent.lend(child)
    parent.do(c.SetRule("tenant", "*", concurrency=1))
    parent.complete(child)
    assert not parent.is_lent


def test_fetched_job_counts_for_its_limits_even_after_it_was_replaced():
    rules = c.StartOptions("k", 2, tenant="a")
    parent = Parent(rules)
    parent.do(c.SetRule("tenant", "*", concurrency=2))
    child, other, waiting = parent.jobs(3, start=rules)
    parent.do(c.SetRule("limit", "k", concurrency=1))
    assert parent.lend(child)
    parent.complete(child)
    parent.do(c.SetRule("limit", "k", reset=True), c.FetchNext(("default",)))
    parent.do(c.CreateJob(other, "task", b"", "default", (), 1000), c.SetRule("limit", "k", concurrency=9))
    parent.worker(1)
    assert (parent.store.jobs[waiting].state, parent.is_lent) == ("Enqueued", False)


def test_worker_gets_no_borrower_from_another_queue_or_beyond_its_limit_of_leases():
    parent = Parent()
    assert not parent.lend(*parent.jobs(1, start=OF_TENANT, queue="other"))
    parent.set_limits(max_session_leases=1)
    assert parent.borrower(*parent.jobs(1, start=OF_TENANT)) is None


def test_job_that_is_fetched_or_suspected_of_killing_workers_cannot_borrow():
    parent = Parent(OF_KEY)
    parent.set_limits(max_lost_deliveries=2)
    parent.do(c.SetRule("limit", "k", concurrency=2))
    other = parent.do(c.OpenSession("other", 60_000))
    (child,) = parent.jobs(1, start=OF_KEY)
    assert parent.do(c.FetchNext(("default",)), session=other)
    parent.do(c.AddToQueue("default", child), c.SetRule("limit", "k", concurrency=1))
    assert not parent.lend(child)
    parent.do(c.ReplaceSessions(), session=parent.do(c.OpenSession("other", 60_000)))
    assert not parent.lend(child)


def test_stopping_worker_gets_no_borrower():
    parent = Parent()
    (child,) = parent.jobs(1, start=OF_TENANT)
    parent.do(c.Subscribe(("default",), 0), session=next(iter(parent.store.sessions)))
    assert parent.borrower(child) is None


def test_search_for_a_borrower_visits_a_job_once_if_several_others_wait_for_it(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.tenants.lending.SEARCHED_MAX", 6)
    parent = Parent()
    (blocked,) = parent.jobs(1, start=OF_TENANT)
    (between,) = parent.jobs(1, parent_id=blocked, queue="unused")
    batch_id, _, _ = parent.do(c.EnqueueBatch("batch", (c.NewJob("t", parent_id=between),) * 3))
    assert parent.borrower(c.BATCH_REFERENCE + batch_id) == blocked
