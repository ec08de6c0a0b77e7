"""Adapts the private classes of fakeredis, so that they never wait and always repeat.

fakeredis lets a thread wait inside a blocking command, such as BLPOP. Here the command raises
`WouldBlock` instead, and the engine repeats it whenever something may have changed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, Final, cast
from unittest.mock import patch

import redis
import trio
from fakeredis import FakeServer
from fakeredis._command_args_parsing import Timeout
from fakeredis._helpers import OK, PushMessage, SimpleError, SimpleString
from fakeredis._socket import FakeSocket
from fakeredis.model import ExpiringMembersSet

from quorker_sim.framework.programs.processes.process import here
from quorker_sim.framework.programs.services.redis.resp import Push, Reply, Status

VERSION: Final = (7, 4)


def ordering_sets() -> AbstractContextManager[object]:
    """Sort the members of sets during a block. Their order would follow PYTHONHASHSEED."""
    unordered = ExpiringMembersSet.__iter__

    def ordered(members: ExpiringMembersSet) -> Iterator[bytes]:
        return iter(sorted(unordered(members)))

    return patch.object(ExpiringMembersSet, "__iter__", ordered)


class WouldBlock(BaseException):
    """Leaves a blocking command that has nothing to return yet."""


class Server(FakeServer):
    """Holds the keys, the scripts and the subscriptions."""

    def __init__(self) -> None:
        super().__init__(version=VERSION)

    def info_server_fields(self) -> dict[str, Any]:
        return super().info_server_fields() | {"os": "simulated", "process_id": 1}

    def has_keyspace_subscriber(self) -> bool:
        channels = (*self.subscribers.items(), *self.psubscribers.items())
        return any(name.startswith(b"__key") and subscribers for name, subscribers in channels)

    def forget_unsaved(self) -> None:
        """Drop what even a durable Redis has only in its memory."""
        self.script_cache.clear()
        self.config.clear()


class Interpreter(FakeSocket):
    """Performs the commands of one connection. It passes replies and messages to `send`."""

    def __init__(self, server: Server, number: int, send: Callable[[Reply], None]) -> None:
        self._number, self._send = number, send
        self.deadline = math.inf  # of the command that blocks, in true time
        self._is_xread = False
        self._attempt: Callable[[bool], Any]
        super().__init__(server, 0, client_class=redis.Redis)

    def __hash__(self) -> int:
        """Give the sets of subscribers the same order in each run."""
        return self._number

    @property
    def is_resp3(self) -> bool:
        return self._client_info.protocol_version == 3

    @property
    def is_killed(self) -> bool:
        return self._killed

    def perform(self, command: list[bytes]) -> bool:
        """Try a command, and return whether it has ended. If not, the caller must repeat it."""
        self._is_xread, blocks = command[0].upper() == b"XREAD", False
        try:
            self._process_command(command)
        except WouldBlock:
            blocks = True
        finally:
            self._blocked, self._unblock_reason = blocks, None
        return not blocks

    # ------------------------------------------------------------------ what fakeredis calls

    def put_response(self, msg: Any) -> None:
        self._send(_reply_of(msg))

    def _decode_result(self, result: Any) -> Any:
        return result

    def _blocking(
        self, timeout: float | None, func: Callable[[bool], Any], shape: Callable[[Any], Any] | None = None
    ) -> Any:
        now, is_first = trio.current_time(), not self._blocked
        if is_first:
            self.deadline = now + (timeout or math.inf)
        if is_first or not self._is_xread:  # XREAD's `$` means the newest entry at the first attempt.
            self._attempt = func
        result = self._attempt(is_first)
        is_atomic = self._in_transaction or self._script_resp is not None
        if result is None and now < self.deadline and not (is_atomic or self._unblock_reason):
            raise WouldBlock
        self._take_unblock_reason()
        return shape(result) if shape else result

    def _run_command(self, func: Any, sig: Any, args: list[Any], from_script: bool) -> Any:
        result = super()._run_command(func, sig, args, from_script)
        if sig.name == "blmove" and result is None:  # fakeredis does not wait for a missing list.
            return self._blocking(Timeout.decode(args[-1]), lambda _: None)
        return result

    def _get_server_runtime(self, server: FakeServer) -> Any:
        """Seed Lua before each script. Its generator is that of C, which outlives a run."""
        runtime = super()._get_server_runtime(server)
        runtime.execute(f"math.randomseed({here().machine.random.getrandbits(31)})")
        return runtime

    def _auth(self, *_: bytes) -> SimpleString:
        """Accept every password, so that a program can keep its settings."""
        return OK

    def _hello_auth(self, username: bytes, password: bytes) -> None:
        """Accept every password in HELLO too."""


def _reply_of(value: object) -> Reply:
    match value:
        case SimpleString():
            return Status(value.value)
        case SimpleError():
            return Status(value.value.encode(errors="replace"), is_error=True)
        case str():
            return value.encode()
        case None | bytes() | int() | float():
            return value
        case dict():
            pairs = cast("dict[object, object]", value).items()
            return {_reply_of(key): _reply_of(each) for key, each in pairs}
        case _:
            items = [_reply_of(each) for each in cast("list[object]", value)]
            return Push(items) if isinstance(value, PushMessage) else items
