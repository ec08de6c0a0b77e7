"""The real members, clients and workers run under simulation, with the tools of other cases."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
import trio

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.wire_form import to_columns
from quorker_core.wire import notices
from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Point, Trap
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp, MemberOp, OpKind, UseOp, new_op
from quorker_sim.cluster.cases.subjects import JobsOnStack, OnStack
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.limits import check_keys
from quorker_sim.cluster.files.stack_limits import OPS
from quorker_sim.cluster.generators.on_stack import FAULTS
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_sim.search.shrink import shrink
from quorker_sim.stack_engine.tcp import Socket
from quorker_sim.stories.diagram import page_of
from quorker_sim.stories.explain import explain
from quorker_sim.stories.story import Story
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.world.units import MS, SECOND
from quorker_transport.member import start
from tests.support.changed_cases import changed

ALONE = Case(
    JobsOnStack(
        voters=1,
        jobs=JobsKnobs(clients=1, colocated=0, slots=8, work_ms=5),
        ops=tuple(EnqueueOp(at_ms * MS, 1) for at_ms in (*[200] * 4, *range(220, 780, 80))),
        restores=True,
    ),
    chaos_ns=SECOND,
    plan=(Fault(800 * MS, FaultKind.POWER_CUT, 50 * MS),),
)
THREE = changed(ALONE, voters=3, jobs=JobsKnobs(clients=2, slots=8, work_ms=5), machine=MachineKnobs(10))


@pytest.mark.slow
def test_run_is_replayed_from_its_token_without_a_real_connection_thread_or_file(monkeypatch, tmp_path):
    run_case(ALONE)  # The first run of a process checks its assumption about trio in a thread.
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(socket.socket, "connect", None)
    monkeypatch.setattr(socket.socket, "bind", None)
    monkeypatch.setattr(threading.Thread, "start", None)
    story = Story()
    report = run_case(THREE, story=story)
    assert report.violation is None
    assert report.committed > 5
    assert run_case(case_of(token_of(THREE))[0]) == report
    assert "the cluster is restored from a backup" in page_of(story, "real", "")
    assert not [*tmp_path.iterdir()]


@pytest.mark.slow
def test_run_is_the_same_beside_a_trio_loop_in_another_thread():
    expected, stop = run_case(ALONE), threading.Event()

    async def two_tasks():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep, 0)
            nursery.start_soon(trio.sleep, 0)

    def run_loops():
        while not stop.wait(0.001):
            trio.run(two_tasks)

    with ThreadPoolExecutor() as pool:
        other = pool.submit(run_loops)
        try:
            assert run_case(ALONE) == expected
        finally:
            stop.set()
        other.result()


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["real-driver-skips-fsync", "real-client-ignores-a-restore", "real-worker-subscribes-once"]
)
def test_planted_bug_breaks_a_run_that_is_otherwise_clean(name):
    assert run_case(ALONE).violation is None
    with planted(MUTANTS[name]):
        reports = (run_case(replace(ALONE, seed=seed)) for seed in range(8))
        assert next(each.violation for each in reports if each.violation).oracle in MUTANTS[name].oracles


@pytest.mark.slow
def test_clients_learn_of_a_restore_from_a_member_that_waited_for_the_restored_state():
    """With this many clients, some connect to a member that does not know its epoch yet."""
    assert (
        run_case(
            changed(THREE, plan=(), chaos_ns=3 * SECOND, jobs=replace(ALONE.subject.jobs, clients=5))
        ).violation
        is None
    )


def test_oracle_notices_a_grant_that_is_missing_from_a_shared_message(monkeypatch):
    case = changed(ALONE, chaos_ns=300 * MS, plan=(), ops=ALONE.subject.ops[:4], restores=False)
    assert run_case(case).violation is None
    monkeypatch.setattr(notices, "to_columns", lambda grants: to_columns(grants[1:]))
    assert run_case(case).violation.oracle == "liveness"


def test_oracle_rejects_reporting_a_timed_out_task_as_succeeded():
    ops = (EnqueueOp(100 * MS, 1, timeout=1),) * 8
    case = changed(ALONE, chaos_ns=300 * MS, plan=(), ops=ops, restores=False)
    assert run_case(case).violation is None
    with planted(MUTANTS["real-worker-completes-stopped-jobs"]):
        assert run_case(case).violation.oracle == "reports are true"


@pytest.mark.slow
def test_failure_is_shrunk_and_explained():
    story = Story()
    with planted(MUTANTS["real-client-mixes-up-callers"]):
        found = shrink(ALONE, run_case, runs_max=8, reseeds=0)
        run_case(found.case, story=story)
    assert isinstance(found.case.subject, OnStack)
    assert not found.faults
    assert len(found.case.subject.ops) < len(ALONE.subject.ops)
    assert any("is told that" in line for line in explain(story))


@pytest.mark.slow
def test_every_supported_fault_and_operation_runs():
    # These faults end their member, so that the next faults of that member would have no effect.
    nodes = {FaultKind.FSYNC_ERROR: 3, FaultKind.FILE_ERROR: 1}
    plan = [
        Fault((600 + 20 * at) * MS, kind, 15 * MS, node=nodes.get(kind, 2), amount=rule_of(kind).bounds[1])
        for at, kind in enumerate(reversed(FAULTS))
    ]
    kinds = sorted({*OPS} - {OpKind.SPREAD})  # SPREAD alone would take a second
    ops = tuple(
        new_op((700 + 10 * at) * MS, kind, 2 if kind is OpKind.CLOSE else 1) for at, kind in enumerate(kinds)
    )
    disk = replace(THREE.disk, files=True)
    case = changed(THREE, chaos_ns=1_400 * MS, disk=disk, plan=tuple(plan), ops=ops, restores=False)
    report = run_case(without_idle_faults(case))
    assert report.violation is None
    assert {f"fault {kind}" for kind in FAULTS} <= {*report.sometimes}


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({"jobs": None}, r"add \[jobs\]"),
        ({"plan": (Fault(0, FaultKind.FILTER, MS),)}, "cannot run filter, because TCP"),
        ({"ops": (UseOp(0, 1),)}, "use needs an App"),
        ({"application": True}, "cannot run enqueue, because the clients of an application"),
        ({"jobs": JobsKnobs(piece=3)}, "jobs.piece: real processes"),
        ({"real": False}, "restores: only real members"),
        ({"traps": (Trap(Point.VOTED, 1, MS),)}, "traps: .* no crash points"),
    ],
)
def test_case_that_the_stack_engine_cannot_run_is_refused(changes, told):
    with pytest.raises(InvalidInput, match=told):
        check_keys(replace(CaseKeys.of(ALONE), **changes), "case")


@pytest.mark.slow
def test_restarted_member_accepts_a_rejoined_leader_whose_new_directory_is_not_in_its_log(monkeypatch):
    announce = start._announce

    async def announce_first_directory(prepared):
        if not prepared.config.rejoin:
            await announce(prepared)

    monkeypatch.setattr(start, "_announce", announce_first_directory)
    plan = (
        Fault(1_200 * MS, FaultKind.WIPE, 100 * MS, node=2),
        Fault(3_000 * MS, FaultKind.TRANSFER, MS, node=2),
        Fault(3_200 * MS, FaultKind.CRASH, 200 * MS, node=1),
    )
    jobs = JobsKnobs(clients=1, colocated=0)
    report = run_case(changed(THREE, chaos_ns=3_500 * MS, plan=plan, ops=(), jobs=jobs, restores=False))
    assert report.violation is None


@pytest.mark.slow
def test_job_that_times_out_sends_no_path_of_this_installation(monkeypatch):
    sent, arrive = [], Socket.arrive
    monkeypatch.setattr(
        Socket, "arrive", lambda end, data, told: sent.append(data) or arrive(end, data, told)
    )
    run_case(
        changed(ALONE, plan=(), restores=False, ops=tuple(replace(op, timeout=1) for op in ALONE.subject.ops))
    )
    assert b"JobTimeout" in b"".join(sent)
    assert b"worker.py" not in b"".join(sent)


@pytest.mark.slow
@pytest.mark.parametrize("after_ms", [*range(51, 67, 3), 100])  # The change commits after about 55 ms.
@pytest.mark.parametrize("removed", [1, 2])
def test_last_voter_recovers_from_a_power_cut_during_the_removal_of_the_other(removed, after_ms):
    """It must not wake up as one of two voters, of which the other has stopped permanently."""
    crash = Fault((1_500 + after_ms) * MS, FaultKind.CRASH, 100 * MS, node=3 - removed)
    case = Case(
        JobsOnStack(
            voters=2,
            jobs=JobsKnobs(clients=1, colocated=0, ttl_ms=5_000),
            ops=(MemberOp(1_500 * MS, OpKind.REMOVE, removed),),
        ),
        chaos_ns=1_800 * MS,
        plan=(crash,),
    )
    assert run_case(case).violation is None
