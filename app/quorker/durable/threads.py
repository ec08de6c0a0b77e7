"""Follows the threads of a body, and stops a sync body that waits for a stopped thread.

By default, a thread gets no context variables from the code that starts it or gives it work. So the
first body of a process wraps `Thread.start` and `ThreadPoolExecutor.submit`, as tracing libraries
do. Outside of bodies and steps, the wrappers change nothing.

A call that cannot continue raises `Suspended` in its own thread. The body may then wait forever for
that thread's result. Only the main thread can be interrupted in such a wait, by a signal. The
worker gives up any other thread.
"""

import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from contextvars import Context, copy_context
from functools import cache
from types import FrameType, MethodType
from typing import Any, Final, NamedTuple

from quorker.body_scope import (
    RunningBody,
    Suspended,
    ThreadOrigin,
    current_body,
    current_step,
    origin_of_thread,
    thread_origin,
)
from quorker.client.job_threads import note_threads_of_jobs, shares_objects
from quorker.durable.frames import is_called_by_user, runs_users_code
from quorker_transport.assumptions import assumption

THREAD_SECONDS: Final = 10.0
DAEMON_SECONDS: Final = 1.0
"""A body that has ended waits `THREAD_SECONDS` for its threads, but only `DAEMON_SECONDS` for
daemon threads, because the daemon threads of libraries may never end."""
INTERRUPT: Final[int] = getattr(signal, "SIGURG", 0)
"""Processes ignore this signal by default, and hardly any program uses it. Windows lacks it."""


class ThreadWork(NamedTuple):
    """A thread that a body has started, or work that it has given to a thread pool. `line` is the
    source line that did so."""

    ended: Future[Any]
    line: str
    is_daemon: bool = False


@cache
def follow_threads() -> None:
    """Patch `Thread.start` and `ThreadPoolExecutor.submit`, so that new threads and pool work know
    which durable task's body has started them."""
    threads_call_their_own_run()
    note_threads_of_jobs()  # Its wrapper must be the inner one, because ours looks at its caller.
    start = threading.Thread.start
    submit = ThreadPoolExecutor.submit

    def start_thread(thread: threading.Thread) -> None:
        # Do not follow threads that libraries start, as for pools and event loops: they serve the
        # whole program.
        if (origin := _origin()) is None or not is_called_by_user():
            return start(thread)
        run = thread.run
        ended = Future[None]()

        def run_for_body(_: threading.Thread) -> None:
            current_body.set(None)  # The thread inherits it with `PYTHON_THREAD_INHERIT_CONTEXT=1`.
            try:
                with suppress(Suspended):
                    _call_for(origin, run)
            finally:
                ended.set_result(None)

        thread.run = MethodType(run_for_body, thread)  # type: ignore[method-assign]
        start(thread)
        return origin.body.on_thread(ended, is_daemon=thread.daemon)

    def submit_work[T](
        pool: ThreadPoolExecutor, call: Callable[..., T], /, *args: object, **kwargs: object
    ) -> Future[T]:
        if (origin := _origin()) is None and current_step.get() is None:
            return submit(pool, call, *args, **kwargs)
        if origin is None or not shares_objects(pool):
            return _without_body().run(submit, pool, call, *args, **kwargs)
        ended = _without_body().run(submit, pool, _call_for, origin, lambda: call(*args, **kwargs))
        origin.body.on_thread(ended, is_daemon=False)
        return ended

    threading.Thread.start = start_thread  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit_work  # type: ignore[method-assign, assignment]


@assumption(
    "how threading.Thread calls run()",
    refuses="a durable task",
    otherwise="the steps in its threads would not be recorded",
)
def threads_call_their_own_run() -> bool:
    return Context().run(_replaced_run_is_called)  # In a simulated program, the thread must be real.


def _replaced_run_is_called() -> bool:
    thread = threading.Thread(name="quorker-check", daemon=True)
    has_run = threading.Event()
    thread.run = MethodType(lambda _: has_run.set(), thread)  # type: ignore[method-assign]
    thread.start()
    thread.join()
    return has_run.is_set()


def _without_body() -> Context:
    """Return the context in which to give work to a pool. The pool may start a thread, which will
    serve other jobs too. That thread must not count as the body's, nor inherit the body, as it
    would with `PYTHON_THREAD_INHERIT_CONTEXT=1`."""
    context = copy_context()
    context.run(current_body.set, None)
    context.run(current_step.set, None)
    context.run(thread_origin.set, None)
    return context


def _origin() -> ThreadOrigin | None:
    """Return the durable task's body to which a thread would belong if the caller started it now,
    or None if the caller does not run for a body."""
    body: RunningBody | None = current_body.get()
    return origin_of_thread() if body is None else ThreadOrigin(body, is_repeated=not body.is_live)


def _call_for[T](origin: ThreadOrigin, call: Callable[[], T]) -> T:
    with thread_origin.set(origin):
        return call()


def wait_for_threads(works: list[ThreadWork]) -> list[ThreadWork]:
    """Wait for the threads, which may add further ones to the list. Return those that still run,
    except for daemon threads."""
    began = time.monotonic()
    for work in works:
        limit = DAEMON_SECONDS if work.is_daemon else THREAD_SECONDS
        if not work.ended.done():
            wait([work.ended], max(0.0, began + limit - time.monotonic()))
    return [work for work in works if not work.is_daemon and not work.ended.done()]


def allow_interrupts() -> bool:
    """Prepare the calling thread for `interrupt_body`, and return whether that is possible."""
    if not INTERRUPT or threading.current_thread() is not threading.main_thread():
        return False
    if signal.getsignal(INTERRUPT) == signal.SIG_DFL:
        signal.signal(INTERRUPT, _on_interrupt)
    return signal.getsignal(INTERRUPT) is _on_interrupt


def interrupt_body() -> None:
    """Raise `Suspended` in the main thread, if it runs the code of a suspended branch."""
    signal.pthread_kill(threading.main_thread().ident or 0, INTERRUPT)


def _on_interrupt(_: int, frame: FrameType | None) -> None:
    body = current_body.get()
    if body is not None and body.is_suspended and runs_users_code(frame):
        raise Suspended
