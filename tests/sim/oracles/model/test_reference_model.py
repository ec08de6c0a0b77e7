"""The reference model accepts what a store did, and rejects anything else: `witness [C1]`."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Cancellation, Notice
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.workloads.profiles import LONG_JOBS, expand_plain
from quorker_sim.world.violation import Violation
from tests.support.store_and_model import Pair, grants, pair, rejects, says, says_nothing

__all__ = ["pair"]  # re-exports the fixture


def test_model_accepts_a_correct_job_life_cycle(pair):
    session = pair.worker(1)
    one, two = pair.jobs(2)
    token = pair.token(one)
    pair.do(c.CompleteJob(one, token), c.CompleteJob(one, token), session=session)
    pair.do(c.FailJob(two, pair.token(two), "E", "m", ""), session=session)
    pair.lt = 100
    pair.do(c.ReleaseDue())
    pair.do(c.AcquireLock("r"), c.AcquireLock("r"), session=session)
    pair.do(c.IncrementCounter("k", 2, 50))
    pair.lt = 200
    pair.do(c.ExpireRecords())
    pair.do(c.CloseSession(), session=session)
    pair.model.compare(pair.store)


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        (c.IncrementCounter("k", 2), (0, 5)),
        (c.AcquireLock("r"), (1, "lock_held", "")),
        (c.Transaction((c.JobInState("nobody", ()),), (c.IncrementCounter("k", 1),)), (0, (1,))),
        (c.ExpireRecords(), (0, 1)),
    ],
)
def test_model_rejects_a_wrong_reply_to_a_command(pair, command, reply):
    session = pair.worker(1)
    pair.do(c.IncrementCounter("later", 1, 500))
    rejects(lambda: pair.do(command, session=session, tamper=says(reply)), "the store answers ")


def test_model_rejects_a_transaction_that_is_applied_despite_a_failed_precondition(pair):
    """A failed precondition refuses all of it."""
    command = c.Transaction((c.JobInState("nobody", ()),), (c.IncrementCounter("k", 1),))
    rejects(lambda: pair.do(command, tamper=says((0, (1,)))), "the store answers ")


def test_model_rejects_a_store_that_refuses_a_valid_job_completion(pair):
    session = pair.worker(1)
    (job,) = pair.jobs(1)
    report = c.CompleteJob(job, pair.token(job))
    rejects(
        lambda: pair.do(report, session=session, tamper=says((1, "lease_lost", ""))), "the store answers "
    )


def reverse(outcome):
    outcome.notices.reverse()


def misdirect(outcome):
    outcome.notices[:] = [notice._replace(session=notice.session + 1) for notice in outcome.notices]


@pytest.mark.parametrize("tamper", [reverse, misdirect, says_nothing])
def test_wrong_order_or_receiver_of_grants_is_rejected(pair, tamper):
    pair.worker(2)
    rejects(lambda: pair.do(c.EnqueueJobs((c.NewJob("t"), c.NewJob("t"))), tamper=tamper), "grants ")


@pytest.mark.parametrize(
    "wrong", [{"parent_id": ""}, {"parent_id": "another"}, {"batch_id": "0000000000009"}]
)
def test_grant_that_names_another_parent_or_batch_is_rejected(pair, wrong):
    session = pair.worker(1)
    parent, _ = pair.do(c.EnqueueJobs((c.NewJob("t"), c.NewJob("t", parent_id="#0"))))

    def misname(outcome):
        (notice,) = outcome.notices
        outcome.notices[:] = [notice._replace(payload=notice.payload._replace(**wrong))]

    end = c.CompleteJob(parent, pair.token(parent))
    rejects(lambda: pair.do(end, session=session, tamper=misname), "grant of ")


def test_grant_of_an_unknown_job_is_rejected(pair):
    rejects(lambda: pair.do(tamper=grants("nothing")), "grants ")


def test_model_rejects_missing_or_unexpected_notices_to_sessions(pair):
    session = pair.worker(0)
    rejects(lambda: pair.do(c.CloseSession(), session=session, tamper=says_nothing), "should end ")
    cancel = Notice(session, "cancel", Cancellation(9, "J1", "timeout"))
    rejects(lambda: pair.do(tamper=lambda outcome: outcome.notices.append(cancel)), "to stop job")


@pytest.mark.parametrize("what", ["job", "state", "queue", "counter", "lock", "session", "key"])
def test_model_rejects_a_store_whose_final_state_differs(pair, what):
    """Each job has one state, and all counts are right."""
    session = pair.worker(0)
    one, two = pair.jobs(2)
    pair.jobs(1, unique_key="u")
    pair.do(c.AcquireLock("r"), c.IncrementCounter("k", 3), session=session)
    pair.model.compare(pair.store)
    store = pair.store
    match what:
        case "job":
            del store.jobs[one]
        case "state":
            store.jobs[one] = replace(store.jobs[one], failures=1)
        case "queue":
            store.queues.remove_job(store.jobs[two])
        case "counter":
            store.collections.counters.add("k", 1)
        case "lock":
            store.locks.pop("r")
        case "session":
            store.sessions.pop(session)
        case _:
            store.unique_keys.clear()
    rejects(lambda: pair.model.compare(store))


def test_reads_are_checked_at_their_position_in_the_log(pair):
    pair.do(c.IncrementCounter("k", 1))
    first = pair.store.applied_index
    (job,) = pair.jobs(1)
    pair.do(c.IncrementCounter("k", 1))
    model, last = pair.model, pair.store.applied_index
    model.on_read("counter", "k", first, 1)
    model.on_read("counter", "k", last - 1, 1)
    model.on_read("counter", "k", last, 2)
    model.on_read("state", job, first, None)
    model.on_read("state", job, last, {"name": "Enqueued"})
    rejects(lambda: model.on_read("counter", "k", last, 1), "read of the counter k")
    rejects(lambda: model.on_read("counter", "k", first, 2), "read of the counter k")
    rejects(lambda: model.on_read("state", job, last, None), "read of job")


@pytest.mark.slow
def test_runs_send_every_kind_of_request_and_the_model_checks_them():
    """Otherwise a clean campaign proves little."""
    reads = linearizable = 0
    asked = set()
    for seed in range(12):
        case = expand_plain(seed, LONG_JOBS)
        cluster = JobsCluster(case.with_subject(replace(case.subject, dead_in_calm=0)), Trace())
        cluster.run()
        model, real_time = cluster.jobs.model, cluster.jobs.real_time
        assert model.state.index > 10
        assert model.state.jobs
        reads += real_time.reads
        linearizable += real_time.linearizable_reads
        asked |= {op.kind for op in case.subject.ops}
    assert min(reads - linearizable, linearizable) >= 3
    assert len(asked) >= 12


# ---------------------------------------------------------------------- recurring jobs

TICK = c.SetRecurring("r", c.NewJob("t"), every_ms=100, misfire="all")


def maintain(pair, tamper=lambda _: None):
    """Applies what is due as one entry."""
    return pair.do(*[c.decode(wire) for wire in pair.store.due(pair.lt, pair.lt)], tamper=tamper)


@pytest.fixture
def ticking():
    """A declared and planned recurring job with two due slots."""
    pair = Pair()
    pair.lt = 50
    pair.do(TICK)
    maintain(pair)
    pair.lt = 250
    return pair


def test_model_follows_recurring_jobs(ticking):
    pair = ticking
    assert [slot for _, slot, _ in maintain(pair)] == [150, 250]
    assert pair.do(TICK) is False
    pair.do(c.TriggerRecurring("r"))
    pair.do(c.PauseRecurring("r", True, "why"))
    pair.do(c.PauseRecurring("r", False))
    maintain(pair)
    pair.do(c.SetRecurring("s", c.NewJob("t", unique_key="u"), "61 * * * *"))
    maintain(pair)
    pair.do(c.PauseRecurring("s", True))
    pair.model.compare(pair.store)
    pair.do(c.RemoveRecurring("r"), c.RemoveRecurring("r"))
    pair.model.compare(pair.store)


def test_model_follows_refusals_about_recurring_jobs(ticking):
    pair = ticking
    session = pair.worker(0)
    pair.do(c.SetRecurring("r", c.NewJob("t")), c.TriggerRecurring("s"), c.PauseRecurring("s", True))
    steps = [c.decode(wire) for wire in pair.store.due(pair.lt, pair.lt)]
    assert pair.do(*steps, session=session) == "leader_only"
    pair.model.compare(pair.store)


@pytest.mark.parametrize(
    "wrong",
    [
        (0, ()),
        (0, (("r", 150, "J1"),)),
        (0, (("r", 150, "J1"), ("r", 350, "J2"))),
        (0, (("r", 150, "J1"), ("s", 250, "J2"))),
        (1, "internal_error", ""),
    ],
)
def test_model_rejects_a_wrong_reply_to_a_command_that_advances_a_schedule(ticking, wrong):
    rejects(lambda: maintain(ticking, says(wrong)), "the store answers ")


def test_outdated_schedule_advance_that_fires_jobs_is_rejected(ticking):
    """The step was valid until the schedule was declared again."""
    stale = [c.decode(wire) for wire in ticking.store.due(ticking.lt, ticking.lt)]
    ticking.do(replace(TICK, every_ms=70))
    answer = (0, (("r", 150, "J1"), ("r", 250, "J2")))
    rejects(lambda: ticking.do(*stale, tamper=says(answer)), "the store answers ")


def test_recurring_job_that_differs_from_the_model_is_rejected(ticking):
    maintain(ticking)
    entry = ticking.store.recurring["r"]
    for wrong in (entry._replace(fired=3), entry._replace(next_wt=1000), entry._replace(revision=1000)):
        ticking.store.recurring["r"] = wrong
        rejects(lambda: ticking.model.compare(ticking.store), "recurring jobs")


def test_wrong_answer_to_a_fetch_names_the_job(pair):
    (job,) = pair.jobs(1)
    with pytest.raises(Violation, match=f"with no job, but should answer with job {job}$") as raised:
        pair.do(c.FetchNext(("default",)), tamper=says((0, None)))
    assert ("job", job) in raised.value.subjects


def test_wrong_record_is_described_without_field_names(pair):
    (job,) = pair.jobs(1)
    pair.model.state.jobs[job].lost = 1
    with pytest.raises(Violation, match=f"lost workers of job {job} as 0, but should give 1$") as raised:
        pair.model.compare(pair.store)
    assert raised.value.subjects == {("job", job)}
