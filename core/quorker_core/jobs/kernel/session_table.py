"""Stores the tables of sessions and of their leases."""

from collections.abc import Iterable, Iterator
from heapq import heappop, heappush, heapreplace
from operator import attrgetter
from typing import Final

from quorker_core import self_checks
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.kernel.queue_table import Queue, QueueTable
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.sessions import (
    BUSY_KINDS,
    LEASE_ROW,
    Lease,
    LeaseKind,
    ServerPause,
    Session,
    Shares,
    lease_row,
)
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, Weights, fill
from quorker_core.packing import Decoded

SESSION_ROW: Final = 4
SERVER_PAUSE_ROW: Final = 24
SESSION_TASKS_ROW: Final = 25

_SESSION_FIELDS: Final = ("id", "name", "nonce", "ttl_ms", "expires_lt", "opened_wt", "acked_below", "queues", "asked", "turn")  # fmt: skip


class PausedWorkers(dict[str, ServerPause], Table):
    """Holds the pauses of workers by session name, oldest first. The table has no index, so
    handlers change it like any dict."""

    def freeze(self) -> FrozenRows:
        rows = [(SERVER_PAUSE_ROW, name, *pause) for name, pause in self.items()]
        return lambda: rows

    def readers(self) -> RowReaders:
        return {SERVER_PAUSE_ROW: self._read}

    def _read(self, name: str, *fields: Decoded) -> None:
        self[name] = ServerPause(*fields)


class Sessions(dict[int, Session], Table):
    """Holds sessions by id. `by_nonce` and `by_name` find their ids."""

    def __init__(self, queues: QueueTable[Queue], paused: PausedWorkers) -> None:
        self._queues = queues
        self._paused = paused
        self.by_nonce: dict[int, int] = {}
        self.by_name: dict[str, dict[int, None]] = {}
        # A heap of (expires_lt, id). Every command renews a session, and updating the heap each
        # time would be slow, so `next_timeout` corrects an item only when it reaches the top.
        self._heap: list[tuple[int, int]] = []

    def add(self, session: Session) -> None:
        self[session.id] = session
        self.by_nonce[session.nonce] = session.id
        self.by_name.setdefault(session.name, {})[session.id] = None
        heappush(self._heap, (session.expires_lt, session.id))

    def remove(self, session: Session) -> None:
        assert not self_checks.ON or not (session.leases or session.busy or session.turn), (
            "an ended session holds no job"
        )
        del self[session.id], self.by_nonce[session.nonce], self.by_name[session.name][session.id]
        if not self.by_name[session.name]:
            del self.by_name[session.name]

    def next_timeout(self) -> int | None:
        """Return the log time at which the first session ends unless it is renewed, or None."""
        while self._heap:
            noted_lt, session_id = self._heap[0]
            session = self.get(session_id)
            if session is None:
                heappop(self._heap)
            elif session.expires_lt > noted_lt:
                heapreplace(self._heap, (session.expires_lt, session_id))
            else:
                return session.expires_lt
        return None

    def timed_out(self, lt: int, limit: int) -> list[int]:
        """Return the ids of up to `limit` sessions that have expired at log time `lt`. The list
        ends early once its sessions hold more than `limit` leases."""
        due: list[int] = []
        leases = 0
        while (
            leases <= limit
            and len(due) < limit
            and (first := self.next_timeout()) is not None
            and first <= lt
        ):
            _, session_id = heappop(self._heap)
            due.append(session_id)
            leases += len(self[session_id].leases)
        for session_id in due:
            heappush(self._heap, (self[session_id].expires_lt, session_id))
        return due

    def freeze(self) -> FrozenRows:
        rows = [row for session in self.values() for row in _session_rows(session)]
        return lambda: rows

    def readers(self) -> RowReaders:
        return {SESSION_ROW: self._read, SESSION_TASKS_ROW: self._read_tasks}

    def _read(self, *fields: Decoded) -> None:
        session = Session(0, "", 0, 0, 0, 0)
        replies, *shares = fill(session, _SESSION_FIELDS, fields)
        session.replies = dict(replies)
        session.slots = 0 if session.name in self._paused else session.asked
        if shares:
            weights, slots, credit = shares
            session.shares = Shares(session.queues, weights, slots)
            session.shares.credit = dict(zip(session.shares.weights, credit, strict=True))
        self.add(session)

    def _read_tasks(
        self, session_id: int, tasks: tuple[str, ...], suspended: bool = False, versions: Row = ()
    ) -> None:
        session = self[session_id]
        session.declare(tasks, versions)
        if suspended:
            session.suspended = True
            session.slots = 0

    def finish_restore(self) -> None:
        for session in sorted(self.values(), key=attrgetter("turn")):
            session.leases = dict.fromkeys(sorted(session.leases))
            session.locks = dict(sorted(session.locks.items()))
            session.waits = dict(sorted(session.waits.items()))
            if not session.turn:
                continue
            for name in session.queues:
                if session.shares is None or session.shares.has_capacity(name):
                    self._queues[name].ready[session.id] = None

    def problems(self) -> Iterator[str]:
        for session in self.values():
            if bool(session.turn) != (session.busy < session.slots and bool(session.queues)):
                yield f"session {session.id} should{' not' if session.turn else ''} wait for jobs"
            if session.shares is not None and sum(session.shares.credit.values()) != 0:
                yield f"session {session.id} counts its shares wrong"
            if any(seq < session.acked_below for seq in session.replies):
                yield f"session {session.id} keeps replies that were acknowledged"
        for queue in self._queues.values():
            turns = [self[session_id].turn for session_id in queue.ready]
            if turns != sorted(turns) or 0 in turns:
                yield f"queue {queue.name} has its sessions out of turn"


def _session_rows(session: Session) -> Iterator[Row]:
    row = (SESSION_ROW, *attrgetter(*_SESSION_FIELDS)(session), tuple(session.replies.items()))
    shares = session.shares
    by_queue = () if shares is None else (shares.weights, shares.slots, shares.credit)
    yield (*row, *[tuple(each.values()) for each in by_queue])
    if session.versions:
        yield (
            SESSION_TASKS_ROW,
            session.id,
            session.tasks,
            session.suspended,
            tuple(session.versions.items()),
        )
    elif session.suspended:
        yield (SESSION_TASKS_ROW, session.id, session.tasks, True)
    elif session.tasks:
        yield (SESSION_TASKS_ROW, session.id, session.tasks)


class Leases(dict[int, Lease], Table):
    """Holds leases by token. `deadlines` has (deadline_lt, token) for the jobs with a timeout."""

    def __init__(self, queues: QueueTable[Queue], jobs: Jobs, sessions: Sessions) -> None:
        self._queues = queues
        self._jobs = jobs
        self._sessions = sessions
        self.deadlines: OrderedRows[tuple[int, int]] = OrderedRows()

    def add(self, leases: Iterable[Lease]) -> None:
        for lease in leases:
            token = lease.token
            assert not self_checks.ON or token not in self, "a token is given once"
            self[token] = lease
            self._bytes += self.weights.lease
            self._queues[lease.queue].fetched[token] = lease.job_id
            if lease.deadline_lt:
                self.deadlines.add((lease.deadline_lt, token))
            if lease.session:
                self._sessions[lease.session].leases[token] = None
            self.follow(lease, 1)

    def remove(self, lease: Lease) -> None:
        token = lease.token
        del self[token], self._queues[lease.queue].fetched[token]
        self._bytes -= self.weights.lease
        if lease.deadline_lt:
            self.deadlines.remove((lease.deadline_lt, token))
        if lease.session:
            del self._sessions[lease.session].leases[token]
        self.follow(lease, -1)

    def follow(self, lease: Lease, change: int) -> None:
        """Let a subclass count a lease that has begun (1) or ended (-1)."""

    def use_weights(self, weights: Weights) -> None:
        self.weights = weights
        self._bytes = len(self) * weights.lease

    def freeze(self) -> FrozenRows:
        leases = list(self.values())
        return lambda: map(lease_row, leases)

    def readers(self) -> RowReaders:
        return {LEASE_ROW: self._read}

    def _read(self, *fields: Decoded) -> None:
        lease = Lease(*fields)
        self.add([lease._replace(kind=LeaseKind(lease.kind))])
        if lease.kind in BUSY_KINDS:
            holder = self._sessions[lease.session]
            holder.busy += 1
            if holder.shares is not None:
                holder.shares.count(lease.queue, 1)

    def problems(self) -> Iterator[str]:
        for token, lease in self.items():
            job = self._jobs.get(lease.job_id)
            if lease.kind != LeaseKind.FETCHED and (job is None or job.token != token):
                yield f"lease {token} of {lease.job_id}, which knows nothing of it"
