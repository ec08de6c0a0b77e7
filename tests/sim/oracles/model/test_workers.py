"""The reference model knows job logs, slot allocation, paused workers and tasks of workers."""

from quorker_core.jobs.commands import catalogue as c
from quorker_sim.oracles.model.state import DAY_MS
from tests.support.store_and_model import pair, rejects, says

__all__ = ["pair"]  # re-exports the fixture


def test_model_predicts_job_logs(pair):
    session = pair.worker(1)
    one, two = pair.jobs(2)
    token = pair.token(one)
    pair.do(c.WriteJournal(one, token, (1, 2, "x"), ("a" * 900,) * 90), session=session)
    pair.do(c.WriteJournal(one, token, None, ("b",) * 190), session=session)
    pair.model.compare(pair.store)
    pair.do(c.WriteJournal(one, token, None, ("c",), 2), session=session)
    pair.do(c.WriteJournal(two, 5), c.WriteJournal("nobody", 5), session=session)
    pair.do(c.CompleteJob(one, token), c.WriteJournal(one, token), session=session)
    pair.model.compare(pair.store)


def test_job_log_line_of_a_former_holder_is_rejected(pair):
    session = pair.worker(1)
    (one,) = pair.jobs(1)
    rejects(
        lambda: pair.do(c.WriteJournal(one, 5), session=session, tamper=says((0, None))), "the store answers "
    )


def test_lost_job_log_line_is_rejected(pair):
    session = pair.worker(1)
    (one,) = pair.jobs(1)
    pair.do(c.WriteJournal(one, pair.token(one), None, ("a",)), session=session)
    pair.store.job_logs.remove(one)
    rejects(lambda: pair.model.compare(pair.store), f"lines of job {one}")


def divided(pair, slots, weights, each=()):
    session = int(pair.do(c.OpenSession("worker", 60_000)))
    pair.do(c.Subscribe(("default", "other"), slots, weights, each), session=session)
    return session


def test_model_predicts_weights_and_slots_by_queue(pair):
    one, two = divided(pair, 1, (3, 1)), divided(pair, 3, (), (1, 2))
    pair.do(c.Subscribe(("default",), 1, (1, 2)), session=two)
    jobs = [*pair.jobs(9), *pair.jobs(9, queue="other")]
    for _ in range(9):
        running = [job for job in jobs if pair.store.jobs[job].state == "Processing"]
        for job in running[::2]:
            token = pair.store.jobs[job].token
            pair.do(c.CompleteJob(job, token), session=pair.store.leases[token].session)
    pair.model.compare(pair.store)
    assert one != two


def test_model_rejects_a_grant_that_ignores_the_queue_weights_of_the_worker(pair):
    pair.do(c.SetQueuePaused("default", paused=True), c.SetQueuePaused("other", paused=True))
    pair.jobs(2)
    pair.jobs(1, queue="other")
    divided(pair, 1, (1, 3))
    for shares in [session.shares for session in pair.store.sessions.values()]:
        assert shares is not None
        shares.weights.update(default=3, other=1)
    opening = (c.SetQueuePaused("default", paused=False), c.SetQueuePaused("other", paused=False))
    rejects(lambda: pair.do(*opening), "the store grants ")


def test_paused_worker_gets_jobs_again_when_it_is_resumed(pair):
    session = pair.worker(2)
    (one,) = pair.jobs(1)
    assert pair.do(c.SetServerPaused("worker", paused=True)) is True
    assert pair.do(c.SetServerPaused("worker", paused=True, reason="r")) is False
    pair.do(c.SetServerPaused("nobody", paused=True), c.SetServerPaused("nobody", paused=False))
    pair.jobs(2)
    pair.do(c.FetchJobs(("default",), 1), c.FetchNext(("default",)), session=session)
    pair.do(c.CompleteJob(one, pair.token(one)), session=session)
    again = pair.worker(1)
    pair.model.compare(pair.store)
    assert not pair.store.leases
    pair.do(c.SetServerPaused("worker", paused=False))
    assert {lease.session for lease in pair.store.leases.values()} == {session, again}
    pair.model.compare(pair.store)


def test_model_rejects_a_store_with_a_wrong_task_list_for_a_worker(pair):
    session = pair.worker(1)
    pair.do(c.Subscribe(("default",), 1, tasks=("send", "report")), session=session)
    pair.model.compare(pair.store)
    pair.store.sessions[session].tasks = ("send",)
    rejects(lambda: pair.model.compare(pair.store), f"session {session}")


def test_job_goes_to_a_worker_that_has_its_task(pair):
    old, new = pair.worker(3), pair.worker(1)
    pair.do(c.Subscribe(("default",), 3, tasks=("old",)), session=old)
    pair.do(c.Subscribe(("default",), 1, tasks=("t",)), session=new)
    one, two = pair.jobs(2)
    assert {lease.session: lease.job_id for lease in pair.store.leases.values()} == {new: one, old: two}
    pair.do(c.ReleaseJob(two, pair.token(two), 50), session=old)
    assert pair.store.jobs[two].state == "Scheduled"
    pair.model.compare(pair.store)


def test_model_predicts_the_wait_for_a_worker_with_the_task(pair):
    session = int(pair.do(c.OpenSession("worker", DAY_MS)))
    pair.do(c.Subscribe(("default",), 2, tasks=("other",)), session=session)
    late, found = pair.jobs(2)
    for _ in range(12):
        pair.lt += 10_000
        pair.do(c.ReleaseDue())
        pair.model.compare(pair.store)
    pair.do(c.RequeueJob(found), c.Subscribe(("default",), 1, tasks=("t",)), session=session)
    assert pair.store.jobs[found].state == "Processing"
    pair.do(c.Subscribe(("default",), 2, tasks=("other",)), session=session)
    pair.do(c.SetLimits((*[None] * 18, 60_000)))
    pair.lt += 30_000
    pair.do(c.ReleaseDue())
    assert pair.store.jobs[late].state == "Quarantined"
    pair.model.compare(pair.store)


def test_session_that_is_named_twice_expires_once(pair):
    session = pair.worker(0)
    pair.lt = 60_000
    assert pair.do(c.ExpireSessions((session, session))) == 1
