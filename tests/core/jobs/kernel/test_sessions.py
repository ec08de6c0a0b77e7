"""Sessions: opening, renewal, deduplication by sequence, and the release of jobs at their end."""

from typing import Any

import pytest

from quorker_core.jobs.commands.catalogue import (
    AcquireLock,
    CloseSession,
    CompleteJob,
    EnqueueJobs,
    ExpireSessions,
    FetchJobs,
    FetchNext,
    IncrementCounter,
    KeepAlive,
    OpenSession,
    ReleaseJob,
    ReleaseLock,
    ReplaceSessions,
    Subscribe,
)
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import NO, YES
from quorker_core.jobs.kernel.store import WINDOW
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import LoneStore


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def count(lone: LoneStore) -> int:
    return lone.store.collections.counters.value("k")


ONE = IncrementCounter("k", 1)


# --- opening ---


def test_opening_a_session_twice_with_the_same_nonce_returns_the_same_session(lone: LoneStore) -> None:
    opening = [(12345, OpenSession("a", 1000))]
    first = lone.group(0, 0, opening)
    assert lone.group(0, 0, opening) == first
    assert lone.group(0, 0, [(12346, OpenSession("a", 1000))]) != first
    assert len(lone.store.sessions) == 2


def test_nonce_of_an_ended_session_opens_a_new_session(lone: LoneStore) -> None:
    opening = [(12345, OpenSession("a", 1000))]
    first = lone.group(0, 0, opening)[0][1]
    assert isinstance(first, int)
    lone.do(CloseSession(), first)
    second = lone.group(0, 0, opening)[0][1]
    assert isinstance(second, int)
    assert second > first


def test_restarted_process_ends_its_older_sessions_at_once(lone: LoneStore) -> None:
    old = lone.worker(name="host-1")
    other = lone.open("host-2")
    (job_id,) = lone.enqueue()
    new = lone.open("host-1")
    assert lone.do(ReplaceSessions(), new) == 1
    assert list(lone.store.sessions) == [other, new]
    assert [(notice.session, notice.kind) for notice in lone.outcome.notices] == [(old, "session_closed")]
    assert (lone.state(job_id), lone.job(job_id).lost) == ("Enqueued", 1)


def test_delayed_open_session_command_does_not_end_a_newer_session(lone: LoneStore) -> None:
    """A delayed `OpenSession` of a dead process ended the session of the next one, and its jobs
    went to other workers while they ran. Outside a session nothing shows that a command is late,
    so a client replaces its older sessions from within the new one."""
    late = [(777, OpenSession("host", 60_000))]
    first = lone.group(0, 0, late)[0][1]
    assert isinstance(first, int)
    lone.do(CloseSession(), first)
    holder = lone.worker(name="host")
    (job_id,) = lone.enqueue()
    ghost = lone.group(0, 0, late)[0][1]
    assert lone.state(job_id) == "Processing"
    assert list(lone.store.sessions) == [holder, ghost]
    assert lone.group(first, 0, [(9, ReplaceSessions())])[0][1] == "session_expired"
    assert lone.do(ReplaceSessions(), holder) == 0


def test_replace_sessions_command_is_refused_without_a_session(lone: LoneStore) -> None:
    assert lone.group(0, 0, [(1, ReplaceSessions())])[0][1] == "no_session"


def test_sessions_with_the_same_name_coexist_unless_a_replace_sessions_command_is_sent(
    lone: LoneStore,
) -> None:
    assert len({lone.open("host"), lone.open("host")}) == len(lone.store.sessions) == 2


def test_number_of_sessions_is_limited() -> None:
    lone = LoneStore(StoreLimits(max_sessions=1))
    lone.open()
    assert lone.group(0, 0, [(99, OpenSession("b", 1000))])[0][1] == "too_many_sessions"


# --- deduplication ---


def test_command_with_one_sequence_number_applies_once_and_repeats_its_reply(lone: LoneStore) -> None:
    session = lone.open()
    first = lone.group(session, 0, [(7, ONE)])
    assert lone.group(session, 0, [(7, ONE), (7, ONE)]) == first * 2
    assert count(lone) == 1


def test_commands_may_arrive_out_of_sequence_order(lone: LoneStore) -> None:
    session = lone.open()
    lone.group(session, 1, [(3, ONE), (1, ONE)])
    lone.group(session, 1, [(2, ONE), (3, ONE)])
    assert count(lone) == 3


def test_acknowledged_replies_are_dropped(lone: LoneStore) -> None:
    session = lone.open()
    lone.group(session, 0, [(1, ONE), (2, ONE), (3, ONE)])
    lone.group(session, 3, [])
    assert list(lone.store.sessions[session].replies) == [3]
    assert lone.group(session, 3, [(2, ONE)])[0][1] == "stale_sequence"
    assert count(lone) == 3


def test_older_acknowledgement_does_not_make_old_sequence_numbers_valid_again(lone: LoneStore) -> None:
    session = lone.open()
    lone.group(session, 5, [])
    assert lone.group(session, 1, [(3, ONE)])[0][1] == "stale_sequence"


def test_acknowledgement_far_ahead_drops_all_replies(lone: LoneStore) -> None:
    session = lone.open()
    lone.group(session, 0, [(1, ONE)])
    lone.group(session, 2**62, [])
    assert lone.store.sessions[session].replies == {}


def test_repeated_command_gets_the_same_refusal(lone: LoneStore) -> None:
    session = lone.open()
    refused = lone.group(session, 0, [(1, CompleteJob("mine", 5))])
    assert refused[0][1] == "not_found"
    assert lone.group(session, 0, [(1, CompleteJob("mine", 5))]) == refused


def test_sequence_number_beyond_the_window_ends_the_session(lone: LoneStore) -> None:
    session = lone.worker()
    (job_id,) = lone.enqueue()
    assert lone.group(session, 0, [(WINDOW - 1, ONE)])[0][0] == 0
    replies = lone.group(session, 0, [(WINDOW, ONE), (1, ONE)])
    assert [reply[1] for reply in replies] == ["session_expired", "session_expired"]
    assert count(lone) == 1
    assert session not in lone.store.sessions
    assert lone.state(job_id) == "Enqueued"


def test_replies_survive_a_restore(lone: LoneStore) -> None:
    session = lone.open()
    lone.enqueue()
    first = lone.group(session, 0, [(1, FetchJobs(("default",), 5)), (2, FetchNext(("default",)))])
    assert lone.twin.sessions[session].replies == {1: first[0], 2: first[1]}


# --- liveness ---


def test_every_command_renews_its_session(lone: LoneStore) -> None:
    session = lone.open(ttl_ms=1000)
    for command in (KeepAlive(), ONE, CompleteJob("ghost", 1)):
        lone.advance(999)
        lone.reply(command, session)
    assert lone.store.sessions[session].expires_lt == 3 * 999 + 1000
    lone.pass_time(999)
    assert session in lone.store.sessions
    lone.pass_time(1)
    assert session not in lone.store.sessions


def test_repeated_command_renews_its_session(lone: LoneStore) -> None:
    session = lone.open(ttl_ms=1000)
    lone.group(session, 0, [(1, ONE)])
    lone.advance(500)
    lone.group(session, 0, [(1, ONE)])
    assert lone.store.sessions[session].expires_lt == 1500


def test_session_past_its_ttl_lives_until_a_command_in_the_log_expires_it(lone: LoneStore) -> None:
    """Only a command in the log expires a session, never the clock of a member."""
    session = lone.open(ttl_ms=1000)
    lone.advance(5000)
    assert lone.reply(KeepAlive(), session)[0] == 0
    assert lone.do(ExpireSessions((session,))) == 0
    assert session in lone.store.sessions


def test_session_renewed_after_the_proposal_is_not_expired(lone: LoneStore) -> None:
    session = lone.open(ttl_ms=1000)
    lone.advance(1000)
    (due,) = lone.store.due(lone.lt, lone.wt)
    assert due == [67, [session]]
    lone.reply(KeepAlive(), session)
    assert lone.do(ExpireSessions((session, 999))) == 0


def test_unknown_session_is_refused(lone: LoneStore) -> None:
    assert lone.reply(ONE, 999)[1] == "session_expired"
    assert count(lone) == 0


def test_closed_session_refuses_commands(lone: LoneStore) -> None:
    session = lone.open()
    replies = lone.entry((session, CloseSession()), (session, ONE))
    assert [reply[0] for reply in replies] == [0, 1]
    assert replies[1][1] == "session_expired"
    (notice,) = lone.outcome.notices
    assert (notice.session, notice.kind, notice.payload) == (session, "session_closed", "closed")


def test_session_commands_need_a_session(lone: LoneStore) -> None:
    for command in (KeepAlive(), CloseSession(), Subscribe((), 0)):
        assert lone.reply(command)[1] == "no_session"


# --- jobs of ended sessions ---


def test_jobs_of_an_expired_worker_are_requeued_in_order(lone: LoneStore) -> None:
    lone.worker(slots=3, ttl_ms=1000)
    ids = lone.enqueue(*[NewJob("t")] * 4)
    lone.pass_time(1000)
    assert [lone.job(job_id).lost for job_id in ids] == [1, 1, 1, 0]
    assert [lone.state(job_id) for job_id in ids] == ["Enqueued"] * 4
    lone.take_grants()
    lone.worker(slots=4)
    grants = lone.take_grants()
    assert [grant.job_id for grant in grants] == list(ids)
    assert [(grant.attempt, grant.deliveries) for grant in grants] == [(1, 2)] * 3 + [(1, 1)]


def test_completing_or_releasing_a_job_is_refused_after_its_lease_was_lost(lone: LoneStore) -> None:
    lone.worker(ttl_ms=1000)
    (job_id,) = lone.enqueue()
    stale = lone.take_grant()
    lone.pass_time(1000)
    worker = lone.worker(name="next")
    assert lone.reply(CompleteJob(job_id, stale.token), worker)[1] == "lease_lost"
    assert lone.reply(ReleaseJob(job_id, stale.token), worker)[1] == "lease_lost"


def test_job_that_lost_its_worker_twice_goes_to_the_end_of_the_queue(lone: LoneStore) -> None:
    first, second = lone.enqueue(NewJob("a"), NewJob("b"))
    for round_number in range(2):
        lone.worker(ttl_ms=1000, name=f"w{round_number}")
        assert lone.take_grant().job_id == first
        lone.pass_time(1000)
    lone.worker(name="last")
    assert lone.take_grant().job_id == second


def test_job_that_lost_its_worker_too_often_is_quarantined() -> None:
    lone = LoneStore(StoreLimits(max_lost_deliveries=3))
    (job_id,) = lone.enqueue()
    for round_number in range(3):
        lone.worker(ttl_ms=1000, name=f"w{round_number}")
        lone.pass_time(1000)
    job = lone.job(job_id)
    assert (job.state, job.lost, job.expires_lt) == ("Quarantined", 3, 0)
    assert lone.outcome.finished == [job_id]
    lone.worker(name="next")
    assert lone.store.queues["default"].length == 0
    lone.pass_time(365 * 24 * 3600 * 1000)
    assert lone.state(job_id) == "Quarantined"


def test_pulled_and_fetched_jobs_of_an_expired_session_are_requeued(lone: LoneStore) -> None:
    session = lone.open(ttl_ms=1000)
    ids = lone.enqueue(NewJob("a"), NewJob("b"))
    lone.do(FetchJobs(("default",), 1), session)
    lone.do(FetchNext(("default",)), session)
    lone.pass_time(1000)
    assert lone.store.leases == {}
    assert [lone.job(job_id).lost for job_id in ids] == [1, 1]
    lone.worker(slots=2)
    assert [grant.job_id for grant in lone.take_grants()] == list(ids)


def test_jobs_that_a_session_fetched_are_requeued_when_it_closes(lone: LoneStore) -> None:
    session = lone.open()
    (job_id,) = lone.enqueue()
    lone.do(FetchNext(("default",)), session)
    lone.do(CloseSession(), session)
    assert lone.job(job_id).lost == 0
    assert lone.do(FetchNext(("default",)))[0] == job_id


def test_jobs_of_an_ended_session_go_to_others_in_the_same_entry(lone: LoneStore) -> None:
    leaving = lone.worker(name="leaving")
    (job_id,) = lone.enqueue()
    lone.take_grant()
    staying = lone.worker(name="staying")
    lone.do(CloseSession(), leaving)
    assert [(notice.session, notice.kind) for notice in lone.outcome.notices] == [
        (leaving, "session_closed"),
        (staying, "job"),
    ]
    assert lone.state(job_id) == "Processing"


def test_session_gets_no_job_from_the_log_entry_that_closes_it(lone: LoneStore) -> None:
    session = lone.worker(slots=2)
    lone.entry((0, EnqueueJobs((NewJob("a"),))), (session, CloseSession()), (0, EnqueueJobs((NewJob("b"),))))
    assert lone.take_grants() == []
    assert lone.store.queues["default"].length == 2
    assert lone.store.queues["default"].ready == {}


def test_tasks_of_a_worker_are_known_until_it_stops(lone: LoneStore) -> None:
    def told(session: int) -> Any:
        found: Any = lone.store.query("session", {"session": session})
        return found["tasks"]

    worker, other = lone.worker(), lone.worker()
    lone.do(Subscribe(("default",), 1, tasks=("mail.send", "report")), worker)
    assert (told(worker), told(other)) == (("mail.send", "report"), ())
    assert lone.store.restore(lone.store.snapshot().chunks()).sessions[worker].tasks == told(worker)
    lone.do(Subscribe(("default",), 0), worker)
    assert told(worker) == ()


# --- renewal ---


def test_keep_alive_reply_says_whether_the_session_has_locks_waits_or_a_subscription(lone: LoneStore) -> None:
    holder, waiter = lone.open("holder"), lone.open("waiter")
    assert lone.reply(KeepAlive(), holder) == NO
    _, ticket = lone.do(AcquireLock("report"), holder)
    lone.do(AcquireLock("report", wait=True), waiter)
    assert [lone.reply(KeepAlive(), each) for each in (holder, waiter)] == [YES, YES]
    lone.do(ReleaseLock("report", ticket), holder)
    assert [lone.reply(KeepAlive(), each) for each in (holder, waiter)] == [NO, YES]
    lone.do(Subscribe(("default",), 1), holder)
    assert lone.reply(KeepAlive(), holder) == YES
