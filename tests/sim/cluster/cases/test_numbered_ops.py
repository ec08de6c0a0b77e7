"""Operations have the options that their fields say, also in files of 0.1.0."""

from dataclasses import replace
from typing import Any, get_type_hints

import pytest

from quorker_core.jobs.commands.catalogue import AcquireLock, EnqueueJobs, FetchJobs, SetQueuePaused
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.client_requests.enqueues import POISON
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.message_keys import FILTERED, NAMES, kind_of
from quorker_sim.cluster.cases.numbered_ops import op_from_number
from quorker_sim.cluster.cases.operations import RECORDS, EnqueueOp, Op, OpKind, TaskOp, new_op
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.cluster.files.codec import from_table, to_table
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.units import MS


def asked(kind: OpKind, monkeypatch: pytest.MonkeyPatch, **options: Any) -> tuple[Any, int]:
    """The client's command for an operation with these options, and its patience in ms."""
    cluster = JobsCluster(Case(JobsOnCore(jobs=JobsKnobs(work_ms=100)), 1), Trace())
    for node in cluster.nodes.values():
        node.start()
    cluster.begin()
    client, made = cluster.clients[2], list[tuple[Any, int]]()

    def submit(command: Any, patience_ms: int, _: Any) -> None:
        made.append((command, patience_ms))

    monkeypatch.setattr(client, "submit", submit)
    client.perform(replace(new_op(0, kind, 2), **options))
    (found,) = made
    return found


def test_simulated_enqueue_operation_passes_its_options_to_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    plain, patience = asked(OpKind.ENQUEUE, monkeypatch)
    assert isinstance(plain, EnqueueJobs)
    job = plain.jobs[0]
    assert (job.task, job.queue, job.priority, job.timeout_ms, job.delay_ms) == ("task", "default", 0, 0, 0)
    assert (job.unique_key, patience) == ("", 10_000)
    options: dict[str, Any] = {
        "unique": True, "key": 1, "queue": "other", "priority": 2, "timeout": 3, "delay_ms": 80, "poison": True,
        "patience_ms": 400,
    }  # fmt: skip
    other, patience = asked(OpKind.ENQUEUE, monkeypatch, **options)
    job = other.jobs[0]
    assert (job.task, job.queue, job.priority, job.timeout_ms, job.delay_ms) == (POISON, "other", 2, 300, 80)
    assert (job.unique_key, patience) == ("key 1", 400)


def test_simulated_lock_pause_and_pull_operations_pass_their_options_to_their_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lock, _ = asked(OpKind.LOCK, monkeypatch, resource=1, wait=True, hold_ms=256)
    assert lock == AcquireLock("resource 1", wait=True)
    leased, _ = asked(OpKind.LEASED_LOCK, monkeypatch, resource=1, wait=True, ttl_ms=275)
    assert leased == AcquireLock("leased 1", ttl_ms=275, wait=True)
    paused, _ = asked(OpKind.PAUSE_QUEUE, monkeypatch, queue="other")
    assert (type(paused), paused.queue, paused.paused) == (SetQueuePaused, "other", True)
    pulled, _ = asked(OpKind.PULL, monkeypatch, both_queues=True, count=4)
    assert pulled == FetchJobs(("default", "other"), 4)


def test_each_request_of_a_client_takes_the_record_of_its_kind() -> None:
    cluster = JobsCluster(Case(JobsOnCore(), 1), Trace())
    cluster.begin()
    for group in cluster.clients[2]._requests:
        for kind, way in group.ways().items():
            assert issubclass(RECORDS[kind], get_type_hints(way)["op"]), kind


def test_only_a_deployment_has_the_records_with_its_options() -> None:
    lines = "[[ops]]\nat='1ms'\nkind='enqueue'\n"
    assert type(parse(f"[jobs]\n{lines}node=1").case.subject.ops[0]) is EnqueueOp
    case = parse(f"[cluster]\n{lines}").case
    assert type(case.subject.ops[0]) is TaskOp
    assert case_of(token_of(case))[0] == case


def asked_in(text: str) -> Op:
    return parse(f"[jobs]\n[[ops]]\nat='1ms'\nnode=1\n{text}").case.subject.ops[0]


@pytest.mark.parametrize(
    ("former", "named"),
    [
        ("kind='lock'\namount=1022", "kind='lock'\nresource=0\nwait=true\nhold='256ms'"),
        ("kind='lock'", "kind='lock'\nresource=1\nhold='1ms'"),
        ("kind='lock'\namount={}", "kind='lock'\nresource=0"),
        ("kind='enqueue'\namount=1", "kind='enqueue'\npriority=-1\npatience='80ms'"),
        (
            "kind='enqueue'\namount={queue='other', delay='80ms'}",
            "kind='enqueue'\nqueue='other'\ndelay='80ms'",
        ),
        ("kind='pull'\namount={jobs=3}", "kind='pull'\ncount=3"),
        ("kind='recur'\namount={name='tock', every='40ms'}", "kind='recur'\nname='tock'\ninterval='40ms'"),
        ("kind='delete'\namount=5", "kind='delete'\njob=5"),
        ("kind='chain'\namount=7", "kind='chain'\ndraw=7"),
    ],
)
def test_numeric_operation_codes_of_0_1_0_keep_their_meaning(former, named):
    assert asked_in(former) == asked_in(named)


@pytest.mark.slow
def test_every_operation_number_converts_to_names_and_back():
    for kind in OpKind:
        for number in range(0, 1 << 17, 997):
            op = op_from_number(1, kind, 1, number)
            assert from_table(Op, to_table(op), "op") == op


def test_numeric_codes_of_message_kinds_map_to_stable_names() -> None:
    assert {name: kind_of(kind << 50) for kind, name in FILTERED.items()} == {
        **{name: name for name in NAMES.values()},
        "between members": "a message between members",
    }


def test_link_fault_from_a_member_to_itself_is_skipped() -> None:
    def struck(peer: int, amount: int = 0) -> bool:
        fault = Fault(500 * MS, FaultKind.LINK, MS, Target.ANY, 2, amount, peer)
        return "fault link" in run_case(Case(BareRaft(), 1, chaos_ns=600 * MS, plan=(fault,))).sometimes

    assert struck(peer=3)
    assert struck(peer=0, amount=2)
    assert not struck(peer=0, amount=1)
