"""Finds the user's code among the frames of a body, to name its line or to leave its loop.

Only the handling of mistakes needs this module. A correct body never depends on it.
"""

import sys
import threading
import weakref
from collections.abc import Iterator
from functools import partial
from inspect import currentframe
from opcode import opname
from types import CoroutineType, FrameType
from typing import TYPE_CHECKING, Final, cast

from quorker.durable.loops import Caller, coroutine_of
from quorker.isolation import is_of_simulator
from quorker_transport.assumptions import assumption

if TYPE_CHECKING:
    from _typeshed import TraceFunction


BRANCH_ENTRY: Final = "run_branch"
"""This is the name of the function in `body.py` that calls the user's code of a durable task."""
_LIBRARIES: Final = frozenset(
    {"anyio", "asyncio", "concurrent", "contextlib", "quorker", "threading", "trio"}
)


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def is_users(frame: FrameType) -> bool:
    return package_of(frame) not in _LIBRARIES


def is_called_by_user() -> bool:
    """Return whether the user's code has called the calling function. A test or a simulation may
    have put wrappers of the simulator between them."""
    callers = stack(sys._getframe(2))  # pyright: ignore[reportPrivateUsage]
    return is_users(
        next(each for each in callers if not is_of_simulator(str(each.f_globals.get("__name__"))))
    )


def _is_branch_entry(frame: FrameType) -> bool:
    return frame.f_code.co_name == BRANCH_ENTRY and package_of(frame) == "quorker"


def stack(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame and its callers."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def frames_of_thread(thread: int) -> Iterator[FrameType]:
    return stack(sys._current_frames().get(thread))  # pyright: ignore[reportPrivateUsage]  # the function is documented, despite its underscore


def runs_users_code(frame: FrameType | None) -> bool:
    """Return whether this frame runs the user's code of a durable task, and is not inside a call
    from that code to quorker."""
    for each in stack(frame):
        if package_of(each) == "quorker":
            return each is not frame and _is_branch_entry(each)
    return False


def awaited(coroutine: object) -> Iterator[CoroutineType[object, object, object]]:
    """Yield a suspended coroutine, the coroutine that it awaits, and so on."""
    while getattr(coroutine, "cr_frame", None) is not None:
        suspended = cast("CoroutineType[object, object, object]", coroutine)
        yield suspended
        coroutine = suspended.cr_await


def own_frames(task: Caller) -> list[FrameType]:
    """Return the frames of user code in the calling task or thread, innermost first. Frames of the
    code that called the durable task are left out."""
    return _inside_branch(stack(currentframe()), getattr(coroutine_of(task), "cr_frame", None))


def frames_of(owner: Caller, coroutine: object) -> list[FrameType]:
    """Return the frames of user code, innermost first, in the thread `owner`, or in the suspended
    `coroutine` if the code is async."""
    if isinstance(owner, int) and coroutine is None:
        return _inside_branch(frames_of_thread(owner), None)
    frames = [each.cr_frame for each in awaited(coroutine)]
    return [frame for frame in reversed(frames) if frame and is_users(frame)]


def _inside_branch(callers: Iterator[FrameType], outermost: FrameType | None) -> list[FrameType]:
    frames: list[FrameType] = []
    for frame in callers:
        frames.append(frame)
        if frame is outermost or _is_branch_entry(frame):
            break
    return [*filter(is_users, frames)]


# ---------------------------------------- leaving a loop that catches everything


class _Tracing(threading.local):
    """Holds the callers that are using `raise_until_left` in this thread, and the trace function
    that a debugger or coverage tool had set before."""

    def __init__(self) -> None:
        self.users: set[object] = set()
        self.before: TraceFunction | None = None


_tracing: Final = _Tracing()


def raise_until_left(frames: list[FrameType], error: type[BaseException], user: object) -> None:
    """Make the exception that the caller is about to raise escape from these frames of this thread:
    whenever one of them catches it, raise `error` there. Call `stop_tracing` with the same `user`
    afterwards.

    An ordinary call cannot break out of `while True: try: ... except: continue`, because the call
    is inside the `try`. But a trace function can raise at any line, as debuggers do to quit. The
    trace function here raises at the first line after the handler, so all `except`, `finally` and
    `with` blocks end as usual.
    """
    if _tracing_leaves_loops():
        _trace_handlers(frames, error, user)


def _trace_handlers(frames: list[FrameType], error: type[BaseException], user: object) -> None:
    handled_before = sys.exception()

    def trace(frame: FrameType, event: str, _argument: object) -> None:
        begins_handler = opname[frame.f_code.co_code[frame.f_lasti]] == "PUSH_EXC_INFO"
        is_in_handler = begins_handler or sys.exception() not in (None, handled_before)
        if event == "line" and not is_in_handler:
            # Python drops a trace function that raises, but an outer `try` may catch the error too.
            # So tracing begins again as soon as the dropped function is freed.
            weakref.finalize(frame.f_trace, follow, frame)
            raise error

    def follow(frame: FrameType) -> None:
        frame.f_trace = partial(trace)  # This makes a new object, which only the frame refers to.
        sys.settrace(lambda _frame, _event, _argument: None)  # turns tracing on, but not for new frames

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


@assumption(
    "exceptions from trace functions",
    otherwise="a durable task that catches BaseException in a loop cannot be stopped",
)
def _tracing_leaves_loops() -> bool:
    caught: list[str] = []

    def catch_twice() -> None:
        for _ in range(2):
            try:
                _trace_handlers([sys._getframe()], LookupError, catch_twice)  # pyright: ignore[reportPrivateUsage]
                raise LookupError
            except LookupError:
                caught.append("in the loop")

    try:
        catch_twice()
    except LookupError:
        caught.append("outside")
    finally:
        stop_tracing(catch_twice)
    return caught == ["in the loop", "outside"]
