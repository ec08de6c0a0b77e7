"""The dashboard of three members, of which one stops."""

from __future__ import annotations

import httpx2
import pytest

from quorker.dashboard import asgi
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from tests.support.local_cluster import local_cluster


@pytest.mark.slow
@pytest.mark.trio
async def test_dashboard_continues_when_its_member_stops(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path) as cluster:
        leader, followers = await cluster.wait_followers()
        (job_id,) = await leader.submit(EnqueueJobs((NewJob("send_receipt", b""),)))
        asked, other = followers
        async with open_dashboard_of(*(node.address for node in (asked, other, leader))) as browser:
            before = see((await browser.get("/cluster")).text).text
            assert "Members 3 of 3 members up. Survives one more loss." in before
            await cluster.stop(asked.node_id)
            assert f"/jobs/{job_id}" in see((await browser.get("/jobs")).text).links()
            after = see((await browser.get("/cluster")).text).text
            assert "2 must be up to accept jobs." in after
            await cluster.stop(leader.node_id)
            assert "send_receipt" in see((await browser.get(f"/jobs/{job_id}")).text).text
            assert "1 of 3 members up" in see((await browser.get("/")).text).text


@pytest.mark.trio
async def test_mounted_dashboard_asks_the_leader_with_the_secret_of_its_app(tmp_path, shop, see):
    secret = b"a secret of the whole shop"
    async with local_cluster(tmp_path, cluster="shop", secret=secret) as cluster:
        leader, (follower, _) = await cluster.wait_followers()
        client = shop.connect(follower.address, cluster="shop", secret=secret)
        web = httpx2.ASGITransport(asgi(shop))
        async with client, httpx2.AsyncClient(transport=web, base_url="http://127.0.0.1") as browser:
            shown = see((await browser.get("/cluster")).text).text
            assert f"as member {leader.node_id} sees it" in shown
