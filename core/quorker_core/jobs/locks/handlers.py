"""Implements named locks with fencing tokens and waiters in order, for sessions and for storage API
calls.

A lock is bound to its session, or has a time to live in log time. On release or expiry the first
waiter whose session lives gets the next token, in the same apply. A lock is never re-entrant.
"""

from typing import Final

from quorker_core.jobs.commands.catalogue import AcquireLock, ReleaseLock, TryLock, Unlock
from quorker_core.jobs.commands.outcome import YES, LockGrant, Notice, Reply, done, rejected
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.locks.table import LockState, Waiter
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.tables import Tables

WAITERS_MAX: Final = 10_000


@handles(AcquireLock)
def acquire_lock(tables: Tables, command: AcquireLock) -> Reply:
    """Take a lock or wait for it. Reply with ("granted", token) or ("waiting", ticket), or refuse
    with `lock_held`."""
    session = tables.session
    if session is None and (command.wait or not command.ttl_ms):
        return rejected(
            "no_session", "only a lock with a ttl can be taken without a session, and without waiting"
        )
    if session is not None and len(session.locks) + len(session.waits) >= tables.limits.max_session_locks:
        return rejected("too_many_locks", f"the session has {tables.limits.max_session_locks} locks or waits")
    lock = current_lock(tables, command.resource)
    if lock is None:
        return _take(tables, command, session)
    if session is None or not command.wait:
        return rejected("lock_held", f"{command.resource} is held under token {lock.token}")
    if len(lock.waiters) >= WAITERS_MAX:
        return rejected("too_many_locks", f"{WAITERS_MAX} wait for {command.resource}")
    ticket = tables.next_token()
    lock.waiters[ticket] = Waiter(ticket, session.id, command.ttl_ms)
    session.waits[ticket] = command.resource
    return done(("waiting", ticket))


def _take(tables: Tables, command: AcquireLock, session: Session | None) -> Reply:
    if len(tables.locks) >= tables.limits.max_locks:
        return rejected("store_full", f"there are {len(tables.locks)} locks")
    lock = LockState(command.resource)
    tables.locks.add(lock)
    _hold(tables, lock, session, command.ttl_ms, 0)
    return done(("granted", lock.token))


def _hold(tables: Tables, lock: LockState, session: Session | None, ttl_ms: int, ticket: int) -> None:
    lock.token = tables.next_token()
    lock.ticket = ticket
    lock.owner = ""
    lock.granted_wt = tables.wt
    lock.session = session.id if session else 0
    tables.locks.set_expiry(lock, tables.lt + ttl_ms if ttl_ms else 0)
    if session is not None and not ttl_ms:
        session.locks[lock.token] = lock.resource


def current_lock(tables: Tables, resource: str) -> LockState | None:
    """Return a lock, after passing it to its next waiter if it has expired."""
    lock = tables.locks.get(resource)
    if lock is not None and lock.expires_lt and lock.expires_lt <= tables.lt:
        pass_on(tables, lock)
        return tables.locks.get(resource)
    return lock


@handles(ReleaseLock)
def release_lock(tables: Tables, command: ReleaseLock) -> Reply:
    """Release a lock, or stop waiting for it. A stale token is refused with `lease_lost`."""
    lock = tables.locks.get(command.resource)
    if lock is None:
        return rejected("lease_lost", f"nobody holds {command.resource}")
    waiter = lock.waiters.pop(command.token, None)
    if waiter is not None:
        del tables.sessions[waiter.session].waits[waiter.ticket]
        return YES
    if not command.token or command.token not in (lock.token, lock.ticket):
        return rejected("lease_lost", f"{command.resource} is held under token {lock.token}")
    pass_on(tables, lock)
    return YES


def pass_on(tables: Tables, lock: LockState) -> None:
    """Give a lock to its first waiter, or remove the lock if nobody waits."""
    _unbind(tables, lock)
    if not lock.waiters:
        tables.locks.remove(lock)
        return
    # If this log entry has no token left for a new holder, leave the lock expired and without a
    # holder. The next command that needs the lock gives it to the first waiter.
    if not tables.tokens_left:
        lock.session = 0
        lock.owner = ""
        tables.locks.set_expiry(lock, max(1, tables.lt))
        return
    waiter = lock.waiters.pop(next(iter(lock.waiters)))
    session = tables.sessions[waiter.session]
    del session.waits[waiter.ticket]
    _hold(tables, lock, session, waiter.ttl_ms, waiter.ticket)
    granted = LockGrant(lock.resource, lock.token, waiter.ticket)
    tables.outcome.notices.append(Notice(session.id, "lock", granted))


def _unbind(tables: Tables, lock: LockState) -> None:
    session = tables.sessions.get(lock.session)
    if session is not None:
        session.locks.pop(lock.token, None)


def release_locks(tables: Tables, session: Session) -> None:
    """End a session's waits and then release its locks, so that it gets no lock that it would lose
    at once."""
    for ticket, resource in session.waits.items():
        del tables.locks[resource].waiters[ticket]
    session.waits.clear()
    for resource in list(session.locks.values()):
        pass_on(tables, tables.locks[resource])


# --- locks of the storage API: by owner name, always with a time to live ---


def try_lock(tables: Tables, command: TryLock) -> int:
    """Take or renew a lock for an owner, and return its token or 0. A renewal never shortens the
    lock."""
    lock = current_lock(tables, command.resource)
    if lock is None:
        if len(tables.locks) >= tables.limits.max_locks:
            return 0
        lock = LockState(command.resource)
        tables.locks.add(lock)
        _hold(tables, lock, None, max(1, command.lease_ms), 0)
        lock.owner = command.owner
        return lock.token
    if lock.owner != command.owner:
        return 0
    tables.locks.set_expiry(lock, max(lock.expires_lt, tables.lt + command.lease_ms))
    return lock.token


def unlock(tables: Tables, command: Unlock) -> bool:
    """Release a lock if this owner holds it, and return whether that was so."""
    lock = tables.locks.get(command.resource)
    if lock is None or lock.owner != command.owner:
        return False
    pass_on(tables, lock)
    return True


def expire_locks(tables: Tables, limit: int) -> int:
    """Release up to `limit` expired locks, each to its next waiter if any, and return how many."""
    due = tables.locks.expiry.due(tables.lt, limit)
    for resource in due:
        pass_on(tables, tables.locks[resource])
    return len(due)
