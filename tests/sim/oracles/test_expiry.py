"""After a run, every time to live passes."""

import pytest

from quorker_core.jobs.kernel import due
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.oracles import expiry
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation


def finished_run():
    cluster = JobsCluster(
        Case(JobsOnCore(voters=1, jobs=JobsKnobs(expire_all=True)), chaos_ns=200 * MS), Trace()
    )
    cluster.run()
    return cluster


def test_no_job_or_session_remains_after_every_time_to_live_has_passed():
    cluster = finished_run()
    before, after = cluster.nodes[1].replica.store, cluster.jobs.store
    assert min(len(before.jobs), len(before.sessions)) > 0
    assert len(after.jobs) == len(after.sessions) == 0
    assert after.lt > 31 * 24 * 3_600_000


def test_oracle_rejects_a_finished_job_whose_expiry_is_never_scheduled(monkeypatch):
    monkeypatch.setattr(due, "next_retention", lambda tables: None)
    with pytest.raises(Violation, match=r"every time to live ends.*will ever be due for job"):
        finished_run()


def test_maintenance_that_never_ends_is_rejected(monkeypatch):
    monkeypatch.setattr(Jobs, "next_expiry", lambda jobs: 3_600_000)
    monkeypatch.setattr(expiry, "ENTRIES_MAX", 30)
    with pytest.raises(Violation, match="still due after 30 entries"):
        finished_run()
