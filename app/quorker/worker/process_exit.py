"""How a worker process ends: in order when it is dismissed, or at once when its worker is gone."""

from __future__ import annotations

import atexit
import os
import threading
from collections.abc import Callable
from typing import Any, Final, NoReturn

from quorker.hooks import stop_process
from quorker.worker.watchdog_process import kill_with_descendants

DISMISS_SECONDS: Final = 10.0
"""The time for `on_process_stop` hooks and `atexit` handlers together."""
THREADS_SECONDS: Final = 1.0


def die_with_descendants() -> NoReturn:
    """End this process and the programs that its tasks have started."""
    if os.getsid(0) == os.getpid():
        kill_with_descendants(os.getpid())
    os._exit(1)


def prepare_exit() -> None:
    """Run the stop hooks, and make sure that the `atexit` handlers run and that the process ends.

    Python runs `atexit` handlers only after all threads that are not daemons have ended, and a task
    may have left a thread that never ends. If the handlers have not begun after a second, a timer
    runs them.
    """
    _after(DISMISS_SECONDS + 1, die_with_descendants)  # in case the worker is gone and cannot do it
    stop_process()
    running_handlers = threading.RLock()

    def exit_despite_threads() -> None:
        if running_handlers.acquire(blocking=False):
            handlers: Any = atexit  # the module has no public way to run them
            handlers._run_exitfuncs()
            die_with_descendants()

    atexit.register(running_handlers.acquire)  # the handler that is registered last runs first
    _after(THREADS_SECONDS, exit_despite_threads)


def _after(seconds: float, function: Callable[[], object]) -> None:
    timer = threading.Timer(seconds, function)
    timer.daemon = True
    timer.start()
