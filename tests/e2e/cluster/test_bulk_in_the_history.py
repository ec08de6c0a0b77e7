"""Bulk commands read and recall the jobs of the history by pages, and not one by one."""

import json
from contextlib import asynccontextmanager
from unittest.mock import Mock

import httpx2
import pytest
import trio

from quorker import App
from quorker.cli import main
from quorker.dashboard import asgi
from quorker.values.payload import encode_call
from quorker_core.jobs.commands import catalogue as c

pytestmark = [pytest.mark.trio, pytest.mark.slow]

JOBS = 256  # This many deletes make the store move its jobs.
LOOKUPS_MAX = 10
ARGS = encode_call(("x" * 1100,), {}, bytes_max=2000)  # Lists have only the start of it.


@asynccontextmanager
async def with_deleted_jobs(tmp_path):
    """Provide an app, its member, and the ids of deleted jobs that are all in the history."""
    app = App("shop")
    async with app.node(tmp_path, profile="fast", workers=0) as running:
        node = running.connection
        await node.submit(c.ConfigureHistory(memory_jobs=0))
        ids = await node.submit(c.EnqueueJobs((c.NewJob("send", ARGS),) * JOBS))
        await node.submit(c.DeleteJobs(ids))
        assert not node.replica.store.jobs
        archive = node.job_history.archive
        archive.database.read = Mock(wraps=archive.database.read)
        recalls = node.recalls.add = Mock(wraps=node.recalls.add)
        yield app, node, list(ids)
        assert archive.database.read.call_count <= LOOKUPS_MAX
        assert recalls.call_count <= 2


@pytest.mark.parametrize(
    ("line", "state"),
    [
        ("job requeue --state deleted --yes", "Enqueued"),
        ("job restore --queue default --yes", "Enqueued"),
        ("job restore IDS", "Enqueued"),
        ("job restore IDS --dry-run", "Deleted"),
        (f"job restore --where args[0]={'x' * 1100} --dry-run", "Deleted"),
    ],
    ids=lambda each: each[:36],
)
async def test_command_line_changes_jobs_of_the_history_by_pages(tmp_path, capsys, line, state):
    async with with_deleted_jobs(tmp_path) as (_, node, ids):
        words = [*line.replace("IDS", " ".join(ids)).split(), "-o", "json", "--address", f"unix:{tmp_path}"]
        assert await trio.to_thread.run_sync(main, words) == 0
        assert sorted(each["id"] for each in json.loads(capsys.readouterr().out)) == ids
        assert (await node.query("state_count", {"state": state})).value == JOBS


async def test_app_restores_jobs_of_the_history_by_pages(tmp_path):
    async with with_deleted_jobs(tmp_path) as (app, _, _):
        assert await app.queues.arestore("default", within="1h") == JOBS


async def test_export_reads_jobs_of_the_history_by_pages(tmp_path):
    async with with_deleted_jobs(tmp_path) as (app, _, _):
        transport = httpx2.ASGITransport(asgi(app, allow=lambda _: "administer"))
        async with httpx2.AsyncClient(transport=transport, base_url="http://127.0.0.1") as browser:
            answer = await browser.get("/api/v1/jobs.csv?q=state:deleted")
        assert answer.text.count("x" * 1100) == JOBS
