"""Gives a Django test a job store in memory, in place of the connection of the settings.

Django swaps the database and the mail backend in tests. A real job would carry the ids of the test
database to workers of the real one.
"""

import os
import sys
import threading
from typing import Final, NamedTuple
from unittest import TestCase

from quorker.client.gateway import Gateway
from quorker.tasks import AppHost
from quorker.testing.app_under_test import standby_gateway


class _Store(NamedTuple):
    test: object
    gateway: Gateway


_stores: Final[dict[AppHost, _Store]] = {}
_lock: Final = threading.Lock()  # The threads of a live server share the store of their test.


def gateway_of_test(app: AppHost) -> Gateway:
    """Return the store of the running test. Each test gets an empty one, so that it meets no job or
    unique key of another test."""
    test = _running_test()
    with _lock:
        if app not in _stores or _stores[app].test != test:
            _stores[app] = _Store(test, standby_gateway(app))
        return _stores[app].gateway


def _running_test() -> object:
    """Return pytest's name of the test, and the frame in which unittest runs it. Django sends no
    signal when a test begins."""
    name = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]  # without the phase
    frame = sys._current_frames().get(threading.main_thread().ident or 0)  # pyright: ignore[reportPrivateUsage]  # Python documents it.
    while frame is not None and frame.f_code is not TestCase.run.__code__:
        frame = frame.f_back
    return name, frame
