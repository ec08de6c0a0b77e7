"""The oracles of tenants, order, debounce and rules accept the store, and reject planted bugs."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.profiles import TENANTS, expand
from tests.support.store_and_model import Pair, rejects


def test_oracle_rejects_serving_one_tenant_twice_while_another_tenant_waits():
    pair = Pair()
    first, second, _ = pair.jobs(3, start=c.StartOptions(tenant="a"))
    pair.jobs(1, start=c.StartOptions(tenant="b"))
    with planted(MUTANTS["turns-are-not-counted"]):
        pair.worker(1)
        pair.complete(first)
        rejects(lambda: pair.complete(second), promise="tenants take turns [F1]")


def test_oracle_rejects_an_idle_worker_slot_while_a_tenant_has_waiting_jobs():
    pair = Pair()
    pair.jobs(2, start=c.StartOptions(tenant="a"))
    with planted(MUTANTS["weights-are-limits"]):
        rejects(lambda: pair.worker(2), promise="no slot idles for fairness [F2]")


def test_oracle_rejects_an_ordered_job_that_starts_before_the_retry_of_an_earlier_job():
    pair = Pair()
    first, _ = pair.jobs(2, start=c.StartOptions("k", ordered="hold"))
    pair.worker(2)
    failure = c.FailJob(first, pair.token(first), "Error", "why", "")
    with planted(MUTANTS["retries-lose-their-place"]):
        rejects(lambda: pair.do(failure), promise="in the order of its key [F3]")


def test_oracle_rejects_a_debounced_job_that_runs_with_outdated_arguments():
    pair = Pair()
    with planted(MUTANTS["debounce-keeps-the-first-arguments"]):
        for args in (b"old", b"new"):
            pair.jobs(1, args=args, unique_key="u", start=c.StartOptions(debounce=True))
    rejects(lambda: pair.worker(1), promise="newest arguments run [F4]")


def test_oracle_rejects_a_job_start_that_exceeds_a_newly_set_concurrency_limit():
    pair = Pair()
    pair.jobs(2, start=c.StartOptions("k", 2))
    with planted(MUTANTS["rules-miss-the-backlog"]):
        pair.do(c.SetRule("limit", "k", concurrency=1))
    rejects(lambda: pair.worker(2), promise="rules hold at once [F5]")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_runs_with_tenants_break_no_guarantee(seed):
    assert run_case(expand(seed, TENANTS)).violation is None


def test_jobs_with_one_unique_key_count_once_against_a_quota():
    pair = Pair()
    pair.do(c.SetRule("tenant", "a", waiting_max=1))
    first, second = pair.jobs(2, unique_key="key", start=c.StartOptions(tenant="a"))
    assert first == second


def test_schedule_with_an_ordered_key_is_refused_below_level_5():
    job = c.NewJob("task", start=c.StartOptions("key", limit=1, ordered="hold"))
    assert Pair(4).do(c.SetRecurring("tick", job, every_ms=1000)) == "bad_command"


def test_queue_without_a_rival_is_served_to_its_end_although_that_unblocks_another_queue():
    pair, line = Pair(), c.StartOptions("key", limit=1, ordered="continue")
    pair.do(c.SetQueuePaused("default", True))
    late, behind = c.NewJob("t", start=line._replace(by_wt=5)), c.NewJob("t", queue="other", start=line)
    _, *job_ids = pair.do(c.EnqueueJobs((late, behind, c.NewJob("t"), c.NewJob("t"))))
    pair.do(c.Subscribe(("other", "default"), 2), session=pair.do(c.OpenSession("worker", 60_000)))
    pair.lt = 10
    pair.do(c.SetQueuePaused("default", False))
    assert [pair.store.jobs[each].state for each in job_ids] == ["Enqueued", "Processing", "Processing"]
