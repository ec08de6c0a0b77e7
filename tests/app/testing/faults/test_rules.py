"""Tests refuse and accept what production does."""

import importlib
import sys
from pathlib import Path

import pytest

from quorker.testing import faults

PATIENCE = 60
REFUSED = {
    "process:lock_without_ttl": "InvalidInput",
    "trio:blocking_lock": "BlockingCall",
    "asyncio:blocking_lock": "BlockingCall",
    "trio:blocking_enqueue": "BlockingCall",
    "asyncio:blocking_enqueue": "BlockingCall",
}
"""These are the checks that depend on the kind of task."""


@pytest.fixture(scope="module")
def rules():
    """The module, importable by worker processes too."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [str(Path(__file__).parent), *sys.path])
        yield importlib.import_module("rules")


@pytest.fixture(scope="module")
def in_production(rules, tmp_path_factory):
    """What each task did on a real node."""
    with rules.app.node(tmp_path_factory.mktemp("data"), workers=4):
        jobs = [task.enqueue() for task in rules.TASKS]
        return {task.name: outcome(job) for task, job in zip(rules.TASKS, jobs, strict=True)}


def outcome(job):
    """The error type and the first line, without the id of the job; or what it returned."""
    try:
        return "returned", repr(job.result(timeout=PATIENCE))
    except Exception as error:  # noqa: BLE001  # any error is compared
        return type(error).__name__, str(error).partition("\n")[0].replace(job.id, "ID")


@pytest.mark.slow
def test_production_refuses_calls_that_the_kind_of_task_does_not_allow(in_production):
    for name, error in REFUSED.items():
        assert error in in_production[name][1]


@pytest.mark.slow
def test_app_testing_refuses_what_production_refuses(rules, in_production):
    with rules.app.testing() as quorker:
        jobs = [task.enqueue() for task in rules.TASKS]
        quorker.drain()
        assert {task.name: outcome(job) for task, job in zip(rules.TASKS, jobs, strict=True)} == in_production


@pytest.mark.slow
def test_fault_tests_refuse_the_same_calls_as_production(rules, in_production):
    def scenario(world):
        jobs = [task.enqueue() for task in rules.TASKS]
        world.run()
        found = {task.name: outcome(job) for task, job in zip(rules.TASKS, jobs, strict=True)}
        assert found == in_production

    explorer = faults.exploring.Explorer(rules.app, scenario, 2, expected_errors=[Exception])
    explorer.require(explorer.run({}))
