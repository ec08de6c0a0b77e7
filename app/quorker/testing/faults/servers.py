"""Keeps a test that is repeated hundreds of times from the servers that it has not allowed."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

from quorker.isolation.drivers import MYSQL_PORT, POSTGRES_PORT
from quorker.isolation.effects import AllowedReal, Effect, plain_host, remedy_for
from quorker.isolation.error_rule import ExpectedError
from quorker.isolation.guard import Guard
from quorker.testing.draining import TestingStopped
from quorker.testing.faults.caller import here
from quorker.testing.faults.story import user_line

ADVICE: Final = "replace the service by a fake, with world.outside(...)"
PORTS: Final = {"postgresql": POSTGRES_PORT, "mysql": MYSQL_PORT, "oracle": 1521}


def guard_of_servers(allowed: AllowedReal, expected: Sequence[ExpectedError]) -> Guard:
    """Return the guard of one run. It allows files and SQLite. A log handler may send mail,
    and another program may connect unseen, so both are guarded."""
    return Guard(partial(_allows, allowed), _culprit, _refusal, expected, exempt=())


def _allows(allowed: AllowedReal, effect: Effect) -> bool:
    if effect.program:
        return allowed.allows_path(_path_of(effect.program))
    if effect.address is None or allowed.allows(effect):
        return True
    return any(_leads_to(database, effect) for database in _test_databases())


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
