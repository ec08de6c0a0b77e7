"""Whatever is sent in chunks is tested with several full chunks of the smallest items. Such chunks
have the most items, so they find a receiver that counts items where its sender counts bytes."""

from dataclasses import replace

import pytest

from quorker import App
from quorker.admin import steps
from quorker.admin.reads import run
from quorker.cli.backups import backup, restore
from quorker.cli.options import ClientOptions
from quorker.client.gateway import SubmitEach, perform
from quorker.client.operations import PAGE_ROWS
from quorker_core.history.archive import COPY_RECORDS
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX, VALUES_PER_COMMAND_MAX
from quorker_core.jobs.history.commands import RECORDS_MAX
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.queries.form import PAGE_ROWS_MAX
from quorker_core.jobs.steps.commands import STEP_RECORDS_MAX, UNREAD_SIGNALS_MAX
from quorker_core.jobs.steps.queries import PAGE_BYTES
from quorker_core.jobs.store import JobStore
from quorker_core.member.backup import PIECE_BYTES, apply_log_tail, log_tail_chunks
from quorker_core.raft.config import RaftConfig
from quorker_core.raft.log import RaftLog
from quorker_core.raft.messages import AppendEntries, Entry
from quorker_core.wire import requests
from quorker_core.wire.frames import WireLimits
from quorker_core.wire.records import pack
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.hangfire_api.storage import StorageConnection
from tests.e2e.cluster.test_job_history import add_member
from tests.support.calls import ignore_cancel
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.slow

CHUNKS = 3
SMALLEST = c.NewJob("t", queue="q")


async def enqueue_full_command(connection):
    return tuple(await connection.submit(c.EnqueueJobs((SMALLEST,) * JOBS_PER_COMMAND_MAX)))


async def state_counts(connection):
    return (await connection.query("state_counts", {}, consistency="linearizable")).value


@pytest.mark.trio
async def test_snapshot_history_and_backup(tmp_path):
    async with local_cluster(tmp_path, 1, keep_entries=0) as cluster:
        first, ids = await cluster.wait_leader(), []
        await first.submit(c.ConfigureHistory(memory_jobs=0))
        while len(ids) <= CHUNKS * COPY_RECORDS:
            ids += (some := await enqueue_full_command(first))
            await first.submit(c.DeleteJobs(some))
        chunk_bytes = max(WireLimits().snapshot_chunk_bytes, PIECE_BYTES)
        while len([*first.replica.store.snapshot().chunks(chunk_bytes)]) <= CHUNKS:
            for _ in range(4):
                await enqueue_full_command(first)
        first.replica.request_snapshot()
        await cluster.wait_compacted()
        expected = await state_counts(first)
        assert expected["Deleted"] == len(ids)

        second = await add_member(cluster, 2, tmp_path)
        await wait_until(lambda: not second.job_history.gaps, "the history is copied")
        assert await state_counts(second) == expected

        await backup(tmp_path / "backup", client=ClientOptions(address=(second.address,)))
        await cluster.stop(1, 2)
        restore(tmp_path / "backup", tmp_path / "restored")
        cluster.configs[1] = replace(cluster.configs[1], data_dir=tmp_path / "restored", members={})
        await cluster.start(1)
        assert (await state_counts(cluster[1]), cluster[1].job_history.gaps) == (expected, ())

        recalling = SubmitEach(tuple(map(c.RestoreJob, ids[: CHUNKS * RECORDS_MAX + 1])))
        assert all(await perform(cluster[1], recalling))


def test_appends_to_a_follower():
    limit = RaftConfig.__dataclass_fields__["max_append_bytes"].default
    log, sizes = RaftLog(0, 0, [Entry(1, index) for index in range(1, limit // 20)]), []
    while entries := log.entries(1 + sum(sizes), log.last_index + 1, limit):
        message = AppendEntries(1, 2, 1, sum(sizes), 1, entries, 0, 1)
        kind, payload = requests.encode(message)
        assert (requests.decode(kind, payload), len(payload) <= WireLimits().frame_peer_bytes) == (
            message,
            True,
        )
        sizes.append(len(entries))
    assert len(sizes) > CHUNKS


def test_log_tail_of_a_backup():
    store, empty = JobStore(level=NEWEST), encode_entry(0, 0, [])
    entries = [Entry(1, index, empty) for index in range(1, CHUNKS * PIECE_BYTES // 11)]
    chunks = [*log_tail_chunks(entries)]
    apply_log_tail(store, chunks, "backup")
    assert (len(chunks) > CHUNKS, store.applied_index) == (True, len(entries))


@pytest.mark.trio
async def test_bulk_calls_and_pages(tmp_path):
    async with local_cluster(tmp_path, 1) as cluster:
        app, count = App(cluster[1].cluster_id), CHUNKS * JOBS_PER_COMMAND_MAX + 1

        @app.task(name="t")
        async def task(): ...

        async with app.connect(cluster[1].address):
            jobs = await app.aenqueue_many([task] * count)
            async with app.batch("b") as batch:
                assert len([batch.add(task) for _ in range(count)]) == count
            assert len({job.id for job in (*jobs, *await batch.amembers())}) == 2 * count
            assert await batch.acancel() == count
            assert await app.queues.apurge("default") == count
            assert len(await app.aresults(jobs, return_exceptions=True)) == count
            for number in range(0, CHUNKS * PAGE_ROWS + 1, PAGE_ROWS):
                queues = [f"q{each}" for each in range(number, number + PAGE_ROWS)]
                await app.aenqueue_many([task.using(queue=name) for name in queues])
            assert (
                len({queue.name for queue in await app.queues.alist()} - {"default"})
                == (CHUNKS + 1) * PAGE_ROWS
            )


@pytest.mark.trio
async def test_largest_pages_and_whole_collections(tmp_path):
    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        for _ in range(PAGE_ROWS_MAX // JOBS_PER_COMMAND_MAX + 1):
            await enqueue_full_command(client)
        page = (await client.query("jobs_by_state", {"state": "Enqueued", "count": PAGE_ROWS_MAX + 1})).value
        assert (len(page["rows"]), page["next"] is None) == (PAGE_ROWS_MAX, False)
        storage = StorageConnection(client)
        for part in range(CHUNKS):
            await storage.set_range_in_hash("h", {f"{part}{n}": "" for n in range(VALUES_PER_COMMAND_MAX)})
        assert len(await storage.get_all_entries_from_hash("h")) == CHUNKS * VALUES_PER_COMMAND_MAX


def test_every_answer_that_fits_into_a_frame_can_be_decoded():
    count = WireLimits().frame_answer_bytes - 5
    assert len(requests.unpack_answer(b"\xdd" + count.to_bytes(4, "big") + bytes(count))) == count


@pytest.mark.trio
@pytest.mark.parametrize("size", [0, CHUNKS * PAGE_BYTES // STEP_RECORDS_MAX + 1])
async def test_step_records_and_signals(tmp_path, size):
    async with local_cluster(tmp_path, 1) as cluster:
        member, app = await cluster.wait_leader(), App(cluster[1].cluster_id)
        (job_id,) = await member.submit(c.EnqueueJobs((SMALLEST,)))
        async with member.worker(["q"], 1, ignore_cancel, durable=[("t", 1)]) as worker:
            (grant,) = await worker.receive()
            records = [c.StepRecord(f"s#{n}", value=pack(bytes(size))) for n in range(STEP_RECORDS_MAX)]
            for record in records:
                member.submit_nowait(c.WriteStep(job_id, grant.token, record), lambda value, error: None)
            for _ in range(UNREAD_SIGNALS_MAX):
                member.submit_nowait(c.SignalJob(job_id, "s"), lambda value, error: None)
            await member.submit(c.KeepAlive())
            async with app.connect(member.address) as opened:
                assert len(await app.job(job_id).asteps()) == STEP_RECORDS_MAX
                found = await run(opened.connection, steps.recorded(job_id, 1, ""))
        assert found.unread == {"s": UNREAD_SIGNALS_MAX}
