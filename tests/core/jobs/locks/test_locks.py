"""Locks of sessions: fenced, fair, and released with their session or at their time to live."""

import pytest

from quorker_core.jobs.commands.catalogue import AcquireLock, CloseSession, KeepAlive, ReleaseLock
from quorker_core.jobs.commands.outcome import LockGrant
from quorker_core.jobs.locks import handlers as locks
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import LoneStore


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def take(lone: LoneStore, session: int, resource: str = "r", ttl_ms: int = 0) -> int:
    how, token = lone.do(AcquireLock(resource, ttl_ms), session)
    assert how == "granted"
    return int(token)


def wait(lone: LoneStore, session: int, resource: str = "r", ttl_ms: int = 0) -> int:
    how, ticket = lone.do(AcquireLock(resource, ttl_ms, True), session)
    assert how == "waiting"
    return int(ticket)


def test_free_lock_is_granted_and_a_held_one_refused(lone: LoneStore) -> None:
    one, other = lone.open("one"), lone.open("other")
    take(lone, one)
    assert lone.reply(AcquireLock("r"), other)[1] == "lock_held"


def test_lock_is_not_reentrant_within_a_session(lone: LoneStore) -> None:
    session = lone.open()
    take(lone, session)
    assert lone.reply(AcquireLock("r"), session)[1] == "lock_held"


def test_waiters_get_the_lock_in_order_with_increasing_tokens(lone: LoneStore) -> None:
    one, other, third = lone.open("one"), lone.open("other"), lone.open("third")
    token = take(lone, one)
    tickets = [wait(lone, other), wait(lone, third)]
    lone.do(ReleaseLock("r", token), one)
    (first,) = lone.take_locks()
    assert lone.outcome.notices[0].session == other
    lone.do(ReleaseLock("r", first.token), other)
    (second,) = lone.take_locks()
    assert lone.outcome.notices[0].session == third
    assert [first.ticket, second.ticket] == tickets
    assert token < first.token < second.token


def test_stale_token_does_not_release_a_lock(lone: LoneStore) -> None:
    one, other = lone.open("one"), lone.open("other")
    token = take(lone, one)
    wait(lone, other)
    lone.do(ReleaseLock("r", token), one)
    assert lone.reply(ReleaseLock("r", token), one)[1] == "lease_lost"
    assert lone.reply(ReleaseLock("r", 0), one)[1] == "lease_lost"
    assert lone.store.locks["r"].session == other
    assert lone.reply(ReleaseLock("nothing", token), one)[1] == "lease_lost"


def test_waiter_cancels_its_wait_by_releasing_the_lock_with_its_ticket(lone: LoneStore) -> None:
    one, other = lone.open("one"), lone.open("other")
    token = take(lone, one)
    ticket = wait(lone, other)
    assert lone.do(ReleaseLock("r", ticket), other) is True
    lone.do(ReleaseLock("r", token), one)
    assert lone.take_locks() == []
    assert lone.store.locks == {}


def test_cancelling_a_wait_that_was_granted_meanwhile_releases_the_lock(lone: LoneStore) -> None:
    """An abandoned acquisition leaks no lock, whichever side wins the race."""
    one, other = lone.open("one"), lone.open("other")
    token = take(lone, one)
    ticket = wait(lone, other)
    lone.do(ReleaseLock("r", token), one)
    assert lone.do(ReleaseLock("r", ticket), other) is True
    assert lone.store.locks == {}


def test_closed_session_passes_its_locks_to_waiters(lone: LoneStore) -> None:
    one, other = lone.open("one"), lone.open("other")
    take(lone, one)
    ticket = wait(lone, other)
    lone.do(CloseSession(), one)
    assert [grant.ticket for grant in lone.take_locks()] == [ticket]


def test_expired_session_passes_its_locks_to_waiters(lone: LoneStore) -> None:
    one, other = lone.open("one", 1000), lone.open("other", 60_000)
    take(lone, one)
    ticket = wait(lone, other)
    lone.pass_time(1000)
    assert [grant.ticket for grant in lone.take_locks()] == [ticket]


def test_waiter_with_an_ended_session_gets_no_lock(lone: LoneStore) -> None:
    one, other, third = lone.open("one"), lone.open("other", 1000), lone.open("third")
    token = take(lone, one)
    wait(lone, other)
    ticket = wait(lone, third)
    lone.advance(999)
    lone.entry((one, KeepAlive()), (third, KeepAlive()))
    lone.pass_time(1)
    lone.do(ReleaseLock("r", token), one)
    assert [grant.ticket for grant in lone.take_locks()] == [ticket]


def test_closing_session_is_not_granted_its_own_lock(lone: LoneStore) -> None:
    session = lone.open()
    take(lone, session)
    wait(lone, session)
    lone.do(CloseSession(), session)
    assert lone.take_locks() == []
    assert lone.store.locks == {}


def test_lock_with_a_ttl_outlives_its_session(lone: LoneStore) -> None:
    one, other = lone.open("one"), lone.open("other")
    take(lone, one, ttl_ms=100)
    ticket = wait(lone, other)
    lone.do(CloseSession(), one)
    assert lone.take_locks() == []
    lone.pass_time(99)
    assert lone.take_locks() == []
    lone.pass_time(1)
    assert [grant.ticket for grant in lone.take_locks()] == [ticket]


def test_expired_lock_goes_to_a_waiter_before_new_callers(lone: LoneStore) -> None:
    one, other, third = lone.open("one"), lone.open("other"), lone.open("third")
    take(lone, one, ttl_ms=100)
    ticket = wait(lone, other)
    lone.advance(100)
    assert lone.reply(AcquireLock("r"), third)[1] == "lock_held"
    assert [grant.ticket for grant in lone.take_locks()] == [ticket]


def test_lock_granted_to_a_waiter_has_the_ttl_of_the_waiter(lone: LoneStore) -> None:
    one, other = lone.open("one"), lone.open("other")
    token = take(lone, one)
    wait(lone, other, ttl_ms=50)
    lone.do(ReleaseLock("r", token), one)
    assert lone.store.locks["r"].expires_lt == 50
    lone.pass_time(50)
    assert lone.store.locks == {}


def test_lock_without_a_session_needs_a_ttl_and_cannot_wait(lone: LoneStore) -> None:
    assert lone.reply(AcquireLock("r"))[1] == "no_session"
    assert lone.reply(AcquireLock("r", 100, True))[1] == "no_session"
    assert lone.do(AcquireLock("r", 100))[0] == "granted"


def test_locks_and_waits_of_a_session_are_limited() -> None:
    lone = LoneStore(StoreLimits(max_session_locks=2))
    session = lone.open()
    take(lone, session, "a")
    wait(lone, session, "a")
    assert lone.reply(AcquireLock("b"), session)[1] == "too_many_locks"


def test_notice_of_a_lock_has_resource_token_and_ticket(lone: LoneStore) -> None:
    one, other = lone.open("one"), lone.open("other")
    token = take(lone, one)
    ticket = wait(lone, other)
    lone.do(ReleaseLock("r", token), one)
    (notice,) = lone.outcome.notices
    assert notice.kind == "lock"
    assert notice.payload == LockGrant("r", lone.store.locks["r"].token, ticket)


def test_number_of_waiters_for_a_lock_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "WAITERS_MAX", 1)
    lone = LoneStore()
    session = lone.open()
    take(lone, session)
    wait(lone, session)
    assert lone.reply(AcquireLock("r", 0, True), session)[1] == "too_many_locks"
