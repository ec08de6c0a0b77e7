"""Arguments and results of 1 MiB, many at once, and on a cluster whose level allows less."""

import pytest
import trio

from quorker import App, JobFailed, Rejected
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, SetRangeInHash
from quorker_transport.client.client import open_client
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio
MIB = 1 << 20
COUNT = 40  # more than the queue of a connection holds
PATIENT = {"profile": "default"}

app = App("default", payload_bytes_max=MIB)


@app.task
async def grow(data: bytes, size: int) -> bytes:
    return data.ljust(size, b".")


@pytest.mark.slow
async def test_arguments_and_results_of_one_mebibyte_survive_a_restart(tmp_path):
    data = bytes(range(256)) * 4095
    async with local_cluster(tmp_path, **PATIENT) as cluster:
        await cluster.elect(1)
        async with app.connect(cluster[2].address, workers=1):
            job = await grow.aenqueue(data, MIB - 5)
            assert await job.aresult(timeout=60) == data.ljust(MIB - 5, b".")
        await cluster.wait_equal()
        store = cluster[3].replica.store
        assert type(store).restore(store.snapshot().chunks()).digest() == store.digest()
        await cluster.restart(1, 2, 3)
        await cluster.elect(2)
        async with app.connect(cluster[3].address):
            assert len(await app.job(job.id).aresult(timeout=60)) == MIB - 5


async def at_once(call, *args):
    async with trio.open_nursery() as nursery:
        for _ in range(COUNT):
            nursery.start_soon(call, *args)


@pytest.mark.slow
async def test_many_large_commands_job_grants_and_query_results_do_not_break_the_connection(tmp_path):
    async with local_cluster(tmp_path, 1, **PATIENT) as cluster, open_client([cluster[1].address]) as client:
        await client.submit(SetRangeInHash("large", (("value", "x" * MIB),)))
        await at_once(client.submit, EnqueueJobs((NewJob("t", bytes(MIB)),)))
        assert len(cluster[1].replica.store.jobs) == COUNT

        async with client.worker(["default"], COUNT, print) as worker:
            grants = []
            while len(grants) < COUNT:
                grants += await worker.receive()
        assert [grant.token for grant in grants] == sorted(grant.token for grant in grants)

        await at_once(client.query, "hash_entries", {"key": "large"})
        assert client.route.connections == 1


async def test_cluster_at_level_3_refuses_large_values_and_does_not_retry_a_job_with_a_large_result(tmp_path):
    hint = "the cluster is at a level without this: `quorker upgrade status`"
    async with local_cluster(tmp_path, 1, supports=3, **PATIENT) as cluster:
        await cluster.wait_leader()
        async with app.connect(cluster[1].address, workers=1):
            with pytest.raises(Rejected, match=f"args: must be at most 262144 bytes; {hint}"):
                await grow.aenqueue(bytes(300_000), 0)
            job = await grow.aenqueue(b"", 100_000)
            with pytest.raises(JobFailed, match=f"did its work.* at most 65536 bytes; {hint}"):
                await job.aresult(timeout=60)
        assert cluster[1].replica.store.jobs[job.id].deliveries == 1
