"""Drives a real PostgreSQL server in lock-step with the simulation.

Each simulated connection has a real one, and so its own backend. At most one backend runs at any
real moment, and simulated time stands still meanwhile. It runs until it has answered, or until the
server's log says that it waits for a lock. So PostgreSQL decides about locks, deadlocks and
isolation, and the seed decides about the order.

A backend that waits is *parked* with SIGSTOP. Otherwise one COMMIT could free several waiters,
which would race in real time. The seed chooses which of the freed ones continues first.

The server itself never crashes. A crash of its host ends all backends, which keeps exactly what was
committed.

A doubt about SQL is a warning while it changes nothing. It becomes a gap, and so makes a pass "not
tested", in a run in which a real server would have acted differently: an unlogged table at a crash,
or a timeout that is not enforced at a wait.
"""

import math
import re
import signal
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import starmap
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.faults import FaultKind, Step
from quorker_sim.programs.databases.postgres import catalog, timeout_settings, wire
from quorker_sim.programs.databases.postgres.backend import Backend, QueryFailed, connect, explained
from quorker_sim.programs.databases.postgres.catalog import Readings
from quorker_sim.programs.databases.postgres.monitor import Monitor
from quorker_sim.programs.databases.postgres.server import Server
from quorker_sim.programs.databases.postgres.session import SqlSession
from quorker_sim.programs.databases.postgres.sql_rewriting import (
    NOT_ENFORCED,
    NOT_LOST,
    REAL_CLOCK,
    rewritten,
)
from quorker_sim.programs.databases.postgres.story import NarratedLine, is_of_driver
from quorker_sim.programs.databases.postgres.timeout_settings import TIMEOUTS, Timeout
from quorker_sim.programs.databases.postgres.values import encoded
from quorker_sim.programs.databases.postgres.wire import Message, Reader
from quorker_sim.programs.databases.service import Engine
from quorker_sim.programs.disk.turns import on_real_machine
from quorker_sim.programs.network.tcp import KEEPALIVE, Connection
from quorker_sim.world.text import Tag, Text, joined, tagged
from quorker_sim.world.units import SECOND, US

DELAY_CHANCE = 1 / 4
DELAY_SECONDS_MIN = 1e-4
DELAY_SECONDS_MAX = 2e-2
COMMIT: Final = re.compile(r"\s*(commit|end)\b", re.IGNORECASE)
DEADLOCK: Final = "40P01"
INTERRUPTED: Final = ("57014", "57P01")  # the errors after SIGINT and SIGTERM
PROCESS_ID: Final = re.compile(r"(?<=[Pp]rocess )\d+")
UNLEXABLE: Final = {
    "standard_conforming_strings": ("off",),
    "client_encoding": ("BIG5", "GB18030", "GBK", "JOHAB", "SHIFT_JIS_2004", "SJIS", "UHC"),
}
"""With these settings, `sql_rewriting` would not know where a string ends."""


class Bridge(Engine[SqlSession]):
    """Connects the sessions of one run to a server. `doubts` are the warnings of its setup."""

    def __init__(
        self, port: int, server: Server, database: str, doubts: dict[str, str], undo: ExitStack
    ) -> None:
        super().__init__(port)
        self.has_delays = True
        self.on_step: Callable[[Step, SqlSession], None] | None = None  # runs before a fault can strike
        self._undo = undo
        self._server = server
        self._database = database
        self._doubts = doubts
        self._monitor = Monitor(undo.enter_context(closing(connect(server, catalog.ADMIN, database))))
        self._by_pid: dict[int, SqlSession] = {}
        self._reader: Backend | None = None
        self._last_us = 0
        undo.callback(self._close_reader)
        undo.callback(self._close_sessions)

    def accept(self, connection: Connection, number: int) -> SqlSession:
        connection.options[KEEPALIVE] = 1
        self.process.needs_modules = False  # Each statement would swap all modules of its client twice.
        self.process.errors.evidence.suspicions.update(self._doubts)
        return SqlSession(connection, number)

    def step(self) -> float:
        with on_real_machine():
            while any(self._advance(each) for each in self._living()):
                self._continue_freed()
        self._turn_into_gaps(REAL_CLOCK)
        return min((min(each.starts_at, each.expires_at) for each in self._living()), default=math.inf)

    def crash(self) -> None:
        with on_real_machine():
            self._close_sessions()
            self._monitor.has_new_commit()  # Dropping temporary tables is a commit too.
        if not (self.process.world.is_over or self.process.stopping.is_set()):
            self._turn_into_gaps(NOT_LOST)

    def _turn_into_gaps(self, ending: str) -> None:
        evidence = self.process.errors.evidence
        evidence.gaps |= {kind: text for kind, text in evidence.suspicions.items() if kind.endswith(ending)}

    def _close_sessions(self) -> None:
        """End all backends. A waiter that this frees is still stopped, and ends before it runs."""
        for each in self._living():
            each.is_closing = True
            each.is_parked = False
            if each.has_started:
                each.backend.close()

    def _living(self) -> list[SqlSession]:
        return [each for each in self.sessions if not each.is_closing]

    @property
    def _now(self) -> float:
        return self.process.world.seconds()

    def _is_due(self, at: float) -> bool:
        return at <= self._now + 1 / SECOND

    def _wall_us(self) -> int:
        """Read the host's clock, which has milliseconds. As on a real server, readings differ."""
        wall_us = self.process.time_ns() // US
        self._last_us = self._last_us + 1 if 0 <= self._last_us - wall_us < 1_000 else wall_us
        return self._last_us

    # ------------------------------------------------------------------ what a session does next

    def _advance(self, session: SqlSession) -> bool:
        """Do the next thing that is due in this session, and return whether there was one."""
        if not session.has_started:
            return self._greet(session)
        if self._is_due(session.expires_at):
            session.backend.signal(signal.SIGTERM if session.timeout.ends_session else signal.SIGINT)
            self._run(session, session.timeout)
        elif self._is_due(session.starts_at):
            session.forward_batch(self._now, self._wall_us())
            self._run(session)
        elif session.is_parked or session.batch:  # A busy backend does not notice that its client has gone.
            return False
        elif session.collect_batch():
            self._plan(session)
        elif session.is_gone:
            self._end(session)
        else:
            return False
        return True

    def _greet(self, session: SqlSession) -> bool:
        is_garbage = len(session.inbox) >= 4 and int.from_bytes(session.inbox[:4]) not in wire.STARTUP_BYTES
        if is_garbage or not (first := wire.take(session.inbox, has_kind=False)):
            session.is_closing = is_garbage or session.is_gone
            return False
        reader = Reader(first.body)
        if (code := reader.number()) in wire.ENCRYPTIONS:
            session.outbox += wire.NO_ENCRYPTION
        elif code == wire.CANCEL:
            session.is_closing = True
            self._cancel(reader.number())
        else:
            self._start(session, code, reader.parameters())
        return True

    def _start(self, session: SqlSession, version: int, parameters: dict[str, str]) -> None:
        if parameters.get("user") == catalog.ADMIN:
            raise session.refusal(
                f"connects as {catalog.ADMIN}, which belongs to the simulator: use another user"
            )
        backend = session.backend = Backend(
            self._server, wire.startup(timeout_settings.renamed(parameters), version)
        )
        session.has_started = True
        self._by_pid[backend.pid] = session
        if not backend.has_ended:
            backend.run(f"SET seed = {self.process.draw.random():.15f}")
            session.read_timeouts()
        self._run(session)

    def _cancel(self, number: int) -> None:
        for session in (each for each in self.sessions if each.number == number and each.is_parked):
            session.backend.signal(signal.SIGINT)
            self._run(session)

    def _end(self, session: SqlSession) -> None:
        if not session.backend.is_idle:
            self.tell(session, "loses its client, and rolls back")
        session.is_closing = True
        session.backend.close()
        self._monitor.has_new_commit()

    # ------------------------------------------------------------------ faults at steps

    def _plan(self, session: SqlSession) -> None:
        """Decide when a batch starts. A statement may take time, as a thread may pause."""
        session.starts_at = self._now
        draw = self.process.pauses
        calls = [each for each in session.calls() if not is_of_driver(each)]
        if not calls:
            return
        if self.has_delays and draw.random() < DELAY_CHANCE:
            session.starts_at += DELAY_SECONDS_MIN * (DELAY_SECONDS_MAX / DELAY_SECONDS_MIN) ** draw.random()
        commits = any(COMMIT.match(each.statement.sql) for each in calls) and self._monitor.has_written(
            session.backend
        )
        self._reach(Step.BEFORE_COMMIT if commits else Step.BEFORE_STATEMENT, session)

    def _reach(self, step: Step, session: SqlSession) -> None:
        """Count a step for the client and for the server, and perform the fault that is due."""
        if self.on_step is not None:
            self.on_step(step, session)
        for process in (session.client, self.process):
            if (fault := process.fault_at(step)) is None:
                continue
            if fault.kind is FaultKind.HOLD:
                session.starts_at += fault.for_ns / SECOND
                return
            session.drop_requests()
            if fault.kind is not FaultKind.CONNECTION_RESET:
                process.crash_for(fault)
            session.connection.abort()
            session.is_gone = True
            return

    # ------------------------------------------------------------------ running one backend

    def _run(self, session: SqlSession, expired: Timeout | None = None) -> None:
        """Let one backend run until it has answered or waits, and pass on its replies."""
        backend = session.backend
        try:
            holders = self._settle(session)
            if not backend.has_ended:
                session.plan_timeout(self._now)
        except QueryFailed as error:
            raise session.refusal(f"runs a statement that cannot be simulated: {error}") from None
        has_committed = (
            backend.may_have_committed and self._monitor.has_new_commit() and not backend.has_ended
        )
        self._reply(session, expired, has_committed=has_committed)
        if holders:
            self._tell_wait(session, holders)
            self._turn_into_gaps(NOT_ENFORCED)
        session.is_closing = backend.has_ended
        if has_committed:
            self._notify_listeners()
            self._reach(Step.AFTER_COMMIT, session)

    def _settle(self, session: SqlSession) -> list[int]:
        """Return the process ids for which the backend waits in the end."""
        backend = session.backend
        holders = list[int]()
        self._server.set_clock(
            Readings(session.transaction_us, session.statement_us, self._wall_us(), session.number)
        )
        if session.is_parked:
            self._server.read_log()  # An old line must not announce the next wait before its deadlock check.
            backend.signal(signal.SIGCONT)
        while not holders and not backend.settle(self._monitor.refuse_other_waits):
            holders = self._monitor.park(backend)
        session.is_parked = bool(holders)
        return holders

    def _continue_freed(self) -> None:
        while parked := [each.backend.pid for each in self.sessions if each.is_parked]:
            if not (freed := self._monitor.freed(parked)):
                return
            self._run(self._by_pid[self.process.pauses.choice(freed)])

    def _notify_listeners(self) -> None:
        """An idle backend sends its notifications in real time, but before it answers a SYNC."""
        for session in (each for each in self._living() if each.listens and each.backend.is_idle):
            session.backend.ask([Message(wire.SYNC)])
            self._reply(session)

    # ------------------------------------------------------------------ replies

    def _reply(
        self, session: SqlSession, expired: Timeout | None = None, *, has_committed: bool = False
    ) -> None:
        if expired is timeout_settings.LOCK and any(starmap(self._skips_handler, session.backend.replies)):
            session.report_gap(timeout_settings.IN_FUNCTION)
        replies = [
            (request, self._simulated(session, each, expired)) for request, each in session.backend.replies
        ]
        session.backend.replies.clear()
        session.outbox += b"".join(reply.packed() for _, reply in replies)
        self._tell_all(session, session.narrator.lines(replies, has_committed=has_committed))

    def _skips_handler(self, request: Message, reply: Message) -> bool:
        """Return whether this reply has cancelled PL/pgSQL that may catch a real lock timeout."""
        error = Reader(reply.body).fields() if reply.kind == wire.ERROR else {}
        context = error.get(wire.CONTEXT, "")
        if error.get(wire.CODE) not in INTERRUPTED or "PL/pgSQL function" not in context:
            return False
        sql = [] if request.call is None else [request.call.statement.sql]
        return any(map(timeout_settings.HANDLER.search, [*sql, *self._monitor.bodies_of_functions(context)]))

    def _simulated(self, session: SqlSession, reply: Message, expired: Timeout | None) -> Message:
        """Take note of a reply, and return it with sessions' numbers instead of process ids."""
        reader = Reader(reply.body)
        match reply.kind:
            case wire.ROW if session.on_row is not None:
                session.on_row(reply.body)
            case wire.BACKEND_KEY:
                return Message(reply.kind, wire.number(session.number) + wire.number(0))
            case wire.NOTIFICATION:
                return Message(reply.kind, wire.number(self._number_of(reader.number())) + reader.rest())
            case wire.ERROR:
                return wire.with_fields(reply.kind, self._simulated_error(session, reader.fields(), expired))
            case wire.SETTING:
                if (name := reader.text()) in UNLEXABLE and (value := reader.text()) in UNLEXABLE[name]:
                    raise session.refusal(f"sets {name} to {value}, which is not simulated: keep the default")
            case wire.COMPLETE:
                session.on_complete(reader.text())
            case _:
                pass
        return reply

    def _number_of(self, pid: int) -> int:
        return self._by_pid[pid].number if pid in self._by_pid else 0

    def _simulated_error(
        self, session: SqlSession, error: dict[str, str], expired: Timeout | None
    ) -> dict[str, str]:
        code = error[wire.CODE]
        message = explained(error)
        if code == catalog.REFUSAL:
            raise session.refusal(message)
        for timeout in (each for each in TIMEOUTS.values() if (each.code, each.message) == (code, message)):
            raise session.refusal(
                f"has set a {timeout.name} in real time: use SET or set_config, not EXECUTE"
            )
        if expired is not None and code in INTERRUPTED:
            code = expired.code
            message = expired.message
        if code == DEADLOCK and wire.DETAIL in error:
            cycle = map(int, PROCESS_ID.findall(error[wire.DETAIL]))
            for member in filter(None, map(self._by_pid.get, cycle)):
                member.doubt_deadlock(self._now)
            error[wire.DETAIL] = PROCESS_ID.sub(
                lambda pid: str(self._number_of(int(pid[0]))), error[wire.DETAIL]
            )
        self.process.world.note(f"PostgreSQL reports {code}")
        return {**error, wire.CODE: code, wire.MESSAGE: message}

    def _tell_wait(self, session: SqlSession, pids: Sequence[int]) -> None:
        self.process.world.note("PostgreSQL waits for a lock")
        holders = (each for each in self._living() if each.has_started and each.backend.pid in pids)
        names = (
            Text(
                tagged(Tag.CONNECTION, str(each)), " (whose program has died)" if each.client.is_dead else ""
            )
            for each in holders
        )
        self._tell_all(session, session.narrator.waits(session.backend.owed, joined(" and ", names)))

    def _tell_all(self, session: SqlSession, lines: Iterable[NarratedLine]) -> None:
        """Most runs record no story, and so never produce the lines."""
        if self.process.world.trace.story is None:
            return
        for text, topics, is_outlined in lines:
            self.tell(session, text, topics, is_outlined=is_outlined)

    # ------------------------------------------------------------------ changes by the simulator

    def connect_as(self, role: str) -> Backend:
        """Open a connection that lasts until the end of the run. Use it only in `unnoticed`."""
        return self._undo.enter_context(closing(connect(self._server, role, self._database)))

    @contextmanager
    def unnoticed(self) -> Generator[None]:
        """Keep the commits of this block from counting as those of a program."""
        with on_real_machine():
            yield
            self._monitor.has_new_commit()

    def busy_session(self) -> SqlSession | None:
        """Return a session whose statement has not ended, or that has uncommitted changes."""
        with on_real_machine():
            for each in (each for each in self._living() if each.has_started):
                if each.batch or each.is_parked:
                    return each
                if not each.backend.is_idle and self._monitor.has_written(each.backend):
                    return each
        return None

    # ------------------------------------------------------------------ queries of a workload

    def query(self, sql: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
        """Return rows of the committed data, past the network and all faults."""
        text = rewritten(sql)
        for refusal in text.refusals:
            raise InvalidInput(f"the query {sql!r:.200} {refusal}")
        self.process.errors.evidence.suspicions.update({each: f"a query {each}" for each in text.doubts})
        requests = [*wire.extended_query("", text.sql, [*map(encoded, parameters)]), Message(wire.SYNC)]
        with on_real_machine():
            wall_us = self._wall_us()
            self._server.set_clock(Readings(wall_us, wall_us, wall_us, 0))
            try:
                if self._reader is None:
                    self._reader = connect(self._server, catalog.READER, self._database)
                    self._reader.run("SET seed = 0")
                self._reader.run("BEGIN READ ONLY")
                rows = self._reader.ask(requests)
                self._reader.run("ROLLBACK")
            except QueryFailed as error:
                self._close_reader()
                raise InvalidInput(f"the query {sql!r:.200} fails: {error}") from None
        return rows

    def _close_reader(self) -> None:
        if self._reader is not None:
            self._reader.close()
            self._reader = None
