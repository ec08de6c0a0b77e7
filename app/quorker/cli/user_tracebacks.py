"""Shows where an error of the user's import or hook was raised.

The command line prints an expected error, such as an `OSError`, as one line. The user's code can
raise the same classes, and then that line would read like a failure of quorker. So the frames of an
error decide whether its traceback is printed. Its class decides only the line and the exit code.
"""

import sys
from contextlib import suppress
from traceback import format_exception
from types import TracebackType
from typing import Final, cast

from quorker.values.printable import printable
from quorker.values.remote_errors import formattable
from quorker_core.errors import QuorkerError

_NOT_OF_USERS: Final = {"quorker", "quorker_core", "quorker_sim", "quorker_transport", "importlib"}
# These functions pass on the errors of hooks. The errors of all other hooks are logged.
_HOOK_CALLERS: Final = {
    ("quorker.hooks", "call"),
    ("quorker.filters", "call_hooks"),
    ("quorker.filters", "call_hooks_blocking"),
}


def print_user_traceback(error: BaseException) -> None:
    """Print the traceback on stderr if an import or a hook of the user has raised the error."""
    if frames := _user_frames(error):
        _print_lines("".join(format_exception(None, formattable(error), frames)).removesuffix("\n"))
    elif isinstance(error, BaseExceptionGroup):
        for member in cast("BaseExceptionGroup[BaseException]", error).exceptions:
            print_user_traceback(member)
    elif isinstance(error.__cause__, QuorkerError | ImportError):  # quorker has added to the message.
        print_user_traceback(error.__cause__)


def print_notes_of(error: BaseException) -> None:
    """Print the notes of an error, such as the traceback of a simulated program, unless the
    error's own traceback has shown them."""
    if _user_frames(error):
        return
    for note in getattr(error, "__notes__", ()):
        _print_lines(note)


def _print_lines(text: str) -> None:
    with suppress(OSError):  # A closed pipe must not change the exit code.
        print(*map(printable, text.split("\n")), sep="\n", file=sys.stderr, flush=True)


def _user_frames(error: BaseException) -> TracebackType | None:
    """Return the traceback from the call of a hook on, or from the first frame inside an import
    that is not quorker's. Return None if there is neither."""
    frames = error.__traceback__
    is_importing = False
    while frames is not None:
        # The frame that Python adds for a failed lazy import has no module.
        module = frames.tb_frame.f_globals.get("__name__", "importlib")
        function = frames.tb_frame.f_code.co_name
        is_importing = is_importing or function == "<module>"
        is_users = module.partition(".")[0] not in _NOT_OF_USERS
        if (is_importing and is_users) or (module, function) in _HOOK_CALLERS:
            return frames
        frames = frames.tb_next
    return None
