"""The stand-in of a worker names the jobs of its session when it reconnects, as a real one does."""

from unittest.mock import patch

from quorker_core.member.deliveries import Deliveries
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.runner.any_case import run_case
from quorker_sim.world.units import MS


def attachments(*faults):
    """Run two long jobs, and return what each reconnect has named and what its session held."""
    found = []
    attach = Deliveries.attach

    def record(deliveries, client, session_id, jobs):
        leases = deliveries._replica.store.leases.values()
        held = {lease.token: lease.job_id for lease in leases if lease.session == session_id}
        found.append((dict(jobs), held))
        attach(deliveries, client, session_id, jobs)

    enqueues = tuple(EnqueueOp(at * MS, 1) for at in (400, 410))
    jobs = JobsKnobs(clients=1, colocated=0, slots=2, ttl_ms=1_000, work_ms=4_000)
    case = Case(JobsOnCore(voters=1, ops=enqueues, jobs=jobs), 0, chaos_ns=4_000 * MS, plan=faults)
    with patch.object(Deliveries, "attach", record):
        assert run_case(case).violation is None
    return found


def test_running_jobs_are_named():
    ((named, held),) = attachments(Fault(600 * MS, FaultKind.LINE_RESET, MS))
    assert len(named) == 2
    assert named == held


def test_jobs_of_an_ended_session_are_not_named():
    freeze = Fault(600 * MS, FaultKind.CLIENT_PAUSE, 2_000 * MS, client=1)
    named, held = attachments(freeze, Fault(3_500 * MS, FaultKind.LINE_RESET, MS))[-1]
    assert named == held
