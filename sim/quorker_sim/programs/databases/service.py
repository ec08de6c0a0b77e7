"""Runs a ready-made server on a host, in one trio task.

A `Service` is the user's description, which all runs share. Its `Engine` holds the data of one run,
and outlives the crashes of the host. The engine sees each connection as a `Session` with two
buffers, so it never waits for the network.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import count
from typing import Any, Final, TypeAlias

from quorker_core.errors import InvalidInput
from quorker_sim.harness.summary import harmless
from quorker_sim.programs.network.sockets import ANY, ProgramSocket
from quorker_sim.programs.network.tcp import WINDOW_BYTES, Connection
from quorker_sim.programs.processes.process import ProgramProcess, here
from quorker_sim.stories.events import NO_TRAIT, EventKind, Note, Trait
from quorker_sim.world.text import converted

SETUP_LEAD_MS: Final = 60_000  # A setup begins this long before the runs, so its rows are in their past.
RunSetup: TypeAlias = "Callable[[Service, Callable[[], object]], dict[str, str]]"
"""Runs a program beside a service, and returns its warnings by kind. Raises `InvalidInput`."""


class Service(ABC):
    """Describes a server that listens on `port`."""

    stateful_clients: tuple[str, ...] = ()
    """Names the libraries that keep their connections to such a server in global variables."""
    has_transactions = False  # whether its statements and commits are steps for faults

    def __init__(self, port: int) -> None:
        if type(port) is not int or not 0 < port < 65_536:
            raise InvalidInput(f"port is {port!r}: it must be a number from 1 to 65535")
        self.port = port

    def prepare(self, host: str, run_setup: RunSetup, surroundings: Mapping[str, object]) -> None:  # noqa: B027
        """Make what all runs share, unless it exists. This is called before each run.
        `surroundings` has the options of `Programs` that affect a setup."""

    @abstractmethod
    def open(self, undo: ExitStack) -> Engine[Any]:
        """Return the engine for one run. This is called before the run, and `undo` ends after."""


class Peer:
    """Buffers both directions of one simulated connection."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.inbox = bytearray()
        self.outbox = bytearray()
        self.is_gone = False  # whether the other end will send nothing more
        self.is_closing = False  # whether this end closes once its outbox is empty

    def receive(self) -> None:
        while not self.is_gone and self.connection.can_receive:
            data = b""
            with suppress(OSError):
                data = self.connection.receive_nowait(WINDOW_BYTES)
            self.inbox += data
            self.is_gone = not data

    def send(self) -> None:
        try:
            while self.outbox and not self.connection.process.is_dead:
                del self.outbox[: self.connection.send(bytes(self.outbox[:WINDOW_BYTES]))]
        except BlockingIOError:
            return
        except OSError:
            self.outbox.clear()
        if self.is_closing:
            self.connection.close()

    def next_change(self) -> float:
        return math.inf if self.is_gone and not self.outbox else self.connection.next_change()


class Session(Peer):
    """Holds the server's end of a connection. Sessions have the numbers 1, 2, 3 and so on."""

    def __init__(self, connection: Connection, number: int) -> None:
        super().__init__(connection)
        self.number = number
        self.client = connection.other.process

    def __str__(self) -> str:
        return f"{self.client.name}#{self.number}"


class Engine[S: Session](ABC):
    """Holds the state of a server during a run."""

    process: ProgramProcess  # of the newest start

    def __init__(self, port: int) -> None:
        self.sessions: list[S] = []
        self._port = port
        self._numbers = count(1)

    @abstractmethod
    def accept(self, connection: Connection, number: int) -> S: ...

    @abstractmethod
    def step(self) -> float:
        """Do all that is due now, and return the true time at which more will be due."""

    @abstractmethod
    def crash(self) -> None:
        """End all sessions, because the process of the host has ended."""

    def query(self, sql: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
        raise InvalidInput(f"{self.process.name} has no SQL for `query`: use `client.call`")

    def checkpoint(self) -> Callable[[], None] | None:
        """Return a function that brings back the current data, if the engine has it in memory."""
        return None

    def tell(self, session: S, text: str, traits: Trait = NO_TRAIT, *, is_outlined: bool = True) -> None:
        """Add a line to the story. The outline shows these lines instead of the packets."""
        self.process.world.tell(
            self.process.name,
            EventKind.NOTE,
            Note(converted(text, harmless), Trait.STATEMENT | traits, f"{session} "),
            outlined=int(is_outlined),
            session=str(session),
        )

    async def serve(self) -> None:
        """Run the server in the current process, until that ends."""
        process = self.process = here()
        listener = ProgramSocket()
        listener.setblocking(False)
        listener.bind((ANY, self._port))
        listener.listen()
        process.is_service = True
        self.sessions = []
        process.at_end.append(self.crash)
        process.up.set()
        while not process.is_dead:
            while listener.events() and (connection := listener.accept()[0].connection):
                self.sessions.append(self.accept(connection, next(self._numbers)))
            for each in self.sessions:
                each.receive()
                if each.inbox:
                    each.client.host.served_ns = process.world.now_ns()
            due = self.step()
            for each in self.sessions:
                each.send()
            self.sessions = [each for each in self.sessions if each.outbox or not each.is_closing]
            if not any(each.connection.can_receive and not each.is_gone for each in self.sessions):
                await process.sleep_until(min([due, *(each.next_change() for each in self.sessions)]))
