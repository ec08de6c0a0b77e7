"""Simulated runs use the newest level by default, and saved runs keep the level that they had."""

import base64
import zlib

import msgpack
import pytest

from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import JobsOnCore, WithClients
from quorker_sim.cluster.cases.variants import at_level
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.codec import to_table
from quorker_sim.scenario_files.case_codec import RAW
from quorker_sim.scenario_files.replay_tokens import PREFIX, case_of, token_of
from quorker_sim.scenario_files.scenario import Scenario, dump, load, parse, shipped
from quorker_sim.stories.trace import Trace
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.workloads.profiles import AIMED, JOBS, PROFILES, UPGRADES, expand
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

CASE = Case(JobsOnCore(), seed=1)


def test_stores_made_by_test_helpers_use_the_newest_format_level():
    assert LoneStore().store.level == NEWEST


@pytest.mark.parametrize("profile", [each for each in PROFILES.values() if each.jobs], ids=lambda p: p.name)
def test_every_profile_runs_the_newest_format_level_and_some_also_run_older_levels(profile):
    levels = {expand(seed, profile).subject.jobs.supports for seed in range(25 * len(LEVELS))}
    if profile.actions:  # The operator upgrades some of these clusters.
        assert levels == {NEWEST - 1, NEWEST}
    else:
        assert levels == (set(LEVELS) if profile in (JOBS, AIMED, UPGRADES) else {NEWEST})


def test_shipped_scenarios_run_the_newest_level():
    subjects = [load(path).case.subject for path in shipped()]
    assert {each.jobs.supports for each in subjects if isinstance(each, WithClients)} == {NEWEST}


@pytest.mark.parametrize("level", LEVELS)
def test_run_ends_at_the_format_level_that_its_case_names(level):
    cluster = JobsCluster(at_level(CASE, level), Trace())
    cluster.run()
    assert {node.replica.store.level for node in cluster.nodes.values()} == {level}


@pytest.mark.parametrize("level", LEVELS)
def test_replay_tokens_and_saved_scenarios_include_their_format_level(level):
    case = at_level(CASE, level)
    assert to_table(CaseKeys.of(case), RAW)["jobs"] == {"supports": level, "upgrades_to": NEWEST}
    assert case_of(token_of(case))[0] == case
    assert f"supports = {level}" in dump(Scenario("saved", case))


def test_replay_token_without_a_format_level_runs_at_level_3():
    packed = msgpack.packb(["other sources", {"seed": 1, "jobs": {}}])
    case, _ = case_of(PREFIX + base64.b85encode(zlib.compress(packed)).decode())
    assert case.subject.jobs == JobsKnobs(supports=3, upgrades_to=4)


def test_scenario_with_an_upgrade_begins_at_level_3_unless_it_names_another():
    upgrade = 'plan = [{ at = "1ms", kind = "upgrade", for = "0s", node = 1 }]\n[jobs]\n'
    assert parse(upgrade).case.subject.jobs.supports == 3
    assert parse(upgrade + "supports = 4").case.subject.jobs.supports == 4


def test_planted_bug_in_a_command_handler_applies_to_every_format_level():
    before = [dict(rules.handlers) for rules in LEVELS.values()]
    with planted(MUTANTS["stale-reports-are-accepted"]):
        assert all(rules.handlers != old for rules, old in zip(LEVELS.values(), before, strict=True))
    assert [rules.handlers for rules in LEVELS.values()] == before
