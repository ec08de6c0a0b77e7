"""Grants beyond the slots of a session."""

from copy import deepcopy

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.kernel.dispatch import held_grants
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.ordered import CHUNK_ITEMS_MAX
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.workers.prefetch import ARGS_BYTES_MAX
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

JOB = c.NewJob("task", timeout_ms=1000, retry=c.RetryPolicy(3))
THREE = c.PrefetchJobs(3, ("task",))


@pytest.fixture
def lone():
    return LoneStore()


def marks(grants):
    return [grant.is_prefetched for grant in grants]


def test_prefetch_request_grants_jobs_to_the_session_only_once(lone):
    worker = lone.worker()
    ids = lone.enqueue(*[JOB] * 9)
    lone.do(THREE, worker)
    lone.do(THREE, worker)
    grants = lone.take_grants()
    assert ([grant.job_id for grant in grants], marks(grants)) == ([*ids[:4]], [False, True, True, True])
    assert held_grants(lone.twin, lone.twin.sessions[worker]) == grants
    assert [c.grant_from_wire(c.grant_to_wire(grant)) for grant in grants] == grants
    for grant in grants:
        assert lone.take_grants() == []
        lone.do(c.CompleteJob(grant.job_id, grant.token), worker)
    assert marks(lone.take_grants()) == [False]


def test_free_slots_of_other_workers_are_filled_before_jobs_are_prefetched(lone):
    worker, other = lone.worker(), lone.worker(slots=2, name="other")
    lone.entry((worker, THREE), (0, c.EnqueueJobs((JOB,) * 4)))
    assert [notice.session for notice in lone.notices] == [worker, other, other, worker]


@pytest.mark.parametrize(
    "options",
    [
        {"start": c.StartOptions("key", limit=5)},
        {"start": c.StartOptions("key", rate=5, rate_ms=1000)},
        {"start": c.StartOptions(within_ms=1000)},
        {"unique_key": "key", "unique_ms": UNTIL_START},
        {"task": "long"},
        {"args": bytes(ARGS_BYTES_MAX + 1)},
    ],
)
def test_prefetching_stops_at_the_first_job_that_cannot_be_prefetched(lone, options):
    worker = lone.worker("default", "later")
    ids = lone.enqueue(JOB, JOB, JOB._replace(**options), JOB, JOB._replace(queue="later"))
    lone.do(THREE, worker)
    assert [lone.state(each) for each in ids] == ["Processing"] * 2 + ["Enqueued"] * 3


def test_job_that_has_lost_a_worker_is_not_prefetched_again(lone):
    dying = lone.worker(ttl_ms=1000)
    lone.enqueue(*[JOB] * 4)
    lone.do(THREE, dying)
    lone.pass_time(1000)
    lone.take_grants()
    lone.do(THREE, lone.worker())
    assert marks(lone.take_grants()) == [False]


@pytest.mark.parametrize(
    "change",
    [
        c.SetQueuePaused("default", True),
        c.SetServerPaused("worker", True),
        c.Subscribe(("default",), 0),
        c.Subscribe(("default",), 1, slots_by_queue=(1,)),
        c.CloseSession(),
    ],
)
def test_nothing_is_prefetched_if_the_same_entry_pauses_or_restricts_the_worker_or_queue(lone, change):
    worker = lone.worker()
    lone.enqueue(*[JOB] * 4)
    lone.entry((worker, THREE), (worker, change))
    assert marks(lone.take_grants()) == [False]


def test_nothing_is_prefetched_if_one_lost_worker_would_quarantine_a_job():
    lone = LoneStore(StoreLimits(max_lost_deliveries=1))
    lone.enqueue(JOB, JOB)
    lone.do(THREE, lone.worker())
    assert marks(lone.take_grants()) == [False]


def test_prefetching_respects_the_weights_of_queues(lone):
    worker = lone.open()
    lone.enqueue(*[JOB._replace(queue=name) for name in "ab" * 8])
    lone.entry((worker, c.Subscribe(("a", "b"), 1, (3, 1))), (worker, c.PrefetchJobs(7, ("task",))))
    assert "".join(grant.queue for grant in lone.take_grants()) == "aabaaaba"


def test_prefetch_request_needs_a_session_and_level_5(lone):
    assert lone.reply(THREE)[1] == "no_session"
    old = LoneStore(level=4)
    assert old.reply(THREE, old.worker())[1] == "bad_command"


def test_restarted_member_prefetches_the_same_jobs_from_a_long_queue():
    """A restored queue begins with a full chunk, whereas the first chunk of the original has
    shrunk."""
    lone = LoneStore(careful=False)
    lone.enqueue(*[JOB] * (CHUNK_ITEMS_MAX + 10))
    worker = lone.worker(slots=CHUNK_ITEMS_MAX - 1)
    restarted = deepcopy(lone)
    restarted.store = JobStore.restore(lone.store.snapshot().chunks())
    for member in (lone, restarted):
        member.take_grants()
        member.do(THREE, worker)
        assert marks(member.take_grants()) == [True] * 3
    assert restarted.store.chain == lone.store.chain


def test_job_that_is_queued_twice_is_prefetched_once(lone):
    worker = lone.worker()
    _, twice = lone.enqueue(JOB, JOB)
    lone.do(c.AddToQueue("default", twice))
    lone.do(THREE, worker)
    lone.do(THREE, worker)
    assert marks(lone.take_grants()) == [False, True]
