"""The `sim` commands find a user's simulation by its file, from any directory."""

from __future__ import annotations

import json
import shlex
import sys

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_REFUSED, EXIT_USAGE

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
