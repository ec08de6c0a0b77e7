"""Scenario files of the simulator on real processes, and unit tests of their parts."""

from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
import trio

from quorker.demo.ledger import Execution
from quorker_core.disk.filesystem import DiskFull
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE, InvalidInput, NotApplied
from quorker_core.jobs.commands import catalogue
from quorker_core.jobs.commands.catalogue import AcquireLock, FetchJobs
from quorker_core.jobs.queries.rows import JobDetailRow
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_jepsen_like.links import Proxies, Proxy
from quorker_jepsen_like.processes import ProcessCluster, running
from quorker_jepsen_like.real import run as real_run
from quorker_jepsen_like.real.clients import CallLog
from quorker_jepsen_like.real.cluster import LinkedCluster
from quorker_jepsen_like.real.machine import Controls, FaultyFiles
from quorker_jepsen_like.real.nemesis import RealNemesis
from quorker_jepsen_like.real.pace import LEASE_SECONDS, Stopwatch, TimeScale, pace_of
from quorker_jepsen_like.real.requests import FullWorkload
from quorker_jepsen_like.real.run import run_real
from quorker_jepsen_like.real.verdict import judge
from quorker_jepsen_like.real.workers import separate_workers
from quorker_sim.cases.case import OF_MEMBERSHIP, Case, Fault, FaultKind, JobsKnobs, Op, OpKind, RaftKnobs
from quorker_sim.cases.fault_targets import links_across, links_cut_by
from quorker_sim.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.oracles.linearizability.histories import HistoryLine, LineKind
from quorker_sim.scenario_files.case_codec import slots_of_op
from quorker_sim.scenario_files.real_processes import (
    FAULTS,
    NOT_BUILT,
    OPS,
    left_out,
    obstacles,
    require_possible,
)
from quorker_sim.scenario_files.scenario import Scenario, load, shipped
from quorker_sim.stories.calls import CallRecord
from quorker_sim.world.process_ids import client_id
from quorker_sim.world.units import SECOND
from quorker_transport.directory.disk import lock_directory
from quorker_transport.machine import REAL

CHAOS_SECONDS = 5.0


# ---------------------------------------------------------------------- whole scenarios


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("partition-leader", FaultKind.ISOLATE),
        ("power-cut-while-jobs-run", FaultKind.POWER_CUT),
        ("lock-without-waiting", FaultKind.CRASH),
        ("one-way-links", FaultKind.LINK),
        ("swizzle-clog", FaultKind.SWIZZLE),
        ("session-expiry-during-partition", FaultKind.LINE_STALL),
        ("bit-rot", FaultKind.FILE_ROT),
    ],
)
async def test_guarantees_hold_on_real_processes(name: str, kind: FaultKind, tmp_path: Path) -> None:
    found = await run_real(load(name), 1, tmp_path, CHAOS_SECONDS)
    assert found.verdict.broken == []
    assert found.struck[kind] >= 1
    assert found.verdict.acknowledged > 1
    assert found.applied > 1


@pytest.mark.slow
@pytest.mark.trio
async def test_job_of_a_frozen_worker_goes_to_another_worker(tmp_path: Path) -> None:
    """Two workers take turns, so the frozen one holds jobs, or is granted some while frozen."""
    case = Case(
        JobsOnCore(
            voters=1,
            raft=RaftKnobs(election_ms=400),
            jobs=JobsKnobs(clients=2, colocated=0, ttl_ms=2000, work_ms=800),
            ops=(Op(0, OpKind.ENQUEUE, 1),) * 4 + (Op(SECOND // 2, OpKind.ENQUEUE, 2),) * 4,
        ),
        chaos_ns=4 * SECOND,
        plan=(Fault(SECOND // 2, FaultKind.CLIENT_PAUSE, 3 * SECOND, node=1),),
    )
    found = await run_real(Scenario("mine", case), 1, tmp_path)
    assert (found.verdict.broken, found.struck) == ([], {"client-pause": 1})
    assert found.verdict.taken_over >= 1


@pytest.mark.slow
@pytest.mark.trio
async def test_leader_behind_cut_links_is_replaced(tmp_path: Path) -> None:
    """Shows that members use the links that scenarios cut."""
    cluster = LinkedCluster(tmp_path, 3)
    async with cluster.network(), running(cluster):
        first = await cluster.wait_leader()
        for link in cluster.links.of(cluster.links.around(first)):
            link.cut()
        others = [node for node in cluster.addresses if node != first]
        second = await new_leader(cluster, others, first)
        assert second in others
        await cluster.recover()
        assert await cluster.wait_leader() in cluster.addresses


async def new_leader(cluster: ProcessCluster, others: Sequence[int], first: int) -> int:
    """The leader that the others report after `first`."""
    with trio.fail_after(30):
        while True:
            found = [await cluster.status(node) for node in others]
            named = {0 if status is None else status.leader for status in found}
            if len(named) == 1 and named.isdisjoint({0, first}):
                return named.pop()


# ---------------------------------------------------------------------- links


async def echo(stream: trio.SocketStream) -> None:
    async for data in stream:
        await stream.send_all(data)


@asynccontextmanager
async def link_to_echo() -> AsyncGenerator[Proxy]:
    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, echo, 0)
        link = Proxy(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}")
        await link.open(nursery)
        yield link
        nursery.cancel_scope.cancel()


async def dial(link: Proxy) -> trio.SocketStream:
    host, _, port = link.address.rpartition(":")
    return await trio.open_tcp_stream(host, int(port))


async def heard(stream: trio.SocketStream, text: bytes) -> bytes:
    await stream.send_all(text)
    with trio.fail_after(10):
        return bytes(await stream.receive_some())


@pytest.mark.trio
async def test_clogged_link_holds_bytes_until_it_is_released() -> None:
    async with link_to_echo() as link, await dial(link) as stream:
        assert await heard(stream, b"one") == b"one"
        link.clog()
        await stream.send_all(b"two")
        with trio.move_on_after(0.1) as held:
            await stream.receive_some()
        assert held.cancelled_caught
        link.unclog()
        with trio.fail_after(10):
            assert await stream.receive_some() == b"two"


@pytest.mark.trio
async def test_healed_link_closes_connections_from_before_the_cut() -> None:
    async with link_to_echo() as link, await dial(link) as stream:
        assert await heard(stream, b"one") == b"one"
        link.cut()
        link.cut()
        await stream.send_all(b"lost")
        link.heal()
        assert not link.is_open
        link.heal()
        with trio.fail_after(10), pytest.raises(trio.BrokenResourceError):
            await stream.receive_some()
        async with await dial(link) as again:
            assert await heard(again, b"two") == b"two"


def test_partition_and_bridge_faults_cut_the_expected_network_links() -> None:
    links = Proxies({node: f"127.0.0.1:{node}" for node in (1, 2, 3)})
    assert links_across(0b0010, links.nodes) == [(1, 2), (1, 3), (2, 1), (3, 1)]
    assert links_cut_by(Fault(0, FaultKind.BRIDGE, 0, amount=0b0010), 2, links.nodes, 0) == [(1, 3), (3, 1)]
    assert links.around(2) == [(1, 2), (3, 2), (2, 1), (2, 3)]


# ---------------------------------------------------------------------- times and refusals


def test_scenario_times_are_scaled_to_the_real_election_timeout() -> None:
    case = Case(BareRaft(raft=RaftKnobs(election_ms=200)), 0, chaos_ns=SECOND)
    assert pace_of(case, 10).stretch == 2
    assert pace_of(case, 10).seconds(SECOND // 2) == 1
    assert pace_of(replace(case, chaos_ns=20 * SECOND), 10).stretch == 0.5


def test_fault_that_outlasts_a_simulated_lease_outlasts_a_real_one() -> None:
    case = load("worker-frozen-past-its-lease").case
    assert min(pace_of(case).seconds(fault.for_ns) for fault in case.plan) > LEASE_SECONDS
    assert pace_of(case, 10).seconds(case.chaos_ns) == 10


@pytest.mark.trio
async def test_scenario_time_stands_still_while_a_process_starts(autojump_clock) -> None:
    stopwatch, began = Stopwatch(), trio.current_time()

    async def start(after: float, seconds: float) -> None:
        await trio.sleep(after)
        with stopwatch.held():
            await trio.sleep(seconds)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(start, 1, 4)
        nursery.start_soon(start, 3, 4)
        await stopwatch.sleep_until(began + 2)
        assert trio.current_time() == pytest.approx(began + 8)


def test_scenario_that_real_processes_cannot_run_is_refused_with_all_its_unsupported_parts() -> None:
    plan = tuple(Fault(0, kind, 1) for kind in (FaultKind.FILTER, FaultKind.UPGRADE, FaultKind.CRASH))
    with pytest.raises(InvalidInput) as refused:
        require_possible(
            Scenario("mine", Case(BareRaft(raft=RaftKnobs(pre_vote=False)), 0, plan=(*plan, plan[0])))
        )
    assert str(refused.value) == (
        "mine: real processes cannot do this: "
        "the fault filter (TCP does not lose, repeat or reorder single messages); "
        "the fault upgrade (the runner does not support this); "
        "the key raft.pre_vote (real members always use pre-vote and check-quorum). "
        "Run it in the simulator: quorker_sim.run(scenario)"
    )


def test_nemesis_injects_exactly_the_faults_that_the_rule_accepts(tmp_path: Path) -> None:
    assert (
        RealNemesis(LinkedCluster(tmp_path, 3), {}, {}, Case(BareRaft()), TimeScale(1)).handlers.keys()
        == FAULTS
    )


def test_clients_get_worker_processes_if_the_scenario_does_something_to_them() -> None:
    for name in ("worker-frozen-past-its-lease", "worker-dies-again-and-again", "job-kills-its-worker"):
        assert separate_workers(load(name).case)
    assert not separate_workers(load("power-cut-while-jobs-run").case)


def test_scenario_key_that_real_runs_do_not_know_is_refused() -> None:
    @dataclass(frozen=True, slots=True)
    class NewOp(Op):
        colour: str = ""

    @dataclass(frozen=True, slots=True)
    class NewKnobs(JobsKnobs):
        mood: int = 0

    require_possible(Scenario("mine", Case(JobsOnCore(jobs=NewKnobs(), ops=(NewOp(0, OpKind.ENQUEUE, 1),)))))
    case = Case(JobsOnCore(jobs=NewKnobs(mood=1), ops=(NewOp(0, OpKind.ENQUEUE, 1, colour="red"),)))
    with pytest.raises(InvalidInput, match=r"the key ops\.enqueue\.colour \(.*\); the key jobs\.mood"):
        require_possible(Scenario("mine", case))


async def calls_of(op: Op) -> list[object]:
    """Return the commands that a client sends for an operation, each with its timeout and time."""
    calls, began = [], trio.current_time()

    async def submit(command, timeout):
        calls.append((command, timeout, round(trio.current_time() - began, 6)))
        if isinstance(command, AcquireLock):
            return "granted", 7
        if isinstance(command, FetchJobs):
            return [JOB]
        raise NotApplied("no member")

    async def query(*arguments, **_):
        calls.append(arguments)
        return SimpleNamespace(value="")

    workload = FullWorkload(Case(JobsOnCore()), Proxies({1: "127.0.0.1:1"}), TimeScale(1))
    client = workload.clients[1]
    client.known_jobs += ["a", "b"]
    client.known_batches += [f"batch {number}" for number in range(100)]
    client.ask = lambda what: what(SimpleNamespace(submit=submit, query=query))
    with patch.object(catalogue, "grant_from_wire", lambda job: SimpleNamespace(job_id=job, token=1)):
        await workload.perform(op, began)
    return calls


@pytest.mark.trio
@pytest.mark.parametrize("kind", sorted(OPS.keys() - OF_MEMBERSHIP))
async def test_clients_perform_each_operation_that_the_rule_accepts(kind: OpKind, autojump_clock) -> None:
    assert await calls_of(Op(0, kind, 1))


@pytest.mark.trio
@pytest.mark.parametrize(("kind", "key"), [(kind, key) for kind in OPS for key in OPS[kind].split()])
async def test_each_supported_scenario_key_changes_what_a_client_does(
    kind: OpKind, key: str, autojump_clock
) -> None:
    slot = next(slot for slot in slots_of_op(kind) if slot.key == key)
    plain = Op(0, kind, 1, unique=key == "key", act="cron" if key == "cron" else "every")
    others = {bool: not slot.default, str: "* * * * *"}
    other = slot.words[1] if slot.words else others.get(slot.kind) or slot.default + 1
    assert await calls_of(plain) == await calls_of(plain)
    assert await calls_of(plain) != await calls_of(replace(plain, **{slot.attribute: other}))


@pytest.mark.slow
@pytest.mark.trio
async def test_options_of_jobs_and_locks_reach_real_members(tmp_path: Path) -> None:
    unique = Op(0, OpKind.ENQUEUE, 1, unique=True, queue="other", delay_ms=300, timeout=100)
    locks = [Op(0, OpKind.LOCK, client, wait=True, hold_ms=100) for client in (1, 2)]
    case = Case(JobsOnCore(voters=1, ops=(*[unique] * 10, *locks)), chaos_ns=SECOND // 10)
    found = await run_real(Scenario("mine", case), 1, tmp_path)
    assert [call.outcome for call in found.calls if call.kind == "enqueue"] == ["ok"] * 10
    assert found.verdict.broken == []
    assert found.verdict.acknowledged == 2  # includes the job that the member accepts at the end


def test_command_refuses_an_impossible_scenario_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert real_run.main(["partition-leader", "crash-at-every-step"]) == EXIT_USAGE
    assert capsys.readouterr().err.startswith(
        "crash-at-every-step: real processes cannot do this: the key traps"
    )


@pytest.mark.slow
def test_every_shipped_scenario_runs_on_real_processes_unless_it_needs_the_simulator(monkeypatch) -> None:
    monkeypatch.setattr(real_run, "load", cache(load))
    scenarios = [real_run.load(path) for path in shipped()]
    assert [each.name for each in scenarios if {*obstacles(each).values()} == {NOT_BUILT}] == []
    skipped: list[str] = []
    found = real_run.possible(skipped.append)
    assert len(found) + len(skipped) == len(scenarios)
    assert len(found) >= 48
    assert [key for each in found for key in left_out(each) if key.startswith(("ops.", "plan."))] == []


# ---------------------------------------------------------------------- machines


def test_process_reads_the_clocks_that_the_nemesis_sets(tmp_path: Path, monkeypatch) -> None:
    true_ns = SECOND
    monkeypatch.setattr(
        "quorker_jepsen_like.real.machine.REAL",
        replace(REAL, monotonic_ns=lambda: true_ns),
    )
    monkeypatch.setattr(
        "quorker_jepsen_like.real.machine.time",
        SimpleNamespace(time_ns=lambda: true_ns),
    )
    nemesis, machine = Controls(tmp_path / "orders"), Controls(tmp_path / "orders").machine()
    nemesis.set_rate(-90_000)
    nemesis.jump_wall(-500)
    nemesis.set_wall_rate(-1_000_000)
    true_ns += SECOND
    assert (machine.monotonic_ns(), machine.wall.time_ns()) == (1.91 * SECOND, 0.5 * SECOND)


@pytest.mark.parametrize(
    ("fault", "error"), [("fsync-error", OSError), ("file-error", OSError), ("file-full", DiskFull)]
)
def test_disk_fails_as_ordered_and_reports_that_it_did(fault: str, error: type, tmp_path: Path) -> None:
    nemesis, inner = Controls(tmp_path / "orders"), lock_directory(str(tmp_path / "data"))
    files = FaultyFiles(inner, Random(1), Controls(nemesis.path))
    handle = files.create("file")

    def append() -> None:
        files.pwrite(handle, b"0123456789", files.size(handle))
        files.fdatasync(handle)

    nemesis.set_disk(fault, 9)
    assert not nemesis.effect(fault)
    with pytest.raises(error):
        append()
    assert nemesis.effect(fault)
    nemesis.set_disk()
    append()
    inner.shutdown()


@pytest.mark.trio
async def test_throttled_link_passes_bytes_no_faster_than_its_width() -> None:
    async with link_to_echo() as link, await dial(link) as stream:
        link.widths.append(1000)
        began = trio.current_time()
        assert await heard(stream, b"x" * 50) == b"x" * 50
        assert trio.current_time() - began >= 0.1


# ---------------------------------------------------------------------- verdicts

JOB = "job"
GOOD_RECORD = JobDetailRow.of(
    {
        "state": "Succeeded",
        "tags": ["1"],
        "headers": {},
        "history": [
            {"name": name, "data": {"token": 5}, "log_index": 9} for name in ("Succeeded", "Processing")
        ],
    }
)
GOOD_RUN = Execution(JOB, 5, 1, 1, 1.0, 2.0, "finished")


def record_of(*lines: HistoryLine) -> CallLog:
    record = CallLog(lines=list(lines))
    record.asked.acknowledged[JOB] = 1
    return record


def test_checker_accepts_a_valid_run() -> None:
    verdict = judge(record_of(), {JOB: GOOD_RECORD}, [GOOD_RUN])
    assert verdict.broken == []
    assert verdict.acknowledged == 1


@pytest.mark.parametrize(
    ("records", "runs", "said"),
    [
        ({}, [GOOD_RUN], "1 acknowledged jobs are lost"),
        ({JOB: GOOD_RECORD}, [GOOD_RUN._replace(ending="")], "1 acknowledged jobs are lost"),
        ({JOB: JobDetailRow.of(GOOD_RECORD, state="Processing")}, [GOOD_RUN], "1 jobs are unfinished"),
        (
            {JOB: JobDetailRow.of(GOOD_RECORD, history=GOOD_RECORD["history"] * 2)},
            [GOOD_RUN],
            "1 jobs were completed twice",
        ),
        (
            {
                JOB: JobDetailRow.of(
                    GOOD_RECORD,
                    history=[
                        GOOD_RECORD["history"][0],
                        {"name": "Processing", "data": {"token": 6}},
                        GOOD_RECORD["history"][1],
                    ],
                )
            },
            [GOOD_RUN],
            "1 jobs were completed with an outdated token",
        ),
        (
            {JOB: GOOD_RECORD, "other": GOOD_RECORD},
            [GOOD_RUN],
            "1 calls made more than one job",
        ),
        (
            {JOB: GOOD_RECORD, "ghost": JobDetailRow.of(GOOD_RECORD, tags=["2"])},
            [GOOD_RUN],
            "1 jobs exist that were refused, or that no call enqueued",
        ),
    ],
)
def test_checker_reports_each_broken_guarantee(
    records: dict[str, Any], runs: list[Execution], said: str
) -> None:
    record = record_of()
    record.asked.refused.add(2)
    assert judge(record, records, runs).broken == [said]


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        ({"brief": {JOB: 1001}}, "1 jobs started before their time or their batch's end"),
        ({"brief": {JOB: 1000, "never ran": 0}}, "1 acknowledged jobs are lost"),
        ({"callbacks": {JOB: ["never ended"]}}, "1 jobs started before their time or their batch's end"),
        ({"offered": {"missing"}}, "1 acknowledged jobs are lost"),
        ({"malformed": Counter([True, False])}, "1 malformed commands were accepted"),
    ],
)
def test_checker_reports_a_broken_guarantee_of_each_further_operation(
    asked: dict[str, Any], said: str
) -> None:
    assert judge(replace(record_of(), **asked), {JOB: GOOD_RECORD}, [GOOD_RUN]).broken == [said]


@pytest.mark.parametrize(
    ("misfire", "slots", "wrong"),
    [
        ("all", (10, 20, 30), 0),
        ("all", (10, 20, 40), 1),
        ("once", (10, 20, 40), 0),
        ("once", (10, 20, 20), 1),
    ],
)
def test_checker_reports_slots_that_fired_twice_or_were_not_made_up_for(misfire, slots, wrong) -> None:
    record = CallLog(schedules={"tick": {Op(0, OpKind.RECUR, 0, misfire=misfire)}})
    jobs = {
        str(number): JobDetailRow.of(
            GOOD_RECORD, tags=[], headers={RECURRING_HEADER: "tick", SLOT_HEADER: str(slot)}
        )
        for number, slot in enumerate(slots)
    }
    verdict = judge(record, jobs, [])
    assert (verdict.slots, verdict.wrong_slots) == (3, wrong)


def test_requeued_job_may_complete_again() -> None:
    record = record_of()
    record.requeued[JOB] = 1
    twice = JobDetailRow.of(GOOD_RECORD, history=GOOD_RECORD["history"] * 2)
    assert judge(record, {JOB: twice}, [GOOD_RUN]).broken == []


def test_stale_read_and_doubly_held_lock_are_reported() -> None:
    stale = [
        HistoryLine(1, LineKind.INVOKE, "put", "x", "r"),
        HistoryLine(1, LineKind.OK, "put", None, "r"),
        HistoryLine(2, LineKind.INVOKE, "get", None, "r"),
        HistoryLine(2, LineKind.OK, "get", "", "r"),
    ]
    twice = [*call(3, "acquire", None, 7), *call(4, "acquire", None, 8), *call(5, "release", 7, True)]
    broken = judge(record_of(*stale, *twice), {JOB: GOOD_RECORD}, [GOOD_RUN]).broken
    assert [each.split(":")[0] for each in broken] == ["locks", "registers"]


def call(process: int, function: str, argument: object, result: object) -> list[HistoryLine]:
    return [
        HistoryLine(process, LineKind.INVOKE, function, argument, "l"),
        HistoryLine(process, LineKind.OK, function, result, "l"),
    ]


def test_locks_of_killed_clients_are_checked_too() -> None:
    """The next session of a client ends the previous one and releases its lock."""
    heard, unheard = call(1, "acquire", None, 7), [HistoryLine(1, LineKind.INVOKE, "acquire", None, "l")]
    for died in (heard, unheard):
        lines = [*died, *call(2, "acquire", None, None), *call(3, "acquire", None, 9)]
        assert judge(record_of(*lines), {JOB: GOOD_RECORD}, [GOOD_RUN]).broken == []
        lines += [*call(4, "acquire", None, 10), *call(5, "release", 9, True)]
        broken = judge(record_of(*lines), {JOB: GOOD_RECORD}, [GOOD_RUN]).broken
        assert [each.split(":")[0] for each in broken] == ["locks"]


@pytest.mark.parametrize(("missing", "code"), [(0, EXIT_OK), (1, EXIT_REFUSED)])
def test_exit_code_says_whether_a_guarantee_was_broken(
    missing: int, code: int, monkeypatch: pytest.MonkeyPatch, tmp_path, capsys
) -> None:
    async def ended(*_: object) -> real_run.RealRun:
        await trio.lowlevel.checkpoint()
        records = {} if missing else {JOB: GOOD_RECORD}
        return real_run.RealRun({}, 1, judge(record_of(), records, [GOOD_RUN]))

    monkeypatch.setattr(real_run, "run_real", ended)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert real_run.main(["job-kills-its-worker"]) == code
    warning = next(line for line in capsys.readouterr().out.splitlines() if "warning: " in line)
    assert {"calm", "seeds.count"} <= {*warning.replace(",", "").split()}
    assert len(list(tmp_path.glob("quorker-run-*"))) == missing


def test_run_in_which_a_kind_of_fault_had_no_effect_does_not_count(monkeypatch, tmp_path, capsys) -> None:
    async def ended(*_: object) -> real_run.RealRun:
        await trio.lowlevel.checkpoint()
        verdict = judge(record_of(), {JOB: GOOD_RECORD}, [GOOD_RUN])
        call = CallRecord(client_id(1), "put", "", 0, 2 * SECOND, "failed")
        return real_run.RealRun({"power-cut": 1}, 1, verdict, missed={"file-rot": 1}, calls=[call])

    monkeypatch.setattr(real_run, "run_real", ended)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert real_run.main(["bit-rot"]) == EXIT_REFUSED
    printed = capsys.readouterr().out
    assert "not tested, because these faults had no effect: file-rot" in printed
    assert "1 `put` call: 1 failed.\n    The longest wait for an answer was 2 s." in printed
