"""A saved failure names its version and course, and says when it may no longer reach its bug."""

import json
import re
import shlex
import sys
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import pytest

import quorker_sim
from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED
from quorker_sim.cases.scenario import Found, load, parse, save
from quorker_sim.framework.simulation import simulation_at
from quorker_sim.verification.guarantees.fuzz import FailedSeed, write_failure
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted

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
    is_fixed = False
    def request(self, client, draw):
        assert not (yield client.submit("hello")).ok or self.is_fixed, "it answers"

simulation = Simulation(Echo, Doubts, members=1, faults=[])
"""
FILE = Path("shrunk.toml")


@pytest.fixture
def saved(tmp_path, monkeypatch, capsys):
    (tmp_path / "saved_sim.py").write_text(SOURCE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    assert main(["sim", "test", "saved_sim.py", "--runs", "2"]) == EXIT_REFUSED
    capsys.readouterr()
    yield load(FILE)
    sys.modules.pop("saved_sim")


def fix(is_fixed=True):
    sys.modules["saved_sim"].Doubts.is_fixed = is_fixed


def age(scenario, **changes):
    save(replace(scenario, found=replace(scenario.found, version="0.4.9", **changes)), FILE)


def replayed(capsys, code):
    assert main(["sim", "replay", str(FILE), "-o", "json"]) == code
    told = capsys.readouterr()
    document = json.loads(told.out)
    assert document["course"] in " ".join(told.err.split())
    return document


def test_saved_failure_has_the_version_and_the_digest_of_its_replay(saved, capsys):
    document = replayed(capsys, EXIT_REFUSED)
    assert (saved.found.version, saved.found.oracle) == (version("quorker"), "Doubts")
    assert (document["digest"], document["course"]) == (saved.found.digest, "")
    age(saved)
    assert replayed(capsys, EXIT_REFUSED)["course"] == ""


def test_fix_alone_causes_no_warning(saved, capsys):
    fix()
    document = replayed(capsys, EXIT_OK)
    assert (document["digest"] != saved.found.digest, document["course"]) == (True, "")
    simulation_at("saved_sim.py").run(FILE).check()


def test_another_course_in_another_version_warns_and_both_remedies_end_the_warning(saved, capsys):
    age(saved, digest="other")
    assert replayed(capsys, EXIT_REFUSED)["course"].endswith("but it still breaks Doubts")
    fix()
    warning = replayed(capsys, EXIT_OK)["course"]
    assert "saved by quorker 0.4.9" in warning
    with pytest.warns(quorker_sim.CourseChanged, match="may no longer reach its bug") as caught:
        simulation_at("saved_sim.py").run(FILE).check()
    assert caught[0].filename == __file__
    renew, search = re.findall(r"`quorker (.*?)`", warning.replace("FILE", str(FILE)))
    for remedy in (renew, search):
        age(saved, digest="other")
        fix(False)
        assert main([*shlex.split(remedy), "--runs", "2"]) == EXIT_REFUSED
        capsys.readouterr()
        fix()
        assert replayed(capsys, EXIT_OK)["course"] == ""


def test_run_that_is_never_checked_warns_of_another_course(saved):
    age(saved, digest="other")
    fix()
    with pytest.warns(quorker_sim.CourseChanged, match="may no longer reach its bug") as caught:
        assert quorker_sim.run(FILE).violation is None
    assert [each.filename for each in caught] == [__file__]


def test_each_command_that_takes_a_saved_failure_warns_if_it_passes_on_another_course(saved, capsys):
    age(saved, digest="other")
    fix()
    for command in ("run", "replay", "explain", "html", "shrink"):
        main(["sim", command, str(FILE)])
        assert "may no longer reach its bug" in " ".join(capsys.readouterr().err.split()), command


def test_failure_of_a_released_version_loads_and_warns_once_it_passes(saved, capsys):
    save(replace(saved, found=Found()), FILE)
    assert "[found]" not in FILE.read_text()
    assert replayed(capsys, EXIT_REFUSED)["course"] == ""
    fix()
    assert "0.4.0 or earlier" in replayed(capsys, EXIT_OK)["course"]


def test_failure_of_a_campaign_names_the_profile_that_finds_it_again(tmp_path):
    with planted(MUTANTS["acknowledge-before-fsync"]):
        path = write_failure(tmp_path, FailedSeed("short", 3, "durable before sent", "", digest="0"))
    scenario = load(path)
    old = replace(scenario, found=replace(scenario.found, version="0.4.9"))
    with pytest.warns(quorker_sim.CourseChanged, match="`quorker sim fuzz --profile short`"):
        quorker_sim.run(old).check()


@pytest.mark.parametrize("name", ["fenced", "fenced [T4]"])
def test_scenario_may_name_an_oracle_with_or_without_its_code(name):
    expect = parse(f'voters = 1\n[expect]\noutcome = "violation"\noracle = "{name}"').expect
    assert (expect.names("fenced [T4]"), expect.names("one vote")) == (True, False)
