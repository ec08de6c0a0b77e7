"""Starts the member or worker of a site after the first request of each server process.

Otherwise it would start only at the first `enqueue`, and schedules and outbox rows would wait until
then. Django has no hook for the start of a server: `AppConfig.ready` also runs in each management
command, and before a server forks.

The start runs in a thread, so that no page waits or fails for it. It follows the request, because
both import the URLconf, and two threads that do so can see each other's unfinished modules.
"""

import inspect
import logging
import os
import sys
import threading
import time
import traceback
from typing import Final

from django.core.signals import request_finished

from quorker.contrib.django.backend import configured_backends, opener_of
from quorker.runtime.django_connections import close_django_connections
from quorker.runtime.frameworks import is_django_test
from quorker.runtime.unsupported import green_threads_problem
from quorker_transport.loggers import get_logger
from quorker_transport.machine import REAL, this_machine

logger = get_logger("quorker.django")
RETRY_SECONDS_MAX: Final = 300
FORK_SECONDS: Final = 10  # The start itself may be the one that forks.
_has_tried: Final = threading.Event()
_starters: Final[dict[int, threading.Thread]] = {}  # by process


def start_after_first_request() -> None:
    request_finished.connect(_on_request_finished)


def _on_request_finished(sender: object, **_: object) -> None:
    """`sender` is the handler's class, or None for a response of Django's test client."""
    if this_machine() is not REAL:  # A simulation connects the App and runs the workers itself.
        return
    if os.getpid() in _starters or sender is None or is_django_test() or _is_in_import():
        return
    thread = threading.Thread(target=_start, name="quorker-start", daemon=True)
    if _starters.setdefault(os.getpid(), thread) is thread:
        if sys.platform != "win32":  # A fork would inherit the locks of the thread's imports.
            os.register_at_fork(before=lambda: _has_tried.wait(FORK_SECONDS))
        thread.start()


def _is_in_import() -> bool:
    """A `wsgi.py` may warm up with a request, in a process that then only forks the servers."""
    return any(
        frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") != "__main__"
        for frame, _ in traceback.walk_stack(inspect.currentframe())
    )


def _start() -> None:
    seconds = 1
    logged = set[tuple[int, type]]()
    while not _try_to_start(logged):
        time.sleep(seconds)
        seconds = min(2 * seconds, RETRY_SECONDS_MAX)


def _try_to_start(logged: set[tuple[int, type]]) -> bool:
    """Return False if the start must be tried again. Each type of error is logged once. An error of
    the function `open` itself is only a warning, because the process may be a mere client."""
    level = logging.WARNING
    try:
        for backend in configured_backends():
            level = logging.WARNING
            if backend.options.get("open") and opener_of(backend):
                level = logging.ERROR
                backend.open_connection(even_as_client=False)
    except Exception as error:  # it is logged with its traceback
        if problem := green_threads_problem():
            logger.warning("this process runs no jobs, and requests that use quorker will fail: %s", problem)
            return True
        if (level, type(error)) not in logged:
            logged.add((level, type(error)))
            logger.log(
                level,
                "the connection in the setting TASKS cannot be opened. If it is a member or has workers, "
                "they start when a later attempt succeeds. This error is logged only once",
                exc_info=True,
            )
        return False
    finally:
        close_django_connections()  # An imported module may have made a query.
        _has_tried.set()
    if logged:
        logger.info("the connection in the setting TASKS no longer fails")
    return True
