"""An aimed case does not demand a recovery while a job may still be at work."""

from quorker_sim.cases.case import CALM_NS
from quorker_sim.verification.mutants.catalogue import MUTANTS


def test_no_aimed_case_with_jobs_shortens_its_calm():
    """`waiting_ns` takes a shorter calm as deliberate, and adds no time for drawn long jobs."""
    cases = {make.__name__: make(0) for make in {bug.case for bug in MUTANTS.values()}}
    assert [name for name, case in cases.items() if case.subject.clients and case.calm_ns < CALM_NS] == []
