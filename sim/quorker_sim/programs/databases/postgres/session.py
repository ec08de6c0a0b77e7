"""Holds what the bridge knows of one simulated connection: its requests, statements and times."""

import math
from collections.abc import Callable
from typing import Final

from quorker_sim.programs.databases.postgres import timeout_settings, wire
from quorker_sim.programs.databases.postgres.backend import Backend
from quorker_sim.programs.databases.postgres.sql_rewriting import (
    RELATIVE_TIME,
    relative_time_words,
    rewritten,
)
from quorker_sim.programs.databases.postgres.story import Narrator
from quorker_sim.programs.databases.postgres.timeout_settings import PREFIX, TIMEOUTS, Timeout
from quorker_sim.programs.databases.postgres.wire import Call, Message, Reader, Statement
from quorker_sim.programs.databases.service import Session
from quorker_sim.programs.network.tcp import Connection
from quorker_sim.programs.processes.process import STAYING
from quorker_sim.world.violation import Violation

OWN_NAME: Final = "quorker's own"  # A client may still need its unnamed statement.
SHOW_TIMEOUTS: Final = [
    each for name in TIMEOUTS for each in wire.extended_query(OWN_NAME, f"SHOW {PREFIX}{name}")
]
WORD_BYTES_MAX: Final = 40
BATCH_ENDS: Final = (wire.QUERY, wire.SYNC, wire.FLUSH, wire.FUNCTION_CALL, wire.TERMINATE)
COPY_ENDS: Final = (wire.COPY_DONE, wire.COPY_FAIL)


class SqlSession(Session):
    """Collects a client's requests into batches. A batch is what the server runs without a pause:
    usually one statement, up to the point where the client waits for the answer."""

    backend: Backend  # once `has_started`

    def __init__(self, connection: Connection, number: int) -> None:
        super().__init__(connection, number)
        self.has_started = self.is_parked = self.listens = False
        self.narrator = Narrator()
        self.on_row: Callable[[bytes], None] | None = None  # gets each row that the server returns
        self.batch: list[Message] = []  # waits for `starts_at`
        self.starts_at = math.inf
        self.transaction_us = self.statement_us = 0  # on the wall clock of the host
        self.expires_at = math.inf  # of the next timeout
        self.timeout = timeout_settings.STATEMENT
        self._transaction_at = self._statement_at = 0.0  # in true seconds
        self._limits: dict[Timeout, float] = {}
        self._sets_timeout = self._has_set_timeout = False
        self._requests = list[Message]()
        self._statements: dict[str, Call] = {}
        self._portals: dict[str, Call | None] = {}

    def refusal(self, text: str) -> Violation:
        return Violation(STAYING, f"in PostgreSQL, {self.client.name} {text}")

    def doubt(self, text: str) -> None:
        self.client.errors.evidence.suspicions.setdefault(text, f"in PostgreSQL, {self.client.name} {text}")

    def report_gap(self, text: str) -> None:
        self.client.errors.evidence.gaps.setdefault(text, f"in PostgreSQL, {self.client.name} {text}")

    # ------------------------------------------------------------------ requests

    def collect_batch(self) -> bool:
        """Fill `batch` if a whole one has arrived. The rows of COPY are one batch, because the
        server would read them while other backends run."""
        ends = COPY_ENDS if self.backend.is_copying else BATCH_ENDS
        while request := wire.take(self.inbox):
            self._requests.append(self._translated(request))
            is_needless = request.kind == wire.FLUSH and self.inbox.startswith(wire.SYNC.encode())
            if request.kind in ends and not is_needless:
                self.batch, self._requests = self._requests, []
                return True
        return False

    def drop_requests(self) -> None:
        self.batch = []
        self.starts_at = math.inf
        self.inbox.clear()

    def calls(self) -> list[Call]:
        return [call for kind, _, call in self.batch if call and kind in (wire.QUERY, wire.EXECUTE)]

    def forward_batch(self, now: float, wall_us: int) -> None:
        if not self.backend.is_copying:
            self._statement_at = now
            self.statement_us = wall_us
        if self.backend.is_idle:
            self._begin_transaction()
        self._sets_timeout |= any(map(_sets_timeout, self.calls()))
        self._has_set_timeout |= self._sets_timeout
        is_pipeline = len(self.calls()) > 1  # Early answers show which of its statements waits.
        for request in self.batch:
            self.backend.put(request)
            if request.kind in COPY_ENDS or (is_pipeline and request.kind == wire.EXECUTE):
                self.backend.put(Message(wire.FLUSH))
        self.batch = []
        self.starts_at = math.inf

    def on_complete(self, tag: str) -> None:
        self.listens |= tag == "LISTEN"
        if tag == "COMMIT":  # The same batch may begin the next transaction.
            self._begin_transaction()

    def _begin_transaction(self) -> None:
        self._transaction_at = self._statement_at
        self.transaction_us = self.statement_us

    def _translated(self, request: Message) -> Message:
        """Return the request with its call, and with SQL that follows the simulation."""
        kind, body, call = request
        reader = Reader(request.body)
        if kind == wire.QUERY:
            call, sql = self._rewritten(reader.text())
            body = wire.texts(sql) + reader.rest()
        elif kind == wire.PARSE:
            name = reader.text()
            (call, sql) = self._rewritten(reader.text())
            body = wire.texts(name, sql) + reader.rest()
            self._statements[name] = call
            call.statement.parameter_types = reader.numbers(4)
        elif kind == wire.BIND:
            name = reader.text()
            call = self._portals[name] = self._bound(reader)
        elif kind == wire.DESCRIBE:
            call = (self._statements if reader.take(1) == b"S" else self._portals).get(reader.text())
        elif kind == wire.EXECUTE:
            call = self._portals.get(reader.text())
        return Message(kind, body, call)

    def _rewritten(self, sql: str) -> tuple[Call, str]:
        result = rewritten(sql)
        for text in result.refusals:
            raise self.refusal(text)
        for text in result.doubts:
            self.doubt(text)
        return Call(Statement(sql, result.sets_timeout)), result.sql

    def _bound(self, reader: Reader) -> Call | None:
        if (prepared := self._statements.get(reader.text())) is None:
            return None
        call = Call(prepared.statement, reader.numbers(2), reader.values(), reader.numbers(2))
        for word in filter(RELATIVE_TIME.fullmatch, _short_parameters(call)):
            self.doubt(relative_time_words(word))
        return call

    # ------------------------------------------------------------------ timeouts

    def read_timeouts(self) -> None:
        """Ask with SHOW, because SELECT would take the snapshot of a new transaction too early."""
        rows = self.backend.ask([*SHOW_TIMEOUTS, Message(wire.SYNC)])
        self._sets_timeout = False
        for timeout, (value,) in zip(TIMEOUTS.values(), rows, strict=True):
            if (seconds := timeout_settings.seconds_of(value)) is None:
                raise self.refusal(f"sets {timeout.name} to {value!r:.80}: write a duration such as '5s'")
            self._limits[timeout] = seconds or math.inf

    def doubt_deadlock(self, now: float) -> None:
        """Warn if a timeout could strike before a real server finds the deadlock."""
        left = {self.timeout: self.expires_at - now}
        if not self.is_parked:  # This is the victim, whose wait has just begun.
            left = {
                timeout_settings.LOCK: self._limits[timeout_settings.LOCK],
                timeout_settings.STATEMENT: self._limits[timeout_settings.STATEMENT]
                - (now - self._statement_at),
            }
        for timeout in (each for each in left if left[each] <= timeout_settings.DEADLOCK_SECONDS):
            self.doubt(timeout_settings.before_deadlock_words(timeout))

    def plan_timeout(self, now: float) -> None:
        """Find the first timeout that can strike before the backend runs again."""
        backend = self.backend
        starts = (
            {timeout_settings.IDLE: now}
            if backend.is_idle
            else {timeout_settings.TRANSACTION: self._transaction_at}
        )
        if self.is_parked:
            if self._sets_timeout:
                raise self.refusal(
                    "sets a timeout and waits for a lock in one message: send the statements apart"
                )
            starts |= {timeout_settings.STATEMENT: self._statement_at, timeout_settings.LOCK: now}
        elif backend.is_ready:
            if self._has_set_timeout and backend.status != wire.FAILED:
                self.read_timeouts()
            if not backend.is_idle:
                starts[timeout_settings.IDLE_IN_TRANSACTION] = now
        self.timeout = min(starts, key=lambda each: starts[each] + self._limits[each])
        self.expires_at = starts[self.timeout] + self._limits[self.timeout]


def _short_parameters(call: Call) -> list[str]:
    return [
        each.decode("latin-1").lower() for each in call.parameters if each and len(each) <= WORD_BYTES_MAX
    ]


def _sets_timeout(call: Call) -> bool:
    is_named = not TIMEOUTS.keys().isdisjoint(_short_parameters(call))
    return call.statement.sets_timeout or (is_named and "set_config" in call.statement.sql.lower())
