"""Faults show every typical bug of background jobs, and accuse no right code."""

import os

import pytest

from quorker.testing.faults import try_faults
from quorker.testing.faults.plan import FAULTS
from tests.app.testing.faults.corpus import (
    PAIRS,
    app,
    charge,
    charged_once,
    enqueue_once,
    order_is_paid_once,
)

RUNS_MAX = 60
RIGHT_RUNS = int(os.environ.get("QUORKER_SURVIVING_RUNS", "60"))


def name_of(code):
    return getattr(code, "name", getattr(code, "__name__", None))


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "bug", "twin", "fault"), PAIRS, ids=name_of)
def test_each_example_bug_is_found_within_the_limit_of_runs(scenario, bug, twin, fault):
    with pytest.raises(AssertionError) as caught:
        try_faults(app, lambda world: scenario(world, bug))
    (report,) = caught.value.__notes__
    first, *_, last = report.splitlines()
    assert last.removesuffix("'").removesuffix('"').endswith(f" | {fault}")
    assert int(first.partition("run ")[2].strip("):")) <= RUNS_MAX
    assert len(report.splitlines()) <= 24


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "bug", "twin", "fault"), PAIRS, ids=name_of)
def test_corrected_version_of_each_bug_survives_all_faults(scenario, bug, twin, fault):
    tried = try_faults(app, lambda world: scenario(world, twin), runs=RIGHT_RUNS)
    assert tried.runs >= RIGHT_RUNS


@pytest.mark.slow
def test_bug_that_needs_two_faults_is_found():
    with pytest.raises(AssertionError) as caught:
        try_faults(app, lambda world: order_is_paid_once(world, enqueue_once))
    (report,) = caught.value.__notes__
    assert report.startswith("2 faults are needed (run ")
    assert report.count("  X ") == 2


def test_bug_is_not_found_when_the_faults_that_trigger_it_are_disabled(monkeypatch):
    """The corpus would notice if a kind of fault stopped working."""
    for fault in FAULTS.keys() - {"is slow"}:
        monkeypatch.setitem(FAULTS, fault, set())
    assert try_faults(app, lambda world: charged_once(world, charge), runs=0).singles
