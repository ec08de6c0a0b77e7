"""Prefetching, on a real member."""

import importlib
import time
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from quorker import JobFailed, current_job
from quorker.worker import prefetch_backlog
from quorker_core.jobs.commands.catalogue import STRICT_ORDER, PrefetchJobs
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.session_driver import JobReceiver

pytestmark = [pytest.mark.slow, pytest.mark.trio]


@pytest.fixture(autouse=True)
def _any_speed(monkeypatch):
    """Let jobs count as short and recent however slow the machine is."""
    for name in ("SHORT_SECONDS", "WINDOW_SECONDS", "HOLD_SECONDS"):
        monkeypatch.setattr(prefetch_backlog, name, 600)


async def test_only_tasks_whose_recent_jobs_were_short_are_prefetched():
    recent = prefetch_backlog.RecentJobs()
    for _ in range(prefetch_backlog.STREAK_MIN):
        assert recent.prefetch_request() is None
        recent.add("mail", 0, 0, 0)
    recent.add("rare", 0, 0, 0)
    assert recent.prefetch_request().tasks == ("mail",)
    recent.add("mail", 0, 0, 600)
    assert recent.prefetch_request() is None


@pytest.mark.parametrize(("apart", "count"), [(70, 9), (7000, 9), (35, 18)])
async def test_prefetch_count_grows_with_parallel_jobs_and_ignores_idle_time(apart, count):
    recent = prefetch_backlog.RecentJobs()
    for number in range(50):
        recent.add("mail", number * apart, number * apart, number * apart + 70)
    assert recent.prefetch_request() == PrefetchJobs(count, ("mail",))


async def test_waiting_for_a_busy_event_loop_lowers_the_prefetch_count():
    recent = prefetch_backlog.RecentJobs()
    for number in range(50):
        recent.add("mail", 0, number * 70, number * 70)
    assert recent.prefetch_request().count == 9


async def test_each_group_of_reports_requests_jobs_even_if_earlier_requests_have_no_reply():
    sent, soon, request = [], [], PrefetchJobs(9, ("mail",))
    session = SimpleNamespace(
        submit_nowait=lambda *call: sent.append(call), before_next=soon.append, knows=lambda _: True
    )
    receiver = JobReceiver(session, ("default",), 0, None, STRICT_ORDER, ())
    receiver.subscribe()
    sent.pop()[1](None, None)
    for _ in range(3):
        receiver.prefetch_soon(lambda: request)
        receiver.prefetch_soon(lambda: request)
        while soon:
            soon.pop()()
    assert [command for command, _ in sent] == [request] * 3


@asynccontextmanager
async def stuck_worker(app, folder):
    """Yield a worker whose only slot runs job 20 until an event is set."""
    started, proceed = [], trio.Event()

    @app.task(runs_in="trio")
    async def work(number):
        started.append(number)
        if number == 20:
            await proceed.wait()
        return current_job.attempt

    async with app.node(folder, workers=1, shutdown_timeout=0) as connection:
        jobs = await app.aenqueue_many([work.call(number) for number in range(30)])
        await wait_until(lambda: 20 in started, "the long job runs")
        yield connection._worker, jobs, started, proceed


async def test_prefetched_jobs_return_to_their_queue_in_order_without_spending_an_attempt(
    app, tmp_path, monkeypatch
):
    monkeypatch.setattr(prefetch_backlog, "HOLD_SECONDS", 0.05)
    async with stuck_worker(app, tmp_path) as (worker, jobs, started, proceed):
        await wait_until(lambda: worker._handle.held == 1, "the held jobs are returned")
        assert {await job.astate() for job in jobs[21:]} == {"Enqueued"}
        proceed.set()
        assert [await job.aresult() for job in jobs] == [1] * 30
    assert started == list(range(30))


async def test_prefetched_job_takes_no_slot_and_never_starts_once_it_is_cancelled(app, tmp_path):
    async with stuck_worker(app, tmp_path) as (worker, jobs, started, proceed):
        assert await jobs[25].astate() == "Processing"
        assert [grant.job_id for grant in worker.running] == [jobs[20].id]
        await jobs[25].acancel()
        proceed.set()
        await jobs[-1].aresult()
    assert started == [number for number in range(30) if number != 25]


async def test_jobs_run_in_order_if_a_slot_frees_while_prefetched_jobs_are_overdue(
    app, tmp_path, monkeypatch
):
    async with stuck_worker(app, tmp_path) as (worker, jobs, started, proceed):
        await wait_until(lambda: worker._backlog.held, "jobs are prefetched")
        monkeypatch.setattr(prefetch_backlog, "HOLD_SECONDS", 0)
        proceed.set()
        await jobs[-1].aresult(timeout=60)
    assert started == list(range(30))


async def test_shutdown_returns_prefetched_jobs_to_their_queue(app, tmp_path, caplog):
    async with stuck_worker(app, tmp_path) as (_, jobs, started, _):
        assert await jobs[-1].astate() == "Processing"
    assert (started[-1], "ignored cancellation" in caplog.text) == (20, False)
    async with app.node(tmp_path, workers=0):
        assert {await app.job(job.id).astate() for job in jobs[20:]} == {"Enqueued"}


async def test_worker_never_runs_more_jobs_than_it_has_slots(app, tmp_path):
    running, counts = set(), set()

    @app.task(runs_in="trio")
    async def work(number):
        running.add(number)
        counts.add(len(running))
        await trio.sleep(number % 3 / 1000)
        running.remove(number)

    async with app.node(tmp_path, workers=3):
        for job in await app.aenqueue_many([work.call(number) for number in range(200)]):
            await job.aresult()
    assert max(counts) == 3


async def test_each_sync_job_starts_once_even_if_other_jobs_crash_their_process_or_are_cancelled(
    tmp_path, monkeypatch
):
    monkeypatch.syspath_prepend(Path(__file__).parent)
    short, starts = importlib.import_module("short_functions"), tmp_path / "starts"
    actions = {50: "die", 51: "die", 90: "hang", 150: "die"}
    async with short.app.node(tmp_path / "data", workers=2, preload=True):
        calls = [short.act.call(str(starts), number, actions.get(number, "")) for number in range(200)]
        jobs = await short.app.aenqueue_many(calls)
        for number in set(range(200)) - set(actions):
            assert (await jobs[number].aresult(timeout=120))[:2] == [number, 1]
        for number in (50, 51, 150):
            with pytest.raises(JobFailed, match="exit code 7"):
                await jobs[number].aresult()
        await wait_until(lambda: "90" in starts.read_text().split(), "the long job runs")
        await jobs[90].acancel()
    assert sorted(map(int, starts.read_text().split())) == list(range(200))


async def test_run_takes_no_prefetched_jobs_once_a_shutdown_has_removed_the_slots():
    waiting, grant = (
        prefetch_backlog.Backlog(1),
        SimpleNamespace(task="work", timeout_ms=0, is_prefetched=True),
    )
    waiting.add([SimpleNamespace(grant=grant, arrived=time.monotonic())] * 2)
    assert len(waiting.take_similar(grant, 1)) == 1
    waiting.slots = 0
    assert waiting.take_similar(grant, 1) == []
