"""Performs the commands of all connections to a simulated Redis, one at a time.

After each command, the blocked ones are tried again, the oldest first. So a pushed element goes to
the client that has waited longest, before any other command can take it, as in Redis.
"""

import math
import signal
from collections.abc import Callable
from random import Random
from typing import Final

import trio

from quorker_sim.programs.databases.redis.interpreter import Interpreter, Server
from quorker_sim.programs.databases.redis.resp import ProtocolError, Reply, Status, encoded, take_command
from quorker_sim.programs.databases.redis.snapshots import Snapshots
from quorker_sim.programs.databases.redis.story import Narrator, command_text, is_of_library, reply_text
from quorker_sim.programs.databases.service import Engine, Session
from quorker_sim.programs.network.tcp import Connection
from quorker_sim.programs.processes.process import here
from quorker_sim.stories.events import EventKind
from quorker_sim.world.randomness import key
from quorker_sim.world.violation import Violation

HANDSHAKE: Final = (b"AUTH", b"CLIENT", b"HELLO")  # Drivers send these commands, some with a password.
UNKNOWN: Final = (b"ERR unknown command", b"ERR unknown subcommand")
EXPIRY_SECONDS: Final = 0.1  # how often Redis looks for expired keys that nobody reads


class RedisSession(Session):
    def __init__(self, connection: Connection, number: int, server: Server) -> None:
        super().__init__(connection, number)
        self.interpreter = Interpreter(server, connection, number, self.reply)
        self.command: list[bytes] = []  # the newest
        self.untold: list[Reply] = []  # the replies and messages that the story lacks
        self.narrator = Narrator()

    def reply(self, reply: Reply) -> None:
        self.outbox += encoded(reply, is_resp3=self.interpreter.is_resp3)
        self.untold.append(reply)


class RedisEngine(Engine[RedisSession]):
    _server: Server

    def __init__(self, port: int, *, is_durable: bool | None) -> None:
        super().__init__(port)
        self._is_durable = is_durable
        self._has_started = False
        self._is_shutting_down = False
        self._snapshots: Snapshots | None = None
        self._blocked: list[RedisSession] = []

    async def serve(self) -> None:
        if not self._has_started or self._is_durable is False:
            self._server = Server()
            self._has_started = True
        if self._is_durable is None:
            process = here()
            random = Random(key(process.world.case.seed, "snapshots", process.name, process.computer.starts))
            self._snapshots = Snapshots(self._server.checkpoint, random)
            self._is_shutting_down = False
            process.handlers[signal.SIGTERM] = self._shut_down
        await super().serve()

    def _shut_down(self, number: int, _: object) -> None:
        self._is_shutting_down = True
        self.process.handlers[number] = signal.SIG_DFL
        self.process.on_signal(number)

    def accept(self, connection: Connection, number: int) -> RedisSession:
        return RedisSession(connection, number, self._server)

    def checkpoint(self) -> Callable[[], None]:
        return self._server.checkpoint()

    def crash(self) -> None:
        for each in self.sessions:
            self._close(each)
        self._server.forget_unsaved()
        if not self.process.world.is_over and (loss := self._lose_writes()):
            self.process.world.tell(self.process.name, EventKind.NOTE, loss, outlined=1)

    def _lose_writes(self) -> str:
        """Drop what the ended process had not saved, and return the words for that."""
        if self._snapshots is None:
            return "" if self._is_durable else "loses all keys"
        age = None if self._is_shutting_down else self._snapshots.go_back()
        if age is None:
            return ""
        return f"loses the writes of the last {age:.3f} s, as it has no later snapshot and is not `durable`"

    def step(self) -> float:
        for each in [each for each in self._blocked if each.is_gone]:
            self._close(each)
        self._server.remove_expired_keys()
        self._tell_messages()
        self._retry_blocked()
        while sum(self._advance(each) for each in self.sessions):
            pass
        sweep = trio.current_time() + EXPIRY_SECONDS if self._server.has_keyspace_subscriber() else math.inf
        return min([sweep, *(each.interpreter.deadline for each in self._blocked)])

    def _advance(self, session: RedisSession) -> bool:
        """Perform the commands of a session until one blocks, and return whether there was any."""
        has_advanced = False
        while (command := self._next_command(session)) is not None:
            session.command = command
            has_advanced = True
            if command and not self._perform(session):
                self._blocked.append(session)
                self.tell(session, f"{command_text(command)} waits", is_outlined=not is_of_library(command))
            self._retry_blocked()
        if session.is_gone and not session.is_closing:
            self._close(session)
        return has_advanced

    def _next_command(self, session: RedisSession) -> list[bytes] | None:
        try:
            return None if session.is_closing or session in self._blocked else take_command(session.inbox)
        except ProtocolError as error:
            session.reply(Status(f"ERR Protocol error: {error}".encode(), is_error=True))
            self._tell_messages()
            self._close(session)
            return None

    def _retry_blocked(self) -> None:
        """Begin again after each success, because BLMOVE can fill the list of an older waiter."""
        while served := next(filter(self._perform, self._blocked), None):
            self._blocked.remove(served)

    def _perform(self, session: RedisSession) -> bool:
        """Try the newest command of a session, and return whether it has ended."""
        try:
            if session.command[0].upper() == b"QUIT":  # fakeredis lacks it.
                session.reply(Status(b"OK"))
                self._close(session)
            elif not session.interpreter.perform(session.command):
                return False
        except Violation:
            raise
        except Exception as error:  # noqa: BLE001  # reported to the client, and as not tested
            session.reply(Status(f"ERR fakeredis raises {error!r}".encode(), is_error=True))
            self._report_gap(session, f"raises {type(error).__name__} for")
        self._tell_command(session)
        self._tell_messages()
        if self._snapshots is not None and (name := session.command[0].upper()) not in HANDSHAKE:
            self._snapshots.after_command(name)
        for each in self.sessions:
            if each.interpreter.is_killed and not each.is_closing:  # by CLIENT KILL
                self._close(each)
        return True

    def _close(self, session: RedisSession) -> None:
        if session in self._blocked:
            self._blocked.remove(session)
        session.is_closing = True
        session.interpreter.kill()

    # ------------------------------------------------------------------ the story and the gaps

    def _tell_command(self, session: RedisSession) -> None:
        replies, session.untold = session.untold, []
        if session.command[0].upper() in HANDSHAKE:
            return
        if self.process.world.trace.story is not None:
            text, is_outlined = session.narrator.line(session.command, replies)
            self.tell(session, text, is_outlined=is_outlined)
        if any(isinstance(each, Status) and each.text.startswith(UNKNOWN) for each in replies):
            self._report_gap(session, "does not know")

    def _tell_messages(self) -> None:
        for session in self.sessions:
            for each in session.untold:
                is_noise = isinstance(each, list) and is_of_library(each)
                self.tell(session, f"is sent {reply_text(each)}", is_outlined=not is_noise)
            session.untold.clear()

    def _report_gap(self, session: RedisSession, verb: str) -> None:
        if self.process.errors.expects_class_named("ResponseError"):  # The program does without the command.
            return
        name = command_text([session.command[0].upper()])
        self.process.errors.evidence.gaps.setdefault(
            f"Redis {name}",
            f"{self.process.name} only imitates Redis, and {verb} a command {name} of {session.client.name}: "
            "it answers with an error, so replace that call in your test, or add redis.ResponseError to "
            "`expected_errors` if the program works without the command",
        )
