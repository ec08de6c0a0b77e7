"""The HTTP API: enqueue, wait, search and change."""

from datetime import datetime
from functools import partial

import pytest

from quorker.admin import bulk
from quorker.admin.declared_tasks import publish
from quorker.admin.reads import run
from quorker.dashboard import sources

pytestmark = pytest.mark.slow

API = "/api/v1"


async def enqueued(browser, task="welcome", key=None, **fields):
    """The id of a new job."""
    headers = {} if key is None else {"Idempotency-Key": key}
    answer = await browser.post(f"{API}/jobs", json={"task": task, **fields}, headers=headers)
    assert answer.status_code == 201, answer.text
    return answer.json()["id"]


async def outcome(browser, job_id, wait=30):
    return (await browser.get(f"{API}/jobs/{job_id}/result", params={"wait": wait})).json()


async def refused(browser, method, path, **sent):
    """Status, code and message of an error."""
    answer = await browser.request(method, API + path, **sent)
    assert answer.headers["content-type"] == "application/json"
    return answer.status_code, answer.json()["error"]["code"], answer.json()["error"]["message"]


@pytest.mark.trio
async def test_api_returns_the_result_of_an_enqueued_job(open_dashboard):
    async with open_dashboard() as browser:
        job_id = await enqueued(browser, args=[42], kwargs={"name": "Ada \N{GRINNING FACE}"}, tags=["new"])
        found = await outcome(browser, job_id)
        assert (found["outcome"], found["result"]) == ("succeeded", "Ada \N{GRINNING FACE}")
        job = (await browser.get(f"{API}/jobs/{job_id}")).json()
        assert (job["state"], job["args"], job["tags"]) == ("Succeeded", [42], ["new"])
        failing = await enqueued(browser, "receipt", args=[1, "<b>"], queue="mail", retries=0)
        found = await outcome(browser, failing)
        assert found["outcome"] == "failed"
        assert "no address: <b>" in found["message"]


@pytest.mark.trio
async def test_repeated_idempotency_key_returns_the_first_job_even_if_finished(open_dashboard):
    async with open_dashboard() as browser:
        first = await enqueued(browser, key="order-42", args=[42])
        await outcome(browser, first)
        assert await enqueued(browser, key="order-42", args=[42]) == first
        assert await enqueued(browser, key="order-43", args=[42]) != first
        other = {"json": {"task": "welcome", "args": [43]}, "headers": {"Idempotency-Key": "order-42"}}
        status, code, message = await refused(browser, "POST", "/jobs", **other)
        assert (status, code) == (409, "key_taken")
        assert first in message


@pytest.mark.trio
async def test_unique_key_belongs_to_a_tenant_but_an_idempotency_key_is_global(open_dashboard):
    async with open_dashboard(workers=0) as browser:
        send = partial(enqueued, browser, args=[1], unchecked=True)
        ids = [await send(unique="k:0", tenant=name) for name in ("acme", "bakery", "acme")]
        assert ids[0] == ids[2] != ids[1]
        assert await send(key="order", tenant="acme") == await send(key="order", tenant="bakery")
        jobs = [{"task": "welcome", "args": [number]} for number in range(2)]
        bulk = {"json": {"jobs": jobs, "unchecked": True}, "headers": {"Idempotency-Key": "k"}}
        assert (await refused(browser, "POST", "/jobs/bulk", **bulk))[:2] == (409, "key_taken")


@pytest.mark.trio
async def test_pages_of_a_search_show_each_job_once(open_dashboard):
    async with open_dashboard(workers=0) as browser:
        ids = [await enqueued(browser, args=[number], unchecked=True) for number in range(5)]
        await enqueued(browser, "receipt", unchecked=True)
        found, after = [], ""
        while True:
            query = {"q": "task:welcome", "limit": 2, "after": after}
            page = (await browser.get(f"{API}/jobs", params=query)).json()
            found += [job["id"] for job in page["jobs"]]
            after = page["next"]
            if not after:
                break
        assert found == ids[::-1]


@pytest.mark.trio
async def test_jobs_are_cancelled_requeued_and_deleted(open_dashboard):
    async with open_dashboard(workers=0) as browser:
        job_id = await enqueued(browser)
        assert (await outcome(browser, job_id, 0))["outcome"] == "pending"
        for method, path, changed, after in (
            ("POST", "/cancel", True, "deleted"),
            ("POST", "/requeue", True, "pending"),
            ("POST", "/requeue", False, "pending"),
            ("DELETE", "", True, "deleted"),
            ("DELETE", "", False, "deleted"),
        ):
            answer = await browser.request(method, f"{API}/jobs/{job_id}{path}")
            assert answer.json() == {"id": job_id, "changed": changed}
            assert (await outcome(browser, job_id, 0))["outcome"] == after
        status, code, message = await refused(browser, "POST", f"/jobs/{job_id}/cancel")
        assert (status, code) == (409, "wrong_state")
        assert "it is Deleted" in message


@pytest.mark.trio
async def test_all_matching_jobs_are_changed_unless_there_are_too_many(open_dashboard, monkeypatch):
    monkeypatch.setattr(bulk, "STEP_SECONDS", 0)
    monkeypatch.setattr(bulk, "ROWS_AT_A_TIME", 2)
    async with open_dashboard(workers=0) as browser:
        ids = [await enqueued(browser, args=[number], unchecked=True) for number in range(5)]
        change = {"q": "task:welcome", "at_most": 4}
        found = await refused(browser, "POST", "/jobs/cancel", json=change)
        assert found == (409, "too_many", "5 jobs match, and at_most is 4: nothing was changed")
        change, steps = {"q": "task:welcome", "at_most": 5}, []
        while not steps or steps[-1]["next"]:
            steps.append((await browser.post(f"{API}/jobs/cancel", json=change)).json())
            change["after"] = steps[-1]["next"]
        assert [step["changed"] for step in steps] == [2, 2, 1]
        assert [(await outcome(browser, job_id, 0))["outcome"] for job_id in ids] == ["deleted"] * 5


@pytest.mark.trio
async def test_wrong_requests_are_explained(open_dashboard):
    async with open_dashboard() as browser:
        for body, status, text in (
            (b"{", 400, "not JSON"),
            (b"[]", 400, 'write {"task"'),
            (b"[" * 100_000, 400, "nested too deeply"),
            (b"\xff", 400, "not JSON"),
            (b"{}", 400, "task"),
            (b'{"task": 5}', 400, "task"),
            (b'{"task": "\\ud800"}', 400, "task"),
            (b'{"task": "welcom"}', 400, "Did you mean 'welcome'?"),
            (b'{"task": "welcome", "argz": []}', 400, "Did you mean 'args'?"),
            (b'{"task": "welcome", "args": 5}', 400, "write a list"),
            (b'{"task": "welcome", "args": [NaN]}', 400, "NaN"),
            (b'{"task": "welcome", "args": ["\\ud800"]}', 400, "lone surrogate"),
            (b'{"task": "welcome", "kwargs": []}', 400, "write an object"),
            (b'{"task": "welcome", "queue": {}}', 400, "queue"),
            (b'{"task": "welcome", "priority": "high"}', 400, "priority"),
            (b'{"task": "welcome", "delay": "soon"}', 400, "delay"),
            (b'{"task": "welcome", "retries": -1}', 400, "retries"),
            (b'{"task": "welcome", "after": []}', 400, "after"),
            (b'{"task": "welcome", "tags": "new"}', 400, "tags"),
            (b'{"task": "welcome", "unchecked": "yes"}', 400, "true or false"),
            (b'{"task": "welcome", "at": "2027-01-01"}', 400, "with its zone"),
            (b" " * 300_000, 413, "262144 bytes"),
        ):
            found = await refused(browser, "POST", "/jobs", content=body)
            assert (found[0], text in found[2]) == (status, True), (body[:60], found)
        for body, text in (
            ({"q": "state:failed"}, "at_most is missing"),
            ({"q": "state:failed", "at_most": "5"}, "at_most is '5'"),
            ({"q": "task:welcome", "at_most": 5}, "say in which state"),
            ({"q": "state:failed", "after": "5"}, "no page begins after '5'"),
            ({"search": "state:failed"}, "a change has no field 'search'"),
        ):
            found = await refused(browser, "POST", "/jobs/requeue", json=body)
            assert (found[0], text in found[2]) == (400, True), found
        for method, path, status, code in (
            ("GET", "/jobs/nothing", 404, "not_found"),
            ("GET", "/jobs/nothing/result", 404, "not_found"),
            ("DELETE", "/jobs/nothing", 404, "not_found"),
            ("GET", "/nothing", 404, "not_found"),
            ("PUT", "/jobs", 405, "method_not_allowed"),
            ("GET", "/jobs?q=stat:x", 400, "invalid"),
            ("GET", "/jobs?limit=0", 400, "invalid"),
            ("GET", "/jobs?after=x", 400, "invalid"),
            ("GET", "/jobs/nothing/result?wait=nan", 400, "invalid"),
        ):
            assert (await refused(browser, method, path))[:2] == (status, code), path


@pytest.mark.trio
@pytest.mark.parametrize("count", [1, 200])
async def test_enqueue_asks_only_for_its_task_and_its_keys(shop, open_embedded, monkeypatch, count):
    asked, request = [], sources._DashboardGateway.request

    async def noting(gateway, each):
        asked.append(getattr(each, "name", None))
        return await request(gateway, each)

    async with open_embedded(workers=1) as (browser, _):
        await (await shop.tasks["welcome"].aenqueue(0)).aresult(60)
        monkeypatch.setattr(sources._DashboardGateway, "request", noting)
        jobs = [{"task": "welcome", "args": [number], "delay": "1h"} for number in range(count)]
        sent = await browser.post("/api/v1/jobs/bulk", json={"jobs": jobs}, headers={"Idempotency-Key": "k"})
    assert len(sent.json()["ids"]) == count
    assert [*filter(None, asked)] == ["hash_value", "has_task", *["unique_key_holders"] * (count > 1)]


@pytest.mark.trio
async def test_bulk_enqueue_stores_all_jobs_once_or_stores_none(shop, open_embedded):
    jobs = [{"task": "welcome", "args": [number], "headers": {"tenant": "eu"}} for number in range(3)]
    async with open_embedded() as (browser, _):

        async def send(items):
            return await browser.post(
                "/api/v1/jobs/bulk", json={"jobs": items}, headers={"Idempotency-Key": "import"}
            )

        for wrong, text in (
            ([], "send 1 to 1000"),
            (jobs * 400, "jobs has 1200 items"),
            ([*jobs, 7], "jobs[3]: the item is no JSON object"),
            ([*jobs, {**jobs[0], "priority": 999}], "jobs[3]: priority"),
            ([*jobs, {**jobs[0], "headers": ["a"]}], "jobs[3]: headers"),
            ([{**jobs[0], "queu": "mail"}], "jobs[0]: a job has no field 'queu'"),
        ):
            answer = await send(wrong)
            assert (answer.status_code, text in answer.text) == (400, True), answer.text
        assert not await shop.monitoring.ajobs()
        first = await send(jobs)
        assert (first.status_code, first.json()) == (201, (await send(jobs)).json())
        assert (await send([jobs[2], *jobs])).json()["error"]["code"] == "key_taken"
        assert len(await shop.monitoring.ajobs()) == 3
        last = (await browser.get(f"/api/v1/jobs/{first.json()['ids'][2]}")).json()
        assert (last["args"], last["headers"]["tenant"], last["due_at"]) == ([2], "eu", None)
        assert round(datetime.fromisoformat(last["created_at"]).timestamp() * 1000) == last["created_wt"]


@pytest.mark.trio
async def test_jobs_get_the_options_of_their_task(shop, open_embedded):
    @shop.task(unique=lambda order_id: f"order-{order_id}", tenant="{order_id}")
    async def charge(order_id: int) -> None: ...

    async with open_embedded() as (browser, connection):
        await run(connection, publish(shop.tasks))
        for given, queue in (({}, "mail"), ({"queue": "urgent"}, "urgent")):
            created = await browser.post("/api/v1/jobs", json={"task": "receipt", "args": [1], **given})
            job = (await browser.get(created.headers["location"])).json()
            assert (job["queue"], job["retry"]["attempts"], list(created.json())) == (queue, 0, ["id"])
        created = await browser.post("/api/v1/jobs", json={"task": "charge", "args": [1]})
        assert created.status_code == 400
        assert "would lack the option unique of charge" in created.text
        created = await browser.post("/api/v1/jobs", json={"task": "charge", "args": [1], "unique": None})
        assert list(created.json()) == ["id"]
        created = await browser.post(
            "/api/v1/jobs", json={"task": "charge", "args": [1]}, headers={"Idempotency-Key": "once"}
        )
        assert list(created.json()) == ["id"]
        created = await browser.post("/api/v1/jobs", json={"task": "charge", "args": [1], "unique": "own"})
        assert "warnings" not in created.json()
        created = await browser.post("/api/v1/jobs", json={"task": "charge", "args": [1, 2], "unique": "a"})
        assert "option tenant of charge, whose key is unknown here, because charge(order_id)" in created.text


@pytest.mark.trio
async def test_longest_idempotency_key_enqueues_a_list_once_with_one_audit_entry(open_embedded):
    async def send(key):
        jobs = [{"task": "welcome", "args": [number]} for number in range(2)]
        return (
            await browser.post("/api/v1/jobs/bulk", json={"jobs": jobs}, headers={"Idempotency-Key": key})
        ).json()

    async with open_embedded() as (browser, _):
        first = await send("k" * 512)
        assert await send("k" * 512) == first
        (entry,) = (await browser.get("/api/v1/audit")).json()["entries"]
        assert entry["what"] == f"Enqueue: job {first['ids'][0]} and 1 more of welcome"
        for path in ("/audit", "/api/v1/audit"):
            assert entry["what"] in (await browser.get(path)).text
            assert (
                entry["what"]
                not in (await browser.get(f"{path}?operators_only=true")).raise_for_status().text
            )
            assert (await browser.get(f"{path}?operators_only=yes")).status_code == 400
        assert len({*first["ids"], *(await send("k" * 511 + "x"))["ids"]}) == 4
        assert "512" in (await send("k" * 513))["error"]["message"]
