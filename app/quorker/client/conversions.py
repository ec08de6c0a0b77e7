"""Keeps the conversion of large values off trio's loop, which renews leases.

Converting 10,000 models takes a second, and validators can make that much longer. A loop that is
blocked for so long renews no lease and sends no heartbeat. So a large value is converted in a
thread. A small one is converted in place, which is faster than the change of threads. So is any
value in sync or asyncio code, because leases are never renewed there, and any value in virtual
time, which must stay deterministic. The arguments of `aenqueue` are converted in place too, because
other tasks could change them during an `await`, and key functions may read thread-local state. So
are the values of a task that shares its thread with its filters (`quorker.worker.executor`).

Like the plain call that it replaces, a conversion in a thread cannot be cancelled. A job that has
done its work therefore does not time out while its result is converted.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Final

lazy import trio
lazy from trio import CapacityLimiter
lazy from trio.lowlevel import RunVar

from quorker.client.large_values import uses_threads
from quorker.client.operations import Operation
from quorker.runtime.late_imports import in_trio_run
from quorker.values.differences import SCALARS
from quorker.values.payload import decode_result, is_large
from quorker.values.references import MARK
from quorker_core.packing import UserValue

FEW_BYTES_MAX: Final = 16 * 1024
THREADS_MAX: Final = 2  # More threads would only take turns at the GIL, ahead of the loop.


def is_slow_to_read(packed: bytes) -> bool:
    """Return whether stored arguments or a stored result must be converted with `in_thread`."""
    return (len(packed) > FEW_BYTES_MAX or packed[:1] == MARK) and _is_on_loop_of_leases()


def is_slow_to_write(value: object) -> bool:
    """Return whether a result must be converted with `in_thread`."""
    if type(value) in SCALARS or not _is_on_loop_of_leases():
        return False
    with suppress(Exception):  # Properties may raise anything, which the conversion then reports.
        return is_large(value)
    return False


def _is_on_loop_of_leases() -> bool:
    return in_trio_run() and uses_threads()


async def in_thread[T](convert: Callable[[], T]) -> T:
    """Convert in a thread. After an error there, convert in place: a validator may need an object
    of the loop's thread, or another task may have changed the value in the meantime."""
    if (limiter := _limiter_of_loop().get(None)) is None:
        _limiter_of_loop().set(limiter := trio.CapacityLimiter(THREADS_MAX))
    with trio.CancelScope(shield=True), suppress(Exception):
        return await trio.to_thread.run_sync(convert, limiter=limiter)
    return convert()


@cache
def _limiter_of_loop() -> RunVar[CapacityLimiter | None]:
    return trio.lowlevel.RunVar("conversions")


def reading[T](packed: bytes, convert: Callable[[UserValue], T]) -> Operation[T]:
    """Return what `convert` makes of the data of a stored result."""
    if not is_slow_to_read(packed):
        return convert(decode_result(packed))
    value: T = yield in_thread(lambda: convert(decode_result(packed)))
    return value
