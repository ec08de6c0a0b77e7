"""The reference model names the promise that a wrong reply or grant of the store breaks."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from tests.support.store_and_model import RETRY, grants, pair, rejects, says, says_nothing

__all__ = ["pair"]  # re-exports the fixture
BATCH = "batches are whole"
LAST = "callbacks come last"


def keyed(**fields):
    return c.EnqueueJobs((c.NewJob("t", unique_key="key", **fields),))


# ---------------------------------------------------------------------- holders and reports


def test_oracle_rejects_granting_a_job_that_a_worker_already_holds(pair):
    pair.worker(1)
    (job,) = pair.jobs(1)
    rejects(lambda: pair.do(tamper=grants(job)), promise="one holder")


def test_report_with_an_old_token_is_refused(pair):
    session = pair.worker(1)
    (job,) = pair.jobs(1)
    for report in (c.CompleteJob(job, 1), c.FailJob(job, 1, "E", "m", ""), c.ReleaseJob(job, 1)):
        rejects(
            lambda report=report: pair.do(report, session=session, tamper=says((0, None))),
            promise="fenced [T4]",
        )


def test_completed_job_runs_again_only_after_a_requeue(pair):
    session = pair.worker(1)
    (job,) = pair.jobs(1)
    pair.complete(job)
    pair.do(c.RequeueJob(job))
    pair.complete(job)
    rejects(lambda: pair.do(tamper=grants(job, session)), promise="completed once")


def test_completion_is_accepted_once(pair):
    pair.worker(1)
    (job,) = pair.jobs(1)
    token = pair.token(job)
    pair.complete(job)
    rejects(lambda: pair.do(c.CompleteJob(job, token), tamper=says((0, None))), promise="completed once")


@pytest.mark.parametrize("fields", [{"delay_ms": 100}, {"at_wt": 100}])
def test_scheduled_job_does_not_start_before_it_is_due(pair, fields):
    session = pair.worker(1)
    (job,) = pair.jobs(1, **fields)
    pair.lt = 99
    rejects(lambda: pair.do(tamper=grants(job, session)), promise="not before it is due [T6]")


# ---------------------------------------------------------------------- tokens, sessions and locks


def test_oracle_rejects_a_granted_job_whose_fencing_token_does_not_increase(pair):
    pair.worker(1)

    def lower(outcome):
        (notice,) = outcome.notices
        outcome.notices[:] = [notice._replace(payload=notice.payload._replace(token=1))]

    pair.jobs(1)
    pair.worker(1)
    rejects(lambda: pair.do(c.EnqueueJobs((c.NewJob("t"),)), tamper=lower), promise="tokens grow [C6]")


def test_oracle_rejects_a_fetched_job_whose_fencing_token_does_not_increase(pair):
    pair.jobs(2)
    fetch = c.FetchNext(("default",))
    token = pair.do(fetch)[2]
    job = next(each.id for each in pair.store.jobs.values() if each.id not in pair.model.state.foreign)
    rejects(lambda: pair.do(fetch, tamper=says((0, (job, "default", token)))), promise="tokens grow [C6]")


@pytest.mark.parametrize("command", [c.AcquireLock("r"), c.TryLock("r", "me", 50)])
def test_oracle_rejects_a_lock_whose_fencing_token_does_not_increase(pair, command):
    session = pair.worker(0)
    token = pair.do(c.TryLock("r", "you", 50))
    assert pair.do(c.TryLock("r", "you", 50)) == token
    pair.do(c.Unlock("r", "you"))
    answer = token if isinstance(command, c.TryLock) else ("granted", token)
    rejects(lambda: pair.do(command, session=session, tamper=says((0, answer))), promise="tokens grow [C6]")


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        (c.AcquireLock("r"), ("granted", 1 << 40)),
        (c.AcquireLock("r", wait=True), ("granted", 1 << 40)),
        (c.TryLock("r", "me", 50), 1 << 40),
        (c.ReleaseLock("r", 5), True),
    ],
)
def test_oracle_rejects_a_second_holder_of_a_lock(pair, command, answer):
    one, other = pair.worker(0), pair.worker(0)
    pair.do(c.AcquireLock("r"), session=one)
    rejects(lambda: pair.do(command, session=other, tamper=says((0, answer))), promise="one holder [T2]")


def test_lock_may_be_released_and_acquired_again_within_one_log_entry(pair):
    """The first holder gave up, and its notice follows the reply to the second."""
    one, other = pair.worker(0), pair.worker(0)
    _, token = pair.do(c.AcquireLock("r"), session=one)
    _, ticket = pair.do(c.AcquireLock("r", wait=True), session=other)
    pair.do(c.ReleaseLock("r", token), c.ReleaseLock("r", ticket), c.AcquireLock("r"), session=other)
    pair.model.compare(pair.store)


def test_session_does_not_expire_before_its_time(pair):
    session = pair.worker(0)
    pair.lt = 60_000
    pair.do(c.KeepAlive(), session=session)
    pair.lt = 119_999
    command = c.ExpireSessions((session,))
    rejects(lambda: pair.do(command, tamper=says((0, 1))), promise="not before its time [T2]")


def test_repeated_command_applies_once(pair):
    session = pair.worker(0)
    command = [(77, c.encode(c.IncrementCounter("k", 1)))]
    pair.replay(session, command)
    rejects(lambda: pair.replay(session, command, says((0, 2))), promise="applied once [C2]")


def test_repeated_open_session_command_must_return_the_same_session(pair):
    command = [(77, c.encode(c.OpenSession("worker", 60_000)))]
    pair.replay(0, command)
    rejects(lambda: pair.replay(0, command, says((0, 1 << 40))), promise="applied once [C2]")


# ---------------------------------------------------------------------- unique keys


def test_unique_key_belongs_to_only_one_job(pair):
    (job,) = pair.do(keyed())
    assert pair.do(keyed()) == (job,)
    rejects(lambda: pair.do(keyed(), tamper=says((0, ("J2",)))), promise="one job per key")


def test_unique_key_that_lasts_until_the_start_is_free_once_its_job_has_started(pair):
    (job,) = pair.do(keyed(unique_ms=UNTIL_START))
    pair.worker(1)
    again = keyed(unique_ms=UNTIL_START)
    rejects(lambda: pair.do(again, tamper=says((0, (job,)))), promise="one job per key")


def test_unique_key_is_free_when_its_job_has_ended(pair):
    (job,) = pair.do(keyed())
    pair.do(c.DeleteJob(job))
    assert pair.do(keyed()) != (job,)
    pair.do(c.RequeueJob(job))
    pair.model.compare(pair.store)


# ---------------------------------------------------------------------- batches


def make(pair, on="success", members=2):
    """A batch of jobs that the worker runs, with a callback."""
    callbacks = (c.NewJob("c", on=on),)
    batch = c.EnqueueBatch("b", tuple([c.NewJob("m", retry=c.RetryPolicy(0))] * members), callbacks)
    _, ids, (callback,) = pair.do(batch)
    return {f"m{place}": job_id for place, job_id in enumerate(ids, 1)}, callback


def play(pair, members, story):
    """`+` succeeds, `-` fails, `!` is requeued."""
    for name, what in [(step[:2], step[2:]) for step in story.split()]:
        job = members[name]
        session = next(iter(pair.store.sessions))
        match what:
            case "+":
                pair.complete(job)
            case "-":
                pair.do(c.FailJob(job, pair.token(job), "E", "m", ""), session=session)
            case _:
                pair.do(c.RequeueJob(job))


def test_oracle_rejects_a_batch_that_is_created_with_only_some_of_its_jobs(pair):
    command = c.EnqueueBatch("b", (c.NewJob("m"), c.NewJob("m")))
    half = (0, ("0000000000001", ("J1",), ()))
    rejects(lambda: pair.do(command, tamper=says(half)), promise=BATCH)


def test_oracle_rejects_creating_a_batch_whose_job_has_an_unknown_parent(pair):
    command = c.EnqueueBatch("b", (c.NewJob("m", parent_id="nothing"),))
    rejects(lambda: pair.do(command, tamper=says((0, ("0000000000001", ("J1",), ())))), promise=BATCH)


@pytest.mark.parametrize(
    ("on", "story"),
    [
        ("success", "m1+"),
        ("any", "m1+"),
        ("failure", "m1-"),
        ("success", "m1+ m2-"),
        ("failure", "m1+ m2+"),
        ("any", "m1+ m1! m2+"),
    ],
)
def test_callback_does_not_start_before_the_jobs_of_its_batch_have_ended(pair, on, story):
    session = pair.worker(3)
    members, callback = make(pair, on)
    play(pair, members, story)
    rejects(lambda: pair.do(tamper=grants(callback, session)), promise=LAST)


def test_batch_callback_also_waits_for_jobs_that_were_added_later(pair):
    session = pair.worker(3)
    members, callback = make(pair, "any")
    (batch,) = pair.store.batches
    pair.do(c.EnqueueJobs((c.NewJob("m", batch_id=batch),)))
    play(pair, members, "m1+ m2+")
    rejects(lambda: pair.do(tamper=grants(callback, session)), promise=LAST)


@pytest.mark.parametrize(
    ("on", "story"),
    [("any", "m1+ m2-"), ("failure", "m1+ m2-"), ("success", "m1+ m2- m2! m2+"), ("success", "m1+ m2+")],
)
def test_callback_starts_once_when_the_jobs_of_its_batch_have_ended(pair, on, story):
    session = pair.worker(3)
    members, callback = make(pair, on)
    play(pair, members, story)
    assert pair.store.jobs[callback].state == "Processing"
    assert "callback of a batch granted" in pair.noted
    pair.complete(callback)
    rejects(lambda: pair.do(tamper=grants(callback, session)), promise=LAST)


def test_oracle_notices_a_callback_that_is_not_released(pair):
    session = pair.worker(1)
    members, _ = make(pair, members=1)
    end = c.CompleteJob(members["m1"], pair.token(members["m1"]))
    rejects(lambda: pair.do(end, session=session, tamper=says_nothing), promise="callbacks come")


# ---------------------------------------------------------------------- limits and latest starts


def limited(pair, *rules, **fields):
    return pair.do(c.EnqueueJobs(tuple([c.NewJob("t", start=each, retry=RETRY, **fields) for each in rules])))


MUTEX = c.StartOptions("k", 1)


@pytest.mark.parametrize("rules", [(MUTEX, MUTEX), (c.StartOptions("k", 2), MUTEX)])
def test_job_does_not_start_while_its_concurrency_limit_is_reached(pair, rules):
    session = pair.worker(3)
    _, job = limited(pair, *rules)
    assert "limit of a key reached" in pair.noted or rules[0].limit == 2
    rejects(lambda: pair.do(tamper=grants(job, session)), promise="within its limit")


def test_pulled_and_fetched_jobs_count_against_a_concurrency_limit(pair):
    session = pair.worker(0)
    pulled, waiting = limited(pair, MUTEX, MUTEX)
    assert [wire[0] for wire in pair.do(c.FetchJobs(("default",), 3), session=session)] == [pulled]
    answer = (0, (waiting, "default", 1 << 40))
    fetch = c.FetchNext(("default",))
    rejects(lambda: pair.do(fetch, tamper=says(answer)), promise="within its limit")


def test_job_that_waits_for_a_concurrency_limit_starts_when_the_running_job_ends(pair):
    pair.worker(3)
    one, two = limited(pair, MUTEX, MUTEX)
    pair.complete(one)
    assert pair.token(two)
    (three,) = limited(pair, MUTEX)
    pair.complete(two)
    assert pair.token(three)
    assert "started after waiting for its key" in pair.noted


@pytest.mark.parametrize("burst", [1, 3])
def test_no_more_jobs_start_than_rate_and_burst_allow(pair, burst):
    """In any period, the limit is the burst plus what the rate allows in that period."""
    session = pair.worker(9)
    jobs = limited(pair, *[c.StartOptions("k", 0, 1, 100, burst=burst)] * (burst + 2))
    assert [bool(pair.token(job)) for job in jobs] == [True] * burst + [False, False]
    pair.lt = 99
    rejects(lambda: pair.do(tamper=grants(jobs[-1], session)), promise="within its rate")


def test_rate_limited_jobs_start_at_the_allowed_rate(pair):
    pair.worker(9)
    jobs = limited(pair, *[c.StartOptions("k", 0, 2, 100)] * 3)
    for started in (1, 2, 3):
        assert sum(pair.token(job) > 0 for job in jobs) == started
        pair.lt += 50
        pair.do()
    assert "rate of a key used up" in pair.noted


@pytest.mark.parametrize("fields", [{}, {"delay_ms": 1_000}])
@pytest.mark.parametrize("rules", [c.StartOptions(within_ms=100), c.StartOptions(by_wt=100)])
def test_job_does_not_start_after_its_start_deadline(pair, rules, fields):
    (job,) = limited(pair, rules, **fields)
    pair.lt = 1_100 if fields and rules.within_ms else 100
    pair.do(c.ReleaseDue())
    session = pair.worker(1)
    assert pair.store.jobs[job].state == "Deleted"
    rejects(lambda: pair.do(tamper=grants(job, session)), promise="not too late")


def test_retried_and_manually_requeued_jobs_have_no_start_deadline(pair):
    session = pair.worker(1)
    one, two = limited(pair, *[c.StartOptions(within_ms=100)] * 2)
    pair.do(c.FailJob(one, pair.token(one), "E", "m", ""), session=session)
    pair.do(c.RequeueJob(two), session=session)
    pair.lt = 500
    pair.do(c.ReleaseDue())
    pair.complete(two)
    assert pair.token(one)


def test_start_deadline_of_a_callback_counts_from_the_end_of_its_batch(pair):
    pair.worker(1)
    callback = c.NewJob("c", on="any", start=c.StartOptions(within_ms=100))
    _, (member,), (waiting,) = pair.do(c.EnqueueBatch("b", (c.NewJob("m"),), (callback,)))
    pair.lt = 5_000
    pair.complete(member)
    assert pair.token(waiting)


# ---------------------------------------------------------------------- room


@pytest.mark.parametrize("gone", [["waiting"], [], ["ended", "waiting"]])
def test_only_ended_jobs_are_evicted(pair, gone):
    """Waiting jobs are never evicted, and no more jobs are evicted than necessary."""
    pair.do(c.SetLimits((2,)))
    waiting, ended = pair.jobs(2)
    pair.do(c.DeleteJob(ended))
    ids = [{"waiting": waiting, "ended": ended}[each] for each in gone]
    rejects(
        lambda: pair.do(
            c.EnqueueJobs((c.NewJob("t"),)), tamper=lambda outcome: outcome.evicted.__init__(ids)
        ),
        promise="only ended jobs make room",
    )


def test_full_store_refuses_only_what_does_not_fit(pair):
    pair.do(c.SetLimits((1,)))
    (job,) = pair.jobs(1)
    pair.do(c.EnqueueJobs((c.NewJob("t"),)))  # refused, as the model expects
    pair.do(c.DeleteJob(job))
    full = says((1, "store_full", ""))
    rejects(lambda: pair.do(c.EnqueueJobs((c.NewJob("t"),)), tamper=full), "should create the jobs")
