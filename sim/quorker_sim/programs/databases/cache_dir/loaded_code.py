"""Finds the files of the code that runs, and notices if they no longer hold that code."""

import os
import struct
import sys
import time
import warnings
from collections.abc import Container, Iterator
from contextlib import suppress
from functools import cache
from importlib.machinery import SourcelessFileLoader
from importlib.util import MAGIC_NUMBER, cache_from_source, source_from_cache
from pathlib import Path
from types import ModuleType
from typing import Final

from quorker_sim.harness.user_lines import is_users
from quorker_sim.programs.processes.memory import is_always_shared

IMPORTED_AT: Final = time.time()
HEADER: Final = struct.Struct("<4sIII")  # of a .pyc file, as in PEP 552
UNCHECKED: Final = 1
START_FIELD: Final = 19  # in /proc/PID/stat, after the name


def shared_modules() -> Iterator[tuple[str, str]]:
    """Yield the name and the file of each imported module that a setup may not import anew."""
    for name, module in dict[str, object](sys.modules).items():
        if issubclass(type(module), ModuleType) and name not in ("__main__", "__mp_main__"):
            file = object.__getattribute__(module, "__dict__").get("__file__")  # It may be lazy.
            if isinstance(file, str) and (is_always_shared(name.partition(".")[0]) or not is_users(file)):
                yield name, file


def source_of(path: str) -> str:
    """Return the source of a file with cached bytecode, and any other path unchanged."""
    folder, name = os.path.split(path)
    stem, tag, rest = name.rpartition(f".{sys.implementation.cache_tag}")
    if tag and rest.endswith(".pyc"):
        with suppress(ValueError):  # Python's function refuses a stem with a dot, as migrations have.
            return source_from_cache(f"{folder}/x{tag}.pyc").removesuffix("x.py") + f"{stem}.py"
    return path


def is_newer_than_process(file: str) -> bool:
    with suppress(OSError):
        return _changed_at(os.stat(file)) > _process_start()
    return False


def _changed_at(status: os.stat_result) -> float:
    """Prefer the ctime, which cannot be set back. But an installer's hard link changes it too."""
    return status.st_ctime if status.st_nlink == 1 else status.st_mtime


@cache
def _process_start() -> float:
    if sys.platform == "linux":
        with suppress(OSError):
            ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[START_FIELD]) + 1
            return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")
    return IMPORTED_AT


def outdated_bytecode(source: str, shared: Container[str]) -> str:
    """Return the file with other code that Python runs in place of this source, or "". Python
    misses an edit that keeps the size and the second of the last change."""
    if not source.endswith(".py"):
        return ""
    with suppress(OSError, struct.error):
        status = os.stat(source)
        cached = Path(cache_from_source(source))
        if _changed_at(status) < cached.stat().st_mtime and (source in shared or not is_users(source)):
            return ""  # Compiling all libraries would take seconds.
        magic, flags, *stamp = HEADER.unpack_from(cached.read_bytes())
        is_accepted = flags == UNCHECKED or stamp == [int(status.st_mtime), status.st_size]
        if magic == MAGIC_NUMBER and is_accepted and not _compiles_to(source, str(cached)):
            return str(cached)
    return ""


def _compiles_to(source: str, cached: str) -> bool:
    with suppress(SyntaxError, ValueError, EOFError, ImportError), warnings.catch_warnings(action="ignore"):
        code = compile(Path(source).read_bytes(), source, "exec", dont_inherit=True)
        return code == SourcelessFileLoader("cached", cached).get_code("cached")
    return False
