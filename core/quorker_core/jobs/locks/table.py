"""Stores the locks that are held, with their waiters."""

from operator import attrgetter
from typing import Final, NamedTuple

from quorker_core.jobs.kernel.session_table import Sessions
from quorker_core.jobs.records.ordered import Timers
from quorker_core.jobs.records.table import FrozenRows, RowReaders, Table, fill
from quorker_core.packing import Decoded

LOCK_ROW: Final = 6
LOCK_BYTES: Final = 500
_LOCK_FIELDS: Final = ("resource", "token", "ticket", "session", "owner", "expires_lt", "granted_wt")


class Waiter(NamedTuple):
    """Describes a session that waits for a lock."""

    ticket: int
    session: int
    ttl_ms: int


class LockState:
    """Describes a lock that is held. `owner` is empty unless a storage API call took it.
    `expires_lt` is 0 if the lock ends with its session. `ticket` is the ticket with which the
    holder waited for the lock, or 0 if it did not wait."""

    __slots__ = ("expires_lt", "granted_wt", "owner", "resource", "session", "ticket", "token", "waiters")

    def __init__(self, resource: str) -> None:
        self.resource = resource
        self.token = self.ticket = self.session = self.expires_lt = self.granted_wt = 0
        self.owner = ""
        self.waiters: dict[int, Waiter] = {}


class Locks(dict[str, LockState], Table):
    """Maps each locked resource to its lock."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self.expiry = Timers()

    def add(self, lock: LockState) -> None:
        self[lock.resource] = lock
        self._bytes += LOCK_BYTES + len(lock.resource)
        self.expiry.move(lock.resource, 0, lock.expires_lt)

    def remove(self, lock: LockState) -> None:
        del self[lock.resource]
        self._bytes -= LOCK_BYTES + len(lock.resource)
        self.set_expiry(lock, 0)

    def set_expiry(self, lock: LockState, expires_lt: int) -> None:
        """Let a lock expire at a log time, or never with 0."""
        self.expiry.move(lock.resource, lock.expires_lt, expires_lt)
        lock.expires_lt = expires_lt

    def next_expiry(self) -> int | None:
        return self.expiry.earliest()

    def freeze(self) -> FrozenRows:
        fields = attrgetter(*_LOCK_FIELDS)
        rows = [(LOCK_ROW, *fields(lock), tuple(lock.waiters.values())) for lock in self.values()]
        return lambda: rows

    def readers(self) -> RowReaders:
        return {LOCK_ROW: self._read}

    def _read(self, *fields: Decoded) -> None:
        lock = LockState("")
        (waiters,) = fill(lock, _LOCK_FIELDS, fields)
        self.add(lock)
        if lock.session and not lock.expires_lt:
            self._sessions[lock.session].locks[lock.token] = lock.resource
        for waiter in map(Waiter._make, waiters):
            lock.waiters[waiter.ticket] = waiter
            self._sessions[waiter.session].waits[waiter.ticket] = lock.resource
