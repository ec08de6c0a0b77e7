"""Finds the line of the user's code that a message should name."""

from __future__ import annotations

import sys
import sysconfig
import threading
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from traceback import walk_tb
from types import FrameType
from typing import Final

from quorker_transport.machine import REAL, running_on

LIBRARY_FOLDERS: Final = (sysconfig.get_path("stdlib"), "<frozen")
PACKAGE_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})
RUNTIMES: Final = sys.stdlib_module_names | {"trio", "anyio", "outcome"}
UNKNOWN_LINE: Final = "an unknown line"
this_thread: Final = threading.local()
own_places: Final[list[str]] = []
"""Holds the folders and files of the `own_packages` during a run. Each ends with a slash."""


class _OwnLine(str):
    """Marks a line as the user's, for the thread that this line starts."""

    __slots__ = ()


def users_line(frames: Iterable[tuple[FrameType, int]]) -> str:
    """Return the first of these lines that is the user's, or else the user's line that started the
    thread. An installed program has neither, so a package's line comes next, and Python's last."""
    of_package = of_runtime = ""
    for frame, line in frames:
        module, file = frame.f_globals.get("__name__") or "", frame.f_code.co_filename
        if module == "trio._core._run" and frame.f_code.co_name == "unrolled_run":
            break  # The frames beyond it started the simulation.
        if module.startswith(("quorker.", "quorker_")):
            continue
        if is_users(file):
            return _OwnLine(f"{Path(file).name}:{line}")
        if module.partition(".")[0] in RUNTIMES:
            of_runtime = of_runtime or f"{Path(file).name}:{line}"
        else:
            of_package = of_package or f"{_with_package(frame)}:{line}"
    start: str = getattr(this_thread, "line", UNKNOWN_LINE)
    if isinstance(start, _OwnLine):
        return start
    return of_package or (of_runtime if of_runtime and start == UNKNOWN_LINE else start)


def _with_package(frame: FrameType) -> str:
    """Return a path such as "shop/storage/__init__.py", because file names repeat."""
    package: str = frame.f_globals.get("__package__") or ""
    return Path(*package.split("."), Path(frame.f_code.co_filename).name).as_posix()


def line_of(error: BaseException) -> str:
    return users_line(reversed([*walk_tb(error.__traceback__)]))


def is_users(file: str) -> bool:
    """Return whether a source file is the user's, and neither Python's nor a library's."""
    return _is_not_installed(file) or f"{file}/".startswith(tuple(own_places))


@cache
def _is_not_installed(file: str) -> bool:
    if file.startswith(LIBRARY_FOLDERS) or not PACKAGE_FOLDERS.isdisjoint(Path(file).parts):
        return False
    return not any(_has_packages(str(each)) for each in Path(file).parents if str(each) in sys.path)


@cache
def _has_packages(folder: str) -> bool:
    """Return whether packages are installed in a folder that pip was told to use."""
    with running_on(REAL):
        return any(Path(folder).glob("*.dist-info"))
