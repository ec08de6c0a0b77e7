"""Adapts the private classes of fakeredis, so that they never wait and always repeat.

fakeredis lets a thread wait inside a blocking command, such as BLPOP. Here the command raises
`WouldBlock` instead, and the engine repeats it whenever something may have changed.
"""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from copy import deepcopy
from itertools import compress
from typing import Any, Final, cast
from unittest.mock import patch

import redis
import trio
from fakeredis import FakeServer
from fakeredis._command_args_parsing import Timeout
from fakeredis._helpers import OK, PushMessage, SimpleError, SimpleString
from fakeredis._msgs import XGROUP_KEY_NOT_FOUND_MSG, XREADGROUP_KEY_OR_GROUP_NOT_FOUND_MSG
from fakeredis._socket import FakeSocket
from fakeredis._socket._resp import extract_command
from fakeredis.model import ExpiringMembersSet

from quorker_sim.programs.databases.redis.resp import Push, Reply, Status
from quorker_sim.programs.network.tcp import Connection
from quorker_sim.programs.processes.process import here

VERSION: Final = (7, 4)
CLIENT_FIELDS: Final = (  # of CLIENT LIST, in the order of Redis. The sizes of buffers stay 0.
    "id addr laddr fd name age idle flags db sub psub ssub multi watch qbuf qbuf-free argv-mem multi-mem "
    "rbs rbp obl oll omem tot-mem events cmd user redir resp lib-name lib-ver"
)
FIRST_CLIENT: Final = 8  # the file descriptor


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

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that brings back the current keys with their expiry times."""
        databases = cast("dict[int, Any]", self.dbs)
        saved = {number: deepcopy(dict(keys)) for number, keys in databases.items()}

        def restore() -> None:
            for number, keys in databases.items():
                with self.lock:
                    keys.clear()
                for key, item in deepcopy(saved.get(number, {})).items():
                    keys[key] = item
                    keys.schedule_expiry(key, item.expireat)

        return restore

    def forget_unsaved(self) -> None:
        """Drop what even a durable Redis has only in its memory."""
        self.script_cache.clear()
        self.config.clear()


class Interpreter(FakeSocket):
    """Performs the commands of one connection. It passes replies and messages to `send`."""

    def __init__(
        self, server: Server, connection: Connection, number: int, send: Callable[[Reply], None]
    ) -> None:
        self._number = number
        self._send = send
        self.deadline = math.inf  # of the command that blocks, in true time
        self._is_xread = False
        self._attempt: Callable[[bool], Any]
        self._asked_at = time.time()
        super().__init__(server, 0, client_class=redis.Redis, client_info=_first_fields(connection, number))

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
        self._is_xread = command[0].upper() == b"XREAD"
        blocks = False
        if not self._blocked:
            self._asked_at = time.time()
            self._client_info["cmd"] = "|".join(extract_command(command)[0].split())
        try:
            self._process_command(command)
        except WouldBlock:
            blocks = True
        finally:
            self._blocked = blocks
            self._unblock_reason = None
        return not blocks

    def update_fields(self) -> None:
        """Compute the fields of CLIENT LIST that fakeredis does not keep up to date."""
        server = self._server
        queued = self._transaction
        subscriptions = {"sub": server.subscribers, "psub": server.psubscribers, "ssub": server.ssubscribers}
        flags = (self._pubsub, queued is not None, self._blocked, self._no_evict, self._no_touch)
        self._client_info.update(
            {name: sum(self in each for each in found.values()) for name, found in subscriptions.items()},
            idle=int(time.time() - self._asked_at),
            flags="".join(compress("PxbeT", flags)) or "N",
            db=self._db_num,
            multi=-1 if queued is None else len(queued),
            watch=len(self._watches),
        )

    def _missing_stream(self, args: list[bytes]) -> SimpleError:
        """Return the error of Redis for these arguments of XREADGROUP."""
        keys = args[[each.upper() for each in args].index(b"STREAMS", 3) + 1 :]
        names = (next(key for key in keys if key not in self._db), args[1])
        texts = (each.decode(errors="replace") for each in names)
        return SimpleError(XREADGROUP_KEY_OR_GROUP_NOT_FOUND_MSG.format(*texts))

    # ------------------------------------------------------------------ what fakeredis calls

    def put_response(self, msg: Any) -> None:
        self._send(_reply_of(msg))

    def _decode_result(self, result: Any) -> Any:
        return result

    def _blocking(
        self, timeout: float | None, func: Callable[[bool], Any], shape: Callable[[Any], Any] | None = None
    ) -> Any:
        now = trio.current_time()
        is_first = not self._blocked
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
        lists_clients = sig.name in ("client info", "client list")
        if lists_clients:
            for each in self._server.sockets:
                cast("Interpreter", each).update_fields()
        result = super()._run_command(func, sig, args, from_script)
        if lists_clients and result and isinstance(result, bytes):
            return result + b"\n"
        if sig.name == "xreadgroup" and getattr(result, "value", "") == XGROUP_KEY_NOT_FOUND_MSG:
            return self._missing_stream(args)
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


def fits_its_base() -> bool:
    """Return whether fakeredis has the methods that `Interpreter` overrides and the attributes that
    it sets. Nothing else would notice a new name for one of them."""
    socket = FakeSocket(Server(), 0, client_class=redis.Redis)
    overridden = "put_response _decode_result _blocking _run_command _get_server_runtime _auth _hello_auth"
    return all(hasattr(socket, name) for name in (*overridden.split(), "_blocked", "_unblock_reason"))


def _first_fields(connection: Connection, number: int) -> dict[str, object]:
    """Return the fields of CLIENT LIST for a new connection."""
    return {
        **dict.fromkeys(CLIENT_FIELDS.split(), 0),
        **dict.fromkeys(("name", "lib-name", "lib-ver"), ""),
        "addr": "{}:{}".format(*connection.other.address),
        "laddr": "{}:{}".format(*connection.address),
        "fd": FIRST_CLIENT + number - 1,
        "events": "r",
        "cmd": "NULL",
        "user": "default",
        "redir": -1,
        "resp": 2,
    }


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
