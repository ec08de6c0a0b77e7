"""Hides the test's terminal, because a program on a server has none.

Otherwise a program would print colours, ask questions or change the terminal's settings only when
a person starts the test, and its run would differ from the same run in CI.
"""

import errno
import os
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from typing import Any, Final, NoReturn

TERMINAL: Final = "/dev/tty"
STANDARD_DESCRIPTORS: Final = (0, 1, 2)
STREAM_NAMES: Final = ("stdin", "stdout", "stderr", "__stdin__", "__stdout__", "__stderr__")
OF_TERMIOS: Final = "tcgetattr tcsetattr tcgetwinsize tcsetwinsize tcdrain tcflow tcflush tcsendbreak"
_real_stat: Final = os.stat
is_real_terminal: Final = os.isatty


def leads_to_terminal(path: Any) -> bool:
    """Return whether a real path leads to /dev/tty."""
    with suppress(OSError, ValueError):
        if not isinstance(path, int) and stat.S_ISCHR((status := _real_stat(path)).st_mode):
            return os.path.samestat(status, _real_stat(TERMINAL))
    return False


def fail_to_open(path: Any) -> NoReturn:
    """Raise what a process without a controlling terminal gets for /dev/tty."""
    raise OSError(errno.ENXIO, os.strerror(errno.ENXIO), os.fsdecode(path))


def fail_for_standard_stream(file: Any, kind: type[Exception] = OSError) -> None:
    if (file.fileno() if hasattr(file, "fileno") else file) in STANDARD_DESCRIPTORS:
        raise kind(errno.ENOTTY, os.strerror(errno.ENOTTY))


def _ask_os(real: Any, number: int = 1, /) -> Any:
    fail_for_standard_stream(number)
    return real(number)


def _ask_termios(real: Any, file: Any, /, *args: Any) -> Any:
    fail_for_standard_stream(file, sys.modules["termios"].error)
    return real(file, *args)


def _isatty(real: Any, number: int, /) -> bool:
    return number not in STANDARD_DESCRIPTORS and bool(real(number))


def _no(_: object) -> bool:
    return False


def _is_at_terminal(stream_name: str) -> bool:
    with suppress(AttributeError, OSError, ValueError):  # The stream may be None, or closed.
        stream = attrgetter(stream_name)(sys)
        return hasattr(stream, "__dict__") and bool(stream.isatty())
    return False


def without_terminal() -> dict[str, Callable[..., Any]]:
    """Return the replacements by MODULE:NAME for the streams that the test has now."""
    streams = (f"{name}{layer}" for name in STREAM_NAMES for layer in ("", ".buffer"))
    return {
        **{f"sys:{name}.isatty": _no for name in filter(_is_at_terminal, streams)},
        **{f"termios:{name}": _ask_termios for name in OF_TERMIOS.split()},
        **dict.fromkeys(("os:get_terminal_size", "os:ttyname", "os:tcgetpgrp"), _ask_os),
        "os:isatty": _isatty,
    }
