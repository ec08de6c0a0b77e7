"""The overview, and the pages of queues and tasks."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

from quorker import NO_RETRY, JobFailed
from quorker.dashboard.pages import rendering
from quorker_jepsen_like.waiting import poll
from quorker_transport.clock import wall_ms
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.slow


@pytest.mark.trio
async def test_queue_is_paused_with_a_reason_and_resumed(shop, open_dashboard, see, press):
    async with open_dashboard() as browser:
        for path in ("/", "/queues"):
            assert "/queues/pause?name=mail" in see((await browser.get(path)).text).links()
        assert "Pause queue mail" in see((await browser.get("/queues/pause?name=mail")).text).text
        paused = await press(browser, "/queues/pause", name="mail", reason="disk <full>")
        assert "Queue mail is paused." in paused
        assert "by browser at 127.0.0.1: disk <full>" in paused
        assert "Queue mail is not paused." in await press(browser, "/queues/resume", name="mail")


@pytest.mark.trio
async def test_queue_whose_jobs_have_waited_too_long_is_listed_first_and_counted_as_late(
    shop, open_dashboard, see, monkeypatch
):
    monkeypatch.setattr(rendering, "LATE_MS", -1)
    async with open_dashboard(workers=0) as browser:
        await shop.tasks["receipt"].aenqueue(1)
        await shop.tasks["welcome"].aenqueue(1)
        await shop.queues.apause("default")
        for path in ("/", "/queues"):
            shown = see((await browser.get(path)).text)
            assert "Queues 1 late" in shown.text
            assert [attrs["data-key"] for tag, attrs in shown.tags if "data-key" in attrs] == [
                "mail",
                "default",
            ]


def test_queue_is_late_after_five_minutes_unless_paused():
    soon, late = wall_ms() - 240_000, wall_ms() - 360_000
    assert rendering.is_late(SimpleNamespace(waiting_since_wt=late, paused=False))
    assert not rendering.is_late(SimpleNamespace(waiting_since_wt=late, paused=True))
    for since_wt in (0, soon):
        assert not rendering.is_late(SimpleNamespace(waiting_since_wt=since_wt, paused=False))


@pytest.mark.trio
async def test_tasks_and_queues_show_only_their_own_jobs(shop, open_embedded, see):
    @shop.task(retry=NO_RETRY)
    async def parse(text: str) -> int:
        return int(text)

    async with open_embedded(workers=2) as (browser, _):
        calls = [
            *map(parse.call, "123x"),
            *map(shop.tasks["receipt"].call, (1, 2)),
            shop.tasks["welcome"].call(1),
        ]
        for job in await shop.aenqueue_many(calls):
            with suppress(JobFailed):
                await job.aresult(timeout=60)
        for path, texts in {
            "/": [
                "Last 5 minutes 4 succeeded, 3 failed",
                "1 job failed with ValueError in parse",
                "2 jobs failed with ValueError in receipt",
            ],
            "/tasks": ["parse 4 4 25.0 %", "receipt 2 2 100.0 %"],
            "/tasks?name=parse": ["Last hour 3 succeeded, 1 failed", "parse('x')", "Duration"],
            "/tasks?name=unknown": ["No job of this task is stored."],
            "/queues?name=default&by=hour": ["Last 24 hours 4 succeeded, 1 failed"],
            "/queues?name=mail": ["Last 5 minutes 0 succeeded, 2 failed"],
        }.items():
            shown = see((await browser.get(path)).text).text
            assert [text for text in texts if text not in shown] == [], path
        (requeue,) = [
            link
            for link in see((await browser.get("/")).text).links()
            if "/requeue" in link and "parse" in link
        ]
        assert "Requeue 1 job" in see((await browser.get(requeue)).text).text


@pytest.mark.trio
async def test_lost_members_are_reported_and_stale_answers_are_marked(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path) as cluster:
        leader, (first, second) = await cluster.wait_followers()
        async with open_dashboard_of(leader.address) as browser:

            async def wait_for_finding(code, is_stale):
                async def read():
                    answer = await browser.get("/api/v1/health")
                    found = [each for each in answer.json()["findings"] if each["code"] == code]
                    return found[0] if found and ("quorker-stale" in answer.headers) == is_stale else None

                return await poll(read, code)

            await cluster.stop(first.node_id)
            finding = await wait_for_finding("member_unreachable", is_stale=False)
            assert finding["remedy"][1:].replace("`", "") in see((await browser.get("/")).text).text
            await cluster.stop(second.node_id)
            await wait_for_finding("no_leader", is_stale=True)
            for path in ("/", "/jobs", "/queues", "/tasks", "/retries", "/recurring", "/cluster"):
                assert "This answer may be out of date" in (await browser.get(path)).text, path


@pytest.mark.trio
async def test_overview_counts_the_health_findings_that_it_leaves_out(shop, open_embedded, see):
    async with open_embedded() as (browser, _):
        for number in range(15):
            await shop.limits.aset(f"key-{number}", paused=True)
        text = see((await browser.get("/")).text).text
    assert text.count("is paused, so its jobs do not start") == 3
    assert "and at least 12 more like this" in text
