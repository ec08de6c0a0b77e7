"""pytest's options steer searches, and each printed command replays a failure."""

import re
import shlex
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

ECHO = """
from quorker_sim import Host

class Echo(Host):
    def on_request(self, request, reply): reply(request)
    def on_message(self, source, message): pass
"""
PARTS = """
import os
from quorker_sim import Workload

seen = set()

class Asks(Workload):
    requests = 2
    def __init__(self, bug=""):
        self.bug = bug
    def request(self, client, draw):
        seen.add(self.cluster.case.seed)
        yield client.ask(1, "hello")
        assert not self.bug or self.cluster.case.seed < 50 or os.path.exists(self.bug), "planted " + self.bug
"""
HEAD = """
import pytest
from echo import Echo
from quorker_sim import Hosts, Simulation, Violation
from .parts import Asks, seen

def asking(bug=""):
    return Simulation(Hosts(Echo), Asks(bug), faults=[])
"""
FAILING = """
simulation = asking("named")

def test_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    simulation.check(2)

@pytest.mark.parametrize("text", ["a/b c"])
def test_several(text):
    asking().check(2)
    with pytest.raises(Violation):
        asking("expected").check([60])
    asking("third").check(2)

@pytest.mark.xfail
def test_known():
    asking("known").check(2)

def test_other_reason():
    with pytest.raises(Violation):
        asking("expected").check([60])
    assert False
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs a command in a project with `src` and a package of tests."""
    files = {
        "pyproject.toml": '[tool.pytest.ini_options]\npythonpath = ["src"]',
        "src/echo.py": ECHO,
        "tests/__init__.py": "",
        "tests/parts.py": PARTS,
    }
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_ADDOPTS", f"-q -p pytest_quorker -p xdist --basetemp={tmp_path / 'temp'}")

    def run(command, tests=FAILING):
        for name, text in {**files, "tests/test_echo.py": HEAD + tests}.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
        words = [sys.executable, "-Pm", *shlex.split(command.removeprefix("python -m"))]
        ran = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)
        return ran.returncode, ran.stdout + ran.stderr

    return run


def test_failures_are_saved_under_xdist_and_each_command_replays_its_own_search(run, tmp_path):
    _, printed = run("pytest -n 1 --quorker-first=50")
    assert "3 failed, 1 xfailed" in printed, printed
    assert "had no effect" not in printed
    _, several = re.findall(r"^python -m pytest .*", printed, re.MULTILINE)
    named, third = sorted((tmp_path / "sim-failures").iterdir())
    again = re.search(r"Again: (quorker .*)", printed)[1]
    token = shlex.quote(shlex.split(again)[3])
    for command in (again, f"quorker sim replay {named}", f"pytest -k named --quorker-replay={token}"):
        code, printed = run(command)
        assert (code, "Asks: planted named" in printed) == (1, True), printed
    assert "Asks: planted third" in run(several)[1]
    (tmp_path / "third").touch()  # the fix
    assert run(several)[0] == 0
    code, printed = run(f"pytest -k known --runxfail --quorker-replay={third}")
    assert code == pytest.ExitCode.USAGE_ERROR
    assert "belongs to search 3 of tests/test_echo.py::test_several[a/b c], which has not run" in printed


@pytest.mark.parametrize(
    ("options", "seeds"),
    [("--quorker-seeds=3 --quorker-first=7 --quorker-time=600", {7, 8, 9}), ("--quorker-seeds=1", {0})],
)
def test_options_replace_a_count_but_not_a_list_of_seeds(run, options, seeds):
    tests = f"def test(): asking().check(2); asking().check([20, 21]); assert seen == {seeds | {20, 21}}"
    code, printed = run(f"pytest {options}", tests)
    assert code == 0, printed


def test_time_that_ends_a_search_early_fails_the_test_until_it_is_left_out(run):
    tests = "def test(): asking().check(2)"
    code, printed = run("pytest --quorker-time=1ns", tests)
    assert (code, "the time limit ended the search after 1 of the 20 runs" in printed) == (1, True), printed
    assert run("pytest --quorker-seeds=2", tests)[0] == 0


def test_folder_that_cannot_be_written_does_not_hide_the_failure(run):
    code, printed = run("pytest -k named --quorker-first=50 --quorker-failures=src/echo.py/below")
    assert (code, "Asks: planted named" in printed) == (1, True)
    assert "choose another with --quorker-failures" in printed


def test_options_that_are_wrong_or_unused_are_reported(run):
    code, printed = run("pytest --quorker-seeds=0")
    assert (code, "--quorker-seeds is 0" in printed) == (pytest.ExitCode.USAGE_ERROR, True)
    assert "--quorker-seeds had no effect" in run("pytest --quorker-seeds=5", "def test(): pass")[1]


def test_option_sets_the_time_for_shrinking(run):
    command = "python -m pytest -k test_named --quorker-first=50"
    advice = re.search(r"such as (--quorker-shrink-time=\w+)", run(f"{command} --quorker-shrink-time=1us")[1])
    code, printed = run(f"{command} {advice[1]}")
    assert code == 1
    assert "1 of Asks" in printed
    assert "Shrinking was stopped" not in printed


def test_short_passes_share_a_note_and_raise_no_warning(run):
    tests = "".join(f"def test_{number}(): asking().check(2)\n" for number in range(4))
    code, printed = run("pytest -W error::quorker_sim.SimulationWarning", tests)
    assert (code, printed.count("is short")) == (0, 1), printed
    assert "test_0 and 3 more (see -v): this search is short" in printed
