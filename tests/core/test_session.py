"""Client sessions: numbering, windows, retransmission, deadlines, renewal and loss."""

from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

import msgpack  # type: ignore[import-untyped]  # no stubs are published
import pytest

from quorker_core.errors import Busy, InvalidInput, NotApplied, OutOfSpace, QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.batch import decode_group
from quorker_core.jobs.commands.catalogue import (
    CloseSession,
    CompleteJob,
    IncrementCounter,
    InsertToList,
    KeepAlive,
    OpenSession,
    RemoveHash,
    ReplaceSessions,
    Subscribe,
    encode,
)
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.running_jobs import SEEN_MAX, RunningJobs
from quorker_core.session import (
    COMMAND_BYTES_MAX,
    GROUP_COMMANDS_MAX,
    WINDOW,
    ClientSession,
    SessionConfig,
    SessionState,
)
from quorker_core.session_terms import GROUP_BYTES_MAX

codec: Any = msgpack
TTL_MS = 9_000
SESSION_ID = 65_537
COMMAND = IncrementCounter("c", 1)
KEEP_ALIVE = codec.packb(encode(KeepAlive()))


@pytest.fixture
def session() -> ClientSession:
    """Return a session that was requested at 0 ms and opened at 100 ms."""
    made = ClientSession(SessionConfig("s", TTL_MS, retransmit_ms=2_000, replaces=False), nonce=42)
    made.open(0)
    made.take_group()
    made.tick(100)
    made.on_opened(SESSION_ID)
    return made


class Outcomes(list[tuple[Any, QuorkerError | None]]):
    def take(self, value: Any, error: QuorkerError | None) -> None:
        self.append((value, error))


def group_of(session: ClientSession) -> tuple[int, int, list[int]]:
    """Return (session, acknowledged below, sequence numbers) of the next group."""
    packed = session.take_group()
    assert packed is not None
    session_id, acked_below, commands = codec.unpackb(packed)
    return session_id, acked_below, [seq for seq, _ in commands]


def submit(session: ClientSession, count: int = 1, deadline_ms: int = 10**9) -> Outcomes:
    outcomes = Outcomes()
    for _ in range(count):
        session.submit(COMMAND, session.now_ms, deadline_ms, outcomes.take)
    return outcomes


def test_open_session_command_is_repeated_with_the_same_nonce_until_answered() -> None:
    session = ClientSession(SessionConfig("s", TTL_MS, retransmit_ms=2_000, replaces=False), nonce=42)
    session.open(0)
    first = session.take_group()
    assert codec.unpackb(first) == [0, 0, [[42, list(encode(OpenSession("s", TTL_MS)))]]]
    assert session.take_group() is None
    session.tick(2_000)
    assert session.take_group() == first


def test_commands_past_the_local_deadline_wait_for_one_probe_however_late_its_reply(session) -> None:
    session.config = replace(session.config, probes=True)
    session.now_ms = session.lease_deadline_ms
    submit(session, 2)
    assert group_of(session)[2] == [1]
    assert session.take_group() is None
    session.tick(session.now_ms + 10 * TTL_MS)
    session.on_reply(1, (0, True))
    assert group_of(session)[2][:2] == [2, 3]


def test_commands_wait_until_the_session_is_open() -> None:
    session = ClientSession(SessionConfig("s", TTL_MS, replaces=False), nonce=42)
    submit(session)
    assert session.take_group() is None
    session.open(0)
    session.take_group()
    assert session.take_group() is None
    session.on_opened(SESSION_ID)
    assert group_of(session) == (SESSION_ID, 1, [1])


def test_new_session_ends_older_sessions_with_the_same_name() -> None:
    """The opening may arrive late and must not end another session."""
    session = ClientSession(SessionConfig("s", TTL_MS), nonce=42)
    session.open(0)
    session.take_group()
    session.on_opened(SESSION_ID)
    packed = session.take_group()
    assert packed is not None
    assert codec.unpackb(packed) == [SESSION_ID, 1, [[1, list(encode(ReplaceSessions()))]]]


def test_sequence_numbers_count_up_and_replies_advance_the_acknowledged_number(
    session: ClientSession,
) -> None:
    outcomes = submit(session, 3)
    assert group_of(session) == (SESSION_ID, 1, [1, 2, 3])
    session.on_reply(2, (0, "b"))
    session.on_reply(1, (0, "a"))
    submit(session)
    assert group_of(session) == (SESSION_ID, 3, [4])
    assert outcomes == [("b", None), ("a", None)]


def test_second_reply_to_a_command_is_ignored(session: ClientSession) -> None:
    outcomes = submit(session)
    session.take_group()
    session.on_reply(1, (0, 5))
    session.on_reply(1, (0, 6))
    assert outcomes == [(5, None)]


def test_rejected_command_raises_an_error_with_reason_and_detail(session: ClientSession) -> None:
    outcomes = submit(session)
    session.take_group()
    session.on_reply(1, (1, "lease_lost", "gone"))
    ((_, error),) = outcomes
    assert isinstance(error, Rejected)
    assert (error.reason, error.detail) == ("lease_lost", "gone")


def test_number_of_unanswered_commands_is_limited_by_the_window_size(session: ClientSession) -> None:
    submit(session, WINDOW + 10)
    sent: list[int] = []
    while (packed := session.take_group()) is not None:
        sent += [seq for seq, _ in codec.unpackb(packed)[2]]
    assert sent == list(range(1, WINDOW + 1))
    session.on_reply(1, (0, None))
    assert group_of(session) == (SESSION_ID, 2, [WINDOW + 1])


def test_command_groups_have_a_maximum_size(session: ClientSession) -> None:
    submit(session, GROUP_COMMANDS_MAX + 1)
    assert len(group_of(session)[2]) == GROUP_COMMANDS_MAX
    assert len(group_of(session)[2]) == 1


def test_unanswered_commands_are_sent_again_in_order_when_the_route_to_the_leader_changes(
    session: ClientSession,
) -> None:
    submit(session, 3)
    session.take_group()
    session.on_reply(2, (0, None))
    submit(session)
    session.on_route_changed()
    assert group_of(session)[2] == [1, 3, 4, 5]  # The last is a renewal.


def test_refused_commands_wait_and_are_sent_again(session: ClientSession) -> None:
    submit(session, 2)
    session.take_group()
    session.on_refused([2], retry_after_ms=50)
    assert session.take_group() is None
    session.tick(150)
    assert group_of(session)[2] == [2]


def test_leader_change_resends_at_once_only_commands_refused_for_lack_of_a_leader(
    session: ClientSession,
) -> None:
    submit(session, 2)
    session.take_group()
    session.on_refused([1, 2], 50, "NO_LEADER")
    session.on_route_changed()
    assert group_of(session)[2] == [1, 2, 3]  # The last is a renewal.
    session.on_refused([1, 2], 50, "TOO_MUCH_UNCOMMITTED")
    session.on_route_changed()
    assert group_of(session)[2] == [3]


def test_unanswered_commands_are_sent_again(session: ClientSession) -> None:
    submit(session)
    session.take_group()
    session.tick(1_000)
    assert session.take_group() is None
    session.tick(2_100)
    assert group_of(session)[2] == [1]


def test_deadline_raises_different_errors_for_sent_and_unsent_commands(session: ClientSession) -> None:
    sent = submit(session, deadline_ms=500)
    session.take_group()
    unsent = submit(session, deadline_ms=500)
    session.tick(500)
    assert isinstance(sent[0][1], Unknown)
    assert isinstance(unsent[0][1], NotApplied)
    assert session.unanswered == 0


def test_unsent_command_is_forgotten_at_its_deadline(session: ClientSession) -> None:
    """Web processes would keep all jobs that they could not enqueue during an outage."""
    session.submit(COMMAND, 100, 1_000, None)
    session.submit(COMMAND, 100, 2_000, None)
    session.tick(1_000)
    assert session.has_unsent
    session.tick(2_000)
    assert not session.has_unsent


def test_oversized_command_is_refused_at_once(session: ClientSession) -> None:
    """No leader would accept it, so retrying until the deadline would end in a misleading error."""
    around = len(codec.packb((1, encode(InsertToList("k", "x" * 2**16))))) - 2**16
    longest = COMMAND_BYTES_MAX - around
    with pytest.raises(
        InvalidInput,
        match=f"InsertToList has {COMMAND_BYTES_MAX + 1} bytes: one command has at most {COMMAND_BYTES_MAX}; split it",
    ):
        submit_one(session, InsertToList("k", "x" * (longest + 1)))
    assert session.unanswered == 0
    assert submit_one(session, InsertToList("k", "x" * longest)) == 1, "no number was spent"
    group = session.take_group()
    assert group is not None
    assert len(group) <= COMMAND_BYTES_MAX + 64


def test_completions_with_large_results_that_overtake_a_refused_command_are_sent_one_by_one(
    session: ClientSession,
) -> None:
    refused = submit_one(session, InsertToList("k", "x"))
    session.take_group()
    session.on_refused([refused], 1_000)
    for token in (1, 2):
        submit_one(session, CompleteJob("j", token, bytes(GROUP_BYTES_MAX)))
    groups = list(iter(session.take_group, None))
    assert [len(group) // GROUP_BYTES_MAX for group in groups] == [1, 1]


def test_idle_session_renews_itself_at_a_third_of_its_ttl(session: ClientSession) -> None:
    session.tick(TTL_MS // 3 - 1)
    assert session.take_group() is None
    session.tick(TTL_MS // 3)
    packed = session.take_group()
    assert packed is not None
    assert codec.unpackb(packed)[2] == [[1, list(encode(KeepAlive()))]]


def test_reply_renews_the_session_from_when_the_command_was_first_sent(session: ClientSession) -> None:
    assert session.lease_deadline_ms == int(0.8 * TTL_MS)
    session.tick(1_000)
    submit(session)
    session.take_group()
    session.tick(3_000)
    session.take_group()  # sent again: the first copy may be the applied one
    session.tick(4_000)
    session.on_reply(1, (0, None))
    assert session.lease_deadline_ms == 1_000 + int(0.8 * TTL_MS)


def test_session_expired_reply_marks_the_session_as_lost_and_does_not_renew_it(
    session: ClientSession,
) -> None:
    session.tick(500)
    submit(session)
    session.take_group()
    session.on_reply(1, (1, "session_expired", "too late"))
    assert session.state is SessionState.LOST
    assert session.lease_deadline_ms == int(0.8 * TTL_MS)


def test_lost_session_fails_sent_commands_as_unknown_and_keeps_unsent_commands(
    session: ClientSession,
) -> None:
    sent = submit(session)
    session.take_group()
    unsent = submit(session)
    session.on_lost("expired")
    assert isinstance(sent[0][1], Unknown)
    assert not unsent
    session.open(200, nonce=43)
    session.take_group()
    session.on_opened(SESSION_ID + 1)
    assert group_of(session) == (SESSION_ID + 1, 2, [2])


@pytest.mark.parametrize("refused", [False, True])
def test_close_command_of_a_lost_session_is_not_sent_in_the_next_session(
    session: ClientSession, refused: bool
) -> None:
    """If a close command were kept like other unapplied commands, it would close the next
    session."""
    outcomes = Outcomes()
    session.submit(CloseSession(), session.now_ms, 10**9, outcomes.take)
    if refused:
        session.take_group()
        session.on_refused([1], 50, "NO_LEADER")
    session.on_lost("expired")
    assert outcomes == [(None, None)]
    session.open(200, nonce=43)
    session.take_group()
    session.on_opened(SESSION_ID + 1)
    assert session.take_group() is None


def grant(token: int) -> JobGrant:
    return JobGrant(f"JOB{token}", token, "q", "t", b"", 1, 0, 0, 1)


def test_grant_received_twice_runs_once() -> None:
    worker = RunningJobs()
    assert [each.token for each in worker.on_granted([grant(5), grant(7)])] == [5, 7]
    assert worker.on_granted([grant(5), grant(7)]) == []
    assert worker.on_finished(5)
    assert worker.on_granted([grant(5)]) == []
    assert not worker.on_finished(5)
    assert worker.give_up() == [7]


def test_grant_that_arrives_after_a_newer_grant_still_starts_its_job() -> None:
    """A member that installs a snapshot delivers skipped grants after newer ones. The
    worker ignored tokens below its highest, so an open session held a job that it never ran."""
    worker = RunningJobs()
    assert [each.token for each in worker.on_granted([grant(7)])] == [7]
    assert [each.token for each in worker.on_granted([grant(5), grant(7), grant(5)])] == [5]


def test_worker_remembers_a_bounded_number_of_grants() -> None:
    worker = RunningJobs()
    for token in range(1, SEEN_MAX + 3):
        worker.on_granted([grant(token)])
        worker.on_finished(token)
    assert worker.on_granted([grant(1), grant(2), grant(3)]) == []


def test_retransmitted_commands_have_the_same_bytes(session: ClientSession) -> None:
    session.submit(Subscribe(("q",), 3), 100, 10**9, None)
    first = session.take_group()
    session.tick(100 + session.config.retransmit_ms)
    assert session.take_group() == first


@pytest.mark.parametrize("change", ["on_reconnected", "on_route_changed"])
def test_new_route_extends_the_lease_only_once_its_renewal_is_answered(
    session: ClientSession, change: str
) -> None:
    """The member that accepts the connection may be cut off from the majority."""
    deadline_ms, renewal = session.lease_deadline_ms, session.next_seq
    session.tick(2_000)
    getattr(session, change)()
    session.take_group()
    assert session.lease_deadline_ms == deadline_ms
    session.on_reply(renewal, (0, True))
    assert session.lease_deadline_ms == deadline_ms + 2_000


# ---------------------------------------------------------------------- new work is refused


def submit_one(session: ClientSession, command: Any, deadline_ms: int = 10**9) -> int:
    return session.submit(command, session.now_ms, deadline_ms, None)


def test_completions_do_not_wait_behind_refused_new_jobs(session: ClientSession) -> None:
    submit(session, 2)
    session.take_group()
    done = submit_one(session, CompleteJob("0000000000001", 7))
    session.on_refused([1, 2], 500, "TOO_MUCH_UNCOMMITTED")
    assert group_of(session) == (SESSION_ID, 1, [done])
    assert session.take_group() is None, "new work waits its time"
    session.tick(700)
    assert group_of(session)[2] == [1, 2]


def test_refused_completion_is_sent_again_only_after_a_pause(session: ClientSession) -> None:
    done = submit_one(session, CompleteJob("0000000000001", 7))
    session.take_group()
    session.on_refused([done], 500, "TOO_MUCH_UNCOMMITTED")
    assert session.take_group() is None
    session.tick(700)
    assert group_of(session)[2] == [done]


def test_session_stays_open_while_new_jobs_are_refused(session: ClientSession) -> None:
    """Only answers renew a session, and refused commands get none. They counted as under way, so no
    renewal was sent, and the session expired with all that it held."""
    submit(session)
    for now_ms in range(200, 200 + TTL_MS, 100):
        session.tick(now_ms)
        if (group := session.take_group()) is not None and KEEP_ALIVE not in group:
            session.on_refused([1], 150, "TOO_MUCH_UNCOMMITTED")
        elif group is not None:
            session.on_reply(codec.unpackb(group)[2][0][0], (0, None))
    assert session.lease_deadline_ms > TTL_MS


def test_command_refused_until_its_deadline_raises_busy(session: ClientSession) -> None:
    outcomes = submit(session, deadline_ms=1_000)
    session.take_group()
    session.on_refused([1], 2_000, "TOO_MUCH_UNCOMMITTED")
    session.tick(1_000)
    ((_, error),) = outcomes
    assert isinstance(error, Busy)
    assert "over its limits" in str(error)


def test_error_at_the_deadline_names_a_full_disk(session: ClientSession) -> None:
    errors: list[Any] = []
    session.submit(COMMAND, session.now_ms, session.now_ms + 1_000, lambda value, error: errors.append(error))
    session.take_group()
    session.on_refused([1], 500, "DISK_FULL", 3)
    session.tick(session.now_ms + 1_000)
    (error,) = errors
    assert isinstance(error, OutOfSpace)
    assert "the disk of node 3 (the leader) is nearly full" in str(error)


def test_commands_without_new_data_are_sent_while_the_disk_is_full(session: ClientSession) -> None:
    submit(session, 1)
    session.take_group()
    subscribe = submit_one(session, Subscribe(("default",), 1))
    session.on_refused([1], 500, "TOO_MUCH_UNCOMMITTED")
    assert session.take_group() is None
    session.on_refused([1], 500, "DISK_FULL", 3)
    assert group_of(session)[2] == [subscribe]


def idle_session() -> ClientSession:
    """Return an open session that closes after 30 s without a command."""
    session = ClientSession(SessionConfig("s", TTL_MS, replaces=False, idle_ms=30_000), nonce=42)
    session.open(0)
    session.take_group()
    session.on_opened(SESSION_ID)
    return session


def renewed(session: ClientSession, now_ms: int, is_used: bool | None) -> SessionState:
    """The state after the reply to a renewal."""
    session.tick(now_ms)
    _, _, [seq] = group_of(session)
    session.on_reply(seq, (0, is_used))
    return session.state


def test_session_that_nobody_uses_is_closed_and_opened_again() -> None:
    session = idle_session()
    outcomes = submit(session)
    session.on_reply(group_of(session)[2][0], (0, 1))
    assert renewed(session, 29_000, False) is SessionState.OPEN
    assert renewed(session, 33_000, False) is SessionState.CLOSED
    packed = session.take_group()
    assert packed is not None
    assert codec.unpackb(packed) == [SESSION_ID, 4, [[4, list(encode(CloseSession()))]]]
    session.tick(100_000)
    assert session.take_group() is None
    outcomes += submit(session)
    session.open(100_000, nonce=43)
    session.take_group()
    session.on_opened(SESSION_ID + 1)
    assert group_of(session) == (SESSION_ID + 1, 5, [5])


@pytest.mark.parametrize("is_used", [True, None])
def test_session_stays_open_if_it_is_in_use_or_the_cluster_is_old(is_used: bool | None) -> None:
    assert renewed(idle_session(), 60_000, is_used) is SessionState.OPEN


def test_command_submitted_during_a_renewal_keeps_an_idle_session_open() -> None:
    session = idle_session()
    session.tick(60_000)
    _, _, [renewal] = group_of(session)
    submit(session)
    session.on_reply(renewal, (0, False))
    assert session.state is SessionState.OPEN


@pytest.mark.parametrize("seed", range(10))
def test_nothing_is_due_before_the_next_deadline(seed):
    """A driver that sleeps until the deadline does the same as one that ticks each millisecond."""

    def run(*, sleeps):
        draw, events, ticks = Random(seed), [], 0
        session, due_ms, sent = ClientSession(SessionConfig("c", 1_000, 150), 1), 0, []
        session.open(0)
        for now in range(3_000):
            has_input = draw.random() < 0.02
            if not sleeps or now >= due_ms:
                ticks += 1
                session.tick(now)
            elif not has_input:
                continue
            session.now_ms = now
            match draw.randrange(4) if has_input else None:
                case 0:
                    note = partial(lambda at, *_: events.append((at, session.now_ms)), now)
                    session.submit(RemoveHash("key"), now, now + draw.randrange(1, 500), note)
                case 1 if sent:
                    session.on_refused([sent.pop()], 50)
                case 2 if sent:
                    session.on_reply(sent.pop(), (0, None))
                case 3:
                    session.on_opened(7)
            while group := session.take_group():
                events.append((now, group))
                sent += [seq for seq, _ in decode_group(group).commands]
            due_ms = session.next_deadline()
        return events, ticks

    (slept, ticks), (polled, _) = run(sleeps=True), run(sleeps=False)
    assert slept == polled
    assert ticks < 200


def test_closing_a_session_that_is_not_open_queues_nothing_for_the_next_one(session: ClientSession) -> None:
    session.on_lost("expired")
    session.close(200)
    assert session.unanswered == 0


def test_late_answer_to_the_opening_does_not_revive_a_lost_session(session: ClientSession) -> None:
    session.on_lost("expired")
    session.on_opened(SESSION_ID)
    assert session.state is SessionState.LOST


def test_urgent_command_that_was_answered_meanwhile_is_not_sent_again(session: ClientSession) -> None:
    refused, urgent = submit_one(session, COMMAND), submit_one(session, CompleteJob("j", 1))
    session.take_group()
    session.tick(session.now_ms + session.config.retransmit_ms)
    session.on_refused([refused], 1_000)
    session.on_reply(urgent, (0, True))
    assert session.take_group() is None
