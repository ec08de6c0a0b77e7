"""Gives each start of a program its own process id.

The ids are above those of Linux and macOS, so a library in C that gets one cannot reach a real
process with it. They are never used again, and depend only on the host and the number of its start.

Some code compares `os.getpid()` with an id in a variable of its module to notice a fork. If all
processes share that module, each turn of another process would look like a fork, and the code would
drop the locks or threads of the first. No program can fork, so these modules get the real id.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from typing import Any, Final

from quorker_sim.programs.processes.process import ProgramProcess, here

FIRST_ID: Final = 5_000_000  # Linux allows ids up to 2**22.
IDS_PER_COMPUTER: Final = 100_000
INIT: Final = 1
NOTICING_FORKS: Final = re.compile(
    r"quorker(?!\.contrib\.celery\.deliveries)[._]"  # That module compares an id that Celery has read.
    r"|(multiprocessing\.util|billiard\.util|filelock\._api|filelock\._core\._fork)$"
    r"|(coverage|debugpy|opentelemetry|sentry_sdk|zmq)\b|_?pydev"
)
IN_PROC: Final = re.compile(r"/proc/(\d{7,})(/.*)?")


def id_of(process: ProgramProcess) -> int:
    return _supervisor_of(process) + process.start_number


def _supervisor_of(process: ProgramProcess) -> int:
    """Return the id of the parent of all programs of a computer, which never ends."""
    return FIRST_ID + IDS_PER_COMPUTER * [*process.peers].index(process.name)


def process_with(pid: int) -> ProgramProcess | None:
    """Return the living process with this id on the caller's computer."""
    return next((each for each in here().host.family if id_of(each) == pid and not each.is_dead), None)


def is_alive(pid: int) -> bool:
    return pid in (INIT, _supervisor_of(here())) or process_with(pid) is not None


def real_path(path: Any) -> Any:
    """Let the folder of a living process in /proc lead to that of the real one, for psutil."""
    found = IN_PROC.fullmatch(os.fsdecode(path)) if isinstance(path, str | os.PathLike) else None  # pyright: ignore[reportUnknownArgumentType]
    return f"/proc/self{found[2] or '/'}" if found and is_alive(int(found[1])) else path  # pyright: ignore[reportUnknownVariableType]


def _getpid(real: Callable[[], int]) -> int:
    process = here()
    caller = str(sys._getframe(2).f_globals.get("__name__"))  # pyright: ignore[reportPrivateUsage]
    is_own = process.memory is not None and process.memory.is_own(caller)
    return real() if NOTICING_FORKS.match(caller) and not is_own else id_of(process)


def _getppid(_: object) -> int:
    return _supervisor_of(here())


def _of_real_process(real: Any, pid: int, /, *args: Any) -> Any:
    """Let a call that only reads ask about the real process, for which 0 stands."""
    return real(0 if process_with(pid) else pid, *args)


PROCESS_IDS: Final[dict[str, Callable[..., Any]]] = {
    "os:getpid": _getpid,
    "os:getppid": _getppid,
    "os:getpgid": _of_real_process,
    "os:getsid": _of_real_process,
    "os:sched_getaffinity": _of_real_process,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
