"""The pages of the limits and of the locks."""

import pytest
import trio


@pytest.mark.trio
async def test_page_of_a_limit_lists_its_running_and_waiting_jobs(shop, open_dashboard, see):
    started, stop = trio.Event(), trio.Event()

    @shop.task(concurrency=1, rate="100/s")
    async def export(name):
        started.set()
        await stop.wait()

    async with open_dashboard() as browser:
        assert "No job is limited" in see((await browser.get("/limits")).text).text
        first = await export.aenqueue("<b>")
        await started.wait()
        second = await export.aenqueue("later")
        listed = see((await browser.get("/limits")).text)
        assert "100 in 1 s when a job ends" in listed.text
        (key,) = [link for link in listed.links() if link.startswith("/limits?")]
        shown = see((await browser.get(key)).text)
        jobs = [link for link in shown.links() if link.startswith("/jobs/")]
        assert jobs == [f"/jobs/{first.id}", f"/jobs/{second.id}"]
        stop.set()
        await second.aresult(timeout=20)


@pytest.mark.slow
@pytest.mark.trio
async def test_lock_shows_its_holder_and_token(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        assert "No lock is held." in see((await browser.get("/locks")).text).text
        async with shop.lock("stock:<b>") as held:
            shown = see((await browser.get("/locks")).text)
            assert "stock:<b>" in shown.text
            assert str(held.fence) in shown.text
            (worker,) = [link for link in shown.links() if link.startswith("/workers?")]
            assert "Running jobs" in see((await browser.get(worker)).text).text
