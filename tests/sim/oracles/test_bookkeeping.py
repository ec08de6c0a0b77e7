"""Ordinary runs notice mistakes that change no reply."""

import pytest

from quorker_core.disk.snapshot_files import SnapshotStore
from quorker_core.jobs.kernel import transitions
from quorker_core.jobs.store import JobStore
from quorker_core.member.reads import Waits
from quorker_core.raft import membership, replication
from quorker_core.raft.progress import FollowerProgress
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import DrawnOp, EnqueueOp, OpKind
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.mutant import always, around, bug, instead, planted
from quorker_sim.workloads.profiles import AIMED, CHURN, FILES, SHORT, expand
from quorker_sim.world.crash_states import ForgetfulFileSystem
from quorker_sim.world.units import MS, SECOND

BUGS = {
    "but its parts have": (AIMED, instead(transitions, "spec_size", always(0))),
    "but its next deadline": (AIMED, instead(JobStore, "next_due", always((0, None)))),
    "has acknowledged everything": (SHORT, instead(FollowerProgress, "start_pipeline", always(None))),
    "miscounts the bytes in flight": (SHORT, instead(replication, "payload_bytes", always(0))),
    "still leads": (CHURN, instead(membership, "_may_lead", always(True))),
    "files open: STATE.0, ": (FILES, instead(ForgetfulFileSystem, "close", always(None))),
    "has removed": (
        FILES,
        around(SnapshotStore, "drop_older", lambda drop, store, kept: drop(store, kept[-1:] * 2)),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("text", BUGS)
def test_bookkeeping_mistake_in_raft_is_reported(text):
    profile, change = BUGS[text]
    with planted(bug(text, "", change)):
        assert any(text in str(run_case(expand(seed, profile)).violation) for seed in range(40))


def test_caller_that_is_never_told_of_the_end_of_its_job_is_reported(monkeypatch):
    ops = EnqueueOp(400 * MS, 1, delay_ms=300), DrawnOp(500 * MS, OpKind.SURVEY, 1)
    case = Case(
        JobsOnCore(voters=1, ops=ops, jobs=JobsKnobs(clients=1, compare_entries=True)), calm_ns=SECOND
    )
    assert run_case(case).violation is None
    monkeypatch.setattr(Waits, "on_finished", always(None))
    assert "callers that wait" in str(run_case(case).violation)
