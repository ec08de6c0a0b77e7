"""Keeps a test that is repeated hundreds of times from the servers that it has not allowed."""

import os
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from contextvars import Context
from functools import partial
from multiprocessing.process import BaseProcess
from typing import Any, Final

from quorker.isolation.drivers import MYSQL_PORT, POSTGRES_PORT
from quorker.isolation.effects import AllowedReal, Effect, plain_host, remedy_for
from quorker.isolation.error_rule import ExpectedError
from quorker.isolation.guard import Guard
from quorker.isolation.replacements import Replacements, replace
from quorker.testing.draining import TestingStopped
from quorker.testing.faults.caller import here
from quorker.testing.faults.story import user_line
from quorker.worker.process_pools import follow_process_starts

ADVICE: Final = "replace the service by a fake, with world.outside(...)"
PORTS: Final = {"postgresql": POSTGRES_PORT, "mysql": MYSQL_PORT, "oracle": 1521}


def run_guarded(run: Callable[[], object], allowed: AllowedReal, expected: Sequence[ExpectedError]) -> None:
    """Make one run under guard. It may use files and SQLite. A log handler may send mail,
    and another program may connect unseen, so both are guarded."""
    __tracebackhide__ = True
    follow_process_starts()
    with _processes_outside_of_run():
        Guard(partial(_allows, allowed), _culprit, _refusal, expected, exempt=()).run(run)


def _start_processes_outside(undo: ExitStack) -> None:
    """Let a forked process begin like a spawned one: without the clock, the guard and the faults of
    the run, which context variables carry."""
    start = BaseProcess.start

    def start_outside(process: BaseProcess) -> None:
        if here.get(None) is None:
            start(process)
        else:
            Context().run(start, process)

    replace(undo, BaseProcess, "start", start_outside)


_processes_outside_of_run: Final = Replacements(_start_processes_outside)


def _allows(allowed: AllowedReal, effect: Effect) -> bool:
    if effect.program:
        return allowed.allows_path(_path_of(effect.program))
    if effect.address is None or _is_of_multiprocessing(effect.address) or allowed.allows(effect):
        return True
    return any(_leads_to(database, effect) for database in _test_databases())


def _is_of_multiprocessing(address: object) -> bool:
    """Return whether this is the socket of a fork server or a manager. It lies in a temporary
    folder of `multiprocessing`, and leads to a process like those that a task may fork or spawn.
    """
    return isinstance(address, str) and os.path.basename(os.path.dirname(address)).startswith("pymp-")


def _path_of(program: str) -> str:
    return os.path.abspath(shutil.which(program) or program)


def _test_databases() -> Iterator[Any]:
    """Yield Django's connections whose database its test runner has replaced."""
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return
    for connection in sys.modules["django.db"].connections.all():
        settings = connection.settings_dict
        prefix = settings["TEST"]["NAME"] or "test_"  # A parallel run adds a suffix.
        if connection.vendor != "sqlite" and str(settings["NAME"]).startswith(prefix):
            yield connection


def _leads_to(connection: Any, effect: Effect) -> bool:
    """The server of the test database often has a real database too, so compare the names of
    databases if the driver tells them."""
    settings = connection.settings_dict
    if effect.database:
        return bool(effect.database == settings["NAME"])
    host = settings["HOST"] or "localhost"
    if host.startswith("/"):
        return AllowedReal.read([host]).allows(effect)
    port = int(settings["PORT"] or PORTS.get(connection.vendor, 0))
    return AllowedReal(((plain_host(host), port),)).allows(effect)


def _culprit() -> str:
    caller = here.get(None)
    return "the test" if caller is None else caller.label


def _refusal(name: str, effect: Effect) -> Exception:
    line = user_line() or "an unknown line"
    if effect.program:
        return TestingStopped(
            f"{name} would start {effect.program} at {line}, which could reach a real server: {ADVICE}, "
            f"or pass allow_real=[{_path_of(effect.program)!r}] if every run may really start it"
        )
    return TestingStopped(
        f"{name} would {effect.verb} {effect.target} at {line}: {remedy_for(effect, ADVICE)}"
    )
