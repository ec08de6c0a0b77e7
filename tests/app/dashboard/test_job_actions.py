"""A bulk action changes only jobs that the same search lists."""

import io
import random
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import httpx2
import pytest
import trio

from quorker.admin import search_language
from quorker.cli import main
from quorker.dashboard import asgi
from quorker.dashboard.job_actions import ACTIONS
from quorker_core.jobs.commands.catalogue import CompleteJob, FailJob, FetchJobs
from quorker_transport.clock import wall_ms

pytestmark = [pytest.mark.slow, pytest.mark.trio]
OWN = {"Sec-Fetch-Site": "same-origin"}
HUGE = "9" * 400
TERMS = [
    *("state:enqueued", "state:scheduled", "state:deleted", "state:enqueued,deleted", 'state:""', "state:"),
    *("task:welcome", "task:*", "task:rec*", 'task:""', "welcome", "-welcome", "not", "or", '""'),
    *("queue:mail", "queue:default", "queue:", "-queue:mail", "queue:!mail", "qeue:mail"),
    *("tag:eu", "tag:none", 'tag:""', "error:x", 'error:""', "args[0]:1", "args[0]:1.0", "args.to:null"),
    *("longer:0", "longer:1h", "longer:2592000000", f"longer:{HUGE}", "longer:-1"),
    *("before:0", "before:1h", "before:99999d", "before:1969-01-01", "before:9999-01-01"),
    *("after:1h", "after:9999-01-01", f"after:{HUGE}", "changed:1h", "changed:9999-01-01"),
]
OPTIONS = [
    *("--task=welcome", "--task=", "--task=*", "--queue=mail", "--queue=", "--tag=eu", "--tag=", "--error="),
    *("--where=args[0]=1", "--where=", "--since=1h", "--changed-since=99999d", f"--since={HUGE}"),
    *("--longer=1h", "--longer=2592000000", f"--longer={HUGE}", "--longer=", "--state=scheduled"),
]


async def fill(shop):
    """Enqueue jobs of each kind that the searches tell apart."""
    for name in ("welcome", "receipt"):
        task = shop.tasks[name]
        await task.using(tags=["eu"]).aenqueue(1)
        await task.using(delay=3600).aenqueue(2)
        await (await task.aenqueue(1)).acancel()


async def states(shop):
    return {job.id: job.state for job in await shop.monitoring.ajobs(limit=10_000)}


async def changed_since(shop, before):
    return {job_id for job_id, state in (await states(shop)).items() if state != before[job_id]}


async def confirmation(browser, see, action, **query):
    """Return the fields of the form that asks before a bulk action."""
    page = see((await browser.get(f"/jobs/*/{action}", params=query)).text)
    return {attrs["name"]: attrs["value"] for _, attrs in page.tags if attrs.get("type") == "hidden"}


async def test_bulk_actions_of_pages_and_api_change_only_jobs_that_the_same_search_lists(
    shop, open_dashboard, see
):
    chance, changes = random.Random(35), 0
    searches = [("cancel", [term]) for term in TERMS]
    searches += [
        (name, [f"state:{chance.choice(['enqueued', 'scheduled', 'deleted'])}", *chance.sample(TERMS, 2)])
        for name in chance.choices(list(ACTIONS), k=40)
    ]
    async with open_dashboard(workers=0) as browser:
        await fill(shop)
        for action, terms in searches:
            q, before = " ".join(terms), await states(shop)
            if chance.random() < 0.5:
                form = await confirmation(browser, see, action, q=q, all="on")
                change = partial(browser.post, f"/jobs/*/{action}", data=form, headers=OWN)
            else:
                change = partial(browser.post, f"/api/v1/jobs/{action}", json={"q": q, "at_most": 1000})
            listed = await browser.get("/api/v1/jobs", params={"q": q, "limit": 500})
            assert {listed.status_code, (await change()).status_code} <= {200, 400}, q
            changed = await changed_since(shop, before)
            assert changed <= {job["id"] for job in listed.json().get("jobs", [])}, (action, q)
            if changed:
                changes += 1
                await fill(shop)
    assert changes >= 10


async def test_bulk_commands_change_only_jobs_that_job_ls_lists_with_the_same_filters(shop, tmp_path, capsys):
    chance, changes = random.Random(35), 0
    async with shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0) as node:

        async def run(*words):
            await trio.to_thread.run_sync(main, [*words, "--address", node.address])
            return capsys.readouterr().out

        cases = [(["job", "cancel", each], [each]) for each in OPTIONS]
        for _ in range(8):
            filters = ["--state=deleted", chance.choice(OPTIONS)]
            cases.append((["job", chance.choice(["requeue", "delete"]), *filters], filters))
        cases += [(["queue", "purge", "mail", each], ["--queue=mail", each]) for each in OPTIONS[:3]]
        await fill(shop)
        for command, filters in cases:
            before = await states(shop)
            listed = await run("job", "ls", "--limit=1000", *filters)
            await run(*command, "--yes")
            changed = await changed_since(shop, before)
            assert [job_id for job_id in changed if job_id not in listed] == [], command
            if changed:
                changes += 1
                await fill(shop)
    assert changes >= 5


async def test_purge_in_python_changes_only_jobs_that_monitoring_lists(shop, tmp_path):
    async with shop.node(tmp_path, profile="fast", workers=0):
        for search, count in (
            ({"task": "welcome"}, 0),
            ({"task": "rec?ipt", "state": "Scheduled"}, 2),
            ({"task": "", "state": []}, 3),
        ):
            await fill(shop)
            before, listed = await states(shop), await shop.monitoring.ajobs(queue="mail", **search)
            assert await shop.queues.apurge("mail", **search) == count
            assert await changed_since(shop, before) <= {job.id for job in listed}


async def test_purge_keeps_jobs_that_arrive_during_the_confirmation_prompt(shop, tmp_path, monkeypatch):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

        def readline(self):
            with ThreadPoolExecutor(1) as other_thread:  # this thread runs the loop of the command
                late.append(other_thread.submit(shop.tasks["receipt"].enqueue, 2).result())
            return "y\n"

    late = []
    monkeypatch.setattr("sys.stdin", Terminal())
    async with shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0) as node:
        counted = await shop.tasks["receipt"].aenqueue(1)
        await trio.to_thread.run_sync(main, ["queue", "purge", "mail", "--address", node.address])
        assert await states(shop) == {counted.id: "Deleted", late[0].id: "Enqueued"}


async def test_bulk_request_with_a_missing_or_invalid_search_changes_nothing(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        await fill(shop)
        before = await states(shop)
        for query, body, text in (
            ("", '{"at_most": 100}', "q is missing"),
            ("", '{"q": null, "at_most": 100}', "q is missing"),
            ("", f'{{"after": "{wall_ms()}:"}}', "q is missing"),
            ("", '{"q": "queue:mail", "q": "", "at_most": 100}', "twice"),
            ("", '{"q": "", "at_most": true}', "at_most is True"),
            ("?queue=mail", '{"q": "", "at_most": 100}', "no parameter 'queue'"),
        ):
            answer = await browser.post(f"/api/v1/jobs/cancel{query}", content=body)
            assert (answer.status_code, text in answer.json()["error"]["message"]) == (400, True), body
        form = await confirmation(browser, see, "cancel", q="queue:mail", id=next(iter(before)))
        for missing in ("q", "ids", "at"):
            rest = {name: value for name, value in form.items() if name != missing}
            assert (await browser.post("/jobs/*/cancel", data=rest, headers=OWN)).status_code == 400
        assert await states(shop) == before


async def test_searches_refuse_parameters_that_they_would_ignore(open_dashboard):
    async with open_dashboard(workers=0) as browser:
        for path in ("jobs?", "jobs.csv?", "jobs.jsonl?", "counts?by=task&"):
            for query, status in (("state=failed", 400), ("q=a&q=b", 400), ("q=a&_=123", 200)):
                assert (await browser.get(f"/api/v1/{path}{query}")).status_code == status, (path, query)


async def test_api_accepts_query_parameters_that_are_meant_for_the_allow_function(shop, tmp_path):
    site = asgi(shop, allow=lambda request: "read" if request.query_params.get("key") == "k" else None)
    browser = httpx2.AsyncClient(transport=httpx2.ASGITransport(site), base_url="http://shop.example")
    async with shop.node(tmp_path, profile="fast", workers=0), browser:
        assert (await browser.get("/api/v1/jobs?key=k")).status_code == 200
        assert (await browser.get("/api/v1/jobs?key=k&state=failed")).status_code == 400


@pytest.mark.parametrize("error_ms", [-3_600_000, 3_600_000])
async def test_bulk_cancel_spares_later_jobs_even_if_the_dashboards_clock_is_wrong(
    shop, open_dashboard, see, monkeypatch, error_ms
):
    monkeypatch.setattr(search_language, "wall_ms", lambda: wall_ms() + error_ms)
    async with open_dashboard(workers=0) as browser:
        counted = await shop.tasks["welcome"].aenqueue(1)
        listed = await browser.get("/api/v1/jobs", params={"q": "longer:0"})
        assert [job["id"] for job in listed.json()["jobs"]] == [counted.id]
        form = await confirmation(browser, see, "cancel", q="longer:0", all="on")
        late = await shop.tasks["welcome"].aenqueue(2)
        await browser.post("/jobs/*/cancel", data=form, headers=OWN)
        assert await states(shop) == {counted.id: "Deleted", late.id: "Enqueued"}


async def test_search_with_invisible_characters_survives_the_form(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        meant = await shop.tasks["welcome"].aenqueue(1, name="a\u200b")
        other = await shop.tasks["welcome"].aenqueue(1, name="a\\u200b")
        form = await confirmation(browser, see, "cancel", q="args.name:a\u200b", all="on")
        await browser.post("/jobs/*/cancel", data=form, headers=OWN)
        assert await states(shop) == {meant.id: "Deleted", other.id: "Enqueued"}


async def test_selected_job_that_left_the_listed_state_is_not_run_again(
    shop, open_dashboard_of, see, tmp_path
):
    node = shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0)
    async with node as opened, open_dashboard_of(opened.address) as browser:
        job, submit = await shop.tasks["receipt"].aenqueue(1), opened.connection.submit
        ((_, token, *_),) = await submit(FetchJobs(("mail",), 1))
        await submit(FailJob(job.id, token, "KeyError", "no address", "", final=True))
        form = await confirmation(browser, see, "requeue", q="state:failed", id=job.id)
        await job.arequeue()
        ((_, token, *_),) = await submit(FetchJobs(("mail",), 1))
        await submit(CompleteJob(job.id, token))
        answer = await browser.post("/jobs/*/requeue", data=form, headers=OWN)
        assert "left alone" in see(answer.text).text
        assert await job.astate() == "Succeeded"
