"""`--follow` shows each change once, even if the members it asks stop one after the other."""

import pytest
import trio

from quorker.cli.jobs import Filters
from quorker.cli.tail import follow
from quorker_core.jobs.queries.rows import JobSummaryRow
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection
from tests.support.calls import enqueue
from tests.support.local_cluster import LocalCluster

pytestmark = pytest.mark.trio

INTERVAL_SECONDS = 0.05


async def enqueue_and_stop(cluster: LocalCluster, number: int, connection: Connection) -> list[str]:
    """Enqueue jobs before and after this member stops."""
    before = await enqueue(connection, 20)
    await cluster.stop(number)
    meanwhile = await enqueue(connection, 20)
    await cluster.start(number)
    return before + meanwhile


@pytest.mark.slow
async def test_following_job_changes_shows_every_job_once_although_members_stop(
    cluster: LocalCluster, nursery: trio.Nursery
) -> None:
    shown: list[str] = []
    looks = 0

    def show(rows: list[JobSummaryRow]) -> bool:
        nonlocal looks
        looks += 1
        shown.extend(row.id for row in rows)
        return True

    addresses = [node.address for node in cluster.nodes]
    ids: list[str] = []
    async with open_client(addresses, name="follower", observer=True) as client:
        nursery.start_soon(follow, client, Filters(), INTERVAL_SECONDS, show)
        await wait_until(lambda: looks, "it follows")
        async with open_client(addresses, name="caller") as caller:
            for number in (1, 2, 3):
                ids += await enqueue_and_stop(cluster, number, caller)
                await cluster.wait_leader()
        await wait_until(lambda: len(shown) >= len(ids), "all changes are shown")
        nursery.cancel_scope.cancel()
    assert sorted(shown) == sorted(ids)
