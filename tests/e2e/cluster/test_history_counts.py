"""There is one count of failed jobs, wherever they are, and it says when it is not exact."""

import json
import re
import threading
from contextlib import asynccontextmanager

import httpx2
import pytest
import trio

from quorker import NO_RETRY, App
from quorker.admin import changes, reads
from quorker.cli import main
from quorker.dashboard import asgi
from quorker.members.loopback_addresses import free_addresses
from quorker_core.history.database import HistoryUnavailable
from quorker_core.jobs.commands import catalogue as c
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member import job_history

pytestmark = [pytest.mark.trio, pytest.mark.slow]


class Views:
    """Reads the number of failed jobs of one member in every way that users can."""

    def __init__(self, app, node, http, capsys):
        self.app = app
        self.node = node
        self._http = http
        self._capsys = capsys

    async def command(self, line):
        address = f"unix:{self.node.config.data_dir}"
        await trio.to_thread.run_sync(main, [*line.split(), "--address", address, "--timeout", "60"])
        return self._capsys.readouterr().out

    async def page(self, path):
        transport = httpx2.ASGITransport(asgi(self.app, allow=lambda _: "administer"))
        async with httpx2.AsyncClient(transport=transport, base_url="http://127.0.0.1") as browser:
            answer = await browser.get(path)
        assert answer.status_code == 200, answer.text
        return " ".join(re.sub(r"<[^>]*>", " ", answer.text).split())

    async def metric(self):
        async with httpx2.AsyncClient(trust_env=False, timeout=60) as scraper:
            text = (await scraper.get(f"http://{self._http}/metrics")).text
        return float(re.search(r'quorker_jobs{state="Failed"} (\S+)', text)[1])

    async def counts(self):
        overview = await self.page("/")
        status = json.loads(await self.command("status --output json"))
        return {
            "statistics": (await self.app.monitoring.astatistics())["failed"],
            "status": status["jobs"]["failed"],
            "stored": status["stored_jobs"]["failed"],
            "doctor": int(re.search(r"(\d+) failed", await self.command("doctor"))[1]),
            "metric": await self.metric(),
            "menu": int(re.search(r"Jobs (?:about )?(\d+) failed", overview)[1]),
            "overview": int(re.search(r"Failed (\d+)", overview)[1]),
            "jobs page": int(re.search(r"Failed (\d+)", await self.page("/jobs"))[1]),
            "API": json.loads(await self.page("/api/v1/cluster"))["jobs"]["failed"],
        }


@pytest.fixture
def with_failed_jobs(tmp_path, capsys):
    """Yield the views of a member that has 20 failed jobs, all in its history, and their ids."""
    app = App("shop")

    @app.task(name="charge", retry=NO_RETRY)
    async def charge() -> None:
        raise ValueError("no money")

    @asynccontextmanager
    async def opening():
        (http,) = free_addresses(1)
        async with app.node(tmp_path, profile="fast", workers=4, http=http) as running:
            node = running.connection
            await reads.run(node, changes.set_store_limits("test", {"failed_ttl_ms": 1}))
            jobs = await app.aenqueue_many(charge.call() for _ in range(20))
            await wait_until(lambda: node.job_history.archive.covered == ((1, 21),), "the jobs are on disk")
            yield Views(app, node, http, capsys), [job.id for job in jobs]

    return opening


async def test_failed_jobs_in_the_history_count_everywhere_until_they_are_deleted(with_failed_jobs):
    async with with_failed_jobs() as (views, ids):
        assert {*(counts := await views.counts()).values()} == {20}, counts
        overview = await views.page("/")
        assert "Nothing needs attention" not in overview
        assert "not exact" not in overview
        assert (await views.app.monitoring.astatistics())["uncertain"] == 0
        await views.node.submit(c.DeleteJobs(tuple(ids[:5])))
        await wait_until(lambda: views.node.job_history.counts_now().states["Failed"] == 15, "a recount")
        assert {*(counts := await views.counts()).values()} == {15}, counts


async def test_counts_say_that_the_history_has_a_gap(with_failed_jobs):
    async with with_failed_jobs() as (views, _):
        await views.node.job_history._perform(lambda archive: archive.uncover([1, 2, 3]))
        counts = await views.app.monitoring.astatistics()
        assert (counts["failed"], counts["uncertain"]) == (17, 3)
        for line in ("status", "doctor"):
            assert "17 failed (not exact: the member could not count up to 3 " in await views.command(line)
        for path in ("/", "/jobs", "/tasks", "/tasks?name=charge"):
            text = await views.page(path)
            assert "about 17 failed" in text
            assert "not exact: the member could not count up to 3 finished jobs" in text


@pytest.mark.parametrize("fault", ["fails", "stalls"])
async def test_latest_count_stands_in_for_a_history_that_cannot_be_read(with_failed_jobs, monkeypatch, fault):
    is_mended = threading.Event()

    def broken():
        if fault == "stalls":
            is_mended.wait(60)
        raise HistoryUnavailable("the disk is broken")

    async with with_failed_jobs() as (views, _):
        assert (await views.app.monitoring.astatistics())["failed"] == 20
        with monkeypatch.context() as patch:
            patch.setattr(job_history, "COUNT_SECONDS", 0.01)
            patch.setattr(views.node.job_history.archive.database, "_connected", broken)
            try:
                await views.app.tasks["charge"].aenqueue()
                await wait_until(lambda: views.node.replica.store.history.last == 21, "another job has moved")
                counts = await views.app.monitoring.astatistics()
                assert (counts["failed"], counts["uncertain"], await views.metric()) == (21, 1, 21)
            finally:
                is_mended.set()
