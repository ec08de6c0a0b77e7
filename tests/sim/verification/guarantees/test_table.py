"""The table of guarantees agrees with the manual, the oracles and the catalogue.

The manual's table is generated. `QUORKER_REWRITE=1` rewrites it.
"""

import os
import re
import tomllib
from collections import Counter
from itertools import islice
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.broken_guarantees import headline
from quorker_sim.cluster.cases.coverage import NOTED
from quorker_sim.cluster.cases.oracle_names import ORACLES
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.verification.guarantees.schedule import COSTS, Schedule
from quorker_sim.verification.guarantees.seed_campaign import FailedSeed, Totals
from quorker_sim.verification.guarantees.sources import SourceKind, all_sources, first_source, source_named
from quorker_sim.verification.guarantees.table import GROUPS, GUARANTEES, selected
from quorker_sim.verification.guarantees.verdicts import Verdict, rows_of
from quorker_sim.verification.mutants.catalogue import AREAS, MUTANTS
from quorker_sim.workloads.profiles import PROFILES
from quorker_sim.world.violation import plain_name

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[4] / "docs/reference/guarantees.md"
HEAD = "| Guarantees | Blind spots of the simulator |\n|---|---|\n"
SIMULATED = [name for name, each in GUARANTEES.items() if not each.command]


def test_table_has_the_sentence_and_tests_of_each_guarantee_in_the_manual():
    stated = re.findall(r"(?ms)^\*\*([A-Z]\d+)\. (.+?)[.,]?\*\*", PAGE.read_text())
    plain = [(name, re.sub(r"\[(.+?)\]\(.+?\)", r"\1", text.replace("\n", " "))) for name, text in stated]
    assert plain == [(name, each.sentence) for name, each in GUARANTEES.items()]
    assert all(each.tests for each in GUARANTEES.values())


def test_manual_has_the_blind_spots_of_each_guarantee():
    names = {}
    for each in GUARANTEES.values():
        names.setdefault(each.blind_spots, []).append(each.name)
    table = HEAD + "".join(f"| {', '.join(names[spots])} | {spots} |\n" for spots in names if spots)
    expected, count = re.subn(re.escape(HEAD) + r"(\|.*\n)*", lambda _: table, PAGE.read_text())
    if os.environ.get("QUORKER_REWRITE"):
        PAGE.write_text(expected)
    assert (count, PAGE.read_text()) == (1, expected)


@pytest.mark.parametrize("name", SIMULATED)
def test_entry_names_only_what_exists_and_has_a_planted_bug(name):
    entry = GUARANTEES[name]
    assert set() < {*entry.situations} <= NOTED
    assert set() < {*entry.mainly} <= {*entry.profiles} <= {*PROFILES}
    assert {*entry.oracles, *entry.checks} <= {*map(plain_name, ORACLES)}
    assert {*entry.bugs} <= {*MUTANTS, *AREAS}
    assert entry.has_bug(MUTANTS[entry.mutant])


def test_oracle_with_the_code_of_a_guarantee_belongs_to_it():
    coded = [
        (each, oracle) for name, each in GUARANTEES.items() for oracle in ORACLES if f"[{name}]" in oracle
    ]
    assert len(coded) > 30
    assert [oracle for each, oracle in coded if not each.has_oracle(oracle)] == []


def test_disk_that_is_unreadable_after_a_mere_crash_breaks_d1():
    assert [name for name, each in GUARANTEES.items() if each.has_oracle("intact disks are read")] == ["D1"]


def broken_by(oracle):
    rows = rows_of(selected([]), Totals(failures=[FailedSeed("short", 0, oracle, "")]))
    return [row.name for row in rows if row.verdict is Verdict.BROKEN]


def test_oracle_blames_its_only_guarantee():
    assert max(Counter(oracle for each in GUARANTEES.values() for oracle in each.oracles).values()) == 1
    assert broken_by("no overlap [T3]") == ["T3"]
    assert headline("no overlap [T3]", "worker 1 is late") == "T3 is broken: worker 1 is late."


@pytest.mark.parametrize("oracle", ["witness [C1]", "store invariant", "exception", "clients retry on time"])
def test_internal_check_blames_no_guarantee(oracle):
    assert broken_by(oracle) == []
    assert headline(oracle, "it differs").startswith("An internal check failed")


def test_every_source_tests_a_guarantee_and_no_cost_is_of_an_unknown_source():
    assert [each.name for each in all_sources() if not each.guarantees] == []
    assert {*tomllib.loads(COSTS.read_text())} <= {each.name for each in all_sources()}


def test_aimed_cases_of_one_name_are_the_same():
    for make in {bug.case for bug in MUTANTS.values()}:
        assert source_named(f"case {make.__name__}").case(1) == make(1), make


def test_aimed_cases_are_valid_so_that_their_failures_can_be_saved_and_replayed():
    for source in all_sources():
        for seed in range(25) if source.kind is SourceKind.CASE else ():
            check_case(source.case(seed), f"{source.name}, seed {seed}")


def test_run_counts_only_with_the_situation_and_from_a_source_of_the_guarantee():
    def at_stake(source, *situations):
        return source_named(source).at_stake(
            RunReport(Case(BareRaft()), "", None, 1, 1, 1, dict.fromkeys(situations, 1))
        )

    assert at_stake("jobs") == []
    assert "T1" in at_stake("jobs", "fault clock-rate")
    assert "T1" not in at_stake("short", "fault clock-rate")  # Bare Raft has no log time.
    # A bare store has no files of a history, and so cannot lose a job there.
    assert "D6" not in at_stake("case store with operators", "job recalled from the history")


def test_expensive_main_profile_runs_in_the_first_round():
    names = [each.profile for each in Schedule(selected(["durability"]), 0).chunks((), is_endless=False)]
    assert names[: names.index("history")].count("short") == 1


def test_words_select_groups_and_names():
    assert GROUPS == ["durability", "fetches", "leases"]
    assert [each.name for each in selected(["t3,D1", "T3"])] == ["D1", "T3"]
    assert [each.name for each in selected(["durability"])] == [name for name in GUARANTEES if name[0] == "D"]
    assert selected([]) == [*GUARANTEES.values()]
    with pytest.raises(InvalidInput, match=r"'lease'.*leases.*T3"):
        selected(["lease"])


def runs_of(chunks):
    return [(each.profile, seed) for each in chunks for seed in range(each.first, each.first + each.count)]


@pytest.mark.parametrize("words", [[], ["leases"], ["W7"]])
def test_schedule_runs_every_source_and_no_seed_twice(words):
    schedule = Schedule(selected(words), 7)
    runs = runs_of(schedule.chunks(GUARANTEES, is_endless=False))
    assert {name for name, _ in runs} == {each.name for each in schedule.sources}
    assert max(Counter(runs).values()) == 1
    later = runs_of(Schedule(selected(words), schedule.next_first).chunks(GUARANTEES, is_endless=False))
    assert {source_named(name).kind for name, _ in {*runs} & {*later}} <= {SourceKind.SCENARIO}


def test_schedule_has_scenarios_last_and_a_time_limit_only_extends_it():
    chunks = [*Schedule(selected(["D1"]), 0).chunks(GUARANTEES, is_endless=False)]
    kinds = dict.fromkeys(source_named(each.profile).kind for each in chunks)
    assert [*kinds] == ["case", "profile", "scenario"]
    *same, further = islice(
        Schedule(selected(["D1"]), 0).chunks(GUARANTEES, is_endless=True), len(chunks) + 1
    )
    assert same == chunks
    assert further not in chunks


def test_schedule_begins_with_the_first_source_of_each_guarantee_until_it_is_at_stake():
    chunks = Schedule(selected([]), 0).chunks(tested := set(), is_endless=False)
    while waiting := {*SIMULATED} - tested:
        chunk = next(chunks)
        served = {name for name in waiting if first_source(GUARANTEES[name]).name == chunk.profile}
        assert served
        assert chunk.count == 1
        tested |= served


def test_guarantee_gets_further_seeds_until_it_is_at_stake_but_not_for_ever():
    longest = [*Schedule(selected(["W7"]), 0).chunks((), is_endless=False)]
    assert {each.profile for each in longest[-20:]} == {first_source(GUARANTEES["W7"]).name}
    chunks = Schedule(selected(["W7"]), 0).chunks(tested := set(), is_endless=False)
    assert [*islice(chunks, len(longest) - 20)] == longest[:-20]
    tested.add("W7")
    assert [*chunks] == []


def test_readme_shows_rows_of_the_group_that_it_names():
    group, rows = re.search(
        r"\$ quorker sim verify (\w+)([^`]+)", (PAGE.parents[2] / "README.md").read_text()
    ).groups()
    shown = {*re.findall(r"(?m)^(\w\d)  (.+)\. +\d+ runs +held$", rows)}
    assert set() < shown < {(each.name, each.sentence) for each in selected([group])}
