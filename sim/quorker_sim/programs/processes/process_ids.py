"""Gives each start of a program its own process id.

The ids are above those of Linux and macOS, so a library in C that gets one cannot reach a real
process with it. They are never used again, and depend only on the host and the number of its start.

Some code compares `os.getpid()` with an id in a variable of its module to notice a fork. If all
processes share that module, each turn of another process would look like a fork, and the code would
drop the locks or threads of the first. No program can fork, so these modules get the real id.
"""

import os
import re
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorker_sim.programs.processes.process import ProgramProcess, current, here

FIRST_ID: Final = 5_000_000  # Linux allows ids up to 2**22.
IDS_PER_COMPUTER: Final = 100_000
INIT: Final = 1
NOTICING_FORKS: Final = re.compile(
    r"quorker(?!\.contrib\.celery\.deliveries)[._]"  # That module compares an id that Celery has read.
    r"|(multiprocessing\.util|billiard\.util|filelock\._api|filelock\._core\._fork)$"
    r"|(coverage|debugpy|opentelemetry|sentry_sdk|zmq)\b|_?pydev"
)
WITH_ID: Final = (
    "getpgid getsid sched_getaffinity sched_setaffinity sched_getparam sched_setparam sched_getscheduler "
    "sched_setscheduler"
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


def ids_of_programs() -> list[int]:
    """Return the ids of the living programs on the caller's computer."""
    return [id_of(each) for each in here().host.family if not each.is_dead]


def is_alive(pid: int) -> bool:
    return pid in (INIT, _supervisor_of(here()), *ids_of_programs())


def real_path(path: Any) -> Any:
    """Let the folder of a living process in /proc lead to that of the real one, for psutil."""
    found = None if isinstance(path, int | None) else IN_PROC.fullmatch(os.fsdecode(path))
    if found is None or not is_alive(int(found[1])):
        return path
    real = f"/proc/self{found[2] or '/'}"
    return os.fsencode(real) if isinstance(path, bytes) else real


def parent_of(pid: int) -> int:
    """Return the parent's id for the id of a living program, or of its parent."""
    return _supervisor_of(here()) if process_with(pid) else INIT


def _getpid(real: Callable[[], int]) -> int:
    process = here()
    caller = str(sys._getframe(2).f_globals.get("__name__"))  # pyright: ignore[reportPrivateUsage]
    is_own = process.memory is not None and process.memory.is_own(caller)
    return real() if NOTICING_FORKS.match(caller) and not is_own else id_of(process)


def _getppid(_: object) -> int:
    return _supervisor_of(here())


def of_real_process(real: Any, pid: int, /, *args: Any) -> Any:
    """Let a call about scheduling or limits concern the real process, for which 0 stands."""
    return real(0 if current() is not None and process_with(pid) else pid, *args)


def _priority(real: Any, which: int, who: int, *args: Any, **named: Any) -> Any:
    return of_real_process(partial(real, which, **named), who, *args)


PROCESS_IDS: Final[dict[str, Callable[..., Any]]] = {
    "os:getpid": _getpid,
    "os:getppid": _getppid,
    **{f"os:{name}": of_real_process for name in WITH_ID.split()},
    **dict.fromkeys(("os:getpriority", "os:setpriority"), _priority),
    "resource:prlimit": of_real_process,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
