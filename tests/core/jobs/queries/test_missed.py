"""What a reconnecting client learns about its session, also from a member that lags behind."""

import pytest

from quorker_core.jobs.commands.catalogue import CloseSession, EnqueueJobs, FetchJobs, OpenSession, Subscribe
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.jobs.commands.outcome import ApplyResult, Notice
from quorker_core.jobs.kernel.dispatch import held_grants
from quorker_core.jobs.kernel.sessions import missed_by
from quorker_core.jobs.store import JobStore
from tests.support.lone_store import LoneStore

ENDED = "the session has ended"


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def opened(lone: LoneStore, nonce: int) -> int:
    session = lone.group(0, 0, [(nonce, OpenSession("a", 1000))])[0][1]
    assert isinstance(session, int)
    return session


def test_reconnecting_session_gets_its_replies_and_grants_again(lone: LoneStore) -> None:
    session = opened(lone, 1)
    replies = lone.group(
        session, 0, [(1, Subscribe(("default",), 2)), (2, EnqueueJobs((NewJob("t"), NewJob("t"))))]
    )
    missed = missed_by(lone.store, session)
    assert missed.replies == [(session, 1, replies[0]), (session, 2, replies[1])]
    grants = held_grants(lone.store, lone.store.sessions[session])
    assert grants == [notice.payload for notice in lone.outcome.notices]
    assert [type(grant) for grant in grants] == [JobGrant, JobGrant]


def test_closed_session_is_reported_as_closed(lone: LoneStore) -> None:
    session = opened(lone, 1)
    lone.do(CloseSession(), session)
    assert missed_by(lone.store, session) == ApplyResult(notices=[Notice(session, "session_closed", ENDED)])


def test_lagging_member_does_not_report_a_newer_session_as_closed(lone: LoneStore) -> None:
    """A member that has just started or lags may not have applied the opening."""
    opened(lone, 1)
    behind = JobStore.restore(lone.store.snapshot().chunks(1000))
    next_one, later = opened(lone, 2), opened(lone, 3)
    assert missed_by(behind, next_one) == missed_by(behind, later) == ApplyResult()
    lone.do(CloseSession(), next_one)
    assert missed_by(lone.store, next_one).notices == [Notice(next_one, "session_closed", ENDED)]


def test_session_from_before_a_restored_backup_is_reported_as_closed(lone: LoneStore) -> None:
    """New sessions get higher numbers after a restore, so this one can never be opened."""
    backup = b"".join(lone.store.snapshot().chunks(1000))
    session = opened(lone, 1)
    restored = JobStore.restore([backup], epoch=1)
    assert missed_by(restored, session).notices == [Notice(session, "session_closed", ENDED)]


def test_jobs_that_a_session_has_fetched_itself_are_not_granted_again(lone: LoneStore) -> None:
    session = opened(lone, 1)
    lone.enqueue()
    assert lone.do(FetchJobs(("default",), 1), session)
    assert held_grants(lone.store, lone.store.sessions[session]) == []
