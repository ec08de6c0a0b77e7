"""The `sim` commands find a user's simulation by its file, from any directory."""

import json
import re
import shlex
import sys

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_REFUSED, EXIT_USAGE

pytestmark = pytest.mark.slow

SOURCE = """
from quorker.machines import StateMachine
from quorker_sim import Simulation, Workload

class Echo(StateMachine):
    def apply(self, command): return command
    def snapshot(self): return None
    def restore(self, state): pass

class Doubts(Workload):
    requests = 2
    def request(self, client, draw):
        assert not (yield client.submit("hello")).ok, "it answers"

doubting = Simulation(Echo, Doubts, members=1, faults=[])
"""
NAME = "sims/echo_sim.py:doubting"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    for folder in ("sims", "found"):
        (tmp_path / folder).mkdir()
    (tmp_path / "sims/echo_sim.py").write_text(SOURCE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    yield
    sys.modules.pop("echo_sim", None)


def test_shrunk_scenario_and_its_token_repeat_the_failure(capsys, monkeypatch):
    assert main(["sim", "test", NAME, "--runs", "4", "--to", "found/one.toml", "-o", "json"]) == EXIT_REFUSED
    assert json.loads(capsys.readouterr().out)["wrong"] == "Doubts: it answers"
    monkeypatch.chdir("found")
    assert main(["sim", "run", "one.toml", "-o", "json"]) == EXIT_REFUSED
    first = json.loads(capsys.readouterr().out)["runs"][0]
    command = shlex.split(first["replay"])[1:]
    assert main([*command, "-o", "json"]) == EXIT_REFUSED
    assert json.loads(capsys.readouterr().out)["digest"] == first["digest"]
    del sys.modules["echo_sim"]
    assert main(command[:3]) == EXIT_USAGE
    assert "name it with --simulation" in capsys.readouterr().err
    assert "echo_sim" not in sys.modules


def test_sim_explain_accepts_a_seed_of_a_users_own_simulation(capsys):
    assert main(["sim", "explain", "--simulation", NAME, "--seed", "1"]) == EXIT_REFUSED
    assert "submits 'hello'" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("missing.py", "no such Python file"),
        ("sims/echo_sim.py", "has no variable 'simulation'"),
        ("sims/echo_sim.py:Echo", "must be a quorker_sim.Simulation"),
    ],
)
def test_sim_test_refuses_a_name_that_does_not_lead_to_a_simulation(name, problem, capsys):
    assert main(["sim", "test", name]) == EXIT_USAGE
    assert problem in capsys.readouterr().err


MODULE = "from echo_code import doubting as simulation\n"
LAYOUTS = {
    "code at the root": {"echo_code.py": SOURCE, "checks/test_echo.py": MODULE},
    "src": {"src/echo_code.py": SOURCE, "checks/test_echo.py": MODULE},
    "pythonpath in TOML": {
        "pyproject.toml": "[tool.pytest]\npythonpath = ['lib']",
        "lib/echo_code.py": SOURCE,
        "checks/test_echo.py": MODULE,
    },
    "pythonpath in INI": {
        "pytest.ini": "[pytest]\npythonpath = . lib",
        "lib/echo_code.py": SOURCE,
        "checks/test_echo.py": MODULE,
    },
    "tests that mirror the code": {
        "src/echo_code.py": SOURCE,
        "checks/__init__.py": "",
        "checks/echo_code/__init__.py": "",
        "checks/test_echo.py": MODULE,
    },
    "namespace package": {"checks/echo_code.py": SOURCE, "checks/unit/sim.py": MODULE.replace(" e", " ..e")},
    "module of a package": {
        "lib/checks/__init__.py": "",
        "lib/checks/echo_code.py": SOURCE,
        "lib/checks/sim.py": MODULE.replace(" e", " checks.e"),
    },
    "script in a package": {
        "checks/__init__.py": "1 / 0",
        "checks/echo_code.py": SOURCE,
        "checks/echo.py": MODULE,
    },
    "made by a function": {
        "echo_code.py": SOURCE.replace("doubting =", "def make(): return"),
        "echo.py": "from echo_code import make\nsimulation = make()",
    },
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_printed_command_replays_the_failure_in_each_layout(layout, tmp_path, capsys):
    for name, text in LAYOUTS[layout].items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    try:
        assert main(["sim", "test", name, "--runs", "1", "--to", "found/a b.toml"]) == EXIT_REFUSED
        command = capsys.readouterr().out.rpartition("(quorker ")[2].rstrip(")\n")
        assert main(shlex.split(command)) == EXIT_REFUSED
        assert "breaks Doubts: it answers" in capsys.readouterr().out
    finally:
        for module in [*sys.modules]:
            if module.partition(".")[0] in ("checks", "echo", "echo_code", "test_echo"):
                del sys.modules[module]


@pytest.mark.parametrize("verb", ["replay", "run"])
@pytest.mark.parametrize("is_users_error", [False, True])
def test_saved_file_is_repeated_without_a_token_and_without_our_frames(
    verb, is_users_error, capsys, tmp_path
):
    if not is_users_error:
        (tmp_path / "sims/echo_sim.py").write_text(
            f"{SOURCE}\nfrom quorker_sim import ExactlyOnce\n"
            "class Greets(Workload):\n"
            "    def request(self, client, draw): yield client.submit('hello')\n"
            "lost = ExactlyOnce(written=lambda call: call.request, found=lambda cluster: [])\n"
            "doubting = Simulation(Echo, Greets, lost, members=1, faults=[])\n"
        )
    assert main(["sim", "test", NAME, "--runs", "1"]) == EXIT_REFUSED
    capsys.readouterr()
    assert main(["sim", verb, "shrunk.toml"]) == EXIT_REFUSED
    out = capsys.readouterr().out
    assert "rs1:" not in out
    assert "quorker sim replay shrunk.toml --seed 0\n" in out
    assert re.findall(r'File ".*?(\w+\.py)"', out) == ["echo_sim.py"] * is_users_error
    assert ("Traceback" in out) == is_users_error
