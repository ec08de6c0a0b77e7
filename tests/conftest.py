"""How many examples Hypothesis tries, which files come first, and what each file leaves behind.

`change`: at every change, the same examples each time; `campaign`: many and always new, chosen by
`QUORKER_HYPOTHESIS=campaign`. No profile has a deadline: speed is measured in `bench/`.
"""

import gc
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Final

import pytest
from _pytest.logging import LogCaptureHandler
from hypothesis import HealthCheck, given, settings, strategies

from quorker_core import self_checks
from tests.support.chromium import open_chromium
from tests.support.markers import is_slow_as_a_whole

__all__ = ["open_chromium"]
pytest_plugins = ["tests.costs"]


def _reset_inherited_signals() -> None:
    """Undo what `nohup`, a background job of a shell or a supervisor has done to signals. Programs
    that tests start inherit ignored and blocked signals, and would not react to them."""
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    ignored = {each for each in signal.Signals if signal.getsignal(each) is signal.SIG_IGN}
    # Python ignores SIGPIPE and SIGXFSZ itself. A handler for the others would interrupt terminal
    # I/O.
    for number in ignored - {signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTTIN, signal.SIGTTOU}:
        # Unlike SIG_IGN, a handler is not inherited, and this process still survives a hang-up.
        signal.signal(number, _HANDLERS.get(number, lambda *_: None))


_HANDLERS: Final = {signal.SIGINT: signal.default_int_handler, signal.SIGCHLD: signal.SIG_DFL}
_reset_inherited_signals()

self_checks.ON = True

# quorker's loggers catch any `Exception` of a handler, which would hide a wrong format string.
LogCaptureHandler.handleError = lambda _, record: pytest.fail(f"cannot format the log message {record.msg!r}")

gc.set_threshold(20_000)  # With the default, the collector takes a fifth of the import time.

# With the real package, importing jsonschema takes seconds. It checks a format that no test uses.
sys.modules["rfc3987_syntax"] = ModuleType("rfc3987_syntax")

settings.register_profile(
    "change", max_examples=60, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile(
    "campaign",
    max_examples=3_000,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile(os.environ.get("QUORKER_HYPOTHESIS", "change"))

TESTS: Final = Path(__file__).parent
LONGEST: Final = (
    "released/test_released.py",
    "jepsen_like/test_rehearsal.py",
    "sim/verification/mutants/test_catalogue.py",
    "sim/scenarios/test_shipped.py",
    "project/test_command_guide.py",
    "project/test_simulation_guides.py",
    "project/test_guide.py",
    "project/test_installed.py",
    "app/dashboard/test_browser_pages.py",
    "project/test_notebooks.py",
    "sim/runner/test_campaign.py",
)
"""These start first. If a process started a long file last, the others would wait for it."""


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a file whose tests `-m` would all deselect: every process would pay for it."""
    if not collection_path.match("test_*.py"):
        return None
    source, expression = collection_path.read_bytes(), config.option.markexpr
    if expression in ("slow", "slow and not costly", "costly"):
        return b"mark.slow" not in source or None
    return (expression == "not slow" and is_slow_as_a_whole(source)) or None


def pytest_itemcollected(item: pytest.Item) -> None:
    if sys.platform != "linux" and item.get_closest_marker("linux"):
        item.add_marker(pytest.mark.skip(reason="needs Linux"))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    places = {TESTS / name: place for place, name in enumerate(LONGEST)}
    items.sort(key=lambda item: places.get(item.path, len(places)))


def pytest_collection_finish() -> None:
    """Spare the garbage collector the modules and the 10,000 collected tests, which never die."""
    # Hypothesis looks for the referrers of its random generator in its first test, and warns if it
    # finds none. Frozen objects cannot be found, so that test must come first.
    given(strategies.none())(lambda _: None)()
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def _forget_temporary_modules(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Many files write and import a module named `shop`. The next file must not get that one."""
    before = set(sys.modules)
    yield
    temporary = str(tmp_path_factory.getbasetemp())
    for name in sys.modules.keys() - before:
        if str(getattr(sys.modules[name], "__dict__", {}).get("__file__")).startswith(temporary):
            del sys.modules[name]


@pytest.fixture(scope="module", autouse=True)
def _close_broker_clients() -> Iterator[None]:
    """The clients of Celery and Dramatiq live as long as their process. They would keep dialling
    the ports of later tests, and write warnings into their logs."""
    yield
    if clients := sys.modules.get("quorker.contrib.broker.client"):
        clients._close_all()
