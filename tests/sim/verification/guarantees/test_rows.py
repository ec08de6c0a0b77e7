"""Each row of `quorker sim verify` depends on the production code that keeps its guarantee."""

from functools import cache
from inspect import ismodule
from pkgutil import resolve_name

import pytest

from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.guarantees.schedule import Schedule
from quorker_sim.verification.guarantees.seed_campaign import Chunk, Totals, run_chunk
from quorker_sim.verification.guarantees.sources import first_source
from quorker_sim.verification.guarantees.table import GUARANTEES, selected
from quorker_sim.verification.guarantees.verdicts import Verdict, rows_of
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.world.violation import plain_name

pytestmark = pytest.mark.slow

SIMULATED = [each for each in GUARANTEES.values() if not each.command]
every_row = pytest.mark.parametrize("guarantee", SIMULATED, ids=lambda each: each.name)


def module_of(change):
    owner = resolve_name(change.owner) if isinstance(change.owner, str) else change.owner
    if isinstance(owner, tuple):
        return owner[-1][change.name].__module__
    return owner.__name__ if ismodule(owner) else owner.__module__


@every_row
def test_planted_bug_changes_only_the_production_code_of_its_row(guarantee):
    assert all(ismodule(resolve_name(name)) and not name.startswith("quorker_sim") for name in guarantee.code)
    for change in MUTANTS[guarantee.mutant].changes:
        assert module_of(change).startswith(tuple(guarantee.real_code or guarantee.code))


def failures_of(guarantee):
    tested = set()
    for chunk in Schedule([guarantee], 0).chunks(tested, is_endless=False):
        part = run_chunk(chunk, mutant=guarantee.mutant)
        tested.update(part.at_stake)
        yield from part.failures


@every_row
def test_verify_finds_the_planted_bug_of_the_row(guarantee):
    """The command ends at any failure. This test goes on to one of an expected oracle, because a
    bug that only raises an exception would show nothing."""
    expected = {
        *guarantee.oracles,
        *guarantee.checks,
        *map(plain_name, MUTANTS[guarantee.mutant].oracles),
    } - {"exception"}
    failure = next((each for each in failures_of(guarantee) if plain_name(each.oracle) in expected), None)
    assert failure
    assert run_case(failure.case).violation is None


@every_row
def test_twins_count_only_if_they_run_all_the_code_of_the_row(guarantee):
    source, reached = first_source(guarantee), dict.fromkeys(guarantee.situations, 1)

    def row_after(case):
        totals = Totals()
        totals.at_stake.update(source.at_stake(RunReport(case, "", None, 1, 1, 1, reached)))
        return rows_of([guarantee], totals)[0]

    assert row_after(source.case(0)).verdict is Verdict.HELD
    on_twins = row_after(Case(BareRaft()))
    assert on_twins.verdict is (Verdict.NOT_TESTED if guarantee.real_code else Verdict.HELD)
    assert all(name in on_twins.reason for name in guarantee.real_code)


@cache
def at_stake_in(source, seed):
    return run_chunk(Chunk(source, seed, 1)).at_stake


@every_row
def test_first_source_puts_its_row_at_stake(guarantee):
    assert any(guarantee.name in at_stake_in(first_source(guarantee).name, seed) for seed in range(20))


def test_rows_of_the_readmes_command_hold_after_a_few_runs_each():
    wanted, totals = selected(["leases"]), Totals()
    chunks = Schedule(wanted, 0).chunks(totals.at_stake, is_endless=True)
    while {row.verdict for row in rows_of(wanted, totals)} != {Verdict.HELD}:
        assert totals.runs < 4 * len(wanted), rows_of(wanted, totals)
        totals.add(run_chunk(next(chunks)))
