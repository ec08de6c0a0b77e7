"""One entry dispatches a bounded number of jobs, and a grant costs no more in a large store."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.documented_limits import counted_calls
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

FOUR_AT_A_TIME = StoreLimits(piece=2)
JOB = c.NewJob("task")


def subscribe(lone, queues=("default",), slots=10, tasks=("task",)):
    session = lone.open()
    lone.do(c.Subscribe(tuple(queues), slots, tasks=tasks), session)
    return session


def count(lone, state):
    return lone.store.index.count(state)


@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.parametrize("queues", ["a", "abc"])
def test_jobs_are_granted_in_the_same_order_in_one_log_entry_or_in_several(workers, queues):
    def grants(lone):
        sessions = [subscribe(lone, queues) for _ in range(workers)]
        ids = lone.enqueue(*[c.NewJob("task", queue=queues[n % len(queues)]) for n in range(10)])
        at_first = count(lone, "Processing")
        lone.maintain()
        return at_first, [(sessions.index(to), ids.index(job.job_id)) for to, _, job in lone.notices]

    at_first, in_pieces = grants(LoneStore(FOUR_AT_A_TIME))
    assert at_first == 4
    assert grants(LoneStore()) == (10, in_pieces)


def test_format_level_5_grants_all_jobs_in_one_log_entry():
    lone = LoneStore(FOUR_AT_A_TIME, level=5)
    subscribe(lone)
    lone.enqueue(*[JOB] * 10)
    assert count(lone, "Processing") == 10


def test_jobs_of_an_unknown_task_are_postponed_in_chunks():
    lone = LoneStore(FOUR_AT_A_TIME)
    *_, known = lone.enqueue(*[c.NewJob("new")] * 9, JOB)
    subscribe(lone, slots=1)
    assert count(lone, "Scheduled") == 4
    lone.maintain()
    assert (count(lone, "Scheduled"), lone.take_grant().job_id) == (9, known)


def test_prefetched_jobs_count_toward_the_limit_of_grants_per_entry():
    lone = LoneStore(FOUR_AT_A_TIME)
    session = subscribe(lone, slots=3)
    lone.entry((0, c.EnqueueJobs((JOB,) * 10)), (session, c.PrefetchJobs(5, ("task",))))
    assert [grant.is_prefetched for grant in lone.take_grants()] == [False, False, False, True]


@pytest.mark.parametrize("fetch", [c.FetchNext(("default",)), c.FetchJobs(("default",), 1)])
def test_fetch_drops_a_limited_number_of_queue_entries_whose_jobs_are_gone(fetch):
    lone = LoneStore(FOUR_AT_A_TIME)
    lone.entry(*[(0, c.AddToQueue("default", "gone"))] * 7)
    lone.enqueue(JOB)
    session = lone.open()
    assert [bool(lone.do(fetch, session)) for _ in range(2)] == [False, True]


def calls_to_enqueue(lone, jobs):
    with counted_calls() as calls:
        lone.enqueue(*jobs)
    return calls.total()


def test_grant_costs_the_same_with_few_and_with_many_queues():
    def calls(queues):
        lone, names = LoneStore(careful=False), [f"q{n}" for n in range(queues)]
        for at in range(0, queues, 5):
            subscribe(lone, names[at : at + 5], slots=500)
        return calls_to_enqueue(lone, [c.NewJob("task", queue=names[n % queues]) for n in range(500)])

    assert calls(500) < 1.3 * calls(10)


@pytest.mark.parametrize("task", ["task", "unknown", "only_the_last"])
def test_grant_costs_the_same_with_few_and_with_many_workers(task):
    def calls(workers):
        lone = LoneStore(careful=False)
        for _ in range(workers):
            subscribe(lone, slots=500)
        subscribe(lone, slots=500, tasks=("task", "only_the_last"))
        return calls_to_enqueue(lone, [c.NewJob(task)] * 500)

    assert calls(200) < 1.3 * calls(20)


def test_finishing_a_callback_does_not_decode_the_jobs_of_its_batch(monkeypatch):
    lone = LoneStore()
    member = c.NewJob("task", retry=c.RetryPolicy(0))
    _, members, (callback,) = lone.do(c.EnqueueBatch("import", (member,) * 6, (JOB._replace(on="any"),)))
    session = subscribe(lone)
    failing, *others = lone.take_grants()
    lone.do(c.FailJob(failing.job_id, failing.token, "Error", "", ""), session)
    lone.do(c.CompleteJobs(tuple(each.token for each in others), (b"",) * 5), session)
    assert not [*lone.store.index.expiring()]
    lone.store.jobs.pack()
    lone.careful = False
    with monkeypatch.context() as patched:
        patched.delattr("quorker_core.jobs.records.job_map.unpack_job")
        lone.do(c.CompleteJob(callback, lone.take_grant().token), session)
    assert {job_id for *_, job_id in lone.store.index.expiring()} == {*members, callback}
    assert [job_id for *_, job_id in lone.store.index.failed_by_queue["default"]] == [failing.job_id]
