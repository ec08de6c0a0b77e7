"""Measures what each slow test costs, and marks the costly ones, which the short CI leaves out.

`make test-costs` runs the slow tests with `--write-costs`, which updates `costly.txt` for each test
that passes. A test that the file does not list runs in the short CI, so a new or renamed test is
never left out by mistake. A test with the marker `essential` runs there whatever it costs.

The cost of a test is the CPU time of its process, and of the child processes that end meanwhile.
CI is bound by CPU time, and that time hardly depends on the load of the machine. The tests of a
file share the cost of their fixtures equally, because the first would otherwise pay for all.
"""

import os
from collections import Counter
from pathlib import Path

import pytest

LIST = "tests/costly.txt"
HEADING = "# The CPU seconds of the costly tests. `make test-costs` writes this file; see costs.py."
COSTLY_SECONDS = 0.5  # A slower machine lists more tests. On a faster one, check the time of `.ci/run`.


def file_of(test):
    return test.partition("::")[0]


def read_costs(root: Path):
    lines = (root / LIST).read_text().splitlines()[1:]
    return {test: float(seconds) for seconds, test in (line.split(maxsplit=1) for line in lines)}


def cpu_seconds():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


class Marking:
    """Gives the marker `costly` to the listed tests."""

    def __init__(self, root):
        self.costs = read_costs(root)

    def pytest_itemcollected(self, item):
        if item.nodeid in self.costs and not item.get_closest_marker("essential"):
            item.add_marker(pytest.mark.costly)


class Measurement:
    """Adds the CPU time to each report, in which xdist carries it to the process that writes."""

    def __init__(self):
        self.used, self.calls, self.fixtures = 0.0, {}, Counter()

    def pytest_runtest_logstart(self):
        self.used = cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        before, self.used = self.used, cpu_seconds()
        report.cpu_seconds = self.used - before
        return report

    def pytest_runtest_logreport(self, report):
        if report.passed and report.when == "call":
            self.calls[report.nodeid] = report.cpu_seconds
        elif report.passed:
            self.fixtures[file_of(report.nodeid)] += report.cpu_seconds

    def pytest_sessionfinish(self, session):
        if hasattr(session.config, "workerinput"):
            return
        root, counts = session.config.rootpath, Counter(map(file_of, self.calls))
        costs = {test: seconds for test, seconds in read_costs(root).items() if is_defined(root, test)}
        for test, seconds in self.calls.items():
            costs[test] = seconds + self.fixtures[file_of(test)] / counts[file_of(test)]
        lines = [f"{costs[test]:6.2f} {test}" for test in sorted(costs) if costs[test] >= COSTLY_SECONDS]
        (root / LIST).write_text("\n".join([HEADING, *lines, ""]))


def is_defined(root, test):
    file, (*_, owner, function) = root / file_of(test), test.partition("[")[0].split("::")
    # Hypothesis generates the method `runTest` of a state machine's test class.
    definition = f"{owner} = " if function == "runTest" else f"def {function}("
    return file.exists() and definition in file.read_text()


def pytest_addoption(parser):
    parser.addoption("--write-costs", action="store_true", help=f"Measure the tests, and update {LIST}.")


def pytest_configure(config):
    config.pluginmanager.register(Marking(config.rootpath))
    if config.option.write_costs:
        config.pluginmanager.register(Measurement())
