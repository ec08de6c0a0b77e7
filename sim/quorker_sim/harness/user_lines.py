"""Finds the line of the user's code that a message should name."""

import os
import sys
import sysconfig
import threading
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum, auto
from functools import cache
from itertools import islice, takewhile
from pathlib import Path
from traceback import walk_tb
from types import FrameType
from typing import Final, NamedTuple, TypeAlias

from quorker_sim.world.stuck import RUNTIMES
from quorker_transport.machine import REAL, running_on

LIBRARY_FOLDERS: Final = (sysconfig.get_path("stdlib"), "<frozen")
PACKAGE_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})
DRIVERS: Final = ("asyncpg", "pg8000", "psycopg", "psycopg2", "psycopg_binary", "psycopg_pool", "pymysql")
OF_ORM: Final = frozenset({"django", "asgiref", "sqlalchemy", "sqlmodel", "flask_sqlalchemy", *DRIVERS})
"""All statements of an application pass through the same few lines of these packages."""
ROUTERS: Final = ("django.core.handlers.base", "starlette.routing")  # Beyond them is only middleware.
CALLERS_MAX: Final = 3
UNKNOWN_LINE: Final = "an unknown line"
this_thread: Final = threading.local()
own_places: Final[list[str]] = []
"""Holds the folders and files of the `own_packages` during a run. Each ends with a slash."""
Frames: TypeAlias = Iterable[tuple[FrameType, int]]
"""Yields frames with their lines, the innermost first."""


class _Rank(IntEnum):
    """Orders the owners of lines, the most telling first."""

    USER = auto()
    PACKAGE = auto()
    ORM = auto()
    RUNTIME = auto()  # also a script that only starts an installed program


class _Place(NamedTuple):
    rank: _Rank
    package: str
    line: str


class _OwnLine(str):
    """Marks a line as the user's, for the thread that this line starts."""

    __slots__ = ()


def users_line(frames: Frames) -> str:
    """Return the first of these lines that is the user's, or else the user's line that started the
    thread. An installed program has neither, so a package's line comes next, then an ORM's, and
    Python's last."""
    return _best_line(_places(frames))


def line_with_caller(frames: Frames) -> str:
    """Like `users_line`, but add its callers in the user's code, because it may be a helper."""
    stack = [*frames]
    of_view = [*takewhile(lambda each: each[0].f_globals.get("__name__") not in ROUTERS, stack)]
    places = _places(rest := iter(of_view))
    if places and places[-1].rank is not _Rank.USER and len(of_view) < len(stack):
        # A library has the view. The line that has started the server's thread says nothing.
        best = min(places, key=lambda each: (each.rank, each.package in DRIVERS))
        return best.line
    callers = islice(_callers(places, rest), CALLERS_MAX)
    return " from ".join(dict.fromkeys([_best_line(places), *callers]))


def _callers(inner: Sequence[_Place], rest: Iterator[tuple[FrameType, int]]) -> Iterator[str]:
    """Yield the direct caller of the user's line that ends `inner`. If the library of the query has
    called that code, as it calls a wrapper, go on with the user's line beyond the library."""
    if not inner or inner[-1].rank is not _Rank.USER:
        return
    libraries = OF_ORM.union(each.package for each in inner[:-1])
    needs_caller = True
    while (places := _places(rest)) and places[-1].rank is _Rank.USER:
        *between, caller = places
        has_runtime = any(each.rank is _Rank.RUNTIME for each in between)
        if has_runtime or (between and not _runs_queries(between[0], libraries)):
            return
        if between or needs_caller:
            yield caller.line
        needs_caller = bool(between)


def _runs_queries(place: _Place, libraries: frozenset[str]) -> bool:
    """Django also calls views, forms and receivers. Their callers would split a report."""
    return place.line.startswith("django/db/") if place.package == "django" else place.package in libraries


def place_of_call(frames: Frames) -> str:
    """Return words such as "at shop/views.py:7". If a library has made the call, they begin with
    its line, as in "in whoosh/index.py:40, called at shop/views.py:7"."""
    places = _places(frames)
    caller = next((each for each in places if each.rank < _Rank.RUNTIME), None)
    if caller is None or caller.rank is _Rank.USER:
        return f"at {_best_line(places)}"
    others = [each for each in places if each.package != caller.package and each.rank <= _Rank.PACKAGE]
    if others or isinstance(_starting_line(), _OwnLine):
        return f"in {caller.line}, called at {_best_line(others)}"
    return f"at {caller.line}"


def _best_line(places: Sequence[_Place]) -> str:
    best = min(places, key=lambda each: each.rank, default=None)
    start = _starting_line()
    if best is not None and best.rank is _Rank.USER:
        return _OwnLine(best.line)
    if best is None or isinstance(start, _OwnLine):
        return start
    return best.line if best.rank < _Rank.RUNTIME or start == UNKNOWN_LINE else start


def _starting_line() -> str:
    return getattr(this_thread, "line", UNKNOWN_LINE)


def _places(frames: Frames) -> list[_Place]:
    """Return the lines outside quorker, from the innermost up to the first that is the user's."""
    places = list[_Place]()
    callee = ""
    for frame, line in frames:
        module = frame.f_globals.get("__name__") or ""
        function = frame.f_code.co_name
        if module == "trio._core._run" and function == "unrolled_run":
            break  # The frames beyond it started the simulation.
        if not module.startswith(("quorker.", "quorker_")):
            package = _package_of(frame).partition(".")[0] or module.partition(".")[0]
            places.append(_Place(_rank_of(frame, package, callee), package, f"{path_of(frame)}:{line}"))
        if places and places[-1].rank is _Rank.USER:
            break
        callee = function
    return places


def _rank_of(frame: FrameType, package: str, callee: str) -> _Rank:
    file = frame.f_code.co_filename
    if not file.endswith(".py") and package != "__main__":  # A library has generated or compiled this code.
        file = getattr(sys.modules.get(package), "__file__", None) or file
    if is_users(file):
        is_console_script = package == "__main__" and not file.endswith((".py", ">"))
        is_launcher = is_console_script or callee == "execute_from_command_line"  # in manage.py
        return _Rank.RUNTIME if is_launcher else _Rank.USER
    if package in RUNTIMES:
        return _Rank.RUNTIME
    return _Rank.ORM if package in OF_ORM else _Rank.PACKAGE


def _package_of(frame: FrameType) -> str:
    names = frame.f_globals
    return str(names.get("__package__") or getattr(names.get("__spec__"), "parent", None) or "")


def path_of(frame: FrameType) -> str:
    """Return a path such as "shop/storage/__init__.py", because file names repeat. The name of a
    test file is enough."""
    name = os.path.basename(frame.f_code.co_filename)  # `pathlib` is slower, and each thread needs a line.
    package = "" if name.startswith(("test_", "<")) else _package_of(frame)
    return f"{package.replace('.', '/')}/{name}" if package else name


def line_of(error: BaseException) -> str:
    return users_line(reversed([*walk_tb(error.__traceback__)]))


def class_and_line(error: BaseException) -> str:
    """Return the key under which a search counts an error. Users' tests compare these keys, so
    their form is fixed. It leaves out the error's text, which may differ each time."""
    return f"{type(error).__name__} at {without_own_package(line_of(error))}"


def without_own_package(line: str) -> str:
    """Return a result of `line_of` with only the file's name, unless a library has the file."""
    is_library = not isinstance(line, _OwnLine) and line.partition("/")[0] not in RUNTIMES
    return line if is_library else line.rpartition("/")[2]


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
