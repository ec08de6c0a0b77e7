"""A full store refuses new jobs, and a job that loses its workers is quarantined."""

from pathlib import Path

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.records.limits import StoreLimits
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_transport.client.client import open_client
from tests.support.calls import count_up, enqueue, ignore_cancel, receive
from tests.support.local_cluster import LocalCluster, local_cluster

pytestmark = pytest.mark.trio

SMALL = StoreLimits(max_jobs=1, max_lost_deliveries=1)


async def lose_a_worker(cluster: LocalCluster, job_id: str) -> None:
    """A worker takes the job, then a new process with the same name replaces it."""
    address = [cluster[2].address]
    async with (
        open_client(address, name="worker") as client,
        client.worker(["default"], 1, ignore_cancel) as worker,
    ):
        (grant,) = await receive(worker, 1)
        assert grant.job_id == job_id
        async with open_client(address, name="worker") as successor:
            await count_up(successor)


async def test_full_store_refuses_jobs_and_job_that_loses_its_workers_is_quarantined(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        leader = await cluster.elect(1)
        leader.replica.store.wanted = SMALL
        leader.driver.wake()
        await wait_until(
            lambda: all(node.replica.store.limits.max_jobs == 1 for node in cluster.nodes),
            "the leader's limits hold",
        )
        (job_id,) = await enqueue(cluster[3])
        with pytest.raises(Rejected, match="the store holds 1 jobs of 1"):
            await enqueue(cluster[3])
        await lose_a_worker(cluster, job_id)

        async def put_aside() -> bool | None:
            job = (await cluster[3].query("job", {"job_id": job_id})).value
            return True if job["state"] == "Quarantined" else None

        assert await poll(put_aside, "it is quarantined")
