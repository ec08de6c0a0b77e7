"""Runs of the stack engine call the whole public API, and notice when it misbehaves."""

from dataclasses import replace
from functools import wraps

import pytest

from quorker.recurring import TimingOptions
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import UseOp
from quorker_sim.cluster.cases.subjects import BuiltInApp
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.an_app.answers import ANSWERS, Having, InAnyOrder, disagreement
from quorker_sim.workloads.an_app.effects import CHECKS
from quorker_sim.workloads.an_app.public_api import NOT_SIMULATED, OPERATIONS, OWNERS, public_methods
from quorker_sim.workloads.profiles import API, HISTORY, expand
from quorker_sim.world.units import MS


def using(*actions, seed=0):
    ops = tuple(UseOp((1_100 + 40 * at) * MS, 1, action=action, draw=at) for at, action in enumerate(actions))
    jobs = JobsKnobs(clients=1, colocated=0, slots=4)
    return Case(BuiltInApp(voters=1, ops=ops, jobs=jobs), seed, chaos_ns=2_000 * MS, calm_ns=30_000 * MS)


def test_each_operation_has_either_an_expected_answer_or_a_check():
    assert sorted([*ANSWERS, *CHECKS]) == sorted(OPERATIONS)


def test_operations_include_the_options_of_their_signatures():
    assert {*OPERATIONS["Schedules.set"].options} == TimingOptions.__optional_keys__


def test_excuses_name_methods_that_exist():
    assert {*NOT_SIMULATED} <= {*public_methods()}


@pytest.mark.slow
def test_runs_call_every_public_method_that_is_not_excused(monkeypatch):
    """If this fails for a new method, let runs call it, or excuse it with a reason."""
    uncalled = {*public_methods()}
    owners = {owner.__name__: owner for owner in OWNERS}

    def noting(name, method):
        @wraps(method)
        def note_and_call(*args, **kwargs):
            uncalled.discard(name)
            return method(*args, **kwargs)

        return note_and_call

    for name, method in public_methods().items():
        owner, attribute = name.split(".")
        monkeypatch.setattr(owners[owner], attribute, noting(name, method))
    monkeypatch.setattr("quorker_sim.workloads.an_app.actions.API_CALLS", 2 * len(OPERATIONS))
    case = using("batch", "workflow", "batch", "recipe", "api", "chain", "lock-line")
    for seed in (6, 21, 36, 51):  # These seeds register all hooks and a recurring job.
        assert run_case(replace(case, seed=seed)).violation is None
        if uncalled <= {*NOT_SIMULATED}:
            break
    assert uncalled == {*NOT_SIMULATED}


@pytest.mark.parametrize(
    ("got", "expected", "problem"),
    [
        ([1, 2], [1, 2], ""),
        ((1, 2), [1, 3], "1: 2 instead of 3"),
        ([1], [1, 2], "[1] instead of [1, 2]"),
        ([2, 1], InAnyOrder([1, 2]), ""),
        ([2, 2], InAnyOrder([1, 2]), "nothing like 1"),
        (3j, Having({"imag": 3}), ""),
        (3j, Having({"imag": 4}), "imag: 3.0 instead of 4"),
    ],
)
def test_answers_are_compared_by_items_and_attributes(got, expected, problem):
    assert disagreement(got, expected) == problem


def test_some_seeds_fill_whole_chunks_with_the_default_sizes():
    for profile in (API, HISTORY):
        cases = [expand(seed, profile) for seed in range(40)]
        filling = [case for case in cases if any(op.action == "fill" for op in case.subject.ops_of(UseOp))]
        assert 0 < len(filling) < 10
        assert not any(case.subject.machine.snapshot_every for case in filling)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "replacement", "oracle"),
    [
        ("quorker.jobs.checked_states", lambda *_: (), "the API does what is asked"),
        ("quorker.admin.reads.position", lambda after: int(after or -1) + 1, "readers get what was stored"),
    ],
)
def test_run_with_a_faulty_operation_is_rejected(monkeypatch, target, replacement, oracle):
    monkeypatch.setattr(target, replacement)
    reports = (run_case(using("burst", *12 * ["api"], seed=seed)) for seed in range(10))
    assert next(report.violation.oracle for report in reports if report.violation) == oracle
