"""Models how locks expire and pass to their next waiter."""

from __future__ import annotations

from quorker_sim.model.state import ModelLock, ModelState


def pass_on(state: ModelState, name: str) -> None:
    lock = state.locks.pop(name)
    if lock.waiters:
        ticket, session, ttl = lock.waiters[0]
        expires = state.lt + ttl if ttl else 0
        state.locks[name] = ModelLock(session, 0, ticket, expires, state.change(), lock.waiters[1:])
        state.lock_granted.append((session, name))


def expire_lock(state: ModelState, name: str) -> None:
    if name in state.locks and 0 < state.locks[name].expires <= state.lt:
        pass_on(state, name)


def expire_locks(state: ModelState) -> int:
    due = sorted((lock.expires, name) for name, lock in state.locks.items() if lock.expires)[
        : state.chunk_size
    ]
    gone = [name for expires, name in due if expires <= state.lt]
    for name in gone:
        pass_on(state, name)
    return len(gone)
