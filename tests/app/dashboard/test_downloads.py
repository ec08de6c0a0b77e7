"""A slow reader gets its whole export. A download that is cut off is logged, and its reader gets an
error. The reader is `urllib`, whose loop over lines overlooks a missing last chunk."""

import math
import random
from urllib.request import ProxyHandler, Request, build_opener

import pytest
from trio.to_thread import run_sync

from quorker.dashboard import web_server
from quorker.dashboard.api import streams
from quorker.dashboard.pages import backups
from quorker.dashboard.routing import Quota
from quorker_core.errors import NotApplied
from quorker_jepsen_like.waiting import poll, wait_until

pytestmark = [pytest.mark.trio, pytest.mark.slow]

JOBS = 300  # They fill more than one page, and more than the buffers of the sockets.


async def begin(shop, browser, path, data=None):
    names = [random.Random(number).randbytes(3000).hex() for number in range(JOBS)]
    await shop.aenqueue_many([shop.tasks["welcome"].call(1, name) for name in names])
    url = Request(str(browser.base_url.join(f"/api/v1{path}")), headers={"Cookie": browser.headers["Cookie"]})
    return await run_sync(build_opener(ProxyHandler({})).open, url, data, 60)


async def assert_is_cut(response, caplog, why):
    await wait_until(lambda: "was cut off" in caplog.text, "the warning")
    with response, pytest.raises(ConnectionResetError):
        await run_sync(list, response)
    (warning,) = [each for each in caplog.messages if "was cut off" in each]
    assert why in warning


@pytest.mark.parametrize(("path", "lines"), [("/jobs.jsonl", JOBS), ("/jobs.csv", JOBS + 1)])
async def test_export_outlasts_the_bound_of_other_responses(
    shop, open_dashboard, monkeypatch, caplog, path, lines
):
    async with open_dashboard(workers=0) as browser:
        with await begin(shop, browser, path) as response:
            monkeypatch.setattr(web_server, "STALL_SECONDS", 0)
            assert len(await run_sync(list, response)) == lines
    assert "was cut off" not in caplog.text


@pytest.mark.parametrize(
    ("module", "path", "data"), [(streams, "/jobs.jsonl", None), (backups, "/cluster/backup", b"")]
)
async def test_download_that_nobody_reads_is_cut(
    shop, open_dashboard, monkeypatch, caplog, module, path, data
):
    monkeypatch.setattr(module, "STALLED_SECONDS", 1)
    async with open_dashboard(workers=0) as browser:
        await assert_is_cut(await begin(shop, browser, path, data), caplog, "stalled for 1 s")
    assert f"/api/v1{path}" in caplog.text


@pytest.mark.parametrize(
    ("path", "data"), [("/jobs.jsonl", None), ("/cluster/backup", b""), ("/events", None)]
)
async def test_reader_that_leaves_frees_its_place_and_is_not_logged(
    shop, open_dashboard, monkeypatch, caplog, path, data
):
    for module, name in ((streams, "EXPORTS"), (streams, "EVENT_STREAMS"), (backups, "BACKUPS")):
        monkeypatch.setattr(module, name, Quota(name, 1))
    monkeypatch.setattr(streams, "SILENT_SECONDS", math.inf)
    async with open_dashboard(workers=0) as browser:
        with await begin(shop, browser, path, data) as response:
            await run_sync(response.readline)

        async def has_place():
            async with browser.stream("GET" if data is None else "POST", f"/api/v1{path}") as again:
                return again.status_code == 200 or None

        await poll(has_place, "the free place")
    assert not [each for each in caplog.records if each.name == "quorker.dashboard"]


async def test_export_is_cut_when_the_cluster_fails(shop, open_dashboard, monkeypatch, caplog):
    def fail(*_):
        raise NotApplied("no member answered")

    async with open_dashboard(workers=0) as browser:
        with await begin(shop, browser, "/jobs.jsonl") as response:
            monkeypatch.setattr(streams, "walk_page", fail)
            with pytest.raises(ConnectionResetError):
                await run_sync(list, response)
    assert "was cut off, because of an error" in caplog.text
    assert "no member answered" in caplog.text


async def test_export_is_cut_when_the_dashboard_stops(shop, open_dashboard, caplog):
    async with open_dashboard(workers=0) as browser:
        response = await begin(shop, browser, "/jobs.jsonl")
    await assert_is_cut(response, caplog, "the dashboard stops")
