"""A confirmation names all that will change, and the answer says what did."""

import shlex
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

from quorker import NO_RETRY, JobFailed, current_job
from quorker.admin import reads
from quorker.cli import main
from quorker_core.jobs.schedules.commands import SuspendRecurring
from tests.app.dashboard.conftest import Seen, dashboard_of

pytestmark = [pytest.mark.trio, pytest.mark.slow]


class ReadTimeoutError(Exception):
    pass


@pytest.fixture
def open_cluster(shop, tmp_path, capsys):
    """A member with its dashboard. `text(path)` reads a page, and `run(line)` runs a command."""

    @asynccontextmanager
    async def opening():
        async def text(path):
            return Seen((await browser.get(path)).text).text

        async def run(line):
            code = await trio.to_thread.run_sync(main, [*shlex.split(line), "--address", node.address])
            printed = capsys.readouterr()
            assert code == 0, printed
            return printed.out + printed.err

        async with (
            shop.node(tmp_path / "data", listen="127.0.0.1:0", profile="fast") as node,
            dashboard_of(node.address) as browser,
        ):
            yield SimpleNamespace(browser=browser, text=text, run=run, connection=node.connection)

    return opening


async def failed(job):
    with suppress(JobFailed):
        await job.aresult(timeout=60)
    assert await job.astate() == "Failed"
    return job


async def test_links_of_a_group_of_failures_select_exactly_that_group(shop, open_cluster):
    errors = [TimeoutError()] * 3 + [ReadTimeoutError()] * 2 + [RuntimeError("charged, then TimeoutError")]

    @shop.task(retry=NO_RETRY)
    async def charge(number):
        raise errors[number]

    async with open_cluster() as cluster:
        jobs = [await failed(await charge.aenqueue(number)) for number in range(6)]
        for path, count in (("/", 2), ("/jobs?q=state:failed", 1), (f"/jobs/{jobs[0].id}", 1)):
            links = Seen((await cluster.browser.get(path)).text).links()
            of_group = [link for link in links if "%3ATimeoutError" in link]
            assert len(of_group) == count
            for link in of_group:
                assert ("Requeue 3 jobs" if "requeue" in link else "3 failed jobs") in await cluster.text(
                    link
                )
        assert "2 more jobs failed with it" in await cluster.text(f"/jobs/{jobs[0].id}")
        assert "6 failed or succeeded jobs" in await cluster.text("/jobs?q=state:failed state:succeeded")


async def test_requeue_from_a_step_names_the_signals_that_are_used_again(shop, open_cluster):
    @shop.step(retry=NO_RETRY)
    async def ship(amount):
        raise ValueError(amount)

    @shop.task(durable=True, retry=NO_RETRY)
    async def order():
        await ship(await current_job.areceive("paid"))

    warning = "receives 1 signal again, and does not wait for a new value: paid = 13"
    async with open_cluster() as cluster:
        job = await order.aenqueue()
        await job.asignal("paid", 13)
        await failed(job)
        assert warning in await cluster.text(f"/jobs/{job.id}/requeue-from?step=receive:paid%231")
        later = await cluster.text(f"/jobs/{job.id}/requeue-from?step=ship%231")
        assert ("forgets the 1 step" in later, "signal again" in later) == (True, False)
        for option in ("--dry-run", ""):
            assert warning in await cluster.run(f"job requeue {job.id} --from-step receive:paid#1 {option}")


async def test_resume_says_that_a_schedule_is_suspended(shop, open_cluster, press):
    async with open_cluster() as cluster:
        await shop.schedules.aset("nightly", shop.tasks["welcome"].call(1), cron="0 3 * * *")
        assert "suspended" not in await cluster.run("cron resume nightly")
        row = await reads.run(cluster.connection, reads.recurring_job("nightly"))
        await cluster.connection.submit(SuspendRecurring("nightly", row.revision))
        remedy = "a member or a worker whose code declares it"
        printed = await cluster.run("cron resume nightly")
        assert "it was not paused; but it is suspended" in printed
        assert remedy in printed
        await cluster.run("cron pause nightly")
        shown = await press(cluster.browser, "/recurring/resume", name="nightly")
        assert "is not paused, but it is suspended" in shown
        assert remedy in shown
