"""Knows which threads are at work for a job, because only an idle job lends its place, and because
the threads of a sync task can use `current_job`.

A thread does not say who has started it. So a worker wraps `Thread.start` and
`ThreadPoolExecutor.submit`, as tracing libraries do. The wrappers only note the job of the caller.
"""

import sys
import sysconfig
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, partial
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from quorker.context import in_job, jobs_of_threads
from quorker.values.aliases import UserFunction

_SHARED_THREADS: Final = ("concurrent.futures.thread", "anyio.", "trio._core._thread_cache")
"""The threads that these modules run serve all jobs. Their work is noted when it is submitted, or
an async task awaits it, and is busy meanwhile."""


@cache
def note_threads_of_jobs() -> None:
    """Begin to note the threads that jobs start, and the work that they give to thread pools."""
    start = threading.Thread.start
    submit = ThreadPoolExecutor.submit

    def start_thread(thread: threading.Thread) -> None:
        if job := _job_of_caller():
            jobs_of_threads[thread] = job
        start(thread)

    def submit_work(
        pool: ThreadPoolExecutor, call: UserFunction, /, *args: Any, **kwargs: Any
    ) -> Future[Any]:
        if (job := _job_of_caller()) and shares_objects(pool):
            call = partial(_work_for, job, call)
        ended: Future[Any] = submit(pool, call, *args, **kwargs)
        if job:
            jobs_of_threads[ended] = job
        return ended

    threading.Thread.start = start_thread  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit_work  # type: ignore[method-assign, assignment]


def _job_of_caller() -> object:
    return in_job() or jobs_of_threads.get(threading.current_thread())


def _work_for(job: object, call: UserFunction, /, *args: object, **kwargs: object) -> object:
    """Let a thread of a pool belong to the job during a call, and with it what the call starts."""
    jobs_of_threads[thread := threading.current_thread()] = job
    try:
        return call(*args, **kwargs)
    finally:
        jobs_of_threads.pop(thread, None)


def shares_objects(pool: object) -> bool:
    """Return whether the pool runs its work in threads of this interpreter. The class
    `InterpreterPoolExecutor` is a thread pool too, but copies its work to other interpreters."""
    copying = getattr(sys.modules.get("concurrent.futures.interpreter"), "InterpreterPoolExecutor", ())
    return isinstance(pool, ThreadPoolExecutor) and not isinstance(pool, copying)


def why_threads_are_busy() -> str:
    """Say which thread may be at work for the current job, or return ""."""
    frames = sys._current_frames()  # pyright: ignore[reportPrivateUsage]  # It is documented, despite its underscore.
    for reference in jobs_of_threads.keyrefs():
        if (work := reference()) is None or jobs_of_threads.get(work) != in_job():
            continue
        if isinstance(work, Future) and not work.done():
            return "a thread pool is working for it"
        if isinstance(work, threading.Thread) and _may_work(work, frames.get(work.ident or 0)):
            return f"the thread {work.name} may be working for it"
    return ""


def _may_work(thread: threading.Thread, innermost: FrameType | None) -> bool:
    if (
        innermost is None
        or not thread.is_alive()
        or thread.name.startswith("quorker")
        or _is_shared(innermost)
    ):
        return False
    # Daemon threads of libraries send metrics or keep connections alive.
    return not thread.daemon or not all(_is_of_library(frame) for frame, _ in walk_stack(innermost))


def _is_shared(innermost: FrameType) -> bool:
    return any(
        frame.f_code.co_qualname.startswith(("_worker", "WorkerThread."))
        and _module_of(frame).startswith(_SHARED_THREADS)
        for frame, _ in walk_stack(innermost)
    )


def _is_of_library(frame: FrameType) -> bool:
    folders = (*map(sysconfig.get_path, ("stdlib", "purelib", "platlib")), "<frozen")
    return _module_of(frame).startswith("quorker") or frame.f_code.co_filename.startswith(folders)


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
