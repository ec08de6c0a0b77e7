"""The dashboard of three members, of which one stops."""

import httpx2
import pytest

from quorker.dashboard import asgi, sources
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_jepsen_like.waiting import poll
from tests.support.dashboard_login import Browser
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
        web = httpx2.ASGITransport(asgi(shop, allow=lambda _: "administer"))
        async with client, Browser(transport=web, base_url="http://127.0.0.1") as browser:
            shown = see((await browser.get("/cluster")).text).text
            assert f"as member {leader.node_id} sees it" in shown


@pytest.mark.slow
@pytest.mark.trio
async def test_without_a_majority_pages_work_and_refusals_name_the_remedy(
    tmp_path, open_dashboard_of, monkeypatch
):
    async def is_reported():
        return remedy in (await browser.get("/api/v1/health")).text or None

    monkeypatch.setattr(sources, "MAJORITY_WAIT_SECONDS", 0)
    async with local_cluster(tmp_path) as cluster:
        leader, (survivor, other) = await cluster.wait_followers()
        remedy = f"quorker doctor --address {survivor.address}"
        (job_id,) = await survivor.submit(EnqueueJobs((NewJob("send_receipt", b""),)))
        async with open_dashboard_of(survivor.address) as browser:
            browser.headers["Sec-Fetch-Site"] = "same-origin"
            await cluster.stop(other.node_id)
            await cluster.stop(leader.node_id)
            await poll(is_reported, "the finding")
            assert remedy in (await browser.get("/")).text
            for path in ("/store", "/cluster", "/queues", "/workers", "/recurring", f"/jobs/{job_id}"):
                assert "may be out of date" in (await browser.get(path)).text, path
                assert "Quorker-Stale" in (await browser.get(f"/api/v1{path}")).headers, path
            for answer in (
                await browser.get("/jobs/unknown"),
                await browser.post("/store", data={"max_jobs": 5}),
                await browser.post("/cluster/remove", data={"member": other.node_id}),
                await browser.delete(f"/api/v1/cluster/members/{other.node_id}"),
                await browser.delete(f"/api/v1/jobs/{job_id}"),
                await browser.post("/api/v1/jobs/cancel", json={"q": "queue:default", "at_most": 1}),
            ):
                assert answer.status_code == 503, answer.url
                assert "needs a majority" in answer.text
                assert remedy in answer.text
