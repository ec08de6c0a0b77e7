"""Arguments and results of 1 MiB, many at once, and on a cluster whose level allows less."""

import pytest
import trio

from quorker import App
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
