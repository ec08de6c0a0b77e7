"""The frames between a node and its worker processes: 4 bytes of length, then msgpack. Only data,
never code.

parent -> child   ["load", name, file, setup]
                                       load the app (`AppSetup`) if that is not done yet, and import
                                       a module; answered like a task that returns None
                  ["run", call...]     run one task (`ChildCall`)
                  ["answer", ...]      to an "ask" of the child
child -> parent   ["ready"]            once, when it can run tasks
                  ["ask", ...]         a request of the task to the store, such as enqueue()
                  ["notes", ...]       progress and log lines of the task (`context.Notes`)
                  ["log", ...]         a log record for handlers that only the worker has
                  ["spent"]            the outcome follows, and no other task may run here
                  ["signalled"]        the outcome follows; SIGTERM or SIGHUP came during the job
                  ["done", bytes]      the encoded result
                  ["failed", ...]      an exception (`failure.failure_to_wire`)
"""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Sequence
from typing import Any, Final, NamedTuple

import msgpack  # type: ignore[import-untyped]  # no stubs are published

from quorker.client.gateway import (
    Gateway,
    HoldLock,
    QueryRequest,
    Request,
    StatusRequest,
    Submit,
    SubmitEach,
    TakeLock,
    WaitFinished,
)
from quorker.client.lock_requests import LockRequest
from quorker.errors import JobPending, LockTimeout, NotConnected
from quorker_core.errors import Busy, InvalidInput, NotApplied, ProtocolError, QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import decode, encode
from quorker_core.wire.records import list_of

_codec: Any = msgpack
_LENGTH: Final = struct.Struct(">I")
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024


class ChildCall(NamedTuple):
    """One attempt of one job. The task is `qualname` in the module `module_name`, or in the script
    `module_file`."""

    module_name: str
    module_file: str
    qualname: str
    result_bytes_max: int
    timeout: float | None  # seconds, counted after the import of its module
    grant: Sequence[Any]  # in the form of `grant_to_wire`


def pack_frame(kind: str, *fields: object) -> bytes:
    body: bytes = _codec.packb([kind, *fields])
    return _LENGTH.pack(len(body)) + body


class FrameReader:
    """Splits a stream of bytes into frames."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes | bytearray) -> list[Sequence[Any]]:
        """The complete frames, in order. Raises `ProtocolError`."""
        self._buffer += data
        frames: list[Sequence[Any]] = []
        while len(self._buffer) >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(self._buffer)
            if size > FRAME_BYTES_MAX:
                raise ProtocolError(f"a frame of {size} bytes between a node and its worker process")
            end = _LENGTH.size + size
            if len(self._buffer) < end:
                break
            frames.append(_unpack(bytes(self._buffer[_LENGTH.size : end])))
            del self._buffer[:end]
        return frames


def _unpack(body: bytes) -> Sequence[Any]:
    try:
        frame: Any = _codec.unpackb(body, strict_map_key=False)
    except (ValueError, _codec.exceptions.UnpackException) as error:
        raise ProtocolError(f"a broken frame between a node and its worker process: {error}") from error
    if not list_of(frame):
        raise ProtocolError("an empty frame between a node and its worker process")
    return list_of(frame)


_ERRORS: Final[dict[str, type[QuorkerError]]] = {
    kind.__name__: kind
    for kind in (Busy, NotApplied, Unknown, Rejected, JobPending, LockTimeout, NotConnected)
}
IS_SHUTTING_DOWN: Final = ["is_shutting_down"]
"""A request that the node answers itself, with a bool."""
FIND_CLUSTER: Final = "find_cluster"
"""`[FIND_CLUSTER, identity, tasks]` asks for the name of the cluster of an App."""
OF_APP: Final = "of_app"
"""`[OF_APP, identity, request]` is a request for the cluster of an App."""


def request_to_wire(ask: Request) -> list[Any]:
    match ask:
        case Submit(command, timeout):
            return ["submit", encode(command), timeout]
        case SubmitEach(commands):
            return ["submit_each", list(map(encode, commands))]
        case QueryRequest(name, args, consistency):
            return ["query", name, args, consistency]
        case WaitFinished(job_id, timeout, slot_of):
            return ["wait", job_id, timeout, slot_of]
        case TakeLock(wish):
            return _lock_to_wire(wish)
        case StatusRequest() | HoldLock():
            raise ProtocolError(f"a worker process cannot ask for {type(ask).__name__}: ask on the node")


def _lock_to_wire(wish: LockRequest) -> list[Any]:
    if not wish.ttl_ms:
        raise InvalidInput(
            f"a worker process may be killed while it holds {wish.resource}: give a ttl, after which the "
            f"lock is free whatever happens: app.lock({wish.resource!r}, ttl=60)"
        )
    return ["lock", *wish]


def request_from_wire(wire: Any) -> Request:
    """Raises `ProtocolError` or `BadCommand` for anything that `request_to_wire` does not make."""
    match wire:
        case ["submit", command, timeout]:
            return Submit(decode(command), timeout)
        case ["submit_each", commands]:
            return SubmitEach(tuple(map(decode, list_of(commands))))
        case ["query", str(name), args, "local" | "linearizable" as consistency]:
            return QueryRequest(name, args, consistency)
        case ["wait", str(job_id), timeout, str(slot_of)]:
            return WaitFinished(job_id, timeout, slot_of)
        case ["lock", str(resource), int(ttl_ms), timeout] if ttl_ms > 0:
            return TakeLock(LockRequest(resource, ttl_ms, timeout))
        case _:
            raise ProtocolError("a worker process asked for something unknown")


async def answer_ask(gateway: Gateway, wire: Any) -> list[Any]:
    """Carry out a request: `["value", value]` or `["error", kind, arguments]`."""

    async def request() -> Any:
        return await gateway.request(request_from_wire(wire))

    return await answer_of(request())


async def answer_of(request: Awaitable[Any]) -> list[Any]:
    """Return the value or the error of a request in its wire form."""
    try:
        return ["value", await request]
    except Exception as error:  # noqa: BLE001  # raised again in the worker process
        known = type(error).__name__ in _ERRORS
        return ["error", *((type(error).__name__, list(error.args)) if known else ("", [str(error)]))]


def settle_answer(answer: Any) -> Any:
    """The value of a reply. Raises its error."""
    match answer:
        case ["value", value]:
            return value
        case ["error", str(kind), arguments]:
            raise _ERRORS.get(kind, QuorkerError)(*list_of(arguments))
        case _:
            raise ProtocolError("the node gave a worker process no proper answer")
