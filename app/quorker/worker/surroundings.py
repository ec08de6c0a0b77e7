"""Restores what a sync job changed in its worker process, so that the next job does not see it.

Changes that a module makes while it is imported are kept. Python imports a module only once, so a
module that a task imports inside its function could not set its environment variables or install
its signal handlers again for the next job.
"""

from __future__ import annotations

import locale
import logging
import os
import signal
import sys
import threading
import time
import warnings
from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any, Final, TypeAlias, TypeVar

from quorker.worker.transactions import close_dead_connections, end_transactions, watch_transactions
from quorker_core.errors import abridged

logger = logging.getLogger("quorker.worker")
T = TypeVar("T")

State: TypeAlias = dict[str, dict[Any, Any]]
"""The settings of the process, by kind and name."""
_SIGNALS: Final = signal.valid_signals()


def call_unchanged(function: Callable[[], T]) -> tuple[T, bool]:
    """Call the function in the main thread. Return its value, and whether the process could be
    restored. If it could not, the caller must replace the process."""
    process, expected = os.getpid(), _read_state()
    watch_transactions()
    close_dead_connections()
    with warnings.catch_warnings(), _keeping_changes_of_imports(expected):
        value = copy_context().run(function)
    if os.getpid() != process:  # the task forked this process, and the transactions are its parent's
        return value, True
    try:
        _restore(expected)
        end_transactions()
    except Exception as error:  # noqa: BLE001  # drivers of databases raise their own
        logger.info("replacing a worker process, as a job changed it for good: %s", abridged(repr(error)))
        return value, False
    return value, True


def _read_state() -> State:
    return {
        "environment": dict(os.environ),
        "signal handlers": {number: signal.getsignal(number) for number in _SIGNALS},
        "warning filters": dict.fromkeys(reversed(warnings.filters), True),
        "process": {
            "directory": _working_directory(),
            "umask": _umask(),
            "locale": locale.setlocale(locale.LC_ALL),
            "showwarning": warnings.showwarning,
        },
    }


def _restore(state: State) -> None:
    """Raises any exception if something stays changed."""
    signal.setitimer(signal.ITIMER_REAL, 0)  # or an alarm of this job would end the next one
    for number, handler in state["signal handlers"].items():
        if signal.getsignal(number) is not handler:
            signal.signal(number, handler)
    if os.environ != state["environment"]:
        os.environ.clear()
        os.environ.update(state["environment"])
        time.tzset()
    filters: Any = warnings.filters
    filters[:] = reversed(state["warning filters"])
    process = state["process"]
    warnings.showwarning = process["showwarning"]
    if _working_directory() != process["directory"]:
        os.chdir(process["directory"])
    os.umask(process["umask"])
    if locale.setlocale(locale.LC_ALL) != process["locale"]:
        locale.setlocale(locale.LC_ALL, process["locale"])


@contextmanager
def _keeping_changes_of_imports(expected: State) -> Generator[None]:
    """While the block runs, add to `expected` what imports in the main thread change.

    Python has no public hook for the end of an import. Both the `import` statement and
    `import_module` load new modules through the function that is replaced here.
    """
    machinery: Any = sys.modules["_frozen_importlib"]
    find_and_load = machinery._find_and_load

    def observed(name: str, *rest: Any) -> Any:
        if name in sys.modules or threading.current_thread() is not threading.main_thread():
            return find_and_load(name, *rest)
        before = _read_state()
        machinery._find_and_load = find_and_load  # the imports of that module count as part of it
        try:
            return find_and_load(name, *rest)
        finally:
            machinery._find_and_load = observed
            _add_changes(expected, before, _read_state())

    machinery._find_and_load = observed
    try:
        yield
    finally:
        machinery._find_and_load = find_and_load


def _add_changes(expected: State, before: State, after: State) -> None:
    for kind, settings in expected.items():
        for name in before[kind].keys() - after[kind].keys():
            settings.pop(name, None)
        settings.update(
            {
                name: new
                for name, new in after[kind].items()
                if name not in before[kind] or before[kind][name] != new
            }
        )


def _working_directory() -> str:
    """Return "" if the directory was removed."""
    try:
        return os.getcwd()
    except OSError:
        return ""


def _umask() -> int:
    mask = os.umask(0o077)
    os.umask(mask)
    return mask
