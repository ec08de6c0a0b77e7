"""Provides pytest's options for the searches of simulations, and saves their failures.

pytest loads this plugin in every project, so it imports the simulator only when an option is given.
Those imports are inside functions, because pytest reads every name of a plugin, also a lazy one.
"""

import os
import shlex
import sys
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from quorker_sim.simulation.pytest_steering import Failure, Steering

SEARCH_OPTIONS = ("--quorker-seeds", "--quorker-first", "--quorker-time", "--quorker-replay")
STEERING_OPTIONS = (*SEARCH_OPTIONS, "--quorker-shrink-time")
TESTS_NAMED = 3  # More tests that pass with the same note share one line.
FAILURES = "sim-failures"


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("quorker", "searches of quorker simulations").addoption
    add("--quorker-seeds", type=int, metavar="N", help="Run this many seeds in each search.")
    add("--quorker-first", type=int, metavar="SEED", help="Begin each search at this seed. Default: 0.")
    add("--quorker-time", metavar="TIME", help="Stop each search after this time: 90s, 10m, 2h.")
    add("--quorker-shrink-time", metavar="TIME", help="Stop shrinking after this time. Default: 1m.")
    add("--quorker-replay", metavar="FILE", help="Run this saved failure or token instead of its search.")
    add("--quorker-failures", metavar="DIR", help=f"Save failures here. Default: {FAILURES} in the rootdir.")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Searches(config), "quorker-searches")


@pytest.hookimpl(trylast=True)  # pytest's own hook has run the test, and raises if that has failed.
def pytest_runtest_call() -> None:
    """Judge the runs of simulations in the examples of a Hypothesis test as one search."""
    __tracebackhide__ = True
    if (steering := _steering()) is not None and steering.judge_examples is not None:
        steering.judge_examples()


class Searches:
    """Passes the options to the searches of the tests, and saves the failures that fail a test.
    With pytest-xdist, the reports carry all that the main process needs to know."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._given = [name for name in SEARCH_OPTIONS if config.getoption(name) is not None]
        self._is_unused = bool(self._given) and not config.getoption("--collect-only")
        if given := [name for name in STEERING_OPTIONS if config.getoption(name) is not None]:
            self._steer(given[0])

    def _steer(self, option: str) -> None:
        from quorker_core.errors import InvalidInput

        try:
            from quorker_sim.simulation.pytest_steering import STEERING
        except ImportError as error:
            raise pytest.UsageError(f'{option} needs pip install "quorker[sim]": {error}') from None
        try:
            STEERING.set_options(*map(self._config.getoption, STEERING_OPTIONS))
        except InvalidInput as error:
            raise pytest.UsageError(str(error)) from None
        self._config.add_cleanup(STEERING.set_options)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        _begin(item, "setup")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        _begin(item, "call")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> None:
        _begin(item, "teardown")

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)  # The outermost wrapper sees the effect of xfail.
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, Any]:
        outcome = yield
        if (steering := _steering()) is None or outcome.excinfo:
            return
        report = outcome.get_result()
        run = steering.raised
        report.quorker_used_options = steering.was_used
        report.quorker_passes = [*steering.passes]
        is_cause = run is not None and call.excinfo is not None and call.excinfo.value is run.violation
        if run is not None and is_cause and report.failed and run.search_number and not steering.replay:
            report.quorker_saved = self._save(run, item, call.when)

    def _save(self, run: Failure, item: pytest.Item, phase: str) -> str:
        """Save a failure, and return the line that says how to replay it."""
        from quorker_sim.simulation.pytest_steering import save_failure

        config = self._config
        given = self._config.getoption("--quorker-failures")
        folder = config.rootpath / FAILURES if given is None else config.invocation_params.dir / given
        test = f"{self._typed(item.path)}::{_name_of(item, 'call').partition('::')[2]}"
        try:
            path = save_failure(run, _name_of(item, phase), folder)
        except OSError as error:
            return (
                f"{test}: cannot write to {folder}: {error.strerror}; choose another with --quorker-failures"
            )
        return shlex.join(["python", "-m", "pytest", test, f"--quorker-replay={self._typed(path)}"])

    def _typed(self, path: Path) -> str:
        """Return a path as one would type it where pytest was started."""
        with suppress(ValueError):  # On Windows, no relative path leads to another drive.
            path = Path(os.path.relpath(path, self._config.invocation_params.dir))
        return path.as_posix()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._is_unused &= not getattr(report, "quorker_used_options", False)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Fail if the replay has not run, because a pass would seem to prove a fix."""
        is_main = not hasattr(self._config, "workerinput")
        if is_main and self._is_unused and "--quorker-replay" in self._given and not session.exitstatus:
            session.exitstatus = pytest.ExitCode.USAGE_ERROR

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        reports = [*terminalreporter.stats.get("failed", ()), *terminalreporter.stats.get("error", ())]
        if lines := [report.quorker_saved for report in reports if hasattr(report, "quorker_saved")]:
            terminalreporter.section("replay the failures of simulations")
            terminalreporter.write_line("\n".join(lines))
        passes: dict[str, list[str]] = {}
        for report in terminalreporter.stats.get("passed", ()):
            for evidence in getattr(report, "quorker_passes", ()):
                passes.setdefault(evidence, []).append(report.nodeid)
        for evidence, tests in passes.items():
            names = tests
            if len(tests) > TESTS_NAMED and terminalreporter.verbosity < 1:
                names = [f"{tests[0]} and {len(tests) - 1} more (see -v)"]
            for name in names:
                terminalreporter.write_line(f"{name}: {evidence}")
        if self._is_unused and (steering := _steering()) is not None:
            reason = "no test has called `check` or `search` without a list of seeds"
            if steering.replay is not None:
                reason = f"the replay belongs to {steering.replay.owner}, which has not run"
            terminalreporter.write_line(f"{', '.join(self._given)} had no effect: {reason}", yellow=True)


def _steering() -> Steering | None:
    """Return the steering of searches, if anybody has imported the simulator."""
    return getattr(sys.modules.get("quorker_sim.simulation.pytest_steering"), "STEERING", None)


def _begin(item: pytest.Item, phase: str) -> None:
    if (steering := _steering()) is not None:
        steering.begin_test(_name_of(item, phase))


def _name_of(item: pytest.Item, phase: str) -> str:
    """Return the id of a test, without the group that pytest-xdist may have added."""
    test = f"{item.parent.nodeid}::{item.name}" if item.parent else item.nodeid
    return test if phase == "call" else f"the {phase} of {test}"
