"""Finds the line of the user's code that a message should name."""

from __future__ import annotations

import sys
import sysconfig
import threading
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Final

from quorker_transport.machine import REAL, running_on

LIBRARY_FOLDERS: Final = (sysconfig.get_path("stdlib"), "<frozen")
PACKAGE_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})
this_thread: Final = threading.local()


def users_line(frames: Iterable[tuple[FrameType, int]]) -> str:
    """Return the first of these lines that is the user's. If there is none, return the line that
    started the thread, or the first line in a library."""
    places: list[tuple[str, int]] = []
    for frame, line in frames:
        if frame.f_globals.get("__name__") == "trio._core._run" and frame.f_code.co_name == "unrolled_run":
            break  # The frames beyond it started the simulation.
        if not frame.f_globals.get("__name__", "").startswith(("quorker.", "quorker_")):
            places.append((frame.f_code.co_filename, line))
    lines = [(is_users(file), f"{Path(file).name}:{line}") for file, line in places]
    own = (text for is_own, text in lines if is_own)
    return next(own, getattr(this_thread, "line", lines[0][1] if lines else "an unknown line"))


@cache
def is_users(file: str) -> bool:
    """Return whether a source file belongs neither to Python nor to an installed package."""
    if file.startswith(LIBRARY_FOLDERS) or not PACKAGE_FOLDERS.isdisjoint(Path(file).parts):
        return False
    return not any(_has_packages(str(each)) for each in Path(file).parents if str(each) in sys.path)


@cache
def _has_packages(folder: str) -> bool:
    """Return whether packages are installed in a folder that pip was told to use."""
    with running_on(REAL):
        return any(Path(folder).glob("*.dist-info"))
