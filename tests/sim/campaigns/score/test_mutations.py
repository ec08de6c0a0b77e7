"""Generated mutants change one thing each, and nothing while they are switched off."""

import ast
from types import FunctionType

import pytest

from quorker_core.raft.log import RaftLog
from quorker_sim.campaigns.score.mutations import (
    NOT_SIMULATED,
    Mutator,
    Switches,
    generate,
    sample,
    simulated_files,
    switchable,
)
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.instrument import compile_functions, path_of
from quorker_sim.workloads.profiles import SHORT, expand

FILE = "prng.py"
SOURCE = """
def admit(size, seen, is_open=True):
    assert size > -5
    limit = 3
    if size == 99:
        return "refused"
    if is_open and 0 < size <= limit:
        seen.append(size)
    return seen
"""
CHANGES = {
    "`size == 99` is always False": (99, True, "refused", []),
    "`is_open and 0 < size <= limit` is always True": (7, False, [], [7]),
    "`is_open` is always True": (1, False, [], [1]),
    "`0 < size <= limit` is always True": (7, True, [], [7]),
    "`0 < size <= limit` has <= for <": (0, True, [], [0]),
    "`0 < size <= limit` has < for <=": (3, True, [3], []),
    "`seen.append(size)` is dropped": (1, True, [1], []),
}


def compiled():
    lister, switches = Mutator(FILE), Switches()
    lister.visit(ast.parse(SOURCE))
    names = {each.change: each.name for each in lister.found}
    tree = Mutator(FILE, names.values()).visit(ast.parse(SOURCE))
    (code,) = compile_functions({FILE: tree}, switches).values()
    return names, switches, FunctionType(code, {})


def test_assertions_and_local_assignments_are_not_mutated():
    assert list(compiled()[0]) == list(CHANGES)


@pytest.mark.parametrize("change", CHANGES)
def test_mutant_acts_only_when_it_is_switched_on(change):
    names, switches, admit = compiled()
    size, is_open, original, mutated = CHANGES[change]
    assert admit(size, [], is_open) == original
    assert switches.effects[names[change]] == 1
    switches.active = names[change]
    assert admit(size, [], is_open) == mutated


def test_mutant_that_is_reached_but_changes_nothing_is_recorded_with_zero_effects():
    names, switches, admit = compiled()
    admit(1, [], False)
    assert dict(switches.effects)[names["`size == 99` is always False"]] == 0
    assert names["`seen.append(size)` is dropped"] not in switches.effects


def test_awaited_calls_are_dropped_and_log_lines_are_not():
    lister = Mutator(FILE)
    lister.visit(ast.parse("async def stop(job):\n    log.info('stops')\n    await job.stop()"))
    assert [each.change for each in lister.found] == ["`await job.stop()` is dropped"]


def test_files_that_are_listed_by_name_exist():
    assert all(path_of(file).is_file() for file in simulated_files())
    assert all(any(path_of("transport").glob(pattern)) for pattern in NOT_SIMULATED)


def test_random_sample_of_mutants_depends_only_on_its_seed():
    mutants = generate(("raft/log.py",))
    assert sample(mutants, 5, 1) == sample(mutants[::-1], 9, 1)[:5] != sample(mutants, 5, 2)


@pytest.mark.slow
def test_inactive_mutations_do_not_change_a_run_and_are_removed_afterwards():
    case, code = expand(1, SHORT), RaftLog.term_at.__code__
    with switchable(generate(("raft/log.py", "raft/replication.py"))) as switches:
        digest = run_case(case).digest
    assert len(switches.effects) > 30
    assert RaftLog.term_at.__code__ is code
    assert digest == run_case(case).digest
