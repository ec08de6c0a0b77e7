"""Each section of docs/runbook.md on real members: cause the situation, see the finding in every
place that shows findings, follow the remedy, and see the finding end."""

import json
import re
import shlex
import shutil
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from quorker.admin.members import read_findings
from quorker.cli import main
from quorker.telemetry.metrics import FINDINGS
from quorker.telemetry.monitor import Monitor
from quorker.telemetry.samples import member_samples
from quorker_core.errors import Busy, OutOfSpace, Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.member import clocks, disk_trouble, silence, store_health
from quorker_core.member.findings import KINDS
from quorker_core.raft import rejoin
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_transport import status_log
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import RealFileSystem
from quorker_transport.member import health
from quorker_transport.member.request_handler import RequestHandler
from tests.app.dashboard.conftest import dashboard_of
from tests.support.calls import count_up, enqueue, ignore_cancel, receive
from tests.support.local_cluster import local_cluster

ROOT = Path(__file__).parents[3]
MIB = 1 << 20
pytestmark = pytest.mark.trio


class Operator:
    """Runs commands against the running member with the lowest id."""

    def __init__(self, capsys, caplog):
        self.cluster = None
        self._capsys, self._caplog = capsys, caplog

    async def run(self, line, codes=(0,), *, connects=True):
        words = shlex.split(line)
        if connects:
            words += ["--address", self.cluster.nodes[0].address]
            words += [] if "--timeout" in line else ["--timeout", "30"]
        code = await trio.to_thread.run_sync(main, words)
        printed = self._capsys.readouterr()
        assert code in codes, printed
        return printed

    async def status(self):
        return json.loads((await self.run("status -o json", (0, 4))).out)["findings"]

    def metric(self, code):
        samples = [sample for node in self.cluster.nodes for sample in member_samples(node) if sample]
        return sum(each.value for each in samples if each.metric is FINDINGS and each.labels[0] == code)

    async def sees(self, code):
        """Return the finding when the metrics, the log, `status` and `doctor` have shown it."""

        async def in_status():
            return next((each for each in await self.status() if each["code"] == code), None)

        async def in_doctor():
            return f"[{code}]" in (await self.run("doctor --timeout 0.5", (0, 1))).out or None

        await wait_until(lambda: self.metric(code), f"the metrics show {code}")
        await wait_until(lambda: f"[{code}]" in self._caplog.text, f"the log shows {code}")
        await poll(in_doctor, f"doctor shows {code}")
        return await poll(in_status, f"status shows {code}")

    async def follows(self, finding, options="", **values):
        """Run the last command that the remedy names, with `values` for its words in capitals."""
        words = re.findall("`quorker ([^`]+)`", finding["remedy"])[-1].split()
        await self.run(" ".join([*(str(values.get(word, word)) for word in words), options]))

    async def sees_end(self, code):
        async def is_gone():
            return all(each["code"] != code for each in await self.status()) or None

        await wait_until(lambda: not self.metric(code), f"the metrics no longer show {code}")
        await poll(is_gone, f"status no longer shows {code}")


@pytest.fixture
def operator(capsys, caplog, monkeypatch):
    at_once = {code: replace(kind, log_after_seconds=0) for code, kind in KINDS.items()}
    monkeypatch.setattr(status_log, "KINDS", at_once)
    monkeypatch.setattr("quorker_transport.member.driver.CHECKS_MS", 50)
    monkeypatch.setattr(RealFileSystem, "free_bytes", lambda _: 1 << 40)
    return Operator(capsys, caplog)


@pytest.fixture
async def three(operator, cluster):
    operator.cluster = cluster
    return cluster


@pytest.fixture
async def node(operator, tmp_path):
    async with local_cluster(tmp_path, 1, low_bytes=8 * MIB) as operator.cluster:
        yield await operator.cluster.elect(1)


def working(connection, slots=1, **options):
    return connection.worker(("default",), slots, ignore_cancel, **options)


async def test_each_kind_of_health_finding_has_a_runbook_section_an_alert_and_a_test():
    assert set(re.findall(r"^### (\w+)$", (ROOT / "docs/runbook.md").read_text(), re.MULTILINE)) == set(KINDS)
    assert set(re.findall(r"\w+", (ROOT / "deploy/alerts.yml").read_text())) >= set(KINDS)
    for step in ("sees", "sees_end"):
        assert set(re.findall(rf'{step}\("(\w+)"', await trio.Path(__file__).read_text())) == set(KINDS)


@pytest.mark.parametrize("limit", ["--max-jobs 100", "--max-mib 1"])
async def test_store_that_is_full_of_succeeded_jobs_is_reported_as_healthy(
    operator, node, limit, monkeypatch
):
    monkeypatch.setattr(disk_trouble, "WINDOW_MS", -(10**9))  # the disk of this machine may be slow
    await operator.run(f"store set {limit}")
    async with working(node, 20) as worker:
        for _ in range(10):
            await enqueue(node, 20, args=bytes(10_000))
            assert await read_findings(node) == []
            for grant in await receive(worker, 20):
                worker.complete_nowait(grant, b"")
        await worker.wait_reported()
    assert len(node.replica.store.jobs) < 200
    assert await operator.status() == []
    printed = (await operator.run("status")).out
    assert re.search(r"jobs +200 succeeded\n", printed), "it counts the jobs in memory and on disk"


# Members ------------------------------------------------------------------------------------------


async def test_unreachable_member_is_reported_and_the_suggested_remedy_ends_the_report(operator, three):
    await three.stop(3)
    await operator.follows(await operator.sees("member_unreachable"))
    await operator.sees_end("member_unreachable")


@pytest.mark.slow
async def test_member_whose_packets_are_dropped_is_unreachable(operator, three, monkeypatch):
    monkeypatch.setattr(silence, "SILENT_MS", 0)
    receive_all = RequestHandler.on_peer_messages

    def drop(handler, peer, messages):
        if 3 not in (peer, handler._node.node_id):
            receive_all(handler, peer, messages)

    with monkeypatch.context() as network:
        network.setattr(RequestHandler, "on_peer_messages", drop)
        await wait_until(lambda: len(three[3].status_now().unreachable) == 2, "member 3 misses both others")
        assert "connected, but silent" in (await operator.sees("member_unreachable"))["summary"]
        assert "0 may fail" in (await operator.run("status", (0, 4))).out
        assert "member 3 knows no leader" in (await operator.run("doctor", (1,))).out
    await operator.sees_end("member_unreachable")


@pytest.mark.slow
async def test_cluster_that_lost_its_majority_is_restored_from_the_last_member_with_paused_queues(
    operator, three, tmp_path
):
    (waiting,) = await enqueue(three[1])
    await three[1].submit(c.EnqueueJobs((c.NewJob("t", queue="later", delay_ms=10**9),)))
    await three[1].submit(c.SetRecurring("tick", c.NewJob("t", queue="ticks"), every_ms=10**9))
    await operator.run("queue pause mail")
    await three.stop(2, 3)
    assert "quorker doctor" in (await operator.sees("no_leader"))["remedy"]
    assert "may be out of date" in (await operator.run("status", (4,))).out
    assert "--stale" in (await operator.run(f"backup {tmp_path}/backup --timeout 2", (4,))).err

    restore = f"restore {tmp_path}/n1 {tmp_path}/volume --paused"
    assert "stop that member" in (await operator.run(restore, (2,), connects=False)).err
    await three.stop(1)
    (tmp_path / "volume").mkdir(0o700)
    (tmp_path / "volume/lost+found").mkdir()
    await operator.run(restore, connects=False)
    three.configs[1] = replace(three.configs[1], data_dir=tmp_path / "volume", members={})
    await three.start(1)
    await operator.sees_end("no_leader")

    store = three[1].replica.store
    async with working(three[1]) as worker:
        finding = await operator.sees("restore_paused")
        assert finding["summary"] == "the restore has paused 3 queues and 1 schedule"
        assert store.jobs[waiting].state == "Enqueued"
        await operator.follows(finding)
        assert [grant.job_id for grant in await receive(worker, 1)] == [waiting]
    await operator.sees_end("restore_paused")
    assert [name for name, queue in store.queues.items() if queue.paused] == ["mail"]


async def test_member_that_gets_no_entries_is_reported_as_behind(operator, three, monkeypatch):
    monkeypatch.setattr(health, "BEHIND_ENTRIES", 10)
    with monkeypatch.context() as disk:
        disk.setattr(three[3].driver, "_write", lambda: False)
        for _ in range(12):
            await count_up(three[1])
        assert (await operator.sees("member_behind"))["subject"] == "3"
    await operator.sees_end("member_behind")


@pytest.mark.slow
async def test_member_with_a_diverged_state_rejoins(operator, three, monkeypatch):
    three[3].replica.store.chain = bytes(16)
    while 3 in three.running:
        await count_up(three[1])
    await wait_until(lambda: not three[1].is_connected(3), "member 3 is gone")
    monkeypatch.setattr("quorker_transport.member.node.AGREEMENT_MS", 0)
    await operator.sees("members_disagree")
    shutil.rmtree(three.configs[3].data_dir)
    three.configs[3] = replace(three.configs[3], rejoin=True)
    with monkeypatch.context() as slow:
        slow.setattr(rejoin, "_is_complete", lambda *_: False)
        await three.start(3)
        await operator.sees("member_rejoining")
    await operator.sees_end("member_rejoining")
    await three.wait_equal()
    await operator.sees_end("members_disagree")


async def keep_writing(connection):
    while True:
        await count_up(connection)
        await trio.sleep(0.05)


@pytest.mark.slow
async def test_wrong_clock_is_reported_until_it_is_corrected(operator, three, monkeypatch, nursery):
    monkeypatch.setattr(clocks, "CHECK_MS", 100)
    wrong, tick = three[3].replica, type(three[3].replica).tick
    nursery.start_soon(keep_writing, three[3])
    with monkeypatch.context() as clock:
        clock.setattr(
            type(wrong), "tick", lambda own, now, wall: tick(own, now, wall + 60_000 * (own is wrong))
        )
        await operator.sees("clock_skew")
    await operator.sees_end("clock_skew")


async def test_overloaded_leader_is_reported_until_the_load_ends(operator, node, monkeypatch):
    node.replica.config = replace(node.replica.config, pending_bytes_max=10_000)
    with pytest.raises(Busy):
        await enqueue(node, args=bytes(20_000), timeout=0.5)
    await operator.sees("overloaded")
    await enqueue(node, args=bytes(100))
    monkeypatch.setattr(health, "OVERLOADED_MS", 100)
    await operator.sees_end("overloaded")


# Disks --------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_disk_that_jobs_have_filled_is_freed_by_deleting_them(operator, node, monkeypatch):
    def free_bytes(files):
        used = 0
        for path in Path(files.root).rglob("*"):
            with suppress(FileNotFoundError):
                used += path.stat().st_size
        return max(0, volume_bytes - used)

    volume_bytes = 20 * MIB
    monkeypatch.setattr(RealFileSystem, "free_bytes", free_bytes)
    monkeypatch.setattr(disk_trouble, "RECLAIM_AFTER_MS", 100)
    await operator.sees("disk_low")
    while node.replica.has_space:
        with suppress(OutOfSpace):
            await enqueue(node, 4, args=bytes(100_000), timeout=2)
    assert "new jobs are refused" in (await operator.sees("disk_full"))["summary"]
    await operator.run("store set --keep-succeeded 1h")
    await operator.run("queue pause default")
    await operator.run("queue purge default --yes")
    await operator.sees_end("disk_full")
    await enqueue(node)
    volume_bytes = 1 << 40
    await operator.sees_end("disk_low")


@pytest.mark.slow
async def test_leader_with_a_slow_disk_transfers_its_leadership(operator, tmp_path, monkeypatch):
    sync = RealFileSystem.fdatasync

    def slow_sync(files, handle):
        if files.root.endswith("n1"):  # the others skip their syncs, so that they are surely faster
            time.sleep(0.26)
            sync(files, handle)

    monkeypatch.setattr(disk_trouble, "SLOW_DISK_MS", 1_000)
    async with local_cluster(tmp_path, profile="default", election_timeout=2) as operator.cluster:
        slow = await operator.cluster.elect(1)
        with monkeypatch.context() as disk, trio.fail_after(60):
            disk.setattr(RealFileSystem, "fdatasync", slow_sync)
            while slow.is_leader:
                await count_up(slow)
        assert "its disk did not keep up" in [event.why for event in slow.driver.recent.events]
        await operator.sees("disk_slow")
        monkeypatch.setattr(disk_trouble, "WINDOW_MS", 300)
        await operator.sees_end("disk_slow")


# The store ----------------------------------------------------------------------------------------


async def test_store_filled_by_a_runaway_producer_is_reported(operator, node):
    await operator.run("store set --max-jobs 100")
    await enqueue(node, 81)
    assert "81 of 100 jobs" in (await operator.sees("store_nearly_full"))["summary"]
    await enqueue(node, 19)
    with pytest.raises(Rejected, match=r"store_full: .*`quorker status`"):
        await enqueue(node)
    finding = await operator.sees("store_full")
    monitor = Monitor("127.0.0.1:0")
    monitor.watch_member(node)
    assert "degraded: the store is full" in str(monitor._readyz())
    await operator.follows(finding, "--yes", QUEUE="default")
    await operator.sees_end("store_full")
    await operator.sees_end("store_nearly_full")
    await enqueue(node)


async def test_store_filled_by_failed_jobs_is_reported(operator, node):
    await operator.run("store set --max-jobs 10")
    async with working(node) as worker:
        for _ in range(12):
            await node.submit(c.EnqueueJobs((c.NewJob("t", retry=c.RetryPolicy(0)),)))
            worker.fail_nowait(*await receive(worker, 1), "ValueError", "", "")
            await worker.wait_reported()
    await operator.follows(await operator.sees("failed_jobs_evicted"), NUMBER=100)
    await operator.sees_end("failed_jobs_evicted")


# Jobs ---------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_queue_is_reported_as_paused_then_without_a_worker_then_with_too_few_workers(
    operator, node, monkeypatch
):
    await enqueue(node, 2)
    await operator.run("queue pause default")
    await operator.follows(await operator.sees("queue_paused"))
    await operator.sees_end("queue_paused")
    await operator.sees("queue_without_worker")
    async with working(node):
        await operator.sees_end("queue_without_worker")
        await operator.run("workers pause node-1")
        await operator.follows(await operator.sees("queue_without_worker"))
        monkeypatch.setattr(store_health, "LATE_MS", 1)
        await operator.sees("queue_late")
        async with open_client([node.address]) as other, working(other):
            await operator.sees_end("queue_late")


@pytest.mark.slow
async def test_tenant_over_quota_paused_limit_and_blocked_ordered_key_are_reported_and_fixed(operator, node):
    await operator.run("tenant set acme --waiting-max 2")
    await operator.run("limit pause book")
    start = c.StartOptions("book/ada", tenant="acme", ordered="hold")
    await node.submit(c.EnqueueJobs((c.NewJob("book", retry=c.RetryPolicy(0), start=start),) * 2))
    await operator.follows(await operator.sees("tenant_over_quota"), NUMBER=3)
    await operator.sees_end("tenant_over_quota")
    await operator.follows(await operator.sees("limit_paused"))
    await operator.sees_end("limit_paused")
    async with working(node) as worker:
        worker.fail_nowait(*await receive(worker, 1), "OSError", "", "")
        await operator.follows(await operator.sees("key_held"))
        await operator.sees_end("key_held")


async def test_task_that_no_worker_has_is_reported(operator, node):
    job = c.EnqueueJobs((c.NewJob("new"),))
    async with working(node, tasks=("old",)):
        await node.submit(job)
        await operator.follows(await operator.sees("task_without_worker"), "--yes")
        await operator.sees_end("task_without_worker")
        await operator.run("store set --wait-for-task 1ms")
        await node.submit(job)
        await operator.sees("jobs_quarantined")
    async with working(node, tasks=("new",)) as worker:
        await operator.run("job requeue --state quarantined --yes")
        await receive(worker, 1)
        await operator.sees_end("jobs_quarantined")


async def test_time_zone_that_the_leader_does_not_know_is_reported(operator, node):
    await node.submit(c.SetRecurring("nightly", c.NewJob("t"), cron="0 3 * * *", zone="Mars/Olympus"))
    await operator.follows(await operator.sees("schedule_broken"), "--yes")
    await operator.sees_end("schedule_broken")


async def test_exception_in_a_health_check_is_logged_once_and_the_member_keeps_running(
    operator, node, monkeypatch, caplog
):
    monkeypatch.setattr(store_health, "_queues", lambda *_: 1 / 0)
    for _ in range(2):
        await operator.run("status")
    await enqueue(node)
    assert caplog.text.count("cannot check its jobs") == 1


@pytest.mark.slow
@pytest.mark.parametrize("front_end", ["command line", "dashboard"])
async def test_history_gap_that_no_member_can_fill_is_reported_and_can_be_forgotten(
    operator, node, front_end
):
    await operator.run("history set --memory-jobs 0")
    await node.submit(c.DeleteJobs(await node.submit(c.EnqueueJobs((c.NewJob("task"),) * 300))))
    node.replica.request_snapshot()
    await operator.cluster.wait_compacted()
    await operator.cluster.stop(1)
    (node.config.data_dir / "history/jobs.sqlite").write_bytes(b"damage" * 1000)
    await operator.cluster.start(1)
    finding = await operator.sees("history_gap")
    if front_end == "dashboard":
        async with dashboard_of(operator.cluster[1].address) as browser:
            (action,) = re.findall('action="(.*forget-gaps)"', (await browser.get("/store/history")).text)
            await browser.post(action, headers={"Sec-Fetch-Site": "same-origin"})
    else:
        await operator.follows(finding)
    await operator.sees_end("history_gap")
