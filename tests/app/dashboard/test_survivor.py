"""Without a majority, the dashboard shows the data of a survivor that is behind, and says so. Other
callers never get older data than they have seen (guarantee C4)."""

import re

import httpx2
import pytest

from quorker import App, NotApplied
from quorker.dashboard import asgi, sources
from quorker.dashboard.api import streams
from quorker.dashboard.api.endpoints import ENDPOINTS
from quorker.dashboard.pages import rendering
from quorker.dashboard.site import ROUTES
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_jepsen_like.processes import process_cluster
from quorker_jepsen_like.waiting import poll
from quorker_transport.clock import wall_ms
from tests.support.dashboard_login import Browser
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]

BANNER = "may be out of date"
PARAMETERS = {
    **dict.fromkeys(("/queues/pause", "/tenants/rule", "/tenants/reset"), "name=default"),
    **dict.fromkeys(("/limits/rule", "/limits/reset"), "name=default"),
    **dict.fromkeys(("/recurring/pause", "/recurring/remove"), "name=nightly"),
    "/cluster/remove": "member=1",
    "/api/v1/counts": "by=task",
}
LEFT_OUT = {
    "/jobs/*/{action}": "The preview of a bulk change must be current, so it is refused.",
    "/workers/pause": "No worker runs in this test.",
    "/jobs/{job_id}/signal": "The job is not durable.",
    "/jobs/{job_id}/requeue-from": "The job is not durable.",
    "/api/v1/events": "It never ends.",
}


def addresses_of_all_reads(job_id, batch_id):
    paths = [each.path for each in ROUTES if "GET" in each.methods]
    paths += ["/api/v1" + each.request[4:] for each in ENDPOINTS if each.request.startswith("GET ")]
    values = {"job_id": job_id, "batch_id": batch_id, "action": "cancel", "step": "remove"}
    for path in sorted(set(paths) - LEFT_OUT.keys()):
        filled = re.sub(r"{(\w+).*?}", lambda found: values.get(found[1], "welcome"), path)
        yield f"{filled}?{PARAMETERS.get(filled, '')}"
    yield from ("/queues?name=default", "/tasks?name=welcome", "/recurring?name=nightly", "/log?member=3")


async def enqueue_over_http(browser):
    answer = await browser.post("/api/v1/jobs", json={"task": "welcome", "queue": "idle", "unchecked": True})
    return answer.json()["id"]


async def test_every_read_works_from_a_survivor_that_has_missed_a_change(
    tmp_path, shop, open_dashboard_of, monkeypatch, see
):
    monkeypatch.setattr(sources, "MAJORITY_WAIT_SECONDS", 0)
    async with local_cluster(tmp_path, cluster="shop") as cluster:
        leader = await cluster.elect(1)
        async with shop.connect(leader.address):
            await shop.schedules.aset("nightly", shop.tasks["welcome"].call(1), cron="0 3 * * *")
            async with shop.batch("nightly") as batch:
                known = await shop.tasks["welcome"].using(batch=batch).aenqueue(1)
        await cluster.wait_equal()
        async with open_dashboard_of(*(node.address for node in cluster.nodes)) as browser:
            browser.headers["Sec-Fetch-Site"] = "same-origin"
            await cluster.stop(3)
            missed = await enqueue_over_http(browser)
            assert BANNER not in (await browser.get(f"/jobs/{missed}")).text
            await cluster.stop(1, 2)
            await cluster.start(3)
            for address in addresses_of_all_reads(known.id, batch.id):
                answer = await browser.get(address)
                assert answer.status_code == 200, (address, see(answer.text).text)
                is_page = "html" in answer.headers["content-type"]
                assert BANNER in (answer.text if is_page else answer.headers["Quorker-Stale"]), address
            assert [each["id"] for each in (await browser.get("/api/v1/jobs")).json()["jobs"]] == [known.id]
            for answer in (
                await browser.get(f"/api/v1/jobs/{missed}"),  # Only a leader can say that it is missing.
                await browser.get(f"/api/v1/batches/{missed}"),
                await browser.get("/jobs/*/cancel?all=on"),
                await browser.post("/api/v1/jobs", json={"task": "welcome"}),
                await browser.post(f"/api/v1/jobs/{known.id}/cancel"),
                await browser.post("/api/v1/tenants/ada", json={"weight": 2}),
                await browser.post("/queues/pause", data={"name": "default"}),
            ):
                assert answer.status_code == 503, answer.url
                assert "needs a majority" in answer.text, answer.url
            await cluster.start(1, 2)

            async def is_current():
                text = (await browser.get("/jobs")).text
                assert missed in text or BANNER in text
                return BANNER not in text or None

            await poll(is_current, "the end of the banner")


@pytest.mark.parametrize("restarts", [True, False], ids=["restarted", "left running"])
async def test_recovery_steps_and_logout_work_after_members_were_killed(
    tmp_path, open_dashboard_of, see, restarts
):
    async with process_cluster(tmp_path) as cluster:
        leader = await cluster.wait_leader()
        other, survivor = sorted(cluster.addresses.keys() - {leader})
        async with open_dashboard_of(
            *(cluster.addresses[each] for each in (leader, other, survivor))
        ) as browser:
            browser.headers["Sec-Fetch-Site"] = "same-origin"
            if restarts:
                await cluster.kill(survivor)
            else:
                cluster.pause(survivor)
            await enqueue_over_http(browser)
            await cluster.kill(leader, other)
            if restarts:
                await cluster.start(survivor)
            else:
                cluster.resume(survivor)

            async def read_steps():
                answer = await browser.get("/cluster/backup")
                assert answer.status_code == 200
                return answer.text if BANNER in answer.text else None

            steps = see(await poll(read_steps, "the banner"))
            assert "If a majority is lost permanently" in steps.text
            (download,) = [it["action"] for _, it in steps.tags if "stale=true" in it.get("action", "")]
            backup = await browser.post(download)
            assert f"member-{survivor}-stale" in backup.headers["content-disposition"]
            assert backup.content
            assert "1 of 3 members up" in (await browser.get("/cluster")).text
            assert (await browser.post("/logout")).headers["location"] == "/login"
            assert (await browser.get("/cluster")).status_code == 303


async def test_app_that_shares_its_connection_with_the_dashboard_gets_no_older_data(tmp_path):
    app = App("shop")
    web = httpx2.ASGITransport(asgi(app, allow=lambda _: "read"))
    async with local_cluster(tmp_path, cluster="shop") as cluster:
        await cluster.elect(1)
        async with (
            app.connect(*(node.address for node in cluster.nodes)),
            Browser(transport=web, base_url="http://127.0.0.1") as browser,
        ):
            client = app.gateway().connection
            await cluster.stop(3)
            await client.submit(EnqueueJobs((NewJob("welcome", b""),)))
            await cluster.stop(1, 2)
            await cluster.start(3)
            assert (await browser.get("/api/v1/jobs")).json()["jobs"] == []
            client.default_timeout = 0.5
            with pytest.raises(NotApplied):
                await client.query("statistics", {})
            client.default_timeout = 30
            await cluster.start(1, 2)
            assert (await client.query("statistics", {})).value["enqueued"] == 1


async def require_cut_export(browser):
    async with browser.stream("GET", "/api/v1/jobs.jsonl") as export:
        assert "Quorker-Stale" not in export.headers
        with pytest.raises(httpx2.ReadError):
            await export.aread()


async def test_export_that_began_with_current_data_is_cut_instead_of_going_on_with_older_data(
    tmp_path, open_dashboard_of, monkeypatch
):
    async def lose_majority(*arguments):
        await cluster.stop(1, 2)
        await cluster.start(3)
        return await json_lines(*arguments)

    json_lines = streams._json_lines
    monkeypatch.setattr(streams, "_json_lines", lose_majority)
    monkeypatch.setattr(streams, "ROWS_AT_A_TIME", 1)
    monkeypatch.setattr(sources, "MAJORITY_WAIT_SECONDS", 0)
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        async with open_dashboard_of(*(node.address for node in cluster.nodes)) as browser:
            await cluster.stop(3)
            for _ in range(2):
                await enqueue_over_http(browser)
            await require_cut_export(browser)


async def test_charts_count_no_job_twice_after_older_data(
    tmp_path, shop, open_dashboard_of, monkeypatch, see
):
    async def read_chart():
        answer = await browser.get("/queues?name=default")
        return BANNER in answer.text, re.search(r"(\d+) succeeded", see(answer.text).text)[1]

    async def read_current_chart():
        is_stale, count = await read_chart()
        return None if is_stale else count

    monkeypatch.setattr(sources, "FRESH_SECONDS", 0)
    async with local_cluster(tmp_path, cluster="shop") as cluster:
        leader = await cluster.elect(1)
        async with open_dashboard_of(*(node.address for node in cluster.nodes)) as browser:
            async with shop.connect(leader.address, workers=1):
                await (await shop.tasks["welcome"].aenqueue(1)).aresult(60)
                await cluster.wait_equal()
                await cluster.stop(3)
                await (await shop.tasks["welcome"].aenqueue(2)).aresult(60)
            assert await read_chart() == (False, "2")
            await cluster.stop(1, 2)
            await cluster.start(3)
            assert await read_chart() == (True, "1")
            await cluster.start(1, 2)
            assert await poll(read_current_chart, "the end of the banner") == "2"


async def test_error_page_has_the_menu_and_logs_out_without_any_member(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path, 1) as cluster, open_dashboard_of(cluster[1].address) as browser:
        await cluster.stop(1)
        answer = await browser.get("/queues")
        assert answer.status_code == 503
        assert {"/", "/jobs", "/cluster"} <= set(see(answer.text).links())
        assert ("form", {"method": "post", "action": "/logout"}) in see(answer.text).tags
        await browser.post("/logout", headers={"Sec-Fetch-Site": "same-origin"})
        assert (await browser.get("/queues")).status_code == 303
        for path in ("/login", "/static/missing.js"):
            assert "Log out" not in (await browser.get(path)).text


async def test_pages_do_not_promise_that_jobs_start_without_a_majority(
    tmp_path, shop, open_dashboard_of, see, monkeypatch
):
    async def read_workers():
        text = see((await browser.get("/workers")).text).text
        return text if BANNER in text else None

    async with local_cluster(tmp_path, cluster="shop") as cluster:
        leader = await cluster.elect(1)
        async with shop.connect(leader.address, workers=1), open_dashboard_of(leader.address) as browser:
            await shop.schedules.aset("daily", shop.tasks["welcome"].call(1), every="1d")
            await (await shop.tasks["welcome"].aenqueue(1)).aresult(60)
            assert "Takes jobs" in (await browser.get("/workers")).text
            await cluster.stop(2, 3)
            workers = await poll(read_workers, "the banner")
            assert "1 worker" in workers
            assert "Takes jobs" not in workers
            monkeypatch.setattr(rendering, "wall_ms", lambda: wall_ms() + 27 * 3_600_000)
            assert "due for 3 h" in (await browser.get("/recurring")).text
            await cluster.start(2, 3)
