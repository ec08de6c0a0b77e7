"""The stream of changes of jobs."""

import json
import re
from contextlib import aclosing

import h11
import pytest
import trio

from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

EVENTS = "/api/v1/events"
TYPE = b"text/event-stream; charset=utf-8"


async def body(program, last_id, query):
    """The chunks of the stream, until the caller closes it."""
    address = program.base_url
    connection = h11.Connection(h11.CLIENT)
    headers = {"Host": address.netloc, "Cookie": program.headers["Cookie"]}
    headers |= {"Last-Event-ID": last_id} if last_id else {}
    asked = h11.Request(method="GET", target=f"{EVENTS}?{query}", headers=list(headers.items()))
    async with await trio.open_tcp_stream(address.host, address.port) as stream:
        await stream.send_all(connection.send(asked) + connection.send(h11.EndOfMessage()))
        while True:
            event = connection.next_event()
            if event is h11.NEED_DATA:
                connection.receive_data(await stream.receive_some())
            elif isinstance(event, h11.Response):
                assert (event.status_code, dict(event.headers)[b"content-type"]) == (200, TYPE)
            else:
                yield event.data.decode()


async def nothing(): ...


async def read(program, count, last_id="", on_start=nothing, query=""):
    """Return the id of the last event, and `count` jobs with their states."""
    text = ""
    async with aclosing(body(program, last_id, query)) as chunks:
        async for chunk in chunks:
            if not text:
                await on_start()
            text += chunk
            jobs = [json.loads(data) for data in re.findall(r"^data: (.*)$", text, re.MULTILINE)]
            if len(jobs) >= count and text.endswith("\n\n"):
                return re.findall(r"^id: (.*)$", text, re.MULTILINE)[-1], [
                    (j["id"], j["state"]) for j in jobs
                ]
    raise AssertionError("the stream ended")


@pytest.mark.slow
@pytest.mark.trio
async def test_event_stream_resumes_at_another_member_without_missing_events(tmp_path, open_dashboard_of):
    async with local_cluster(tmp_path) as cluster:
        leader, (asked, other) = await cluster.wait_followers()
        ids = []

        async def add():
            ids.extend(await enqueue(leader, 1))

        async with open_dashboard_of(asked.address) as program:
            last_id, jobs = await read(program, 1, on_start=add)
            assert jobs == [(ids[0], "Enqueued")]
        await cluster.stop(asked.node_id)
        ids += await enqueue(leader, 2)
        async with open_dashboard_of(other.address) as program:
            last_id, jobs = await read(program, 2, last_id)
            assert jobs == [(job_id, "Enqueued") for job_id in ids[1:]]


@pytest.mark.trio
async def test_stream_has_only_jobs_that_match_its_filters(shop, open_dashboard):
    async with open_dashboard(workers=0) as program:
        jobs = []

        async def add():
            await shop.tasks["welcome"].aenqueue(1)
            jobs.append(await shop.tasks["receipt"].aenqueue(2))

        _, seen = await read(program, 1, on_start=add, query="queue=mail")
        assert seen == [(jobs[0].id, "Enqueued")]
        for wrong, headers in (("queue=two%20words", {}), ("", {"Last-Event-ID": "7"}), ("after=x", {})):
            answer = await program.get(f"{EVENTS}?{wrong}", headers=headers)
            assert (answer.status_code, answer.json()["error"]["code"]) == (400, "invalid")
