"""Simulates a client process of a user's state machine, with the calls of
`quorker.machines.MachineConnection`."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, TypeAlias

from quorker_core.errors import NotApplied, QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.member.state_machine import (
    NEEDS_TIME,
    READ_QUERY,
    MachineCommand,
    error_for_caller,
    pack_value,
    unpack_value,
)
from quorker_core.packing import Decoded, UserValue
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.session_client import Dialer, SessionClient
from quorker_sim.state_machines.node import MachineQuery
from quorker_sim.world.clock import NodeClock

Done: TypeAlias = Callable[[UserValue, QuorkerError | None], None]
PATIENCE_MS: Final = 2_000
LONGEST_READ_MS: Final = 20_000


class MachineClient(SessionClient):
    """Submits commands and reads. Each call ends with exactly one call of its `done`, which gets
    the result or an error. A frozen process begins its calls when it resumes."""

    def __init__(self, number: int, clock: NodeClock, dialer: Dialer, home: MemberNode | None = None) -> None:
        super().__init__(number, clock, dialer, home)
        self._calls = 0
        self._open_calls: dict[int, Done] = {}
        self._reads: dict[int, MachineQuery] = {}
        self._ends = False

    @property
    def open_calls(self) -> int:
        return len(self._open_calls)

    def submit(self, command: object, done: Done, patience_ms: int = PATIENCE_MS) -> None:
        request = MachineCommand(pack_value(command, "the command"))

        def send(number: int) -> None:
            now = self.now_ms
            self.session.submit(request, now, now + patience_ms, partial(self._finish, number))

        self._call(send, done)

    def read(
        self, query: object, done: Done, patience_ms: int = PATIENCE_MS, *, linearizable: bool = True
    ) -> None:
        packed = pack_value(query, "the query")

        def send(number: int) -> None:
            self._reads[number] = MachineQuery(
                number, READ_QUERY, "", linearizable, self.seen, packed, linearizable
            )
            self._ask(self._reads[number])
            late = NotApplied(f"no member answered within {patience_ms} ms")
            self.later(patience_ms, lambda: self._finish(number, None, late))

        self._call(send, done)

    def _call(self, send: Callable[[int], None], done: Done) -> None:
        """Begin a call in an event of its own, so that `done` may make the next call."""
        if not self.alive or self._ends:
            self._world.kernel.after(0, lambda _: done(None, NotApplied("the client is not running")))
            return
        self._calls += 1
        self._open_calls[self._calls] = done
        self.later(0, partial(send, self._calls))

    def _finish(self, number: int, packed: Decoded, error: QuorkerError | None) -> None:
        self._reads.pop(number, None)
        done = self._open_calls.pop(number, None)
        if done is not None and error is None:
            done(unpack_value(packed), None)
        elif done is not None:
            done(None, error_for_caller(error) if isinstance(error, Rejected) else error)

    # ------------------------------------------------------------------ reads

    def _ask(self, query: MachineQuery) -> None:
        if self.connection is not None:
            self.connection.to_member(self.connection.member.on_query, self.connection, query)

    def _dial(self) -> None:
        super()._dial()
        for query in self._reads.values():
            self._ask(query)

    @property
    def _is_waiting(self) -> bool:
        return super()._is_waiting or bool(self._reads)

    def on_answer(self, number: int, index: int, value: Decoded) -> None:
        # A member that is cut off still answers stale reads. So an answer counts as a sign of life
        # only while no command is waiting.
        if not super()._is_waiting:
            self._note_received()
        self.seen = max(self.seen, index)
        failed, *reply = value
        if not failed or reply[0] != NEEDS_TIME:
            self._finish(number, reply[0], Rejected(*reply) if failed else None)
        elif number in self._reads and self._reads[number].asks_time:
            self.later(0, partial(self._advance_time, self._reads.pop(number)))

    def _advance_time(self, query: MachineQuery) -> None:
        """Write to the log, and then repeat a query that uses the time."""

        def ask_again(_: Decoded, error: QuorkerError | None) -> None:
            if error is not None:
                self._finish(query.number, None, NotApplied(str(error)))
            elif query.number in self._open_calls:
                self._reads[query.number] = replace(query, asks_time=False)
                self._ask(self._reads[query.number])

        self.session.submit(KeepAlive(), self.now_ms, self.now_ms + LONGEST_READ_MS, ask_again)

    # ------------------------------------------------------------------ the process and its session

    def _on_started(self) -> None:
        self._ends = False
        self._open_session()

    def _forget(self) -> None:
        crashed = Unknown("the client crashed before the reply arrived")
        for number in self._open_calls:
            self._world.kernel.after(0, lambda call: self._finish(call.payload, None, crashed), number)
        self._reads.clear()

    def close(self) -> None:
        self._ends = True
        self.session.close(self.now_ms)
        self._send_pending()

    def on_notice(self, notice: Notice) -> None:
        self._note_received()
        if notice.session == self.session.session_id and isinstance(notice.payload, str):
            self._on_lost(notice.payload)
            self._flush()

    def _on_lost(self, reason: str) -> None:
        self._narrate(f"loses its session: {reason}")
        self.session.on_lost(reason)
        if not self._ends:
            self._open_session()
            self._arm()
