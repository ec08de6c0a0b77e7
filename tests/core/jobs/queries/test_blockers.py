"""The answer to "why is this job not running?" agrees with what dispatch does."""

from random import Random

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.rows import BlockerRow
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_sim.workloads.store_alone.values import DURABLE, QUEUES
from tests.support.drawn_logs import continued, drawn_store
from tests.support.lone_store import FIRST_WT, LoneStore

DAY_MS = 24 * 3600 * 1000


def blockers(lone, job_id):
    rows = lone.store.query("job_blockers", {"job_id": job_id})
    return [BlockerRow(**{name: value for name, value in row.items() if value}) for row in rows]


def codes(lone, job_id):
    return [each.code for each in blockers(lone, job_id)]


def limited(**rules):
    return c.NewJob("task", start=c.StartOptions(**rules))


@pytest.fixture
def lone():
    return LoneStore()


def test_job_in_several_queues_has_the_same_blockers_after_a_restart(lone):
    _, job_id = lone.enqueue(c.NewJob("task", queue="older"), c.NewJob("task", delay_ms=DAY_MS))
    lone.do(c.AddToQueue("newer", job_id))
    lone.do(c.AddToQueue("older", job_id))
    restarted = JobStore.restore(lone.store.snapshot().chunks())
    question = "job_blockers", {"job_id": job_id}
    assert restarted.query(*question) == lone.store.query(*question)


def test_missing_running_and_finished_jobs_have_no_blockers(lone):
    lone.worker()
    (job_id,) = lone.enqueue()
    assert blockers(lone, job_id) == []
    lone.do(c.DeleteJob(job_id))
    assert blockers(lone, job_id) == []
    assert lone.store.query("job_blockers", {"job_id": "missing"}) is None


def test_all_blockers_of_a_job_are_reported_together(lone):
    lone.do(c.SetQueuePaused("default", True, "deployment", "ada"))
    lone.do(c.SetRule("limit", "key", paused=True))
    first, second = lone.enqueue(*[limited(key="key", ordered="hold")] * 2)
    assert blockers(lone, second) == [
        BlockerRow(code="queue_paused", subject="default", detail="deployment"),
        BlockerRow(code="ordered", subject=first, state="Enqueued", detail="key"),
        BlockerRow(code="limit_paused", subject="key", detail="key"),
        BlockerRow(code="no_worker", subject="default"),
    ]


def test_job_is_blocked_by_the_stricter_limit_of_the_job_ahead_of_it(lone):
    lone.worker(slots=5)
    *_, job_id = lone.enqueue(
        limited(key="key", limit=1), limited(key="key", limit=1), limited(key="key", limit=9)
    )
    assert blockers(lone, job_id) == [BlockerRow(code="concurrency", subject="key", number=1, limit=1)]


def test_rate_blocker_says_when_the_next_start_is_allowed(lone):
    lone.worker(slots=5)
    _, job_id = lone.enqueue(*[limited(key="key", rate=1, rate_ms=5000)] * 2)
    assert blockers(lone, job_id) == [
        BlockerRow(code="rate", subject="key", number=1, until_wt=FIRST_WT + 5000)
    ]


def test_disconnected_worker_is_not_reported_as_busy(lone):
    lone.do(c.SuspendSessions((lone.worker(),)))
    assert codes(lone, *lone.enqueue()) == ["workers_offline"]


def test_callback_counts_the_unfinished_jobs_of_its_batch(lone):
    lone.do(c.EnqueueBatch("batch", (c.NewJob("task"),) * 3, (c.NewJob("report"),)))
    (batch,) = lone.store.batches.values()
    assert blockers(lone, *batch.callbacks) == [
        BlockerRow(code="batch", subject=batch.id, state="Pending", detail="success", number=3, limit=3),
        BlockerRow(code="no_worker", subject="default"),
    ]


def test_many_waits_of_a_durable_job_are_one_blocker_that_names_the_earliest(lone):
    lone.do(c.Subscribe(("default",), 1, durable=(("task", 1),)), lone.open())
    (job_id,) = lone.enqueue()
    held, places = (job_id, lone.job(job_id).token), [f"sleep#{number}" for number in range(1, 4)]
    for place, delay_ms in zip(places, (900, 300, 600), strict=True):
        lone.do(c.WriteStep(*held, c.StepRecord(place, "sleep", delay_ms=delay_ms)))
    lone.do(c.EndRun(*held, "park", tuple(places)))
    assert blockers(lone, job_id) == [
        BlockerRow(code="sleep", subject="sleep#2", number=3, until_wt=FIRST_WT + 300)
    ]


def test_job_created_by_the_storage_api_has_the_storage_api_blocker(lone):
    lone.do(c.CreateJob("own", "task", b"", "default", (), DAY_MS))
    assert codes(lone, "own") == ["storage_api"]


# Random stores ------------------------------------------------------------------------------------


MOVES = {
    *("EnqueueJobs", "FailJob", "ReleaseJob", "WriteStep", "EndRun", "Subscribe", "CloseSession", "wait"),
    *("SetQueuePaused", "SetServerPaused", "SetRule"),
}
CODES = {
    *("delay", "retry", "postponed", "parent", "sleep", "signal", "child"),
    *("queue_paused", "tenant", "ordered", "limit_paused", "concurrency", "rate"),
    *("no_worker", "unknown_task", "old_version", "workers_paused", "workers_busy"),
}


class Scene:
    """Takes a store from the fuzzer, and then does only what the blockers of one job say."""

    def __init__(self, seed):
        self.store = drawn_store(seed, 120, focus=("steps", "tenants", "workers")[seed % 3], only=MOVES)
        self.draw, self.lone, self.seen = Random(seed), continued(self.store), set()
        self.lone.maintain()

    def add_worker(self, slots):
        nonce, name = 10**6 + self.store.applied_index, f"worker-{self.store.applied_index}"
        ((_, session),) = self.lone.group(0, 0, [(nonce, c.OpenSession(name, DAY_MS))])
        self.lone.do(c.Subscribe(QUEUES, slots, durable=((DURABLE, 9),)), session)

    def complete(self, is_chosen):
        """Complete the running jobs that use up a limit. There must be one."""
        leases = [each for each in self.store.leases.values() if is_chosen(each)]
        assert leases
        self.lone.entry(*[(0, c.CompleteJob(each.job_id, each.token)) for each in leases])

    def remove(self, job_id, blocker):
        """Do what the blocker says, and check that the store had such an obstacle."""
        lone, name = self.lone, blocker.subject
        self.seen.add(blocker.code)
        if blocker.until_wt and blocker.code != "signal":
            assert blocker.until_wt > lone.wt
            lone.advance(blocker.until_wt - lone.wt)
            return
        match blocker.code:
            case "queue_paused":
                assert lone.do(c.SetQueuePaused(name, False, "", ""))
            case "limit_paused":
                assert lone.do(c.SetRule("limit", blocker.detail, paused=False))
            case "workers_paused":
                assert lone.do(c.SetServerPaused(name, False, "", ""))
            case "no_worker" | "unknown_task" | "old_version" | "workers_busy":
                self.add_worker(slots=4)
            case "tenant":
                self.complete(lambda lease: lease.tenant == name)
            case "concurrency":
                self.complete(lambda lease: lease.limit_key == name)
            case "signal":
                assert lone.do(c.SignalJob(job_id, name))
            case "ordered" | "parent":
                assert lone.state(name) == blocker.state
                assert lone.do(c.DeleteJob(name))

    def follow(self, job_id):
        """Remove one blocker after the other, until the job has started or ended."""
        for turn in range(60):
            if job_id not in self.store.jobs:  # It has ended, and its retention is over.
                return
            job, found = self.lone.job(job_id), blockers(self.lone, job_id)
            if job.state == "Quarantined":  # `complete` has ended a run that had to undo steps.
                assert found == [BlockerRow(code="quarantined")]
                assert not turn or job.current.reason == "its steps could not be undone"
                return
            assert bool(found) == (job.state in ("Enqueued", "Scheduled", "Awaiting")), job
            # No single command ends a wait for several other jobs.
            found = [each for each in found if each.until_wt or each.code not in ("batch", "child")]
            if not found:
                return
            self.remove(job_id, self.draw.choice(found))
            self.lone.maintain()
        raise AssertionError(f"job {job_id} is still held by {found}")

    def check_that_blockers_hold(self):
        """Give the store ample workers. Only jobs that lacked nothing but a worker may start."""
        about_workers = {"no_worker", "unknown_task", "old_version", "workers_paused", "workers_busy"}
        held = [each for each in self.store.jobs if set(codes(self.lone, each)) - about_workers]
        self.add_worker(slots=100)
        assert [each for each in held if self.lone.job(each).token] == []


@pytest.mark.slow
def test_blocked_jobs_do_not_start_when_workers_are_free():
    for seed in range(40):
        Scene(seed).check_that_blockers_hold()


@pytest.mark.slow
def test_job_starts_once_its_blockers_are_removed():
    seen = set()
    for seed in range(400):
        scene = Scene(seed)
        for job_id in sorted(scene.store.jobs, key=lambda each: {*codes(scene.lone, each)} <= seen)[:3]:
            scene.follow(job_id)
        seen |= scene.seen
        if seed >= 40 and seen >= CODES:
            break
    assert not CODES - seen


def test_job_that_the_next_entry_will_grant_has_no_blocker():
    lone = LoneStore(StoreLimits(piece=1))
    *_, last = lone.enqueue(*[c.NewJob("task")] * 3)
    lone.worker(slots=5)
    assert (lone.state(last), codes(lone, last)) == ("Enqueued", [])


def test_job_that_is_made_to_wait_for_an_evicted_batch_names_that_batch(lone):
    batch_id, _, (callback,) = lone.do(c.EnqueueBatch("empty", (), (c.NewJob("task"),), 1))
    lone.pass_time(10)
    lone.do(c.SetJobState(callback, "Awaiting", "", ()))
    assert [(each.code, each.subject) for each in blockers(lone, callback)] == [
        ("batch", batch_id),
        ("no_worker", "default"),
    ]


def test_job_that_is_not_in_its_queue_yet_also_names_what_would_hold_it_there(lone):
    lone.do(c.Subscribe(("default",), 1, durable=(("task", 1),)), lone.open())
    spec = limited(key="export/1", limit=1)
    (parked,) = lone.enqueue(spec)
    held = parked, lone.job(parked).token
    lone.do(c.WriteStep(*held, c.StepRecord("sleep#1", "sleep", delay_ms=DAY_MS)))
    lone.do(c.EndRun(*held, "park", ("sleep#1",)))
    delayed, continuation = lone.enqueue(spec._replace(delay_ms=DAY_MS), spec._replace(parent_id=parked))
    waits = {parked: "sleep", delayed: "delay", continuation: "parent"}
    assert [codes(lone, each) for each in waits] == [[code] for code in waits.values()]
    lone.do(c.SetQueuePaused("default", True, "deployment", "ada"))
    lone.do(c.SetRule("limit", "export", paused=True))
    for job_id, code in waits.items():
        assert codes(lone, job_id) == [code, "queue_paused", "limit_paused"]
        assert [each.detail for each in blockers(lone, job_id)[1:]] == ["deployment", "export"]


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ({"tenant": "acme"}, "tenant"),
        ({"key": "key", "limit": 1}, "concurrency"),
        ({"key": "key", "rate": 1, "rate_ms": 5000}, "rate"),
        ({"key": "key", "limit": 1, "ordered": "hold"}, "ordered"),
    ],
)
def test_scheduled_job_names_the_limit_that_holds_it_after_a_requeue(lone, rules, code):
    lone.worker(slots=5)
    lone.do(c.SetRule("tenant", "acme", concurrency=1))
    spec = limited(**rules)
    first, delayed = lone.enqueue(spec, spec._replace(delay_ms=DAY_MS))
    assert codes(lone, *lone.enqueue(spec._replace(parent_id=first))) == ["parent"]
    before = blockers(lone, delayed)
    lone.do(c.RequeueJob(delayed))
    assert [each.code for each in before] == ["delay", code]
    assert before[1:] == blockers(lone, delayed)
