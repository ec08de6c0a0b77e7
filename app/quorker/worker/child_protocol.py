"""The frames between a worker and its worker processes: 4 bytes of length, then msgpack.

Frames carry only data, never code. The worker sends:

    ["load", module, setup]       Load the app (`AppSetup`) if necessary, and import a module. This
                                  is answered like a job that returns None.
    ["preload", modules, setup]   Do the same for several modules, but run no hooks.
    ["fork", descriptor]          Become the fork server, and take requests from this socket.
    ["run", call, following, start_by]
                                  Run a job (`ChildCall`), then the jobs of the following grants.
                                  Start none of those after the time `start_by`.
    ["interrupt", reason]         Raise `JobInterrupted` in the running task. A kill follows.
    ["answer", number, reply]     This is the reply to a request.

A worker process sends:

    ["ready"]                     It has started and reads orders.
    ["request", number, request]  The task makes a request to the store, such as enqueue().
    ["notes", ...]                The task has new progress or log lines (`context.Notes`).
    ["step", ...]                 A try of a step has begun or ended (`step_watch.StepNote`).
    ["log", ...]                  This log record is for handlers that only the worker has.
    ["unready", why]              An `on_process_start` hook has failed.
    ["spent"]                     The outcome follows, and no other job may run in this process.
    ["signalled"]                 The outcome follows, and SIGTERM or SIGHUP came during the job.
    ["done", bytes]               The job has returned this encoded result.
    ["gathered", bytes, time]     The same, for a job of a run that ended at this time. The worker
                                  may read it later, together with others (see `pool.py`).
    ["suspended", command]        The run of a durable job has ended, and this is its report.
    ["failed", ...]               The job has raised an exception (`failure.failure_to_wire`).
    ["skipped", start_by]         The remaining jobs of that run will not start.

A worker process has a second pipe to its worker, the bell. In a run whose outcomes may gather, it
writes one byte to the bell before the first frame that is not "gathered".
"""

import struct
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from quorker.client.gateway import (
    Gateway,
    HoldLock,
    LoopGateway,
    QueryRequest,
    ReadStatus,
    Request,
    RunThere,
    SubmitEach,
    SubmitOne,
    TakeLock,
    WaitFinished,
)
from quorker.client.lock_requests import JOIN_SECONDS, LockRequest, release_lock
from quorker.errors import JobPending, LockTimeout, NotConnected
from quorker_core.errors import Busy, InvalidInput, NotApplied, ProtocolError, QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import ReleaseLock, decode, encode
from quorker_core.packing import Decoded, UnpackException, packb, unpackb
from quorker_core.wire.records import list_of

Frame: TypeAlias = Sequence[Decoded]
_LENGTH: Final = struct.Struct(">I")
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
GATHERED: Final = "gathered"
DISMISS_SECONDS: Final = 10.0
"""A worker process gets this long for its `on_process_stop` hooks and `atexit` handlers
together."""


class ChildCall(NamedTuple):
    """One attempt of one job. The task is `qualname` in the module `module_name`, or in the script
    `module_file`."""

    module_name: str
    module_file: str
    qualname: str
    result_bytes_max: int
    timeout: float | None  # seconds, counted after the import of its module
    grant: Sequence[Decoded]  # the fields of a `JobGrant`
    large_values: str = ""  # the App's folder for large arguments and results
    step_bytes_max: int = 0  # limits the result of a step, and is 0 unless the task is durable
    durable: Sequence[Decoded] = ()  # the fields of `DurableOptions`
    # The tries of steps that crashed or hung an earlier worker process, each as the name of the
    # step record, the try number and the failure.
    lost: Sequence[Decoded] = ()
    gathered_bytes_max: int = 0  # In a run, results up to this size may gather in the pipe.


def pack_frame(kind: str, *fields: object) -> bytes:
    body = packb([kind, *fields])
    return _LENGTH.pack(len(body)) + body


class PipeFrameReader:
    """Splits a stream of bytes into frames."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes | bytearray) -> list[Frame]:
        """Return the complete frames, in order. Raises `ProtocolError`."""
        self._buffer += data
        frames: list[Frame] = []
        while len(self._buffer) >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(self._buffer)
            if size > FRAME_BYTES_MAX:
                raise ProtocolError(f"a frame of {size} bytes between a worker and its worker process")
            end = _LENGTH.size + size
            if len(self._buffer) < end:
                break
            frames.append(_unpack(bytes(self._buffer[_LENGTH.size : end])))
            del self._buffer[:end]
        return frames


def _unpack(body: bytes) -> Frame:
    try:
        frame = unpackb(body, strict_map_key=False)
    except (ValueError, UnpackException) as error:
        raise ProtocolError(f"a broken frame between a worker and its worker process: {error}") from error
    if not (fields := list_of(frame)):
        raise ProtocolError("an empty frame between a worker and its worker process")
    return fields


_ERRORS: Final[dict[str, type[QuorkerError]]] = {
    kind.__name__: kind
    for kind in (Busy, NotApplied, Unknown, Rejected, JobPending, LockTimeout, NotConnected)
}
IS_SHUTTING_DOWN: Final = ["is_shutting_down"]
"""A request that the worker answers itself, with a bool."""
WITHDRAW: Final = "withdraw"
"""`[WITHDRAW, number]` cancels an earlier request, which is still answered."""
FIND_CLUSTER: Final = "find_cluster"
"""`[FIND_CLUSTER, identity, tasks]` asks for the name of the cluster of an App."""
OF_APP: Final = "of_app"
"""`[OF_APP, identity, request]` is a request for the cluster of an App."""


def request_to_wire(request: Request) -> list[object]:
    match request:
        case SubmitOne(command, timeout):
            return ["submit", encode(command), timeout]
        case SubmitEach(commands):
            return ["submit_each", list(map(encode, commands))]
        case QueryRequest(name, args, consistency, timeout):
            return ["query", name, args, consistency, timeout]
        case WaitFinished(job_id, timeout, slot_of):
            return ["wait", job_id, timeout, slot_of]
        case TakeLock(lock):
            return _lock_to_wire(lock)
        case ReadStatus() | HoldLock():
            raise ProtocolError(
                f"a worker process cannot send {type(request).__name__}: make the call in the worker"
            )


def _lock_to_wire(lock: LockRequest) -> list[object]:
    if not lock.ttl_ms:
        raise InvalidInput(
            f"a worker process may be killed while it holds {lock.resource}: give a ttl, after which the "
            f"lock is free whatever happens: app.lock({lock.resource!r}, ttl=60)"
        )
    return ["lock", *lock]


def request_from_wire(wire: Decoded) -> Request:
    """Return the request that `request_to_wire` has encoded. Raises `ProtocolError` or
    `BadCommand`."""
    match wire:
        case ["submit", command, timeout]:
            return SubmitOne(decode(command), timeout)
        case ["submit_each", commands]:
            return SubmitEach(tuple(map(decode, list_of(commands))))
        case ["query", str(name), args, "local" | "linearizable" as consistency, timeout]:
            return QueryRequest(name, args, consistency, timeout)
        case ["wait", str(job_id), timeout, str(slot_of)]:
            return WaitFinished(job_id, timeout, slot_of)
        case ["lock", str(resource), int(ttl_ms), timeout] if ttl_ms > 0:
            return TakeLock(LockRequest(resource, ttl_ms, timeout))
        case _:
            raise ProtocolError("a worker process asked for something unknown")


async def answer_request(gateway: Gateway, wire: Decoded) -> list[object]:
    """Run a request, and return `["value", value]` or `["error", kind, arguments]`."""

    async def send() -> object:
        return await run_request(gateway, request_from_wire(wire))

    return await answer_of(send())


async def run_request(gateway: Gateway, request: Request) -> object:
    """Run a request of a worker process. The release of a lock is resent through any outage."""
    match request:
        case SubmitOne(ReleaseLock(resource, token)) if isinstance(gateway, LoopGateway):
            release = partial(release_lock, gateway.connection, resource, token, JOIN_SECONDS)
            if why_lost := await gateway.request(RunThere(release)):
                raise Rejected("lease_lost", why_lost)
            return True
        case _:
            return await gateway.request(request)


async def answer_of(request: Awaitable[object]) -> list[object]:
    """Return the value or the error of a request in its wire form."""
    try:
        return ["value", await request]
    except Exception as error:  # noqa: BLE001  # raised again in the worker process
        known = type(error).__name__ in _ERRORS
        return ["error", *((type(error).__name__, list(error.args)) if known else ("", [str(error)]))]


def unwrap_answer(answer: Decoded) -> Decoded:
    """Return the value of a reply. Raises its error."""
    match answer:
        case ["value", value]:
            return value
        case ["error", str(kind), arguments]:
            raise _ERRORS.get(kind, QuorkerError)(*list_of(arguments))
        case _:
            raise ProtocolError("the worker gave a worker process no proper answer")
