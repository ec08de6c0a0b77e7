"""Runs sync code in a real thread, but never at the same time as the event loop.

The loop blocks while the thread runs, and the thread blocks while the loop does something for it.
So a run with such threads is deterministic, and their code takes no simulated time.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from queue import SimpleQueue
from typing import Any, Final, TypeAlias, TypeVar, cast

import outcome
import trio

T = TypeVar("T")
Ended: TypeAlias = "outcome.Outcome[Any]"
_thread: Final = threading.local()  # not a context variable, because `asyncio.to_thread` replaces those


async def run_in_thread(call: Callable[[], T]) -> T:
    """Return what `call` returns in a new thread. A cancellation is raised inside the thread, and
    drops its result, as a worker does."""
    requests, answers = queues = SimpleQueue[Any](), SimpleQueue[Ended]()

    def main() -> None:
        _thread.queues = queues
        requests.put(outcome.capture(call))

    await trio.lowlevel.checkpoint()
    thread = threading.Thread(target=copy_context().run, args=(main,), daemon=True)
    Context().run(thread.start)  # In its own context, a simulated program may not start threads.
    while not isinstance(request := requests.get(), outcome.Outcome):
        answers.put(await outcome.acapture(request))
    thread.join()
    await trio.lowlevel.checkpoint_if_cancelled()
    return cast("outcome.Outcome[T]", request).unwrap()


def is_simulated_thread() -> bool:
    """Return whether the caller runs in a thread of `run_in_thread`."""
    return hasattr(_thread, "queues") and not trio.lowlevel.in_trio_run()


def start_and_join(call: Callable[[], object]) -> None:
    """Run `call` in a new thread, while the calling thread waits."""
    thread = threading.Thread(target=call)
    thread.start()
    thread.join()


def call_in_loop(start: Callable[[], Awaitable[T]]) -> T:
    """From a thread of `run_in_thread`, await `start()` in the event loop and return its result."""
    requests, answers = _thread.queues
    requests.put(start)
    result: T = answers.get().unwrap()
    return result
