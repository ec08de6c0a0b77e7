"""Dispatch: which worker gets which job, in which order, and without needless waiting."""

import pytest

from quorker_core.jobs.commands.catalogue import (
    AddToQueue,
    CompleteJob,
    CreateJob,
    EnqueueJobs,
    FetchJobs,
    FetchNext,
    KeepAlive,
    ReleaseJob,
    RequeueJob,
    SetJobState,
    SetLimits,
    SetQueuePaused,
    SetServerPaused,
    Subscribe,
    grant_from_wire,
)
from quorker_core.jobs.commands.new_job import JobGrant, NewJob, RetryPolicy
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.sessions import LeaseKind
from tests.support.lone_store import FIRST_WT, LoneStore

pytestmark = pytest.mark.slow

DAY_MS = 24 * 3600 * 1000


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def whose(lone: LoneStore) -> list[int]:
    return [notice.session for notice in lone.outcome.notices if notice.kind == "job"]


def test_job_is_granted_in_the_entry_that_enqueues_it(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", b"args", timeout_ms=5, headers=(("h", "v"),)))
    grant = lone.take_grant()
    assert grant == JobGrant(job_id, grant.token, "default", "t", b"args", 1, 5, FIRST_WT, 1, (("h", "v"),))
    assert whose(lone) == [worker]
    job = lone.job(job_id)
    assert (job.state, job.token) == ("Processing", grant.token)
    assert job.states[1].data == (("worker", "worker"), ("token", grant.token))


def test_waiting_jobs_are_granted_when_a_worker_subscribes(lone: LoneStore) -> None:
    ids = lone.enqueue(NewJob("a"), NewJob("b"), NewJob("c"))
    lone.worker(slots=2)
    assert [grant.job_id for grant in lone.take_grants()] == list(ids[:2])


def test_freed_slot_takes_the_next_job_in_the_same_entry(lone: LoneStore) -> None:
    worker = lone.worker()
    first, second = lone.enqueue(NewJob("a"), NewJob("b"))
    grant = lone.take_grant()
    lone.do(CompleteJob(first, grant.token), worker)
    assert lone.take_grant().job_id == second


def test_slots_limit_the_running_jobs_of_a_session(lone: LoneStore) -> None:
    lone.worker(slots=3)
    lone.enqueue(*[NewJob("t")] * 5)
    assert len(lone.take_grants()) == 3
    assert lone.store.queues["default"].length == 2


def test_worker_takes_jobs_from_its_first_queue_that_is_not_empty(lone: LoneStore) -> None:
    lone.enqueue(NewJob("t", queue="low"), NewJob("t", queue="mid"), NewJob("t", queue="high"))
    worker = lone.worker("high", "mid", "low")
    order: list[str] = []
    for _ in range(3):
        grant = lone.take_grant()
        order.append(grant.queue)
        lone.do(CompleteJob(grant.job_id, grant.token), worker)
    assert order == ["high", "mid", "low"]


def test_worker_takes_from_its_first_queue_if_one_entry_fills_several_queues(lone: LoneStore) -> None:
    lone.worker("high", "low")
    lone.entry((0, EnqueueJobs((NewJob("t", queue="low"),))), (0, EnqueueJobs((NewJob("t", queue="high"),))))
    assert lone.take_grant().queue == "high"


def test_higher_priority_runs_first_then_older_jobs(lone: LoneStore) -> None:
    priorities = [0, 5, -1, 5, 0]
    lone.enqueue(*[NewJob(f"t{at}", priority=priority) for at, priority in enumerate(priorities)])
    lone.worker(slots=5)
    assert [grant.task for grant in lone.take_grants()] == ["t1", "t3", "t0", "t4", "t2"]


def test_jobs_are_granted_to_sessions_round_robin(lone: LoneStore) -> None:
    workers = [lone.worker(slots=2, name=f"w{number}") for number in range(3)]
    lone.enqueue(*[NewJob("t")] * 6)
    assert whose(lone) == workers * 2


def test_sessions_keep_taking_turns_across_log_entries(lone: LoneStore) -> None:
    workers = [lone.worker(slots=2, name=f"w{number}") for number in range(3)]
    order: list[int] = []
    for _ in range(6):
        lone.enqueue()
        order += whose(lone)
    assert order == workers * 2


def test_sessions_with_different_queues_take_turns(lone: LoneStore) -> None:
    both = lone.worker("a", "b", slots=5, name="both")
    only = lone.worker("b", slots=5, name="only")
    lone.enqueue(*[NewJob("t", queue=queue) for queue in "bbab"])
    assert sorted(whose(lone)) == sorted([both, only, both, only])


def test_session_without_free_slots_is_skipped(lone: LoneStore) -> None:
    lone.worker(slots=1, name="one")
    other = lone.worker(slots=3, name="other")
    lone.enqueue(*[NewJob("t")] * 4)
    assert whose(lone)[1:] == [other] * 3


def test_session_with_zero_slots_finishes_its_jobs_and_gets_no_new_ones(lone: LoneStore) -> None:
    worker = lone.worker(slots=2)
    first, _ = lone.enqueue(NewJob("a"), NewJob("b"))
    grants = lone.take_grants()
    lone.do(Subscribe(("default",), 0), worker)
    lone.enqueue(NewJob("c"))
    lone.do(CompleteJob(first, grants[0].token), worker)
    assert lone.take_grants() == []
    assert lone.store.queues["default"].length == 1
    lone.do(Subscribe(("default",), 1), worker)
    assert lone.take_grants() == []
    lone.do(CompleteJob(grants[1].job_id, grants[1].token), worker)
    assert lone.take_grant().task == "c"


def test_new_subscription_replaces_the_old_one(lone: LoneStore) -> None:
    worker = lone.worker("a")
    lone.do(Subscribe(("b",), 1), worker)
    lone.enqueue(NewJob("t", queue="a"), NewJob("t", queue="b"))
    assert lone.take_grant().queue == "b"
    assert lone.store.queues["a"].ready == {}


def test_subscription_without_queues_has_no_slots(lone: LoneStore) -> None:
    session = lone.open()
    lone.do(Subscribe((), 5), session)
    assert lone.store.sessions[session].slots == 0


def test_queue_entries_without_a_runnable_job_are_dropped(lone: LoneStore) -> None:
    lone.do(AddToQueue("default", "ghost"))
    for job_id, state in (("done", "Succeeded"), ("new", ""), ("good", "Enqueued")):
        lone.do(CreateJob(job_id, "t", b"", "default", (), 10**9))
        if state:
            lone.do(SetJobState(job_id, state, "", ()))
        lone.do(AddToQueue("default", job_id))
    lone.worker(slots=5)
    assert [grant.job_id for grant in lone.take_grants()] == ["good"]
    assert lone.store.queues["default"].length == 0


def test_job_queued_twice_is_granted_once(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue()
    lone.do(AddToQueue("default", job_id))
    lone.worker(slots=5)
    assert [grant.job_id for grant in lone.take_grants()] == [job_id]


def test_granted_job_does_not_expire(lone: LoneStore) -> None:
    lone.do(CreateJob("a", "t", b"", "default", (), 100))
    lone.do(SetJobState("a", "Enqueued", "", ()))
    lone.do(AddToQueue("default", "a"))
    lone.worker(ttl_ms=3_600_000)
    lone.pass_time(1000)
    assert lone.state("a") == "Processing"


# --- pull ---


def test_fetch_jobs_obeys_its_limit_and_the_order_of_queues(lone: LoneStore) -> None:
    lone.enqueue(*[NewJob("t", queue=queue) for queue in ("b", "a", "b", "a")])
    session = lone.open()
    grants = [grant_from_wire(each) for each in lone.do(FetchJobs(("a", "b"), 3), session)]
    assert [grant.queue for grant in grants] == ["a", "a", "b"]
    assert lone.store.leases[grants[0].token].kind == LeaseKind.PULLED
    assert lone.do(FetchJobs(("a", "b", "none"), 5), session)[0][2] == "b"
    assert lone.do(FetchJobs(("a",), 5), session) == ()


def test_jobs_pulled_with_fetch_jobs_use_no_slot_of_the_subscription(lone: LoneStore) -> None:
    lone.enqueue(NewJob("a"), NewJob("b"))
    session = lone.open()
    (pulled,) = lone.do(FetchJobs(("default",), 1), session)
    lone.do(Subscribe(("default",), 1), session)
    assert lone.take_grant().task == "b"
    lone.do(CompleteJob(pulled[0], pulled[1]), session)
    assert lone.store.sessions[session].busy == 1


def test_jobs_held_by_a_session_are_limited() -> None:
    lone = LoneStore(StoreLimits(max_session_leases=2))
    lone.enqueue(*[NewJob("t")] * 5)
    session = lone.open()
    assert len(lone.do(FetchJobs(("default",), 10), session)) == 2
    assert lone.do(FetchNext(("default",)), session) is None
    assert lone.reply(Subscribe(("default",), 3), session)[1] == "too_many_slots"


def test_pulling_needs_a_session(lone: LoneStore) -> None:
    assert lone.reply(FetchJobs(("default",), 1))[1] == "no_session"
    assert lone.reply(Subscribe(("default",), 1))[1] == "no_session"


# --- pause ---


def test_paused_queue_gives_out_no_jobs(lone: LoneStore) -> None:
    session = lone.worker(slots=2)
    assert lone.do(SetQueuePaused("default", True, "maintenance", "ops")) is True
    lone.enqueue(NewJob("a"), NewJob("b"), NewJob("c"), NewJob("d"))
    assert lone.take_grants() == []
    assert lone.do(FetchJobs(("default",), 5), session) == ()
    assert lone.do(FetchNext(("default",))) is None
    queue = lone.store.queues["default"]
    assert (queue.reason, queue.author, queue.paused_wt) == ("maintenance", "ops", FIRST_WT)


def test_resumed_queue_grants_at_once(lone: LoneStore) -> None:
    lone.worker(slots=2)
    lone.do(SetQueuePaused("default", True, "r", "a"))
    lone.enqueue(NewJob("a"), NewJob("b"), NewJob("c"))
    assert lone.do(SetQueuePaused("default", False)) is True
    assert len(lone.take_grants()) == 2
    queue = lone.store.queues["default"]
    assert (queue.reason, queue.author, queue.paused_wt) == ("", "", 0)


def test_pausing_a_paused_queue_changes_only_the_reason(lone: LoneStore) -> None:
    lone.do(SetQueuePaused("q", True, "one"))
    lone.advance(5)
    assert lone.do(SetQueuePaused("q", True, "other")) is False
    assert (lone.store.queues["q"].reason, lone.store.queues["q"].paused_wt) == ("other", FIRST_WT)
    assert lone.do(SetQueuePaused("unknown", False)) is False
    assert "unknown" not in lone.store.queues


def test_paused_queue_does_not_block_the_next_one(lone: LoneStore) -> None:
    lone.do(SetQueuePaused("high", True))
    lone.enqueue(NewJob("t", queue="high"), NewJob("t", queue="low"))
    lone.worker("high", "low")
    assert lone.take_grant().queue == "low"


def test_running_jobs_of_a_paused_queue_continue(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    grant = lone.take_grant()
    lone.do(SetQueuePaused("default", True))
    lone.do(CompleteJob(job_id, grant.token), worker)
    assert lone.state(job_id) == "Succeeded"


def test_released_job_of_a_paused_queue_waits(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    grant = lone.take_grant()
    lone.do(SetQueuePaused("default", True))
    lone.do(ReleaseJob(job_id, grant.token), worker)
    assert lone.take_grants() == []
    assert lone.state(job_id) == "Enqueued"


def able(lone: LoneStore, *tasks: str, slots: int = 1, queues: tuple[str, ...] = ("default",)) -> int:
    """Open a worker session that declares its tasks and does not expire."""
    session = lone.open(ttl_ms=DAY_MS)
    lone.do(Subscribe(queues, slots, tasks=tasks), session)
    return session


def test_job_skips_workers_that_lack_its_task(lone: LoneStore) -> None:
    """This happens during a deployment. The old worker keeps its turn for the tasks that it has."""
    old, new = able(lone, "old", slots=5), able(lone, "new", "old", slots=2)
    lone.enqueue(NewJob("new"), NewJob("old"), NewJob("new"))
    assert whose(lone) == [new, old, new]


def test_level_3_grants_a_job_to_the_next_worker_even_if_it_lacks_the_task() -> None:
    lone = LoneStore(level=3)
    old, new = able(lone, "old", slots=5), able(lone, "new")
    able(lone, "new", queues=("other",))
    lone.enqueue(NewJob("new"), NewJob("new"), NewJob("nobody.has.it"))
    assert whose(lone) == [new, old, old]


class Unsearchable(tuple[str, ...]):
    """A list of tasks that fails the test when it is searched."""

    def __contains__(self, task: object) -> bool:
        raise AssertionError(f"{task} is searched for")


def test_dispatch_never_searches_the_task_lists_of_workers(lone: LoneStore) -> None:
    """With 500 workers that have different tasks, an entry of 1,000 jobs took every member three
    seconds, because each job was compared with all their lists. A job costs one lookup."""
    old, new = able(lone, "old", slots=5), able(lone, "new", "old", slots=5)
    for session in lone.store.sessions.values():
        session.tasks = Unsearchable(session.tasks)
    lone.enqueue(NewJob("new"), NewJob("old"))
    assert whose(lone) == [new, old]


@pytest.fixture
def patient() -> LoneStore:
    """A store in which jobs wait for a worker that has their task."""
    return LoneStore()


def test_job_is_postponed_without_spending_an_attempt_if_no_worker_has_its_task(patient: LoneStore) -> None:
    old = able(patient, "old", slots=5)
    able(patient, "new", queues=("other",))
    new, known = patient.enqueue(NewJob("new", retry=RetryPolicy(attempts=0)), NewJob("old"))
    assert whose(patient) == [old]
    assert (patient.state(new), patient.state(known)) == ("Scheduled", "Processing")
    for _ in range(100):
        patient.pass_time(30_000)
    job = patient.job(new)
    assert (job.failures, job.deliveries, job.lost) == (0, 0, 0)
    assert [record.name for record in job.states] == ["Enqueued", "Scheduled"], "offers leave no trace"
    with_task = able(patient, "new")
    patient.pass_time(30_000)
    assert whose(patient) == [with_task]


def test_latency_includes_the_wait_for_a_worker_with_the_task(patient: LoneStore) -> None:
    able(patient, "old")
    (new,) = patient.enqueue(NewJob("new"))
    for _ in range(4):
        patient.pass_time(30_000)
    worker = able(patient, "new")
    patient.pass_time(30_000)
    patient.do(CompleteJob(new, patient.take_grant().token), worker)
    assert patient.job(new).states[-1].data[0] == ("latency_ms", 150_000)


def test_job_whose_task_no_worker_has_is_postponed_for_longer_and_longer(patient: LoneStore) -> None:
    able(patient, "old")
    (new,) = patient.enqueue(NewJob("new"))
    waits: list[int] = []
    for _ in range(8):
        waits.append(patient.job(new).due_wt - patient.wt)
        patient.pass_time(waits[-1])
    assert waits == [1_000, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]


def test_job_is_quarantined_after_no_worker_has_had_its_task_for_a_day(patient: LoneStore) -> None:
    old = able(patient, "old")
    (new,) = patient.enqueue(NewJob("new"))
    patient.pass_time(DAY_MS - 60_000)
    patient.do(KeepAlive(), old)
    patient.pass_time(30_000)
    assert patient.state(new) == "Scheduled"
    patient.pass_time(30_000)
    assert patient.state(new) == "Quarantined"
    assert patient.job(new).states[-1].reason.startswith("no server has its task for 86")
    patient.do(RequeueJob(new))
    assert patient.state(new) == "Scheduled", "it has another day"


def test_time_to_wait_for_a_worker_with_the_task_is_a_store_limit(patient: LoneStore) -> None:
    able(patient, "old")
    patient.do(SetLimits((*[None] * 18, 5_000)))
    (new,) = patient.enqueue(NewJob("new"))
    patient.pass_time(5_000)
    patient.do(SetLimits((7,)))
    assert (patient.store.limits.max_jobs, patient.store.limits.untaken_ms) == (7, 5_000)
    patient.pass_time(5_000)
    assert patient.state(new) == "Quarantined"
    assert LoneStore(level=3).reply(SetLimits((*[None] * 18, 5_000)))[1:] == (
        "bad_limits",
        "more limits than this version knows",
    )


def test_leader_proposes_its_configured_limits_only_once(patient: LoneStore) -> None:
    for store in (
        LoneStore(StoreLimits(max_jobs=3), level=3),
        LoneStore(StoreLimits(max_jobs=3, untaken_ms=5), level=3),
    ):
        store.raise_level(NEWEST)
        store.maintain()
        assert store.maintain() == 0
        assert store.store.limits.max_jobs == 3


def test_job_goes_to_a_worker_without_its_task_if_the_worker_with_the_task_is_busy(
    patient: LoneStore,
) -> None:
    busy, old = able(patient, "new"), able(patient, "old")
    patient.enqueue(NewJob("new"), NewJob("new"))
    assert whose(patient) == [busy, old]


def test_worker_that_declares_no_tasks_gets_jobs_of_any_task(patient: LoneStore) -> None:
    silent = patient.worker()
    patient.enqueue(NewJob("new"))
    assert whose(patient) == [silent]


def test_query_tells_whether_a_worker_has_a_task(lone: LoneStore) -> None:
    new = lone.open("node-1")
    lone.do(Subscribe(("default",), 1, tasks=("new",)), new)
    lone.do(SetServerPaused("node-1", True))

    def is_told(task: str, queue: str) -> object:
        return lone.store.query("has_task", {"task": task, "queue": queue})

    assert (is_told("new", "default"), is_told("new", "mail"), is_told("old", "default")) == (
        True,
        False,
        False,
    )
    lone.do(Subscribe(("default",), 0, tasks=("new",)), new)
    assert is_told("new", "default") is False


def test_job_released_with_a_delay_spends_no_attempt(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(attempts=0)))
    grant = lone.take_grant()
    lone.do(ReleaseJob(job_id, grant.token, 2_000), worker)
    assert (lone.state(job_id), lone.job(job_id).failures) == ("Scheduled", 0)
    assert lone.reply(ReleaseJob(job_id, grant.token, 2_000), worker)[1] == "lease_lost"
    lone.pass_time(1_999)
    assert lone.take_grants() == []
    lone.pass_time(1)
    assert lone.take_grant().attempt == 1
