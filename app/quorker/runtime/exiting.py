"""Makes sure that a process ends, although tasks have left threads behind.

Python waits for all threads that are not daemons, and for those of executors, before it runs the
`atexit` handlers and exits. A task may have left a thread that never ends, for example in
`asyncio.to_thread`. Error trackers send their last events in `atexit` handlers, so those still run.
"""

import atexit
import threading
import time
from collections.abc import Callable
from typing import Any

from quorker_transport.assumptions import assumption


def exit_despite_threads(end: Callable[[], object], threads_seconds: float, seconds_max: float) -> None:
    """Call `end` if the exit of the interpreter hangs: after `threads_seconds` if it still waits
    for threads, and after `seconds_max` in any case."""
    if not _exit_can_be_followed():
        return
    is_exiting = threading.Event()
    running_handlers = threading.RLock()
    # `threading` and `atexit` have no public functions for what is needed here.
    private_threading: Any = threading
    private_atexit: Any = atexit

    def end_after_handlers() -> None:
        if running_handlers.acquire(blocking=False):
            private_atexit._run_exitfuncs()
            end()

    def after(seconds: float, function: Callable[[], object]) -> None:
        is_exiting.wait()
        time.sleep(seconds)
        function()

    # The timers start now, because newer versions of Python start no threads while they exit.
    for timer in ((threads_seconds, end_after_handlers), (seconds_max, end)):
        threading.Thread(target=after, args=timer, name="quorker-exit", daemon=True).start()
    # Both `threading` and `atexit` run their exit handlers in reverse order of registration.
    private_threading._register_atexit(is_exiting.set)
    atexit.register(running_handlers.acquire)


@assumption("the exit handlers of threading and atexit", otherwise="a thread that never ends delays the exit")
def _exit_can_be_followed() -> bool:
    return hasattr(threading, "_register_atexit") and hasattr(atexit, "_run_exitfuncs")
