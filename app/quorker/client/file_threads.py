"""Runs the blocking calls for large values in threads, with a time limit.

A call to a frozen bucket or mount cannot be interrupted. So its caller gets an error at the time
limit, and the thread is left behind. It is a daemon thread, and does not keep the process alive.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from typing import Final, TypeVar

from quorker.values.folders import FolderUnavailable, import_drivers
from quorker_transport.machine import this_machine

T = TypeVar("T")
CALLS_MAX: Final = 32  # at a time, including those that were left behind
in_virtual_time: Final = ContextVar("quorker_in_virtual_time", default=False)
"""This is true while a test drains its jobs. Its clock would jump while a thread works."""


def uses_threads() -> bool:
    return not in_virtual_time.get() and this_machine().devices is None


def start(call: Callable[[], T], seconds: float, *, counts_import: bool = False) -> Future[T]:
    """Begin a call. Its future fails with `FolderUnavailable` if it takes longer than `seconds`.
    The time for importing the driver is extra, unless `counts_import` is true."""
    future = Future[T]()
    future.set_running_or_notify_cancel()
    if uses_threads():
        _daemon(_supervise, call, future, min(seconds, threading.TIMEOUT_MAX), counts_import)
    else:
        _settle(call, future)
    return future


def _supervise(call: Callable[[], T], future: Future[T], seconds: float, counts_import: bool) -> None:
    try:
        if not counts_import:
            import_drivers()
        _daemon(_run, call, future, seconds).join(seconds)
        why = f"did not answer within {seconds:.3g} s"
    except Exception as error:  # noqa: BLE001  # or the caller would wait forever
        why = f"cannot be used: {error!r}"
    with suppress(InvalidStateError):
        future.set_exception(FolderUnavailable(f"the folder of App(large_values=...) {why}"))


def _run(call: Callable[[], T], future: Future[T], seconds: float) -> None:
    slots = _slots(os.getpid())
    if slots.acquire(timeout=seconds):
        try:
            _settle(call, future)
        finally:
            slots.release()


def _settle(call: Callable[[], T], future: Future[T]) -> None:
    try:
        value = call()
    except Exception as error:  # noqa: BLE001  # raised again where the caller waits
        with suppress(InvalidStateError):
            future.set_exception(error)
    else:
        with suppress(InvalidStateError):
            future.set_result(value)


def _daemon(target: Callable[..., None], *args: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=args, name="quorker-large-values", daemon=True)
    thread.start()
    return thread


@cache
def _slots(_pid: int) -> threading.Semaphore:
    """Return the slots of a process. The threads that hold them do not survive a fork."""
    return threading.Semaphore(CALLS_MAX)
