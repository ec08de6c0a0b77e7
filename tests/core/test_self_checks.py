"""The core's costly assertions are evaluated in tests and simulated runs, and nowhere else."""

import subprocess
import sys
from dataclasses import replace

import pytest

from quorker_core import self_checks
from quorker_core.jobs.commands import catalogue as c
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import StoreKnobs
from quorker_sim.cluster.cases.operations import Move
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import around, bug, planted
from tests.support.lone_store import LoneStore


def test_a_check_fails_in_tests_but_not_in_a_real_member(monkeypatch):
    lone = LoneStore()
    (job_id,) = lone.enqueue(c.NewJob("task"))
    job = lone.store.jobs[job_id]
    with pytest.raises(AssertionError, match="outdated copy"):
        lone.store.jobs.change(replace(job, lost=9), job)
    monkeypatch.setattr(self_checks, "ON", None)
    lone.store.jobs.change(replace(job, lost=9), job)


@pytest.mark.slow
def test_importing_the_product_and_the_simulator_turns_no_check_on():
    code = "import quorker.cli, quorker_sim.workloads.bare_raft.run, quorker_core.self_checks as checks; print(checks.ON)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "None\n"


def test_a_simulated_run_turns_the_checks_on_unless_it_has_a_bug_of_the_catalogue(monkeypatch):
    monkeypatch.setattr(self_checks, "ON", None)
    case, seen = Case(StoreAlone(store=StoreKnobs(), moves=(Move("KeepAlive", 0),))), set()

    def look(link, *args):
        seen.add(self_checks.ON)
        return link(*args)

    with planted(bug("look", "", around("quorker_core.jobs.kernel.store.KernelStore", "link", look))):
        run_case(case)
        assert (seen, self_checks.ON) == ({True}, None)
        seen.clear()
        with planted(MUTANTS["vote-for-any-log"]):
            run_case(case)
    assert (seen, self_checks.ON) == ({False}, None)
