"""Implements a job store in memory with a manual clock, for tests of apps and storage users.

Each command is packed, decoded and applied as one log entry, and due work is proposed as by a
leader. There is no replication and no disk. Only timeouts of waiting calls use real time.
"""

import math
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import asdict
from typing import Final

import trio

from quorker_core import packing
from quorker_core.errors import ConfigurationError, NotApplied, Rejected
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import (
    STRICT_ORDER,
    CloseSession,
    Command,
    JobGrant,
    KeepAlive,
    OpenSession,
    SlotAllocation,
    encode,
)
from quorker_core.jobs.commands.outcome import ApplyResult, Cancellation, LockGrant, Notice, Reply
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_core.member.findings import FINDINGS_QUERY
from quorker_core.member.store_health import store_findings
from quorker_core.packing import Decoded
from quorker_core.session import check_size
from quorker_core.session_terms import LEASE_SHARE, Resolve
from quorker_transport.client.session_driver import JobReceiver, OnCancel, lend_slot
from quorker_transport.connection import Consistency, QueryResult, Status, is_linearizable
from quorker_transport.lock_waits import LockWaits

FIRST_WT: Final = 1_767_225_600_000  # 2026-01-01 UTC
SESSION_TTL_MS: Final = 24 * 3600 * 1000
MAINTENANCE_ROUNDS_MAX: Final = 10_000
NO_SESSION: Final = 0


class MemoryStore:
    """Holds a job store and its manual clock for any number of connections. Times are in ms."""

    def __init__(self, limits: StoreLimits | None = None, wt: int = FIRST_WT) -> None:
        self.store = JobStore(limits, level=NEWEST)
        # There is no disk, so jobs that would move to the history stay in memory.
        self.store.history.is_paused = True
        self.store.history.assume_empty()
        self.lt = 0
        self.wt = wt
        self._connections: dict[int, MemoryConnection] = {}
        self._nonce = 0
        self._changed = trio.Event()

    # ------------------------------------------------------------------ connections

    def connect(self, name: str = "memory", ttl_ms: int = SESSION_TTL_MS) -> MemoryConnection:
        """Open a session, which is renewed until it is closed or vanishes."""
        return MemoryConnection(self, name, ttl_ms)

    def open_session(self, connection: MemoryConnection, name: str, ttl_ms: int) -> int:
        """Returns the id of a new session, whose notices `connection` gets."""
        self._nonce += 1
        session_id = int(_value(self.apply(NO_SESSION, 0, self._nonce, OpenSession(name, ttl_ms))))
        self._connections[session_id] = connection
        return session_id

    def forget(self, session_id: int) -> None:
        """Stop renewing the session and sending it notices."""
        self._connections.pop(session_id, None)

    # ------------------------------------------------------------------ applying

    def apply(self, session: int, acked_below: int, seq: int, command: Command) -> Reply:
        """Apply a command as one log entry, then do any maintenance that is due. Return the
        command's reply."""
        outcome = self._apply_entry(session, acked_below, [(seq, encode(command))])
        reply = next(reply for whose, number, reply in outcome.replies if (whose, number) == (session, seq))
        self.maintain()
        return reply

    def _apply_entry(self, session: int, acked_below: int, commands: list[tuple[int, object]]) -> ApplyResult:
        entry = encode_entry(self.lt, self.wt, [encode_group(session, acked_below, commands)])
        outcome = self.store.apply(self.store.applied_index + 1, entry)
        changed, self._changed = self._changed, trio.Event()
        changed.set()
        for notice in outcome.notices:
            connection = self._connections.get(notice.session)
            if connection is not None:
                connection.on_notice(notice)
        return outcome

    def maintain(self) -> None:
        """Apply what a leader would propose, until nothing is due."""
        for _ in range(MAINTENANCE_ROUNDS_MAX):
            commands = self.store.due(self.lt, self.wt)
            if not commands:
                return
            self._apply_entry(NO_SESSION, 0, [(0, command) for command in commands])
        raise AssertionError("maintenance never ends")

    # ------------------------------------------------------------------ time

    def advance(self, ms: int) -> None:
        """Advance the clock by `ms`. Work that becomes due meanwhile is done at its due time, and
        live sessions are renewed."""
        end = self.lt + ms
        while self.lt < end:
            step = max(1, min(self._next_event(), end) - self.lt)
            self.lt += step
            self.wt += step
            for connection in list(self._connections.values()):
                connection.renew()
            self.maintain()

    def skip(self, ms: int) -> None:
        """Advance the clock in one step, and renew each connected session once. Use this only if no
        other work becomes due within `ms`."""
        self.lt += ms
        self.wt += ms
        for session_id, connection in self._connections.items():
            if connection.is_connected:
                seq = connection.next_seq()
                self._apply_entry(session_id, seq, [(seq, encode(KeepAlive()))])
        self.maintain()

    def next_due_lt(self) -> int | None:
        """Return the log time at which the next work is due, or None."""
        due_lt, due_wt = self.store.next_due()
        events: list[int] = []
        if due_lt is not None:
            events.append(due_lt)
        if due_wt is not None:
            events.append(self.lt + due_wt - self.wt)
        return min(events, default=None)

    def _next_event(self) -> int:
        """Return the log time of the next renewal or due work."""
        due = self.next_due_lt()
        events = [connection.renewal_lt for connection in self._connections.values()]
        if due is not None:
            events.append(due)
        return min(events, default=self.lt + SESSION_TTL_MS)

    def restart(self) -> None:
        """Restore the store from its own snapshot."""
        view = self.store.snapshot()
        self.store = JobStore.restore(view.chunks(), self.store.limits)
        self.store.history.assume_empty()

    def has_ended(self, job_id: str) -> bool:
        """Return whether the job is finished or unknown."""
        state = self.store.jobs.state_of(job_id)
        return state is None or state in ENDED

    async def wait_applied(self, index: int) -> None:
        """Wait until everything up to `index` is applied."""
        while self.store.applied_index < index:
            await self._changed.wait()


class MemoryConnection:
    """A `Connection` to a store in memory. One worker at a time."""

    default_timeout = math.inf
    end_reason = ""

    def __init__(self, memory: MemoryStore, name: str, ttl_ms: int) -> None:
        self._memory = memory
        self._name = name
        self.locks = LockWaits()
        self._session_id = memory.open_session(self, name, ttl_ms)
        self._ttl_ms = ttl_ms
        self._renewed_lt = memory.lt
        self._seq = 0
        self._receiver: JobReceiver | None = None
        self._last_receiver: JobReceiver | None = None  # stays after its end, to return late jobs
        self._healed: trio.Event | None = None  # set when a simulated disconnection ends
        self._held_back: list[tuple[Command, Resolve]] = []
        self._undelivered: list[Notice] = []

    @property
    def session_id(self) -> int:
        return self._session_id

    async def submit(self, command: Command, *, timeout: float | None = None) -> Decoded:
        """Apply a command and return its value. `timeout` is ignored, because replies come at
        once."""
        await self.wait_healed()
        return self.submit_now(command)

    async def submit_followed(
        self, command: Command, resolve: Resolve, timeout: float | None = None, *, withdraws: bool = False
    ) -> Decoded:
        """Like `submit`. A call that is cancelled has not applied its command."""
        try:
            value = await self.submit(command)
        except Rejected as refusal:
            resolve(None, refusal)
            raise
        except trio.Cancelled:
            resolve(None, NotApplied("the call was cancelled"))
            raise
        resolve(value, None)
        return value

    def submit_now(self, command: Command) -> Decoded:
        """Apply a command and return its value, without needing a trio loop."""
        return _value(self._apply(command))

    def submit_nowait(self, command: Command, resolve: Resolve) -> None:
        """Apply a command and pass the outcome to `resolve`. After `cut`, that happens at
        `heal`."""
        if self._healed is not None:
            self._held_back.append((command, resolve))
            return
        reply = self._apply(command)
        if reply[0] == 0:
            resolve(reply[1], None)
        else:
            resolve(None, Rejected(reply[1], reply[2]))

    def before_next(self, send: Callable[[], None]) -> None:
        send()

    def knows(self, kind: type[Command]) -> bool:
        """Return False, which turns coalescing off, because each command is applied at once."""
        return False

    @property
    def level(self) -> int:
        return 0

    @property
    def cluster_identity(self) -> str:
        return ""

    @property
    def lease_seconds(self) -> float:
        """Return for how many more seconds the session is certain to live, by the store's clock."""
        return (self._renewed_lt + self._ttl_ms * LEASE_SHARE - self._memory.lt) / 1000

    async def query(
        self, name: str, args: dict[str, Decoded], *, consistency: Consistency = "local"
    ) -> QueryResult:
        """Run a query. Its value passes through msgpack, as it does on a cluster."""
        is_linearizable(consistency)  # Every read is, but a test must refuse what a cluster refuses.
        await self.wait_healed()
        return QueryResult(self.query_now(name, args), self._memory.store.applied_index, 0)

    def query_now(self, name: str, args: dict[str, Decoded]) -> Decoded:
        """Return the value of `query`, for code without a trio loop."""
        if name == FINDINGS_QUERY:
            return [*map(asdict, store_findings(self._memory.store, self._memory.wt))]
        return packing.unpackb(packing.packb(self._memory.store.query(name, args)))

    async def status(self) -> Status:
        await trio.lowlevel.checkpoint()
        return self.status_now()

    def status_now(self) -> Status:
        index = self._memory.store.applied_index
        return Status(
            node_id=1,
            cluster_id="memory",
            role="leader",
            term=1,
            leader=1,
            members=(1,),
            commit_index=index,
            applied_index=index,
            last_index=index,
            lag=0,
            leader_contact_age_ms=0,
            faulted="",
            level=self._memory.store.level,
        )

    async def wait_applied(self, index: int) -> None:
        """Wait until everything up to `index` is applied."""
        await self._memory.wait_applied(index)

    async def wait_finished(self, job_id: str, timeout: float) -> None:
        """Wait until the job is finished or unknown. Raises `trio.TooSlowError` after `timeout`
        seconds of trio's clock, not of the store's clock."""
        with trio.fail_after(timeout):
            while not self._memory.has_ended(job_id):
                await self.wait_applied(self._memory.store.applied_index + 1)

    def lend_slot(self, queue: str) -> AbstractContextManager[None]:
        return lend_slot(self._receiver, queue)

    @asynccontextmanager
    async def worker(
        self,
        queues: Sequence[str],
        slots: int,
        on_cancel: OnCancel,
        division: SlotAllocation = STRICT_ORDER,
        tasks: Sequence[str] = (),
        durable: Sequence[tuple[str, int]] = (),
    ) -> AsyncGenerator[JobReceiver]:
        """Subscribe to queues during the block. Afterwards, the session still holds the jobs that
        the worker has received and not reported."""
        if self._receiver is not None:
            raise ConfigurationError("this connection already works on queues: connect another one")
        receiver = JobReceiver(self, tuple(queues), slots, on_cancel, division, tuple(tasks), durable)
        self._receiver = self._last_receiver = receiver
        try:
            receiver.subscribe()
            yield receiver
        finally:
            self._receiver = None
            receiver.close()

    # ------------------------------------------------------------------ the end of a session

    async def close(self) -> None:
        """End the session, which releases its jobs and locks."""
        self._memory.forget(self._session_id)
        self._apply(CloseSession())
        await trio.lowlevel.checkpoint()

    def vanish(self) -> None:
        """Stop without closing the session: it holds jobs and locks until it expires."""
        self._memory.forget(self._session_id)
        self._receiver = self._last_receiver = None

    def cut(self) -> None:
        """Hold back all commands and notices until `heal`. The session expires if that takes too
        long."""
        if self._healed is None:
            self._healed = trio.Event()

    def heal(self) -> None:
        """Deliver what was held back. A session that has expired is replaced, and its jobs are
        stopped."""
        if self._healed is None:
            return
        self._healed.set()
        self._healed = None
        unheard, self._undelivered = self._undelivered, []
        if self._session_id in self._memory.store.sessions:
            for notice in unheard:
                self.on_notice(notice)
        else:
            self._replace_session()
        held_back, self._held_back = self._held_back, []
        for command, resolve in held_back:
            self.submit_nowait(command, resolve)

    def _replace_session(self) -> None:
        self._memory.forget(self._session_id)
        self._session_id = self._memory.open_session(self, self._name, self._ttl_ms)
        self._seq = 0
        self._renewed_lt = self._memory.lt
        self.locks.wake_all()
        if self._receiver is not None:
            self._receiver.on_lost("its session has expired")
            self._receiver.subscribe()

    async def wait_healed(self) -> None:
        """Wait until the store can be reached."""
        await trio.lowlevel.checkpoint()
        while self._healed is not None:
            await self._healed.wait()

    # ------------------------------------------------------------------ called by the store

    @property
    def renewal_lt(self) -> int:
        """Return the log time of the session's next renewal. While the connection is cut, that time
        always lies in the future."""
        since = self._renewed_lt if self._healed is None else self._memory.lt
        return since + self._ttl_ms // 3

    @property
    def is_connected(self) -> bool:
        return self._healed is None

    def renew(self) -> None:
        if self._memory.lt >= self.renewal_lt:
            self._apply(KeepAlive())

    def on_notice(self, notice: Notice) -> None:
        if self._healed is not None:
            self._undelivered.append(notice)
            return
        if isinstance(notice.payload, LockGrant):
            self.locks.on_granted(notice.payload.resource, notice.payload.ticket)
        if isinstance(notice.payload, JobGrant) and self._last_receiver is not None:
            self._last_receiver.on_grants([notice.payload])
        if self._receiver is None:
            return
        if isinstance(notice.payload, Cancellation):
            self._receiver.on_cancel_notice(notice.payload.token, notice.payload.reason)
        elif notice.kind == "session_closed":
            self._receiver.on_lost(str(notice.payload))

    def _apply(self, command: Command) -> Reply:
        check_size(command, len(packing.packb((self._seq + 1, encode(command)))))
        seq = self.next_seq()
        return self._memory.apply(self._session_id, seq, seq, command)

    def next_seq(self) -> int:
        """Return the sequence number for the next command, and count the session as renewed."""
        self._seq += 1
        self._renewed_lt = self._memory.lt
        return self._seq


def _value(reply: Reply) -> Decoded:
    """Return the value of a reply. Raises `Rejected`."""
    if reply[0] == 0:
        return reply[1]
    raise Rejected(reply[1], reply[2])
