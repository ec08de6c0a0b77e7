"""An expected oracle finds each planted bug within its budget, and runs without it are clean.

These tests cover the bugs that a few runs show.
`make mutants` covers all.
"""

from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from quorker_core.raft.messages import RequestVote
from quorker_core.raft.state import RaftState
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.runner.any_case import run_case
from quorker_sim.search.interpreter import Interpreter
from quorker_sim.verification.mutants import catalogue
from quorker_sim.verification.mutants.catalogue import AREAS, MUTANTS, fast
from quorker_sim.verification.mutants.hunt import HuntResult, digests, digests_in, hunt, run_fingerprint
from quorker_sim.verification.mutants.matrix import Row, is_accepted, measure, replayed
from quorker_sim.verification.mutants.mutant import PlantError, around, bug, instead, planted
from quorker_sim.workloads.profiles import JOBS, SHORT, expand
from tests.support.changed_cases import changed
from tests.support.plain_words import assert_plain

pytestmark = pytest.mark.slow

FAST: Final = [mutant.name for mutant in fast()]
EQUIVALENT: Final = [mutant.name for mutant in MUTANTS.values() if mutant.equivalent]
CLEAN_RUNS: Final = {True: 1, False: 3}  # runs without a bug, with and without a job store
CASES: Final = {MUTANTS[name].case.__name__: MUTANTS[name].case for name in FAST}
EQUIVALENT_RUNS: Final = {True: 2, False: 8}
# Bugs that show only late, as a lack of progress, are left to `make mutants`.
REPLAYED_EVENTS_MAX: Final = 1_500


@cache
def found(name):
    return hunt(MUTANTS[name])


# ---------------------------------------------------------------------- the catalogue


def test_catalogue_has_every_planted_bug_under_a_unique_name():
    rows = sum(path.read_text().count('\n    bug("') for path in Path(catalogue.__file__).parent.glob("*.py"))
    assert rows == len(MUTANTS)
    assert rows - len(EQUIVALENT) >= 60


@pytest.mark.parametrize("name", MUTANTS)
def test_planted_bug_is_described_and_finds_the_code_to_patch(name):
    """If this fails, the changed function was moved or renamed: correct the row."""
    mutant = MUTANTS[name]
    assert mutant.wrong.endswith(".")
    assert bool(mutant.oracles) != bool(mutant.equivalent)
    with planted(mutant):
        assert mutant.changes


@pytest.mark.parametrize("name", FAST)
def test_planted_bug_is_found(name):
    finding = found(name)
    assert finding.verdict is HuntResult.FOUND, finding.violation
    if finding.violation.oracle != "exception":  # It quotes the message of an exception.
        assert_plain(str(finding.violation))


@pytest.mark.parametrize(
    ("name", "section", "without"),
    [
        ("commit-is-announced-beyond-the-match", "raft", {"lazy_commit": False}),
        ("applying-stays-paused", "raft", {"max_apply_bytes": 4 << 20}),
        ("split-hides-an-item", "sizes", {"chunk_items": 0}),
        ("start-deadlines-are-late", "jobs", {"compare_entries": False}),
        ("collections-wake-no-leader", "jobs", {"expire_all": False}),
    ],
)
def test_failing_run_passes_without_the_setting_that_reveals_its_bug(name, section, without):
    case = found(name).report.case
    case = changed(case, **{section: replace(getattr(CaseKeys.of(case), section), **without)})
    with planted(MUTANTS[name]):
        assert run_case(case).violation is None


@pytest.mark.parametrize("name", EQUIVALENT)
def test_bug_that_changes_no_behavior_is_never_reported(name):
    mutant = MUTANTS[name]
    runs = EQUIVALENT_RUNS[mutant.case(0).subject.clients > 0]
    assert hunt(mutant, runs).verdict is HuntResult.SILENT


@pytest.mark.parametrize("name", CASES)
def test_runs_designed_for_planted_bugs_pass_without_them(name):
    make = CASES[name]
    for seed in range(CLEAN_RUNS[make(0).subject.clients > 0]):
        assert run_case(make(seed)).violation is None, seed


# ---------------------------------------------------------------------- planting


def test_runs_are_unchanged_after_every_bug_was_planted_and_removed():
    cases = (expand(3, SHORT), expand(3, JOBS))
    before = [run_case(case).digest for case in cases]
    for mutant in MUTANTS.values():
        with planted(mutant):
            pass
    assert [run_case(case).digest for case in cases] == before


def test_planted_bug_is_removed_even_if_the_with_block_raises():
    hold = RaftState.hold

    def fail_under_it():
        with planted(MUTANTS["acknowledge-before-fsync"]):
            assert RaftState.hold is not hold
            raise TimeoutError

    with pytest.raises(TimeoutError):
        fail_under_it()
    assert RaftState.hold is hold


@pytest.mark.parametrize(
    ("change", "told"),
    [
        (instead(RaftState, "held", None), "has no held of its own"),
        (instead({RequestVote: None}, "vote", None), "the table has no vote"),
        (instead(RaftState, "send", lambda raft: None), "send is called with 2 arguments"),
        (around(RaftState, "send", lambda send, raft: None), "send is called with 2 arguments"),
    ],
)
def test_planted_bug_whose_patched_code_has_moved_is_reported(change, told):
    hold = RaftState.hold
    misplaced = bug("misplaced", "It is planted where nothing is.", instead(RaftState, "hold", None), change)
    with pytest.raises(PlantError, match=f"misplaced cannot be planted: .*{told}"), planted(misplaced):
        pass
    assert RaftState.hold is hold


def test_bug_reported_by_an_unexpected_oracle_does_not_count_as_found():
    mistaken = replace(MUTANTS["acknowledge-before-fsync"], oracles=("liveness",))
    finding = hunt(mistaken)
    assert finding.verdict is HuntResult.MISTAKEN
    assert not finding.is_right


def test_bug_that_no_oracle_reports_is_counted_as_missed():
    harmless = replace(MUTANTS["repeated-requests-are-ignored"], equivalent="", oracles=("one vote",))
    assert hunt(harmless, 3).verdict is HuntResult.MISSED


ROW: Final = Row("a-bug", "area", ("one vote",), HuntResult.FOUND)


@pytest.mark.parametrize(
    ("verdicts", "accepted"),
    [
        ([HuntResult.FOUND] * 9 + [HuntResult.MISSED], True),
        ([HuntResult.FOUND] * 8 + [HuntResult.MISSED], False),
        ([HuntResult.FOUND] * 19 + [HuntResult.MISTAKEN], False),
        ([HuntResult.SILENT] * 9 + [HuntResult.MISSED], False),
        ([HuntResult.SILENT], True),
    ],
)
def test_one_bug_in_ten_may_be_missed_but_none_may_trigger_the_wrong_oracle(verdicts, accepted):
    assert is_accepted([replace(ROW, verdict=verdict) for verdict in verdicts]) is accepted


# ---------------------------------------------------------------------- replaying


@cache
def failures():
    """Return the failing run of median length in each area. `make mutants` replays all failing
    runs."""
    areas: dict[str, list[tuple[int, str]]] = {}
    for name in FAST:
        report = found(name).report
        if report is not None and report.events <= REPLAYED_EVENTS_MAX:
            areas.setdefault(MUTANTS[name].area, []).append((report.events, name))
    chosen = [sorted(runs)[len(runs) // 2][1] for runs in areas.values()]
    reports = {name: found(name).report for name in chosen}
    return {name: (report.case.seed, run_fingerprint(report)) for name, report in reports.items() if report}


def seeds():
    return {name: seed for name, (seed, _) in failures().items()}


def wanted():
    return {name: left for name, (_, left) in failures().items()}


def test_failing_seed_replays_bit_for_bit():
    assert len(failures()) > len(AREAS) // 2
    assert digests(seeds()) == wanted()


def test_failing_seed_replays_with_other_hash_seeds():
    assert digests_in(Interpreter(hash_seed="4711"), seeds()) == wanted()


def test_printed_seed_replays_a_bug_whose_cases_are_selected_from_a_profile():
    row = measure("real-fetch-outlives-its-limit")
    assert MUTANTS[row.name].case(row.seed).seed != row.seed
    assert digests({row.name: row.seed}) == {row.name: row.digest}


def test_replay_with_a_different_digest_is_reported_with_its_bug_and_interpreter():
    name, place = FAST[0], Interpreter(hash_seed="1")
    row = measure(name)
    assert replayed([row], [place], 1) == []
    (told,) = replayed([replace(row, digest="another")], [place], 1)
    assert name in told
    assert place.name in told
