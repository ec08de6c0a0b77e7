"""Shipped scenarios end as they say. `quorker sim run FILE` runs all of their seeds."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import run
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.runner.any_case import run_case
from quorker_sim.runner.narrated import told
from quorker_sim.scenario_files.doubtful_cases import unstruck
from quorker_sim.scenario_files.heading import Expect, ExpectedOutcome
from quorker_sim.scenario_files.scenario import dump, judge, load, parse, shipped, unreached
from quorker_sim.verification.mutants.catalogue import MUTANTS, mutant_named
from quorker_sim.verification.mutants.hunt import overlooked, run_with
from quorker_sim.verification.mutants.mutant import planted
from tests.support.changed_cases import changed
from tests.support.plain_words import assert_plain

pytestmark = pytest.mark.slow

FILES = shipped()
TOLD = {
    "partition-leader": "steps down as the leader, because it hears no majority.",
    "bit-rot": "finds the damage, and refuses to start",
    "worker-frozen-past-its-lease": "is out of date.",
}
WITH_BUG = [path for path in FILES if "mutant = " in path.read_text()]


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario_ends_as_expected_and_reaches_its_situations_at_its_default_seed(path: Path) -> None:
    scenario = load(path)
    report = run_case(scenario.case)
    assert (judge(scenario, report), unreached(scenario, [report]), unstruck([report])) == ("", [], [])


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario_has_a_description_and_states_its_purpose(path: Path) -> None:
    scenario = load(path)
    assert scenario.name == path.stem
    assert bool(scenario.expect.mutant) == (path in WITH_BUG)
    assert re.fullmatch(r"[a-z0-9-]+", scenario.name)
    assert len(scenario.description.split()) >= 15
    assert scenario.sometimes
    assert scenario.guarantees
    assert any(not what.startswith("fault ") for what in scenario.sometimes), (
        "a fault that struck showed nothing"
    )
    assert parse(dump(scenario)) == scenario


@pytest.mark.parametrize("path", WITH_BUG, ids=lambda path: path.stem)
def test_a_scenario_finds_the_planted_bug_that_it_names(path: Path) -> None:
    scenario = load(path)
    mutant = mutant_named(scenario.expect.mutant, str(path))
    reports = run_with(mutant, scenario.cases())
    assert overlooked(scenario, mutant, reports) == ""


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_story_of_a_scenario_fits_on_one_screen_in_plain_words(path: Path) -> None:
    scenario = load(path)
    report, _, lines = told(scenario, scenario.case)
    text = "\n".join(lines)
    assert 5 <= len(lines) <= 42
    assert_plain(text)
    assert not re.search(r"\b[ncd]\d+\b|\d{6}|nemesis|with the old token", text)
    assert (
        f"Every guarantee held{' that this run could check' if report.unchecked else ''}, above all:" in text
    )
    usual = "All work has ended." if isinstance(scenario.case.subject, Deployment) else "wins the election"
    assert TOLD.get(path.stem, usual) in text


@pytest.mark.parametrize(
    ("name", "safe", "unsafe"), [("rack-loses-power", "3", "0"), ("acknowledgement-is-lost", "1", "2")]
)
def test_run_that_keeps_going_shows_the_harm_and_reports_its_first_violation(name, safe, unsafe) -> None:
    scenario = load(name)
    case = changed(scenario.case, keep_going=True)
    assert run(case).check().calls("read-linear")[0]["story_result"] == safe
    with planted(MUTANTS[scenario.expect.mutant]):
        harmed = run(case)
        assert harmed.calls("read-linear")[0]["story_result"] == unsafe
        assert scenario.expect.names(harmed.violation.oracle)
        assert run(scenario).tell().splitlines()[0] == harmed.tell().splitlines()[0]


def test_at_least_five_scenarios_name_a_planted_bug() -> None:
    assert len(WITH_BUG) >= 5


def test_scenario_that_does_not_reveal_its_planted_bug_is_reported() -> None:
    scenario = load("partition-leader")
    mutant = MUTANTS["read-without-a-round"]
    assert "(its oracles: linearizable read; failed: none)" in overlooked(
        scenario, mutant, [run_case(scenario.case)]
    )
    named = replace(scenario, expect=Expect(ExpectedOutcome.PASS, "one vote", mutant.name))
    assert overlooked(named, mutant, []).startswith(
        "read-without-a-round was not found (its oracles: one vote;"
    )
    with pytest.raises(InvalidInput, match="here: there is no mutant 'moth'"):
        mutant_named("moth", "here")


def test_there_are_enough_scenarios_for_both_kinds_of_clusters() -> None:
    cases = [load(path).case for path in FILES]
    assert len(cases) >= 40
    assert sum(case.subject.clients > 0 for case in cases) >= 10
