"""A saved failure names its version and execution, and says when it may no longer reach its bug."""

import json
import re
import shlex
import sys
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from unittest.mock import patch

import pytest

import quorker_sim
from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED
from quorker_sim.scenario_files.heading import Found
from quorker_sim.scenario_files.scenario import load, parse, save
from quorker_sim.simulation.simulation import simulation_at
from quorker_sim.verification.guarantees.seed_campaign import FailedSeed, write_failure
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from tests.support.manual import ROOT, blocks_of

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


def shrink(*arguments):
    assert main(["sim", "shrink", *arguments, "--to", str(FILE), "--runs", "2"]) == EXIT_REFUSED


@contextmanager
def before_the_fix(name="acknowledge-before-fsync"):
    """A bug in quorker itself also gives its sources another hash."""
    with (
        planted(MUTANTS[name]),
        patch("quorker_sim.scenario_files.changed_course.code_hash", return_value="unfixed"),
    ):
        yield


@pytest.mark.parametrize("source", [["--seed", "3"], [str(FILE)]], ids=["seed", "expected violation"])
def test_regression_file_passes_in_silence_after_a_fix_in_quorker(tmp_path, monkeypatch, capsys, source):
    monkeypatch.chdir(tmp_path)
    with before_the_fix():
        shrink("--seed", "3")
        assert "add --regression" in capsys.readouterr().out
        shrink(*source, "--regression")
        assert main(["sim", "run", str(FILE)]) == EXIT_REFUSED
    capsys.readouterr()
    assert (main(["sim", "run", str(FILE)]), capsys.readouterr().err) == (EXIT_OK, "")
    assert quorker_sim.run(FILE).check().report.digest != load(FILE).found.digest


@pytest.mark.parametrize("planting", [[], ["--mutant", "acknowledge-before-fsync"]], ids=["fixed", "planted"])
def test_remedy_ends_the_warning_about_a_failure_of_quorker_itself(tmp_path, monkeypatch, planting):
    monkeypatch.chdir(tmp_path)
    with_bug = nullcontext if planting else before_the_fix
    with with_bug():
        shrink("--seed", "3", "--regression", *planting)
    age(load(FILE))
    with pytest.warns(quorker_sim.CourseChanged) as caught:
        quorker_sim.run(FILE)
    remedy = re.findall(r"`quorker (.*?)`", str(caught[0].message).replace("FILE", str(FILE)))[0]
    with with_bug():
        assert main([*shlex.split(remedy), "--runs", "2"]) == EXIT_REFUSED
    quorker_sim.run(FILE).check()


def test_simulation_that_broke_a_guarantee_of_raft_passes_in_silence_after_the_fix(saved, capsys):
    Path("cluster_sim.py").write_text(SOURCE.replace(", members=1, faults=[]", "").replace("False", "True"))
    with before_the_fix():
        failure = simulation_at("cluster_sim.py").search(50).failure
        failure.save_scenario(FILE)
    document = replayed(capsys, EXIT_OK)
    sys.modules.pop("cluster_sim")
    assert (document["digest"] != failure.report.digest, document["course"]) == (True, "")


@pytest.mark.parametrize("oracle", ["Doubts", "exception", "replicas are equal"])
def test_other_sources_cause_a_warning_if_the_bug_may_be_the_users(saved, capsys, oracle):
    save(replace(saved, found=replace(saved.found, sources="other", oracle=oracle)), FILE)
    fix()
    assert "may no longer reach its bug" in replayed(capsys, EXIT_OK)["course"]


def test_remedy_ends_the_warning_if_a_workload_has_found_a_bug_in_quorker(saved, capsys):
    age(saved)
    fix()
    warning = replayed(capsys, EXIT_OK)["course"]
    fix(False)
    with patch("quorker_sim.scenario_files.changed_course.code_hash", return_value="unfixed"):
        shrink(str(FILE))
    capsys.readouterr()
    (key,) = re.findall(r"delete the line `(\w+)`", warning)
    FILE.write_text(re.sub(rf"(?m)^{key} = .*\n", "", FILE.read_text()))
    fix()
    assert replayed(capsys, EXIT_OK)["course"] == ""
    age(load(FILE))
    assert "0.4.9 (sources unknown)" in replayed(capsys, EXIT_OK)["course"]


def test_path_from_hypothesis_to_a_regression_file_works_as_the_page_says(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    page, names = "internals/extend-the-simulator.md", {}
    (block,) = blocks_of(page, "From a failure to a regression test")
    repeatable = block.text.replace("@settings(", "@settings(derandomize=True, ")
    exec(repeatable, names)  # noqa: S102  # the code comes from our own docs
    (command,) = re.findall(r"`quorker (sim shrink .*?)`", (ROOT / "docs" / page).read_text())
    (file := Path("tests/sim/regressions/NAME.toml")).parent.mkdir(parents=True)
    with before_the_fix("real-worker-outlives-its-lease"):
        with pytest.raises(quorker_sim.Violation, match="no overlap") as raised:
            names["test_production_code_keeps_its_guarantees"]()
        (token,) = re.findall(r"'(rs1:.*?)'", "\n".join(raised.value.__notes__))
        assert main([*shlex.split(command.replace("rs1:...", token)), "--runs", "2"]) == EXIT_REFUSED
        assert quorker_sim.run(file).violation.oracle == raised.value.oracle
    capsys.readouterr()
    assert (main(["sim", "run", str(file)]), capsys.readouterr().err) == (EXIT_OK, "")
    quorker_sim.run(file).check()


@pytest.mark.parametrize("name", ["fenced", "fenced [T4]"])
def test_scenario_may_name_an_oracle_with_or_without_its_code(name):
    expect = parse(f'voters = 1\n[expect]\noutcome = "violation"\noracle = "{name}"').expect
    assert (expect.names("fenced [T4]"), expect.names("one vote")) == (True, False)


def test_scenario_of_an_earlier_release_may_name_an_oracle_with_a_code_that_is_gone():
    expect = parse('voters = 1\n[expect]\noutcome = "violation"\noracle = "not too late [J23]"').expect
    assert (expect.names("not too late"), expect.names("one vote")) == (True, False)
