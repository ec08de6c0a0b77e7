"""A number on a page is exact or says that it is not, and a page says when its data is old."""

import re
from contextlib import suppress
from dataclasses import replace

import pytest

from quorker import NO_RETRY, JobFailed, Limit, Retry, current_job
from quorker.admin import changes, history, reads
from quorker.admin.members import MemberReport, change_member, member_rows, unused_id
from quorker.cli.options import ClientOptions
from quorker.dashboard import sources
from quorker.dashboard.pages import batches, rendering
from quorker.dashboard.pages.members import bars, end_of, leaderships
from quorker.dashboard.sources import Sources
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.catalogue import ExpireRecords
from quorker_core.jobs.queries import search
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import poll
from quorker_transport.connection import Status
from quorker_transport.member.events import MemberEvent
from tests.support.local_cluster import local_cluster

LEADER = Status(2, "shop", "leader", 5, 2, (1, 2, 3), 900, 900, 900, 0, None, "", connected=(3,))


async def finish(jobs):
    for job in jobs:
        with suppress(JobFailed):
            await job.aresult(timeout=60)
    return jobs


async def run_all(shop, calls):
    return await finish(await shop.aenqueue_many(calls))


async def move_to_disk(shop, connection):
    """Run jobs until the earlier ones are in the history, and return how many were run."""
    await reads.run(connection, history.set_limits("test", memory_jobs=0))
    jobs = await run_all(shop, map(shop.tasks["welcome"].call, range(200)))

    async def has_moved():
        return (await reads.run(connection, history.status())).jobs or None

    await poll(has_moved, "jobs are on disk")
    return len(jobs)


@pytest.fixture
def read(see):
    async def reading(browser, path):
        answer = await browser.get(path)
        assert answer.status_code == 200, answer.text
        return see(answer.text).text

    return reading


@pytest.fixture
def parse(shop):
    @shop.task(retry=NO_RETRY)
    async def parse(text: str) -> int:
        return int(text)

    return parse


# Charts and counts


@pytest.mark.trio
async def test_charts_say_that_they_lack_the_jobs_on_disk(shop, parse, open_embedded, read):
    async with open_embedded(workers=4) as (browser, connection):
        await run_all(shop, [parse.call("1")])
        total = 1 + await move_to_disk(shop, connection)
        overview = await read(browser, "/")
        assert f"Last 24 hours {total} succeeded" in overview
        assert int(re.search(r"Last 5 minutes at least (\d+) succeeded", overview)[1]) < total
        assert "parse at least 0 1 " in await read(browser, "/tasks")
        assert 'A count with "at least" can lack jobs' in await read(browser, "/queues")


@pytest.mark.trio
async def test_restored_jobs_are_not_counted_as_new_failures(shop, parse, open_embedded, read):
    async with open_embedded(workers=2) as (browser, _):
        jobs = await run_all(shop, map(parse.call, "xyz"))
        assert "Last 5 minutes 0 succeeded, 3 failed" in await read(browser, "/")
        for job in jobs:
            assert (await browser.delete(f"/api/v1/jobs/{job.id}")).is_success
            assert (await browser.post(f"/api/v1/jobs/{job.id}/restore")).is_success
            assert await job.astate() == "Failed"
        await run_all(shop, [parse.call("1")])

        async def updated():
            return re.search(r"Last 5 minutes (at least )?1 succeeded, \d+ failed", await read(browser, "/"))

        assert (await poll(updated, "the chart is updated"))[0] == "Last 5 minutes 1 succeeded, 3 failed"


@pytest.mark.trio
async def test_state_counts_follow_the_search(shop, parse, open_embedded, read, monkeypatch):
    async with open_embedded(workers=2) as (browser, _):
        await run_all(shop, [*map(parse.call, "123x"), shop.tasks["receipt"].call(1)])
        for text, counts in {
            "": ("Succeeded 3", "Failed 2"),
            "task:parse state:failed": ("Succeeded 3", "Failed 1"),
            "task:receipt": ("Succeeded 0", "Failed 1"),
        }.items():
            shown = await read(browser, f"/jobs?q={text}")
            assert [each for each in counts if f"{each} " not in shown] == [], text
        monkeypatch.setattr(search, "EXAMINED_MAX", 2)
        shown = await read(browser, "/jobs?q=task:pars*")
        assert all(each in shown for each in ("Succeeded 1+", "Failed 1+", "Enqueued ?"))


@pytest.mark.trio
async def test_failure_rate_comes_from_the_newest_jobs_on_disk(shop, parse, open_embedded, read, monkeypatch):
    monkeypatch.setattr(sources, "TASK_SAMPLE", 10)
    async with open_embedded(workers=4) as (browser, connection):
        await run_all(shop, map(parse.call, "x" * 10 + "x123456789"))
        await move_to_disk(shop, connection)
        assert " 20 10.0 % " in await read(browser, "/tasks")


@pytest.mark.trio
async def test_failure_rate_leaves_out_failures_that_have_outlived_the_successes(
    shop, parse, open_embedded, read
):
    async with open_embedded(workers=2) as (browser, connection):
        await run_all(shop, map(parse.using(retention=0.001).call, "xy"))
        await run_all(shop, map(parse.call, "x123"))

        async def are_old():
            await connection.submit(ExpireRecords())  # The store learns the time from an entry.
            return (await reads.run(connection, reads.task_stats("parse"))).old_failures == 2 or None

        await poll(are_old, "a success of that time would have expired")
        assert " 6 25.0 % " in await read(browser, "/tasks")


@pytest.mark.trio
async def test_overview_has_the_number_of_all_failed_jobs_if_a_search_counts_only_some(
    shop, parse, open_embedded, read, monkeypatch
):
    async with open_embedded(workers=2) as (browser, _):
        await run_all(shop, map(parse.call, "vwxyz"))
        monkeypatch.setattr(search, "EXAMINED_MAX", 2)
        shown = await read(browser, "/")
        assert "At least 2 jobs failed with ValueError" in shown
        assert re.search(r"(?<!least )5 jobs failed in all", shown)


# Batches


async def run_batch(shop, parse, texts):
    async with shop.batch("import") as batch:
        jobs = [await parse.using(batch=batch).aenqueue(text) for text in texts]
    return f"/batches/{batch.id}", [f"/jobs/{job.id}" for job in await finish(jobs)]


def job_links(seen):
    return [link for link in seen.links() if link.startswith("/jobs/")]


@pytest.mark.trio
async def test_batch_draws_and_lists_its_jobs_on_disk(shop, parse, open_embedded, see):
    async with open_embedded(workers=4) as (browser, connection):
        path, jobs = await run_batch(shop, parse, "12345")
        await move_to_disk(shop, connection)
        for query in ("", "?state=all"):
            shown = see((await browser.get(path + query)).text)
            assert job_links(shown) == jobs
            assert "no longer keeps" not in shown.text


@pytest.mark.trio
@pytest.mark.parametrize("seconds", [60, -1])
async def test_all_jobs_of_a_large_batch_can_be_reached(
    shop, parse, open_embedded, see, monkeypatch, seconds
):
    monkeypatch.setattr(batches, "JOBS_SHOWN", 2)
    monkeypatch.setattr(batches, "SEARCH_SECONDS", seconds)
    async with open_embedded(workers=2) as (browser, _):
        path, jobs = await run_batch(shop, parse, "123x56y")
        links = see((await browser.get(path)).text).links()
        for state, expected in {"failed": [jobs[3], jobs[6]], "all": jobs}.items():
            following, found = [f"{path}?state={state}"], []
            assert following[0] in links
            while following:
                shown = see((await browser.get(following[0])).text)
                found += job_links(shown)
                following = [attrs["href"] for _, attrs in shown.tags if attrs.get("rel") == "next"]
            assert found == expected
        assert (await browser.get(f"{path}?state=lost")).status_code == 400


# A job


@pytest.mark.trio
@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ("x12345", None),
        ("xy12345", "1 more job failed with it"),
        ("vwxyz", "At least 2 more jobs failed with it"),
    ],
)
async def test_job_page_counts_the_other_failures_of_a_busy_task_beside_a_history(
    shop, parse, open_embedded, read, monkeypatch, texts, expected
):
    async with open_embedded(workers=4) as (browser, connection):
        await reads.run(connection, changes.set_store_limits("test", {"failed_ttl_ms": 1}))
        await run_all(shop, [shop.tasks["receipt"].call(1)])

        async def has_moved():
            return (await reads.run(connection, history.status())).jobs or None

        await poll(has_moved, "a failed job is on disk")
        await reads.run(connection, changes.set_store_limits("test", {"failed_ttl_ms": 3_600_000}))
        jobs = await run_all(shop, map(parse.call, texts))
        monkeypatch.setattr("quorker_core.history.reads.EXAMINED_MAX", 3)
        shown = await read(browser, f"/jobs/{jobs[0].id}")
        found = re.search(r"(At least |Search for )?\S+ (more )?jobs? (that )?failed with it", shown)
        assert (found and found[0]) == expected


@pytest.mark.trio
async def test_job_page_counts_the_attempts_of_a_requeued_job(shop, open_embedded, read):
    @shop.task(retry=Retry(max=19, delays=[0.001]))
    async def broken() -> None:
        raise ValueError("no")

    async with open_embedded(workers=1) as (browser, _):
        (job,) = await run_all(shop, [broken.call()])
        assert "after 20 attempts" in await read(browser, f"/jobs/{job.id}")
        assert (await browser.post(f"/api/v1/jobs/{job.id}/requeue")).is_success
        await finish([job])
        shown = await read(browser, f"/jobs/{job.id}")
    assert "after 40 attempts" in shown
    assert "Error: ValueError: no" in shown
    oldest = re.findall(r"Attempt (\d+)", shown)[-1]
    assert f"Attempts before number {oldest} are no longer stored." in shown


@pytest.mark.trio
async def test_signal_of_the_wrong_type_is_shown_as_skipped(shop, open_embedded, read):
    @shop.task(durable=True)
    async def pay() -> int:
        return await current_job.areceive("paid", int)

    async with open_embedded(workers=1) as (browser, _):
        job = await pay.aenqueue()
        for value in ("much", 13):
            await job.asignal("paid", value)
        assert await job.aresult(timeout=60) == 13
        shown = await read(browser, f"/jobs/{job.id}")
    assert re.findall("skipped, because its value has the wrong type: (.{6})", shown) == ["'much'"]


# Limits, schedules and queues


@pytest.mark.trio
async def test_panel_of_a_group_does_not_deny_its_jobs(shop, open_embedded, read):
    @shop.task(concurrency=Limit(4, key="{host}"))
    async def crawl(host: str) -> None: ...

    async with open_embedded() as (browser, _):
        await crawl.aenqueue("a.com")
        group = await read(browser, "/limits?name=crawl")
        assert "applies to each key that begins with crawl/" in group
        assert "No job waits" not in group
        assert "crawl('a.com')" in await read(browser, "/limits?name=crawl/a.com")
        assert "No job waits" in await read(browser, "/limits?name=other")


@pytest.mark.trio
async def test_list_of_schedules_has_their_ids_and_zones(shop, open_embedded, read):
    async with open_embedded() as (browser, _):
        await shop.schedules.aset("customer-17", shop.tasks["welcome"].call(1), cron="0 3 * * *", tz="UTC")
        assert "UTCwelcome(1)id customer-17" in await read(browser, "/recurring")


@pytest.mark.trio
async def test_queue_says_that_its_only_worker_is_paused(shop, open_embedded, read):
    async with open_embedded(workers=1) as (browser, _):
        await run_all(shop, [shop.tasks["welcome"].call(1)])
        assert "is paused" not in await read(browser, "/queues")
        (worker,) = await shop.workers.alist()
        await shop.workers.apause(worker.name)
        assert re.search(r"1 \(1 paused\) .*Its worker is paused", await read(browser, "/queues"))


@pytest.mark.trio
async def test_error_of_the_rule_form_names_the_field_by_its_label(open_embedded, see):
    async with open_embedded() as (browser, _):
        answer = await browser.post("/tenants/rule?name=acme", data={"waiting_max": "0"})
        assert '"Jobs that may wait" is 0: must be' in see(answer.text).text


# Members


def reports_of(events):
    return {node: MemberReport(LEADER, events=own) for node, own in events.items()}


def elected(at_wt, term, **about):
    return MemberEvent(at_wt, "leader", node=1, term=term, **about)


def test_outage_ends_the_bar_of_a_leader_even_if_it_is_elected_again():
    events = [
        MemberEvent(0, "role", text="leader", term=9),
        elected(0, 9),
        MemberEvent(20, "role", text="follower", term=9, why="it reached no majority"),
        MemberEvent(25, "role", text="pre-candidate", term=9),
    ]
    during = reports_of({1: events})
    (led,) = leaderships(during)
    assert [bar.width for bar in bars([led], 50, end_of(led, during))] == [40]
    after = leaderships(
        reports_of({1: [*events, elected(70, 10, other=1, lasted_ms=50)], 2: [elected(71, 10)]})
    )
    assert [(bar.led.term, bar.start, bar.width) for bar in bars(after, 100, None)] == [
        (9, 0, 20),
        (10, 70, 30),
    ]
    assert after[1].cause == "Member 1 gave up the lead: it reached no majority"


def test_other_members_know_when_a_killed_leader_was_gone():
    other = [elected(0, 9), MemberEvent(20, "lost", node=1), MemberEvent(30, "role", text="pre-candidate")]
    during = reports_of({2: other})
    assert end_of(leaderships(during)[0], during) == 20
    after = reports_of({1: [elected(70, 10)], 2: [*other, elected(71, 10, other=1, lasted_ms=51)]})
    assert [each.silent_ms for each in leaderships(after)] == [None, 51]


@pytest.mark.parametrize(("lacks", "behind"), [((900, 900), [None, 900]), ((4, 0), [4, 0])])
def test_lag_is_unknown_for_a_lost_member_that_never_answered_this_leader(lacks, behind):
    addresses = ((1, "a:1"), (3, "c:1"))
    status = replace(LEADER, followers=tuple(zip((1, 3), lacks, strict=True)), addresses=addresses)
    assert [row.behind for row in member_rows(status)] == behind


@pytest.mark.slow
@pytest.mark.trio
async def test_id_of_a_removed_member_is_not_suggested(tmp_path):
    async with local_cluster(tmp_path) as cluster:
        leader = await cluster.elect(1)
        async with ClientOptions(address=(leader.address,)).connect(writes=True) as connection:
            await change_member(connection, "test", MemberChange(Action.REMOVE, 3))
            status = await connection.status()
            assert (status.members, await unused_id(connection, status)) == ((1, 2), 4)
        await cluster.wait_failed(3)


# In a browser


def shows(text):
    return f"document.body?.innerText.includes({text!r})"


@pytest.mark.slow
@pytest.mark.trio
async def test_open_pages_follow_an_outage(tmp_path, open_dashboard_of, open_chromium, read):
    async with local_cluster(tmp_path) as cluster:
        leader, followers = await cluster.wait_followers()
        others = [each.node_id for each in followers]
        async with open_dashboard_of(leader.address) as browser, open_chromium() as page:
            await page.visit(f"{browser.base_url}/store")
            await page.run("document.querySelector('.ask input:not([type=hidden])').value = '12h'")
            await cluster.stop(*others)
            await page.wait_for(f"{shows('1 of 3 members up')} && {shows('may be out of date')}")
            assert await page.run("document.querySelector('.ask input:not([type=hidden])').value") == "12h"
            await page.visit(f"{browser.base_url}/cluster")
            await page.wait_for(shows("There has been no leader for"))
            for text in ("Two more", "Add a member", "Remove…", "has not changed"):
                assert not await page.run(shows(text)), text
            assert "until a majority of them is up" in await read(browser, "/cluster/add")
            await cluster.start(others[0])
            await page.wait_for(f"{shows('No leader for')} && {shows('Add a member')}")
            await page.wait_for("document.querySelectorAll('.lanes rect').length > 1")


@pytest.mark.slow
@pytest.mark.trio
async def test_pages_say_that_the_cluster_is_gone_and_recover(open_dashboard, open_chromium, monkeypatch):
    async def refuse(*_):
        raise NotApplied("no member answers: run `quorker status`")

    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await page.visit(f"{browser.base_url}/cluster")
        assert await page.run(shows("1 of 1 members up"))
        with monkeypatch.context() as broken:
            broken.setattr(Sources, "run", refuse)
            await page.wait_for(shows("This page is out of date"))
            assert not await page.run(shows("members up"))
            await page.visit(f"{browser.base_url}/queues")
            assert await page.run(f"{shows('Temporarily unavailable')} && {shows('run quorker status')}")
        await page.wait_for(shows("longest waiting first"))
        await page.visit(f"{browser.base_url}/queues/pause?name=mail")
        assert await page.run(shows("Loaded at"))


@pytest.mark.slow
@pytest.mark.trio
async def test_counts_in_a_browser_lead_to_their_jobs(shop, parse, open_dashboard, open_chromium):
    async with open_dashboard() as browser, open_chromium() as page:
        path, jobs = await run_batch(shop, parse, "1x3")
        await page.visit(f"{browser.base_url}{path}")
        await page.run("document.querySelector('.summary a[href$=failed]').click()")
        await page.wait_for(shows("Failed jobs"))
        assert await page.run("[...document.querySelectorAll('.calls a')].map(a => a.pathname)") == [jobs[1]]
        assert (await browser.delete(f"/api/v1{jobs[1]}")).is_success
        await page.visit(f"{browser.base_url}/")
        assert await page.run(shows("at least 2 succeeded, 0 failed"))
        assert page.errors == []


@pytest.mark.slow
@pytest.mark.trio
async def test_user_who_may_only_read_gets_no_button_in_a_form(open_dashboard, open_chromium, monkeypatch):
    monkeypatch.setattr(rendering, "may_act", lambda _: False)
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await page.visit(f"{browser.base_url}/queues")
        assert not await page.run(shows("Your role"))
        await page.visit(f"{browser.base_url}/queues/pause?name=mail")
        assert await page.run(shows("Your role may not change anything"))
        assert not await page.run("document.querySelector('.ask button').checkVisibility()")
