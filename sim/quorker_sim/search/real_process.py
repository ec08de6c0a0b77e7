"""Measures the time that this real process could use, and ends it if it loops in C code.

Such a loop lets no signal handler run, and usually no other thread. Only the system can end it.
"""

import faulthandler
import signal
import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from typing import Final

if sys.platform != "win32" and sys.platform != "emscripten":
    from resource import RUSAGE_SELF, getrusage

HAS_UNIX_PROCESSES: Final = sys.platform not in ("win32", "emscripten")
OWN_PROCESS: Final = threading.Event()
"""Is set in a process that was started for `quorker sim` or for a pool. Any other process belongs
to a caller, so it is not ended, and runs a single job itself."""


def is_signal_free(name: str) -> bool:
    return (
        HAS_UNIX_PROCESSES
        and threading.current_thread() is threading.main_thread()
        and signal.getsignal(signal.Signals[name]) == signal.SIG_DFL
    )


class UsableTime:
    """Counts so that neither a starved nor a suspended process seems to hang."""

    def __init__(self) -> None:
        self.cpu_s, self._preemptions = _usage()

    def since_last_look(self, interval_s: float) -> float:
        """Return the CPU time if the system has preempted the process. Otherwise it has computed or
        waited by its own choice, and one interval counts, however late the look is."""
        cpu_s = self.cpu_s
        preemptions = self._preemptions
        self.cpu_s, self._preemptions = _usage()
        return interval_s if preemptions == self._preemptions else self.cpu_s - cpu_s


def _usage() -> tuple[float, int]:
    usage = getrusage(RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime, usage.ru_nivcsw


@contextmanager
def fatal_timer(cpu_s: float) -> Generator[Callable[[float], object]]:
    """Print the stacks and end the process after this CPU time. Yield a function that sets the time
    anew. A crash in C code also prints the stacks."""
    if not (OWN_PROCESS.is_set() and is_signal_free("SIGVTALRM")):
        yield lambda _: None
        return
    set_timer = partial(signal.setitimer, signal.ITIMER_VIRTUAL)
    faulthandler.enable(file=2)
    faulthandler.register(signal.SIGVTALRM, file=2, chain=True)
    try:
        set_timer(cpu_s)
        yield set_timer
    finally:
        set_timer(0)
        faulthandler.unregister(signal.SIGVTALRM)
