"""Finds the user's code among the frames of a body, to name its line or to leave its loop."""

from __future__ import annotations

import sys
import threading
import weakref
from collections.abc import Iterator
from functools import partial
from inspect import currentframe
from opcode import opname
from types import CoroutineType, FrameType
from typing import TYPE_CHECKING, Final, TypeAlias, cast

from quorker.runtime.late_imports import in_trio_run, trio

if TYPE_CHECKING:
    import asyncio

    from _typeshed import TraceFunction
    from trio.lowlevel import Task as TrioTask

AsyncioTask: TypeAlias = "asyncio.Task[object]"
Caller: TypeAlias = "AsyncioTask | TrioTask | int"
"""Code runs in an async task, or else in the thread with this id."""
AnyCoroutine: TypeAlias = "CoroutineType[object, object, object]"

BRANCH_ENTRY: Final = "run_branch"
"""This function calls the code of a branch."""
_LIBRARIES: Final = frozenset(
    {"anyio", "asyncio", "concurrent", "contextlib", "quorker", "threading", "trio"}
)


class _Tracing(threading.local):
    """Says who traces this thread, and which debugger or coverage tool did so before."""

    def __init__(self) -> None:
        self.users: set[object] = set()
        self.before: TraceFunction | None = None


_tracing: Final = _Tracing()


def running_asyncio_task() -> AsyncioTask | None:
    """Return the asyncio task that calls this, or None. In tests, asyncio runs inside of trio."""
    module = sys.modules.get("asyncio")
    return module.current_task() if module and module._get_running_loop() else None


def caller(is_async: bool) -> Caller:
    """Return the async task that calls this, or else the id of the thread."""
    if is_async and (task := running_asyncio_task()) is not None:
        return task
    return trio.lowlevel.current_task() if is_async and in_trio_run() else threading.get_ident()


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def is_users(frame: FrameType) -> bool:
    return package_of(frame) not in _LIBRARIES


def _is_branch_entry(frame: FrameType) -> bool:
    return frame.f_code.co_name == BRANCH_ENTRY and package_of(frame) == "quorker"


def stack(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame and its callers."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def runs_users_code(frame: FrameType | None) -> bool:
    """Return whether this frame belongs to a branch that is not inside a call to quorker."""
    own = (each for each in stack(frame) if package_of(each) == "quorker")
    return (
        (innermost := next(own, None)) is not frame and innermost is not None and _is_branch_entry(innermost)
    )


def awaited(coroutine: object) -> Iterator[AnyCoroutine]:
    """Yield a suspended coroutine, the coroutine that it awaits, and so on."""
    while getattr(coroutine, "cr_frame", None) is not None:
        yield (suspended := cast("AnyCoroutine", coroutine))
        coroutine = suspended.cr_await


def coroutine_of(task: Caller) -> object:
    """Return the outermost coroutine of an async task, or None for a thread."""
    return cast("AsyncioTask", task).get_coro() if hasattr(task, "get_coro") else getattr(task, "coro", None)


def own_frames(task: Caller) -> list[FrameType]:
    """Return the user's frames in the calling task or thread, innermost first. Frames outside of
    the branch are left out."""
    return _inside_branch(currentframe(), getattr(coroutine_of(task), "cr_frame", None))


def frames_of(owner: Caller, coroutine: object) -> list[FrameType]:
    """Return the user's frames in another thread, or in its suspended `coroutine` if the branch is
    async, innermost first."""
    if isinstance(owner, int) and coroutine is None:
        return _inside_branch(sys._current_frames().get(owner), None)  # pyright: ignore[reportPrivateUsage]  # documented
    return [frame for each in awaited(coroutine) if (frame := each.cr_frame) and is_users(frame)][::-1]


def _inside_branch(innermost: FrameType | None, outermost: FrameType | None) -> list[FrameType]:
    frames: list[FrameType] = []
    for frame in stack(innermost):
        frames.append(frame)
        if frame is outermost or _is_branch_entry(frame):
            break
    return [*filter(is_users, frames)]


def raise_until_left(frames: list[FrameType], error: type[BaseException], user: object) -> None:
    """Raise `error` again whenever one of these frames of this thread has caught the exception that
    the caller is about to raise. Call `stop_tracing` with the same `user` afterwards.

    No call can leave `while True: try: ... except: continue`, because it is inside the `try`. But a
    trace function can raise at any line, as debuggers do to quit. This one raises at the first line
    after the handler, so all `except`, `finally` and `with` blocks end as usual.
    """
    handled_before = sys.exception()

    def trace(frame: FrameType, event: str, _argument: object) -> None:
        begins_handler = opname[frame.f_code.co_code[frame.f_lasti]] == "PUSH_EXC_INFO"
        if event == "line" and not begins_handler and sys.exception() in (None, handled_before):
            weakref.finalize(frame.f_trace, follow, frame)  # Python drops a trace function that raises.
            raise error

    def follow(frame: FrameType) -> None:
        frame.f_trace = partial(trace)
        sys.settrace(lambda _frame, _event, _argument: None)  # Frames that begin now are not traced.

    if not _tracing.users:
        _tracing.before = sys.gettrace()
    _tracing.users.add(user)
    for each in frames:
        follow(each)


def stop_tracing(user: object) -> None:
    if user in _tracing.users:
        _tracing.users.remove(user)
        if not _tracing.users:
            sys.settrace(_tracing.before)
