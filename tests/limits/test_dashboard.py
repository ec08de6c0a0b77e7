"""The limits of the HTTP API. The dashboard is a client of a real member, so that its concurrent
requests share one connection."""

import json
from contextlib import asynccontextmanager

import httpx2
import pytest
import trio

from quorker import App
from quorker.admin.search_language import SEARCH_CHARS_MAX
from quorker.dashboard import asgi
from quorker.dashboard.api.jobs import BULK_BYTES_MAX, WAITING_CALLERS
from quorker.dashboard.api.parsing import BODY_BYTES_MAX
from quorker.dashboard.api.schemas import LIMIT_MAX
from quorker.dashboard.api.streams import EVENT_STREAMS, EXPORTS
from quorker.dashboard.pages.backups import BACKUPS
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_jepsen_like.waiting import wait_until
from quorker_sim.stories.diagram import page_of
from quorker_sim.timeline import recordings
from quorker_sim.timeline.page import UPLOADS
from tests.app.dashboard.pages.test_timeline import small_story
from tests.support.calls import enqueue
from tests.support.documented_limits import reaches
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]

API = "/api/v1"


class SlowNetwork:
    """Passes requests to an ASGI app. While `is_open` is not set, the responses stall after their
    first message, as if their callers read slowly. `statuses` has the status of each response."""

    def __init__(self, site):
        self.site, self.statuses, self.is_open = site, [], trio.Event()
        self.is_open.set()

    async def __call__(self, scope, receive, send):
        async def send_slowly(message):
            await send(message)
            if message["type"] == "http.response.start":
                self.statuses.append(message["status"])
                await self.is_open.wait()

        received = [await receive()]  # httpx does not close a body that was read only in part.
        while received[-1]["more_body"]:
            received.append(await receive())

        async def receive_again():
            return received.pop(0) if received else await receive()

        await self.site(scope, receive_again, send_slowly)


@asynccontextmanager
async def dashboard(directory):
    async with local_cluster(directory, 1) as cluster:
        app, member = App(cluster[1].cluster_id), await cluster.wait_leader()
        network = SlowNetwork(asgi(app, allow=lambda _: "administer"))
        options = {"base_url": "http://127.0.0.1", "headers": {"Sec-Fetch-Site": "same-origin"}}
        async with (
            app.connect(member.address),
            httpx2.AsyncClient(transport=httpx2.ASGITransport(network), **options) as browser,
        ):
            yield browser, member, network


def padded(document, size):
    return json.dumps(document).encode().ljust(size)


@reaches("Body of an API request", BODY_BYTES_MAX, BULK_BYTES_MAX)
@reaches("Jobs in a bulk request", JOBS_PER_COMMAND_MAX)
@reaches("Rows in a page", LIMIT_MAX)
@reaches("Search text", SEARCH_CHARS_MAX)
async def test_sizes_of_requests(tmp_path):
    def bulk(count):
        return {"jobs": [{"task": "t"}] * count, "unchecked": True}

    async def post(path, document, size=0):
        return await browser.post(
            API + path, content=padded(document, size), headers={"Content-Type": "application/json"}
        )

    one = {"task": "t", "unchecked": True}
    async with dashboard(tmp_path) as (browser, member, _):
        for limit, status, send in (
            (BODY_BYTES_MAX, 413, lambda n: post("/jobs", one, n)),
            (BULK_BYTES_MAX, 413, lambda n: post("/jobs/bulk", bulk(1), n)),
            (JOBS_PER_COMMAND_MAX, 400, lambda n: post("/jobs/bulk", bulk(n))),
            (SEARCH_CHARS_MAX, 400, lambda n: browser.get(f"{API}/jobs", params={"q": "task:t".rjust(n)})),
            (LIMIT_MAX, 400, lambda n: browser.get(f"{API}/jobs?limit={n}")),
        ):
            accepted, refused = await send(limit), await send(limit + 1)
            assert accepted.is_success, accepted.text
            assert (refused.status_code, str(limit) in refused.text) == (status, True), refused.text
        assert len(accepted.json()["jobs"]) == LIMIT_MAX
        assert len(member.replica.store.jobs) == 2 + JOBS_PER_COMMAND_MAX


def upload_of(size=0):
    """Return the options of a request that uploads a simulated run in a form of `size` bytes."""
    head, end = b'--B\r\nContent-Disposition: form-data; name="f"; filename="run"\r\n\r\n', b"\r\n--B--\r\n"
    content = (head + page_of(small_story(), "a run").encode()).ljust(size - len(end)) + end
    return {"content": content, "headers": {"Content-Type": "multipart/form-data; boundary=B"}}


@reaches("Uploaded recording", recordings.BYTES_MAX)
@reaches("Concurrent uploads", UPLOADS.at_most)
async def test_uploads(tmp_path):
    async def upload(size):
        statuses.append((await browser.post("/timeline", **upload_of(size))).status_code)

    statuses = []
    async with dashboard(tmp_path) as (browser, _, _):
        await upload(recordings.BYTES_MAX + 1)
        await upload(recordings.BYTES_MAX)
        async with trio.open_nursery() as nursery:
            for _ in range(UPLOADS.at_most + 1):
                nursery.start_soon(upload, 0)
    assert statuses == [413, 200, 503, *[200] * UPLOADS.at_most]


@pytest.mark.parametrize(
    ("content_type", "content", "cause"),
    [
        ("multipart/form-data", b"", "boundary"),
        ("multipart/form-data; boundary=B", b"no parts", "cannot be read"),
        ("multipart/form-data; boundary=B", upload_of()["content"][:-7] * 21 + b"--B--", "Too many files"),
    ],
    ids=["no boundary", "no parts", "too many files"],
)
async def test_malformed_upload_is_refused(tmp_path, content_type, content, cause):
    async with dashboard(tmp_path) as (browser, _, _):
        answer = await browser.post("/timeline", content=content, headers={"Content-Type": content_type})
    assert (answer.status_code, cause in answer.text) == (400, True)


@reaches("Concurrent callers that wait for a result", WAITING_CALLERS.at_most)
async def test_callers_that_wait_for_a_result(tmp_path):
    limit = WAITING_CALLERS.at_most
    async with dashboard(tmp_path) as (browser, member, network):
        ids = await enqueue(member, limit + 1)
        async with trio.open_nursery() as nursery:
            for job_id in ids:
                nursery.start_soon(browser.get, f"{API}/jobs/{job_id}/result?wait=30")
            await wait_until(lambda: network.statuses, "one caller is refused")
            assert (await browser.get(f"{API}/jobs/{ids[0]}")).is_success
            await member.submit(c.DeleteJobs(tuple(ids)))
        assert network.statuses == [503, *[200] * (limit + 1)]


@reaches("Concurrent event streams", EVENT_STREAMS.at_most)
@reaches("Concurrent exports", EXPORTS.at_most)
@reaches("Concurrent downloads of backups", BACKUPS.at_most)
@pytest.mark.parametrize(
    ("quota", "method", "path"),
    [(EVENT_STREAMS, "GET", "/events"), (EXPORTS, "GET", "/jobs.csv"), (BACKUPS, "POST", "/cluster/backup")],
    ids=lambda each: getattr(each, "what", ""),
)
async def test_long_responses(tmp_path, quota, method, path):
    async with dashboard(tmp_path) as (browser, member, network), trio.open_nursery() as nursery:
        await enqueue(member, 3)
        network.is_open = trio.Event()
        for count in (quota.at_most, 1):
            expected = len(network.statuses) + count
            for _ in range(count):
                nursery.start_soon(browser.request, method, API + path)
            await wait_until(lambda: len(network.statuses) == expected, "the responses begin")  # noqa: B023
        assert network.statuses == [*[200] * quota.at_most, 503]
        network.is_open.set()
        if quota is EVENT_STREAMS:  # These never end.
            nursery.cancel_scope.cancel()
