"""Talks to one backend, which is the server's process for one connection, in real time."""

import os
import select
import signal
import socket
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from quorker_core.errors import QuorkerError
from quorker_sim.programs.databases.postgres import wire
from quorker_sim.programs.databases.postgres.server import PATIENCE_SECONDS, Server
from quorker_sim.programs.databases.postgres.values import decoded
from quorker_sim.programs.databases.postgres.wire import Message, Reader

SILENCE_MS: Final = 1_000
OWN_SYNC: Final = Message(wire.SYNC)  # The client does not see the answer to this very object.
UNASKED: Final = Message(wire.FLUSH)  # stands for the request of a reply that has none


class QueryFailed(QuorkerError):
    """Reports that the server has refused a query of the simulator, or does not answer."""


class Backend:
    """Holds a real connection, and knows which requests the server has still to answer."""

    def __init__(self, server: Server, startup: Message) -> None:
        self.pid = 0
        self.status = wire.IDLE
        self.owed = deque[Message]()
        self.replies: list[tuple[Message, Message]] = []  # each after its request
        self.is_ready = False  # whether no request has followed the last READY
        self.is_copying = False  # whether the server waits for the rows of COPY
        self.has_ended = self._is_ending = False
        self._is_skipping = False  # After an error, all requests up to the next SYNC are ignored.
        self._server = server
        self._unsent = bytearray()
        self._unread = bytearray()
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(server.address)
        self._socket.setblocking(False)
        self.put(startup)
        self.settle()

    @property
    def is_idle(self) -> bool:
        """Return whether the backend waits for its next transaction."""
        return self.is_ready and self.status == wire.IDLE and not self.has_ended

    @property
    def may_have_committed(self) -> bool:
        """Return whether `replies` leave room for a commit, which only the monitor can confirm."""
        is_in_transaction = self.status != wire.IDLE and not self.owed
        return not is_in_transaction or any(reply == wire.COMMITTED for _, reply in self.replies)

    def put(self, request: Message) -> None:
        kind = request.kind
        self._is_skipping &= kind != wire.SYNC
        self._is_ending |= kind == wire.TERMINATE
        self.is_copying &= kind not in (wire.COPY_DONE, wire.COPY_FAIL)
        if self._is_ending or not self._is_skipping:
            self._unsent += request.packed()
            if kind in wire.LAST_REPLIES and not self.is_copying:
                self.owed.append(request)
                self.is_ready = False

    def signal(self, number: signal.Signals) -> None:
        self._is_ending |= number == signal.SIGTERM
        if self.pid and not self.has_ended:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def close(self) -> None:
        """End the backend, and wait until it has released its locks."""
        self._unsent.clear()
        self.signal(signal.SIGTERM)
        self.signal(signal.SIGCONT)
        while not self.settle():
            pass

    # ------------------------------------------------------------------ waiting in real time

    def settle(self, on_silence: Callable[[Backend], None] = lambda _: None) -> bool:
        """Let the backend run. Return True once it has answered everything, and False if it waits
        for a lock. Raises `QueryFailed` if it does neither."""
        poll = select.poll()
        log = self._server.log
        deadline = time.monotonic() + PATIENCE_SECONDS
        poll.register(log, select.POLLIN)
        while self._send():
            poll.register(self._socket, select.POLLIN | (select.POLLOUT if self._unsent else 0))
            if not (ready := dict(poll.poll(SILENCE_MS))):
                on_silence(self)
            if time.monotonic() > deadline:
                raise QueryFailed(
                    f"it neither answers nor waits for a lock in {PATIENCE_SECONDS} s of real time; "
                    "use less data, or a machine that is less busy"
                )
            waits = log in ready and b"process %d still waiting" % self.pid in self._server.read_log()
            self._receive()
            if waits:
                return False
        return True

    def _send(self) -> bool:
        """Send what fits, and return whether the backend has more to do."""
        if self.has_ended:
            return False
        if self._unsent:
            with suppress(BlockingIOError, ConnectionError):
                del self._unsent[: self._socket.send(self._unsent)]
        return bool(self._is_ending or self._unsent or (self.owed and not self.is_copying))

    def _receive(self) -> None:
        with suppress(BlockingIOError):
            with suppress(ConnectionResetError):
                while data := self._socket.recv(65_536):
                    self._unread += data
            self.has_ended = True
            self._socket.close()
        while reply := wire.take(self._unread):
            request = self.owed[0] if self.owed else UNASKED
            if request is not OWN_SYNC or reply.kind != wire.READY:
                self.replies.append((request, reply))
            if reply.kind in wire.LAST_REPLIES.get(request.kind, ()):
                self.owed.popleft()
            self._follow(request, reply)

    def _follow(self, request: Message, reply: Message) -> None:
        match reply.kind:
            case wire.BACKEND_KEY:
                self.pid = Reader(reply.body).number()
            case wire.READY:
                self.status = reply.body
                self.is_ready = not self._is_skipping
            case wire.COPY_BEGINS:  # The server ignores a SYNC that is already on its way.
                self.is_copying = True
                self.owed = deque([request])
            case wire.ERROR if wire.LAST_REPLIES.get(request.kind) != (wire.READY,):
                self._skip_to_sync()
            case _:
                pass

    def _skip_to_sync(self) -> None:
        """The server reports an error before it rolls back, so only READY says that it is done."""
        while self.owed and self.owed[0].kind != wire.SYNC:
            self.owed.popleft()
        if not self.owed:
            self.put(OWN_SYNC)
            self._is_skipping = True

    # ------------------------------------------------------------------ the simulator's own queries

    def run(self, sql: str, copied: str | None = None) -> list[tuple[Any, ...]]:
        return self.ask([Message(wire.QUERY, wire.texts(sql))], copied)

    def ask(self, requests: Sequence[Message], copied: str | None = None) -> list[tuple[Any, ...]]:
        """Return the rows for requests that end with QUERY or SYNC. Of the replies, a client sees
        only notifications. `copied` is the input of a COPY. Raises `QueryFailed`."""
        count = len(self.replies)
        for request in requests:
            self.put(request)
        if not self.settle():
            raise QueryFailed("it would wait for a lock of an open transaction")
        if self.is_copying and copied is not None:
            self.put(Message(wire.COPY_DATA, copied.encode(errors="surrogateescape")))
            self.put(Message(wire.COPY_DONE))
            self.settle()
        if self.is_copying:
            raise QueryFailed("COPY FROM STDIN has no input here; use INSERT")
        replies = [reply for _, reply in self.replies[count:]]
        self.replies[count:] = [(UNASKED, each) for each in replies if each.kind == wire.NOTIFICATION]
        rows = _rows_of(replies)
        if self.has_ended:
            raise QueryFailed("the server has closed the connection")
        return rows


def _rows_of(replies: Sequence[Message]) -> list[tuple[Any, ...]]:
    rows = list[tuple[Any, ...]]()
    types = list[int]()
    for kind, body, _ in replies:
        if kind == wire.ERROR:
            raise QueryFailed(explained(Reader(body).fields()))
        if kind == wire.COLUMNS:
            types = Reader(body).column_types()
        elif kind == wire.ROW:
            rows.append(decoded(Reader(body).values(), types))
    return rows


def explained(error: dict[str, str]) -> str:
    """Return the message of an error, with a remedy if an argument of `Postgres` is missing."""
    message = error[wire.MESSAGE]
    if message.startswith("permission denied to create extension"):
        return f"{message} (pass extensions=[...] to Postgres, unless it reaches other servers)"
    argument = {"28000": "user", "3D000": "database"}.get(error[wire.CODE])
    return f"{message} (pass {argument}=... to Postgres)" if argument else message


def connect(server: Server, user: str, database: str) -> Backend:
    """Open a connection for the simulator, whatever formats the database has as its defaults."""
    formats = {"client_encoding": "UTF8", "DateStyle": "ISO", "bytea_output": "hex"}
    return Backend(server, wire.startup({"user": user, "database": database, **formats}))
