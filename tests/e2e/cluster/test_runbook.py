"""Each section of docs/runbook.md on real members: cause the situation, see the finding in every
place that shows findings, follow the remedy, and see the finding end."""

import json
import re
import time
from contextlib import suppress
from dataclasses import fields, replace
from pathlib import Path
from unittest.mock import ANY, AsyncMock, Mock

import pytest
import trio
import trio.lowlevel
import trustme

from quorker import App
from quorker.admin.members import read_findings
from quorker.machines import MachineConnection, StateMachine
from quorker.telemetry.monitor import Monitor
from quorker_core.errors import Busy, OutOfSpace, Rejected
from quorker_core.history.database import HistoryUnavailable
from quorker_core.history.ranges import count_of
from quorker_core.jobs import capacity
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.storage_api.keyed import EVICTABLE_FIELD
from quorker_core.member import clocks, disk_trouble, silent_members, store_health
from quorker_core.member.findings import KINDS
from quorker_core.member.hung_workers import keeper_groups
from quorker_core.member.last_backup import BACKUP_KEY, last_backup_in
from quorker_core.member.state_machine import cluster_name
from quorker_core.raft import rejoin
from quorker_core.wire.requests import Submit
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.clock import wall_ms
from quorker_transport.directory.disk import RealFileSystem
from quorker_transport.member import health, job_history
from quorker_transport.member.request_handler import RequestHandler
from tests.app.dashboard.conftest import dashboard_of
from tests.support.calls import count_up, enqueue, ignore_cancel, receive
from tests.support.failed_history import fail_jobs, failed_at
from tests.support.local_cluster import local_cluster
from tests.transport.network.test_certificates import issue

ROOT = Path(__file__).parents[3]
MIB = 1 << 20
pytestmark = [pytest.mark.slow, pytest.mark.trio]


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


class Values(StateMachine):
    value = None

    def apply(self, command):
        self.value = {"set": {1}, "own": id(self)}.get(command)

    def snapshot(self):
        return self.value

    def restore(self, state):
        self.value = state


async def test_state_machine_that_cannot_be_saved_or_differs_between_members_is_reported(operator, tmp_path):
    async with local_cluster(tmp_path, 2, machine=Values, cluster=cluster_name(Values, "default")) as two:
        operator.cluster, member = two, MachineConnection(await two.elect(1))
        await operator.run("upgrade finish")
        await member.submit("set")
        assert "Values.snapshot failed" in (await operator.sees("snapshot_failing"))["summary"]
        await member.submit("own")
        await operator.sees_end("snapshot_failing")
        assert "states of Values differ" in (await operator.sees("members_disagree"))["summary"]
        await member.submit("none")
        await operator.sees_end("members_disagree")
        assert "for job stores" in (await operator.run("job ls")).err


class NewValues(Values):
    name, code_version, previous_code = "Values", 2, Values

    def restore(self, state):
        self.value = state and 1 / (state - 1)


async def test_failed_migration_and_large_state_are_reported(operator, tmp_path, monkeypatch, caplog):
    caplog.set_level("INFO", "quorker.transport.node")
    monkeypatch.setattr(Values, "apply", lambda self, command: setattr(self, "value", command))
    monkeypatch.setattr("quorker_transport.member.machine_service.STATE_BYTES_TESTED", 100)
    cluster = cluster_name(Values, "default")
    async with local_cluster(tmp_path, 1, machine=Values, cluster=cluster) as operator.cluster:
        member = MachineConnection(await operator.cluster.elect(1))
        await member.submit(bytes(200))
        assert "delete data with commands" in (await operator.sees("state_large"))["remedy"]
        await member.submit(1)
        await operator.sees_end("state_large")
    async with local_cluster(tmp_path, 1, machine=NewValues, cluster=cluster) as operator.cluster:
        member = MachineConnection(await operator.cluster.elect(1))
        finding = await operator.sees("migration_failed")
        assert "Values.restore failed with ZeroDivisionError" in finding["summary"]
        assert "member 1 has 1, 2" in (await operator.run("upgrade status")).out
        await member.submit(0)
        # The effect comes later, so `member` turns off the comparison of stores.
        await operator.carries_out(finding, "run `quorker upgrade release`", member=1)
        await operator.sees_end("migration_failed")
        await wait_until(lambda: "runs Values with code_version 2" in caplog.text, "the log shows the switch")


# Members ------------------------------------------------------------------------------------------


async def test_unreachable_member_is_reported_and_the_suggested_remedy_ends_the_report(operator, three):
    await three.stop(3)
    finding = await operator.sees("member_unreachable")
    await operator.carries_out(finding, "run `quorker member remove {}` if it is gone", {"members": (1, 2)})
    await operator.sees_end("member_unreachable")


async def test_member_whose_packets_are_dropped_is_unreachable(operator, three, monkeypatch):
    monkeypatch.setattr(silent_members, "SILENT_MS", 0)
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


async def test_cluster_that_lost_its_majority_is_restored_from_the_last_member_with_paused_queues(
    operator, three, tmp_path
):
    (waiting,) = await enqueue(three[1])
    await three[1].submit(c.EnqueueJobs((c.NewJob("t", queue="later", delay_ms=10**9),)))
    await three[1].submit(c.SetRecurring("tick", c.NewJob("t", queue="ticks"), every_ms=10**9))
    await operator.run("queue pause mail")
    await three.stop(2, 3)
    plan = await operator.carries_out(await operator.sees("no_leader"), "`quorker doctor --address {}` asks")
    assert "--stale" in plan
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
        resumed = {f"queue {name} paused": None for name in ("default", "later", "ticks")}
        changes = {**resumed, "recurring": "changed", waiting: "Processing"}
        await operator.carries_out(finding, "then run `quorker restore resume`", changes)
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


@pytest.mark.parametrize("source", ["finding", "exit"])
async def test_member_with_a_diverged_state_rejoins(operator, three, monkeypatch, tmp_path, source):
    three[3].replica.store.chain = bytes(16)
    while 3 in three.running:
        await count_up(three[1])
    await wait_until(lambda: not three[1].is_connected(3), "member 3 is gone")
    monkeypatch.setattr("quorker_transport.member.node.AGREEMENT_MS", 0)
    finding, failure = await operator.sees("members_disagree"), await three.wait_failed(3)
    three.configs[3].data_dir.rename(tmp_path / "aside")
    with monkeypatch.context() as slow:
        slow.setattr(rejoin, "_is_complete", lambda *_: False)
        if source == "finding":
            await operator.carries_out(
                finding, "aside, and start that member with --members and --rejoin", member=3
            )
        else:
            await operator.carries_out(
                str(failure), "aside, and start it with --members and --rejoin", member=3
            )
        plan = await operator.carries_out(
            await operator.sees("member_rejoining"), "`quorker doctor` says what"
        )
        assert "It rejoins, and has no vote." in plan
    await operator.sees_end("member_rejoining")
    await three.wait_equal()
    await operator.sees_end("members_disagree")


async def test_second_cluster_of_a_member_that_lost_its_disk_is_reported_until_it_rejoins(
    operator, three, tmp_path, monkeypatch
):
    monkeypatch.setattr("quorker_transport.member.second_cluster.REMEMBERED_MS", 1500)
    jobs = await enqueue(three[2])
    await wait_until(lambda: all(each.cluster_identity for each in three.nodes), "there is an identity")
    await three.stop(1)
    await operator.starts(1, members={}, data_dir=tmp_path / "empty")
    finding = await operator.sees("second_cluster")
    for node in three.nodes:
        values = {"HOST:PORT": node.address}
        shown = await operator.carries_out(finding, "`quorker status --address HOST:PORT`", values=values)
        assert re.search(f"^cluster  default, identity {node.cluster_identity}$", shown, re.MULTILINE)
        (row,) = json.loads((await operator.run(f"doctor -o json --address {three[2].address}", (1,))).out)
        assert f"{node.node_id} at {node.address}" in row["found"]
    assert three[1].cluster_identity != three[2].cluster_identity
    assert not set(await enqueue(three[1])) & set(jobs)
    await three.stop(1)
    await operator.starts(1, data_dir=tmp_path / "again", join=[three[2].address], rejoin_if_empty=True)
    await operator.sees_end("second_cluster")
    await three.wait_equal()
    assert set(jobs) <= set(three[1].replica.store.jobs)


async def keep_writing(connection):
    while True:
        await count_up(connection)
        await trio.sleep(0.05)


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


async def test_leader_with_a_wrong_clock_is_named_and_hands_over(operator, three, monkeypatch, nursery):
    monkeypatch.setattr(clocks, "CHECK_MS", 100)
    wrong, tick = three[1].replica, type(three[1].replica).tick
    monkeypatch.setattr(
        type(wrong), "tick", lambda own, now, wall: tick(own, now, wall + 60_000 * (own is wrong))
    )
    for node in three.nodes:
        nursery.start_soon(keep_writing, node)
    await wait_until(lambda: len(three[1].status_now().clocks) == 2, "both others have measured")
    (finding,) = (each for each in three[1].findings() if each.code == "clock_skew")
    assert re.fullmatch(r"the clock of member 1 is \d+ s ahead of those of most members", finding.summary)
    await operator.carries_out(finding.remedy, "run `quorker member lead {}`, because", ANY)
    await three.wait_leader(1)
    await wait_until(lambda: [*dict(three[2].status_now().clocks)] == [1], "only member 1 differs")
    nursery.cancel_scope.cancel()


async def test_certificate_is_reported_before_and_after_its_end_until_it_is_renewed(
    operator, tmp_path, monkeypatch
):
    authority = trustme.CA()
    own, desk = (issue(authority, tmp_path / name, 300) for name in ("member", "desk"))
    for option in ("certificate", "key", "authority"):
        monkeypatch.setenv(f"QUORKER_TLS_{option.upper()}", str(getattr(desk, option)))
    async with local_cluster(tmp_path, 1, tls=own) as operator.cluster:
        await operator.cluster.elect(1)
        issue(authority, tmp_path / "member", 29)
        assert "of member 1 expires on" in (await operator.sees("certificate_expiring"))["summary"]
        issue(authority, tmp_path / "member", 300)
        await operator.sees_end("certificate_expiring")
        with monkeypatch.context() as later:  # Only for the findings, so that commands still connect.
            later.setattr("quorker_transport.member.node.wall_ms", lambda: wall_ms() + 301 * 86_400_000)
            await operator.sees("certificate_expired")
        await operator.sees_end("certificate_expired")


async def test_overloaded_leader_is_reported_until_the_load_ends(operator, node, monkeypatch):
    node.replica.config = replace(node.replica.config, pending_bytes_max=10_000)
    with pytest.raises(Busy):
        await enqueue(node, args=bytes(20_000), timeout=0.5)
    await operator.sees("overloaded")
    await enqueue(node, args=bytes(100))
    monkeypatch.setattr(health, "OVERLOADED_MS", 100)
    await operator.sees_end("overloaded")


# Disks --------------------------------------------------------------------------------------------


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
    finding = await operator.sees("disk_full")
    assert "new jobs are refused" in finding["summary"]
    await operator.run("store set --keep-succeeded 1h")
    await operator.run("queue pause default")
    await operator.carries_out(
        finding,
        "`quorker queue purge QUEUE`, which cannot be undone",
        ANY,
        options="--yes",
        values={"QUEUE": "default"},
    )  # the jobs are deleted, and may be removed at any moment
    await operator.sees_end("disk_full")
    await enqueue(node)
    volume_bytes = 1 << 40
    await operator.sees_end("disk_low")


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


@pytest.mark.parametrize("size", [1, 3])
async def test_member_whose_old_files_were_deleted_keeps_its_jobs_as_advised(operator, tmp_path, size):
    async with local_cluster(tmp_path, size) as cluster:
        operator.cluster = cluster
        (job_id,) = await enqueue(await cluster.elect(1))
        data, file = cluster.configs[1].data_dir, tmp_path / "backup"
        for path in (data / "IDENT", *data.glob("snap/*")):
            path.unlink()
        await wait_until(lambda: "IDENT and 1 more" in str(cluster[1].findings()), "both files are missed")
        finding = await operator.sees("files_missing")
        await operator.carries_out(
            finding, "the jobs with `quorker backup FILE --verify`", member=1, values={"FILE": file}
        )
        await cluster.stop(1)
        data.rename(tmp_path / "aside")
        if size == 1:
            await operator.run(f"restore {file} {data}", connects=False)
            await operator.starts(1, members={})
        else:
            await operator.carries_out(
                finding,
                "files, move its directory aside, and restart it with --members and --rejoin",
                member=1,
            )
        await operator.sees_end("files_missing")
        await wait_until(lambda: job_id in cluster[1].replica.store.jobs, "the job is back")


# The store ----------------------------------------------------------------------------------------


async def test_store_filled_by_a_runaway_producer_is_reported(operator, node):
    await operator.run("store set --max-jobs 100")
    jobs = await enqueue(node, 81)
    assert "81 of 100 jobs" in (await operator.sees("store_nearly_full"))["summary"]
    await enqueue(node, 18, queue="other")
    jobs += await node.submit(c.EnqueueJobs((c.NewJob("t", queue="other", parent_id=jobs[0]),)))
    with pytest.raises(Rejected, match=r"store_full: .*`quorker status`"):
        await enqueue(node)
    finding = await operator.sees("store_full")
    monitor = Monitor("127.0.0.1:0")
    monitor.watch_member(node)
    assert "degraded: the store is full" in str(monitor._readyz())
    await operator.carries_out(
        finding,
        "`quorker queue purge QUEUE`, {}",
        dict.fromkeys(jobs, "Deleted"),
        options="--yes",
        values={"QUEUE": "default"},
    )
    assert "also deletes the jobs that wait" in finding["remedy"]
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
    await operator.carries_out(
        await operator.sees("failed_jobs_evicted"),
        "`quorker store set --max-jobs NUMBER` or --max-mib",
        {"limit max_jobs": 100},
        values={"NUMBER": 100},
    )
    await operator.sees_end("failed_jobs_evicted")


async def test_store_filled_by_results_is_reported(operator, node):
    async def store_results(keys):
        for key in map(str, keys):
            fields = ("value", "a" * 100_000), (EVICTABLE_FIELD, "600000")
            await node.submit(c.Transaction((), (c.SetRangeInHash(key, fields), c.ExpireHash(key, 600_000))))

    await operator.run("upgrade finish")
    await operator.run("store set --max-mib 1")
    await store_results(range(12))
    await operator.carries_out(
        await operator.sees("results_evicted"),
        "or run `quorker store set --max-mib NUMBER`",
        {"limit max_state_bytes": 10 * MIB},
        values={"NUMBER": 10},
    )
    evicted = (await node.query("counter", {"key": capacity.RESULTS_EVICTED_RECENTLY})).value
    await store_results(range(12, 24))
    # This stands for the hour after which the counter expires.
    await node.submit(c.IncrementCounter(capacity.RESULTS_EVICTED_RECENTLY, -evicted))
    await operator.sees_end("results_evicted")


async def fill(node, **limits):
    await node.submit(c.SetLimits(tuple(limits.get(each.name) for each in fields(StoreLimits))))


async def free_jobs(operator, node):
    await enqueue(node, 10)
    await fill(node, max_jobs=10)
    finding, changes = await operator.sees("store_full"), {"limit max_jobs": 99}
    await operator.carries_out(
        finding, "raise the limit with `quorker store set --max-jobs NUMBER`", changes, values={"NUMBER": 99}
    )


async def free_bytes(operator, node):
    await enqueue(node, 11, args=bytes(100_000))
    await fill(node, max_state_bytes=MIB)
    finding, changes = await operator.sees("store_full"), {"limit max_state_bytes": 9 * MIB}
    await operator.carries_out(
        finding, "with `quorker store set --max-mib NUMBER`", changes, values={"NUMBER": 9}
    )


async def free_sessions(operator, node):
    async with open_client([node.address]) as client:
        await fill(client, max_sessions=2)
        assert (await operator.sees("store_full"))["remedy"] == "stop some workers or clients"


async def free_queues(operator, node):
    await operator.run("queue pause unused")
    await enqueue(node, queue="unused")
    await fill(node, max_queues=1)
    assert (await operator.sees("store_full"))["remedy"].startswith("resume and purge")
    await operator.run("queue resume unused")
    await operator.run("queue purge unused --yes")


async def free_locks(operator, node):
    async with open_client([node.address], name="holder") as client:
        await client.submit(c.AcquireLock("report"))
        await fill(node, max_locks=1)
        assert "holder" in await operator.carries_out(
            await operator.sees("store_full"), "`quorker lock ls` names"
        )


async def free_schedules(operator, node):
    await node.submit(c.SetRecurring("tick", c.NewJob("t"), every_ms=10**9))
    await fill(node, max_recurring=1)
    finding, changes = await operator.sees("store_full"), {"recurring": "changed"}
    await operator.carries_out(
        finding, "`quorker cron rm ID`", changes, options="--yes", values={"ID": "tick"}
    )


async def free_batches(operator, node):
    batch, (job,), _ = await node.submit(c.EnqueueBatch("import", (c.NewJob("t"),)))
    await fill(node, max_batches=1)
    finding, changes = await operator.sees("store_full"), {job: "Deleted"}
    await operator.carries_out(
        finding, "`quorker batch cancel ID`", changes, options="--yes", values={"ID": batch}
    )


@pytest.mark.parametrize("limit", store_health._REMEDIES)
async def test_remedy_frees_each_limit_of_the_store(operator, node, limit):
    await globals()[f"free_{limit}"](operator, node)
    await operator.sees_end("store_full")


# Jobs ---------------------------------------------------------------------------------------------


async def test_queue_is_reported_as_paused_then_without_a_worker_then_with_too_few_workers(
    operator, node, monkeypatch
):
    first, _ = await enqueue(node, 2)
    await operator.run("queue pause default")
    finding = await operator.sees("queue_paused")
    await operator.carries_out(finding, "run `quorker queue resume {}`", {"queue default paused": None})
    await operator.sees_end("queue_paused")
    option = await operator.carries_out(await operator.sees("queue_without_worker"), "with `--queues {}`")
    async with node.worker(option.split()[1:], 1, ignore_cancel):
        await operator.sees_end("queue_without_worker")
        await operator.run("workers pause node-1")
        finding = await operator.sees("queue_without_worker")
        await operator.carries_out(finding, "run `quorker workers resume {}`", {"paused_workers": "changed"})
        monkeypatch.setattr(store_health, "LATE_MS", 1)
        finding = await operator.sees("queue_late")
        assert first in await operator.carries_out(finding, "`quorker job ls --state processing`")
        async with open_client([node.address]) as other, working(other):
            await operator.sees_end("queue_late")


async def test_tenant_over_quota_paused_limit_and_blocked_ordered_key_are_reported_and_fixed(operator, node):
    await operator.run("tenant set acme --waiting-max 2")
    await operator.run("limit pause book")
    start = c.StartOptions("book/ada", tenant="acme", ordered="hold")
    first, second = await node.submit(
        c.EnqueueJobs((c.NewJob("book", retry=c.RetryPolicy(0), start=start),) * 2)
    )
    (later,) = await node.submit(c.EnqueueJobs((c.NewJob("t", parent_id=first),)))
    finding, new_rule = await operator.sees("tenant_over_quota"), {"run_rules": "changed"}
    await operator.carries_out(
        finding, "`quorker tenant set {} --waiting-max NUMBER`", new_rule, values={"NUMBER": 3}
    )
    await operator.sees_end("tenant_over_quota")
    await operator.carries_out(await operator.sees("limit_paused"), "run `quorker limit resume {}`", new_rule)
    await operator.sees_end("limit_paused")
    async with working(node) as worker:
        worker.fail_nowait(*await receive(worker, 1), "OSError", "", "")
        changes = {first: "Processing", f"{first} failures": 0}
        await operator.carries_out(
            await operator.sees("key_held"), "run `quorker job requeue {}`, or skip", changes
        )
        worker.fail_nowait(*await receive(worker, 1), "OSError", "", "")
        changes = {first: "Deleted", later: "Deleted", second: "Processing"}
        await operator.carries_out(
            await operator.sees("key_held"), "`quorker job delete {}`, which also deletes", changes
        )
        await operator.sees_end("key_held")


async def test_job_that_all_workers_leave_is_reported(operator, node):
    old, new = (App(node.config.cluster, runs_in="trio") for _ in range(2))

    @old.task(name="refund")
    async def refund_all(order): ...

    @new.task
    async def refund(order, cents): ...

    async with new.connect(node.address):
        job = await refund.aenqueue(7, cents=500)
        async with old.connect(node.address, workers=1):
            finding = await operator.sees("jobs_left_by_workers")
        assert "cents" in await operator.carries_out(finding, "read why with `quorker job show {}`")
    async with new.connect(node.address, workers=1):
        await new.job(job.id).aresult(60)
        await operator.sees_end("jobs_left_by_workers")


async def test_task_that_no_worker_has_is_reported(operator, node):
    job = c.EnqueueJobs((c.NewJob("new"),))
    async with working(node, tasks=("old",)):
        delayed = c.NewJob("new", delay_ms=10**9)
        *ours, _ = await node.submit(
            c.EnqueueJobs((c.NewJob("new"), delayed, delayed._replace(queue="other")))
        )
        await operator.carries_out(
            await operator.sees("task_without_worker"),
            "delayed ones too, with `quorker job delete --state scheduled --task {} --queue {}`",
            dict.fromkeys(ours, "Deleted"),
            options="--yes",
        )
        await operator.sees_end("task_without_worker")
        await operator.run("store set --wait-for-task 1ms")
        (job_id,) = await node.submit(job)
        finding = await operator.sees("jobs_quarantined")
        assert job_id in await operator.carries_out(finding, "`quorker job ls --state quarantined`")
    async with working(node, tasks=("new",)) as worker:
        await operator.run("job requeue --state quarantined --yes")
        await receive(worker, 1)
        await operator.sees_end("jobs_quarantined")


async def test_time_zone_that_the_leader_does_not_know_is_reported(operator, node):
    await node.submit(c.SetRecurring("nightly", c.NewJob("t"), cron="0 3 * * *", zone="Mars/Olympus"))
    finding = await operator.sees("schedule_broken")
    await operator.carries_out(
        finding, "again, or remove it with `quorker cron rm {}`", {"recurring": "changed"}, options="--yes"
    )
    await operator.sees_end("schedule_broken")


async def test_suspended_schedule_is_reported(operator, node):
    await node.submit(c.SetRecurring("nightly", c.NewJob("t"), cron="0 3 * * *"))
    await node.submit(c.SuspendRecurring("nightly", node.replica.store.recurring["nightly"].revision))
    finding = await operator.sees("schedule_suspended")
    assert "suspended" in (await operator.run("cron ls")).out
    assert "no longer declares it" in (await operator.run("cron show nightly")).out
    await operator.carries_out(
        finding, "schedule, or remove it with `quorker cron rm {}`", {"recurring": "changed"}, options="--yes"
    )
    await operator.sees_end("schedule_suspended")


async def test_schedule_whose_key_is_held_after_an_error_is_reported(operator, node):
    job = c.NewJob("t", unique_key="poll", retry=c.RetryPolicy(1, (10**9,)))
    async with working(node, durable=(("t", 1),)) as worker:
        (job_id,) = await node.submit(c.EnqueueJobs((job,)))
        worker.fail_nowait(*await receive(worker, 1), "OSError", "", "")
        await node.submit(c.SetRecurring("poll", job, every_ms=1000))
        finding = await operator.sees("schedule_skipping")
        assert f"job {job_id} waits for a retry" in (await operator.run("cron ls")).out
        assert f"job {job_id} holds its unique key" in (await operator.run("cron show poll")).out
        await node.submit(c.SetRecurring("poll", job, every_ms=10**9))  # A slot would change the store.
        await wait_until(lambda: node.replica.store.recurring["poll"].next_wt > 0, "it is planned")
        await operator.carries_out(finding, "retry now with `quorker job requeue {}`", {job_id: "Processing"})
        await operator.sees_end("schedule_skipping")
        (grant,) = await receive(worker, 1)
        await node.submit(c.WriteStep(job_id, grant.token, c.StepRecord("charge#1", "step")))
        await node.submit(c.EndRun(job_id, grant.token, "quarantine", reason="its code has changed"))
        finding = await operator.sees("schedule_skipping")
        assert "its code has changed" in await operator.carries_out(finding, "`quorker job show {}` prints")


async def test_history_decides_whether_a_task_of_a_busy_cluster_keeps_failing(operator, node, monkeypatch):
    async def run_jobs(task, count, failing):
        job = c.NewJob(task, retry=c.RetryPolicy(1, (10**9,)))
        await node.submit(c.EnqueueJobs((job,) * count))
        async with working(node, count) as worker:
            grants = await receive(worker, count)
            for grant in grants[:failing]:
                await node.submit(c.FailJob(grant.job_id, grant.token, "OSError", "", ""))
            for grant in grants[failing:]:
                worker.complete_nowait(grant, b"")
            await worker.wait_reported()

    def reported(findings):
        return {each.subject for each in findings if each.code == "task_keeps_failing"}

    monkeypatch.setattr(job_history, "VERDICT_SECONDS", 60)
    await node.submit(c.ConfigureHistory(memory_jobs=40))
    for batch in (("mail", 30, 10), ("other", 200, 0), ("pay", 10, 10)):
        await run_jobs(*batch)
    assert reported(store_health.store_findings(node.replica.store, 0)) == {"mail", "pay"}
    assert reported(await read_findings(node)) == {"pay"}
    await run_jobs("export", 10, 10)
    await wait_until(lambda: reported(node.findings()) == {"pay", "export"}, "a verdict without a query")
    monkeypatch.setattr(node.job_history.archive.database, "scan", Mock(side_effect=HistoryUnavailable))
    assert reported(await read_findings(node)) == {"mail", "pay", "export"}


async def test_due_retries_are_reported_and_can_be_listed(operator, node):
    async with working(node, 10) as worker:
        ids = await node.submit(c.EnqueueJobs((c.NewJob("pay", retry=c.RetryPolicy(1, (0,))),) * 10))
        *_, new = await node.submit(c.EnqueueJobs((c.NewJob("pay"),) * 20))
        for grant in await receive(worker, 10):
            worker.fail_nowait(grant, "OSError", "no key", "")
        await operator.sees("task_keeps_failing")
        listed = (await operator.run("job ls --task pay --exception OSError")).out
        assert (ids[0] in listed, new in listed) == (True, False)


async def test_task_that_keeps_failing_is_reported_and_only_its_retries_are_run(operator, node):
    async with working(node, 13) as worker:
        moved, *ids = await node.submit(
            c.EnqueueJobs((c.NewJob("pay", retry=c.RetryPolicy(1, (10**9,))),) * 13)
        )
        for grant in await receive(worker, 13):
            worker.fail_nowait(grant, "OSError", "no key", "")
        await worker.wait_reported()
        await node.submit(c.RescheduleJob(moved, delay_ms=10**9))
        finding = await operator.sees("task_keeps_failing")
        for command in ("status", "doctor"):
            assert "12 waiting for a retry" in (await operator.run(command)).out
        assert re.search("12 +pay +OSError +no key", (await operator.run("job retries")).out)
        assert moved not in (await operator.run(f"job delete {moved} --state retrying --dry-run")).out
        assert ids[0] in await operator.carries_out(finding, "`quorker job ls --state retrying --task {}`")
        await operator.carries_out(
            finding,
            "retry them now with `quorker job requeue --state retrying --task {}`",
            dict.fromkeys(ids, "Processing"),
            options="--yes",
        )
        await operator.sees_end("task_keeps_failing")


async def test_exception_in_a_health_check_is_logged_once_and_the_member_keeps_running(
    operator, node, monkeypatch, caplog
):
    monkeypatch.setattr(store_health, "_queues", lambda *_: 1 / 0)
    for _ in range(2):
        await operator.run("status")
    await enqueue(node)
    assert caplog.text.count("a health check of node 1 failed") == 1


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
        await operator.carries_out(
            finding, "permanently with `quorker history forget-gaps`", {"history": "changed"}
        )
    await operator.sees_end("history_gap")


async def test_damaged_history_is_logged_and_its_gap_is_not_forgotten_while_a_member_may_have_the_jobs(
    operator, three, monkeypatch, caplog
):
    await operator.run("history set --memory-jobs 0")
    await three[1].submit(c.DeleteJobs(await three[1].submit(c.EnqueueJobs((c.NewJob("task"),) * 300))))
    await wait_until(
        lambda: all(each.job_history.archive.covered for each in three.nodes), "all have a history"
    )
    three[3].replica.request_snapshot()
    await three.wait_compacted()
    await three.stop(3)
    (three.configs[3].data_dir / "history/jobs.sqlite").write_bytes(b"damage" * 1000)
    caplog.set_level("INFO")
    with monkeypatch.context() as slow:
        slow.setattr(job_history.HistoryService, "_fill_from", AsyncMock())
        await three.start(3)
        await operator.sees("history_gap")
        assert (
            "member 3 can still copy finished jobs" in (await operator.run("history forget-gaps", (1,))).err
        )
    await wait_until(lambda: "the history of node 3 has no gaps any more" in caplog.text, "it is copied")
    assert caplog.text.count("the history of node 3 is damaged") == 1
    assert f"delete {three.configs[3].data_dir}/history/jobs.damaged" in caplog.text

    await three.stop(3)
    for node in three.nodes:
        monkeypatch.setattr(node.job_history.archive, "gaps", lambda *_, **__: ((1, 2),))
    assert "member 3 does not answer" in (await operator.run("history forget-gaps", (1,))).err
    await operator.run("history forget-gaps --force")


async def test_failed_jobs_that_the_full_history_removes_are_reported_until_its_limit_is_raised(
    operator, node, tmp_path
):
    await operator.run("history set --max-mib 1")
    await fail_jobs(node, 12, size=100_000)
    await wait_until(lambda: node.job_history.archive.removals.jobs == 2, "the limit holds")
    assert "failed jobs removed  2 by the size limit" in re.sub(
        " {2,}", "  ", (await operator.run("history show")).out
    )
    warning = "warning: the backup lacks 2 failed jobs"
    assert warning in (await operator.run(f"backup {tmp_path}/running --verify")).err
    await operator.cluster.stop(1)
    stopped = f"backup {tmp_path}/stopped --verify --data {node.config.data_dir}"
    assert warning in (await operator.run(stopped, connects=False)).err
    await operator.cluster.start(1)
    node = await operator.cluster.wait_leader()
    finding = await operator.sees("failed_jobs_removed")
    assert "has removed 2 failed jobs" in finding["summary"]
    await operator.carries_out(
        finding, "`quorker history set --max-mib NUMBER`", {"history": "changed"}, values={"NUMBER": 2}
    )
    await operator.sees_end("failed_jobs_removed")
    await fail_jobs(node, 2, size=100_000)
    assert len(await failed_at(node)) == 12
    assert "warning" not in (await operator.run(f"backup {tmp_path}/running --verify")).err


async def test_gap_of_a_member_without_room_for_its_failed_jobs_is_reported_until_space_is_freed(
    operator, three, monkeypatch, tmp_path
):
    monkeypatch.setattr(job_history, "UNTRIMMED_BYTES", 0)
    monkeypatch.setattr(job_history, "CROWDED_SECONDS", 0)
    monkeypatch.setattr("quorker_core.history.archive.COPY_RECORDS", 2)
    failed = await fail_jobs(await three.elect(1), 10)
    assert await three[1].submit(c.RequeueJob(failed.pop()))  # Its tombstone alone crowds the disk.
    crowded = three[3]
    at_crowded = f"--address {crowded.address}"
    with monkeypatch.context() as patch:
        patch.setattr(crowded.job_history, "_free_bytes", lambda: 0)
        await wait_until(lambda: count_of(crowded.job_history.gaps) == 9, "it has given up the jobs")
        finding = await operator.sees("history_gap")
        assert "no room" in finding["summary"]
        assert finding["remedy"].startswith("free space on that disk")
        assert (
            "up to 9 jobs are missing"
            in (await operator.run(f"history show {at_crowded}", connects=False)).out
        )
        backup = await operator.run(f"backup {tmp_path}/file --verify {at_crowded}", connects=False)
        assert "lacks up to 9 finished jobs" in backup.err
    await operator.sees_end("history_gap")
    assert await failed_at(crowded) == {*failed}


async def test_old_backup_is_reported_until_a_new_one_is_complete(operator, node, tmp_path):
    await operator.run(f"backup {tmp_path}/first.backup --warn-after 1h")
    two_hours_ago = str(last_backup_in(node.replica.store).made_wt - 7_200_000)
    await node.submit(c.SetRangeInHash(BACKUP_KEY, (("made_wt", two_hours_ago),)))
    finding = await operator.sees("backup_old")
    assert finding["summary"] == "the last complete backup is 2 hours old"
    assert re.search(r"^backup +2 h ago$", (await operator.run("status")).out, re.MULTILINE)
    new = {"FILE": tmp_path / "second.backup"}
    await operator.carries_out(finding, "run `quorker backup FILE --verify`", values=new)
    await operator.sees_end("backup_old")


async def test_worker_whose_keeper_renews_its_lease_is_reported_and_gets_no_jobs(operator, three):
    """The keeper's commands must share a log entry, also if a follower forwards them."""
    leader, ttl_ms = three[1], 3_600_000
    async with (
        open_client([leader.address], session_ttl=ttl_ms / 1000) as hung,
        open_client([three[2].address], name="keeper") as keeper,
        working(hung) as worker,
    ):

        async def renew(seconds):
            groups = keeper_groups(hung.session_id, ttl_ms, 1000 * seconds, nonce=1)
            requests = [Submit(*each) for each in enumerate(groups, keeper._next_request)]
            keeper._next_request += len(requests)
            assert keeper.route.send_together(requests)
            await keeper.submit(c.KeepAlive())

        await hung.submit(c.KeepAlive())
        hung._on_failed = lambda _: None  # A hung worker does not answer the request to renew.
        await keeper.submit(c.KeepAlive())
        await leader.submit(c.SuspendSessions((hung.session_id,)))
        assert store_health.store_findings(leader.replica.store, 0) == [], "it is only disconnected"
        await enqueue(leader)
        for seconds in range(10):
            await renew(seconds)
        summary = (await operator.sees("worker_hung"))["summary"]
        assert summary.endswith("has not responded for 9 s, so it gets no new jobs, but still holds 0")
        await hung.submit(c.KeepAlive())
        await receive(worker, 1)
        await operator.sees_end("worker_hung")
