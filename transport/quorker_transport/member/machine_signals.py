"""Tells what a state machine's code has raised from what a signal has raised inside that code.

The first happens on every member, and becomes a reply. A signal reaches only one member, which must
stop instead, because its call has ended halfway.
"""

import signal
import threading
from itertools import pairwise
from traceback import walk_tb
from types import FrameType
from typing import cast


def is_from_signal(error: BaseException) -> bool:
    """Return whether the handler of a signal may have raised this error to end the process."""
    if isinstance(error, Exception) or threading.current_thread() is not threading.main_thread():
        return False  # Handlers run only in the main thread.
    handlers = map(signal.getsignal, signal.valid_signals())
    if isinstance(error, KeyboardInterrupt) and signal.default_int_handler in handlers:
        return True  # This handler leaves no frame in the traceback. trio replaces it for SIGINT.
    frames = (frame for frame, _ in walk_tb(error.__traceback__))
    return any(_is_handler(frame, caller) for caller, frame in pairwise(frames))


def _is_handler(frame: FrameType, caller: FrameType) -> bool:
    """Recognize a handler by its last argument, which is the frame that it has interrupted. The
    handler may no longer be installed."""
    values: list[object] = [*frame.f_locals.values()]
    rests = [cast("tuple[object, ...]", each)[-1] for each in values if type(each) is tuple and each]
    return any(each is caller for each in (*values, *rests))
