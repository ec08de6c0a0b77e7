"""The stand-in of a worker starts no job whose grant it reads after its local deadline."""

import pytest

from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.runner.any_case import run_case
from quorker_sim.world.units import MS


@pytest.mark.parametrize("seed", range(3))
def test_job_that_is_granted_to_a_frozen_worker_is_given_back(seed):
    freeze = Fault(400 * MS, FaultKind.CLIENT_PAUSE, 1_200 * MS, client=2)
    enqueues = tuple(EnqueueOp(at * MS, 1) for at in range(410, 414))
    jobs = JobsKnobs(clients=2, colocated=0)
    report = run_case(
        Case(JobsOnCore(voters=1, ops=enqueues, jobs=jobs), seed, chaos_ns=2_000 * MS, plan=(freeze,))
    )
    assert report.violation is None
    assert "grant learned too late" in report.sometimes
