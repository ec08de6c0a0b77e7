"""Scenario files of the simulator on real processes, and unit tests of their parts."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from quorker.demo.ledger import Execution
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE, InvalidInput, NotApplied
from quorker_core.jobs.commands.catalogue import AcquireLock
from quorker_core.jobs.queries.rows import JobDetailRow
from quorker_jepsen_like.links import Proxies, Proxy
from quorker_jepsen_like.processes import ProcessCluster, running
from quorker_jepsen_like.real import run as real_run
from quorker_jepsen_like.real.case import OPS, TimeScale, pace_of, require_possible
from quorker_jepsen_like.real.clients import CallLog, ScenarioWorkload
from quorker_jepsen_like.real.nemesis import LinkedCluster
from quorker_jepsen_like.real.run import judge, run_real
from quorker_sim.cases.case import Case, ClockKnobs, Fault, FaultKind, JobsKnobs, Op, OpKind, RaftKnobs
from quorker_sim.cases.data import slots_of_op
from quorker_sim.cases.scenario import Scenario, load, shipped
from quorker_sim.faults.network import links_across, links_cut_by
from quorker_sim.linearizability.histories import HistoryLine, LineKind
from quorker_sim.world.kernel import SECOND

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
    case = Case(0, chaos_ns=SECOND, raft=RaftKnobs(election_ms=200))
    assert pace_of(case, 10).stretch == 2
    assert pace_of(case, 10).seconds(SECOND // 2) == 1
    assert pace_of(replace(case, chaos_ns=20 * SECOND), 10).stretch == 0.5


def test_scenario_that_real_processes_cannot_run_is_refused_with_all_its_unsupported_parts() -> None:
    plan = tuple(Fault(0, kind, 1) for kind in (FaultKind.WALL_JUMP, FaultKind.FSYNC_ERROR, FaultKind.CRASH))
    case = Case(
        0, spares=1, clocks=(ClockKnobs(),) * 4, plan=(*plan, plan[0]), raft=RaftKnobs(pre_vote=False)
    )
    with pytest.raises(InvalidInput) as refused:
        require_possible(Scenario("mine", case))
    assert str(refused.value) == (
        "mine: real processes cannot do this: the fault wall-jump; the fault fsync-error; the key spares; "
        "the key raft.pre_vote; the key clocks. Run it in the simulator: quorker sim run mine"
    )


def test_scenario_key_that_real_runs_do_not_know_is_refused() -> None:
    @dataclass(frozen=True, slots=True)
    class NewOp(Op):
        colour: str = ""

    @dataclass(frozen=True, slots=True)
    class NewKnobs(JobsKnobs):
        mood: int = 0

    require_possible(Scenario("mine", Case(jobs=NewKnobs(), ops=(NewOp(0, OpKind.ENQUEUE, 1),))))
    case = Case(jobs=NewKnobs(mood=1), ops=(NewOp(0, OpKind.ENQUEUE, 1, colour="red"),))
    with pytest.raises(InvalidInput, match=r"the key ops\.enqueue\.colour; the key jobs\.mood"):
        require_possible(Scenario("mine", case))


@pytest.mark.trio
@pytest.mark.parametrize(("kind", "key"), [(kind, key) for kind in OPS for key in OPS[kind].split()])
async def test_each_supported_scenario_key_changes_what_a_client_does(
    kind: OpKind, key: str, autojump_clock
) -> None:
    async def calls_of(op: Op) -> list[object]:
        calls, began = [], trio.current_time()

        async def submit(command, timeout):
            calls.append((command, timeout, round(trio.current_time() - began, 6)))
            if isinstance(command, AcquireLock):
                return "granted", 7
            raise NotApplied("no member")

        workload = ScenarioWorkload(Case(jobs=JobsKnobs()), Proxies({1: "127.0.0.1:1"}), TimeScale(1))
        client = workload.clients[1]
        client.known_jobs += ["a", "b"]
        client.ask = lambda what: what(SimpleNamespace(submit=submit))
        await workload.perform(op, began)
        return calls

    slot = next(slot for slot in slots_of_op(kind) if slot.key == key)
    plain = Op(0, kind, 1, unique=key == "key")
    other = slot.words[1] if slot.words else (not slot.default) if slot.kind is bool else slot.default + 1
    assert await calls_of(plain) == await calls_of(plain)
    assert await calls_of(plain) != await calls_of(replace(plain, **{slot.attribute: other}))


@pytest.mark.slow
@pytest.mark.trio
async def test_options_of_jobs_and_locks_reach_real_members(tmp_path: Path) -> None:
    unique = Op(0, OpKind.ENQUEUE, 1, unique=True, queue="other", delay_ms=300, timeout=100)
    locks = [Op(0, OpKind.LOCK, client, wait=True, hold_ms=100) for client in (1, 2)]
    case = Case(voters=1, chaos_ns=SECOND // 10, jobs=JobsKnobs(), ops=(*[unique] * 10, *locks))
    verdict = (await run_real(Scenario("mine", case), 1, tmp_path)).verdict
    assert verdict.broken == []
    assert verdict.acknowledged == 2  # includes the job that the member accepts at the end


def test_command_refuses_an_impossible_scenario_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert real_run.main(["partition-leader", "disk-full"]) == EXIT_USAGE
    assert capsys.readouterr().err.startswith("disk-full: real processes cannot do this: the fault file-full")


@pytest.mark.slow
def test_many_shipped_scenarios_can_run_on_real_processes() -> None:
    left_out: list[str] = []
    found = real_run.possible(left_out.append)
    assert len(found) + len(left_out) == len(shipped())
    assert len(found) >= 15
    assert "skipped: job-kills-its-worker: real processes do not act on ops.enqueue.poison" in left_out


# ---------------------------------------------------------------------- verdicts

JOB = "job"
GOOD_RECORD = JobDetailRow.of(
    {
        "state": "Succeeded",
        "tags": ["1"],
        "history": [{"name": "Succeeded", "data": {"token": 5}}],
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
    assert {"ops.enqueue.poison", "jobs.max_lost_deliveries", "seeds.count"} <= {
        *warning.replace(",", "").split()
    }
    assert len(list(tmp_path.glob("quorker-run-*"))) == missing
