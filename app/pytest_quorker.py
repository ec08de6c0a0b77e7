"""Provides the pytest fixture `quorker`, which runs an app on an in-memory job store.

pytest loads this plugin in every project, so it imports quorker only when a test uses the fixture.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from quorker import App
    from quorker.testing import AppUnderTest

OPTION = "quorker_app"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(OPTION, "The App that the fixture `quorker` tests, as MODULE:app.", default="")


@pytest.fixture
def quorker_app(request: pytest.FixtureRequest) -> App:
    """Return the app that the fixture `quorker` tests, as named by the pytest option `quorker_app`.
    Override this fixture to test another app."""
    from quorker.application import load_app
    from quorker_core.errors import ConfigurationError

    target = str(request.config.getini(OPTION))
    if not target:
        raise pytest.UsageError(
            f'the fixture `quorker` does not know your app: add {OPTION} = "tasks:app" to [tool.pytest.ini_options] '
            f"in pyproject.toml, or define a fixture quorker_app that returns it"
        )
    try:
        return load_app(target)
    except ConfigurationError as error:
        raise pytest.UsageError(f"{OPTION}: {error}") from error


@pytest.fixture
def quorker(quorker_app: App) -> Iterator[AppUnderTest]:
    """The app with an empty in-memory job store and a manual clock. See docs/testing.md."""
    with quorker_app.testing() as under_test:
        yield under_test


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """List the tests in which `@survives` skipped faults. Pytest hides the logs of passed tests."""
    for report in terminalreporter.stats.get("passed", ()):
        for warning in re.findall("single faults were skipped: .*", report.caplog):
            terminalreporter.write_line(f"{report.nodeid}: {warning}", yellow=True)
