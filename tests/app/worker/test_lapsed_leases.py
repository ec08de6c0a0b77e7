"""Users set the length of a lease, and a job whose lease keeps lapsing does not repeat for ever."""

from functools import partial
from unittest.mock import AsyncMock, MagicMock, Mock

import anyio
import pytest
import trio

from quorker import NO_RETRY, JobFailed, Limit, current_job
from quorker.client import gateway, lending
from quorker.errors import NotConnected
from quorker.worker.attempts import LAPSES_MAX
from quorker.worker.prefetch_backlog import GrantedJob
from quorker.worker.worker import Worker
from quorker_core.errors import InvalidInput, NotApplied
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_transport.client.session_driver import NOT_RENEWED

pytestmark = pytest.mark.trio


async def test_member_and_client_open_sessions_with_their_lease(app, tmp_path):
    async with app.node(tmp_path, workers=1, lease="3m") as member:
        other = type(app)(app.name)
        async with other.connect(member.address, workers=1, queues=["mail"], lease=60) as client:
            for opened, seconds in ((member, 180), (client, 60)):
                await opened.connection.submit(KeepAlive())
                assert seconds / 2 < opened.connection.lease_seconds <= seconds


@pytest.mark.parametrize("lease", [0, 4, "2d", "soon"])
async def test_lease_that_cannot_work_is_refused(app, lease):
    for opening in (app.node, lambda lease: app.connect("127.0.0.1:7701", lease=lease)):
        with pytest.raises(InvalidInput, match=r"lease is .*: give"):
            opening(lease=lease)


async def test_job_fails_if_its_lease_lapses_in_every_run(app, tmp_path):
    """The session outlasts each lapse, so the store counts no lost delivery."""
    runs = []

    @app.task(retry=NO_RETRY, runs_in="trio")
    async def block():
        runs.append(1)
        member.connection.own.worker.on_lost(NOT_RENEWED)
        await trio.sleep_forever()

    async with app.node(tmp_path, workers=1) as member:
        with pytest.raises(JobFailed, match=r"LeaseLapsed: .* a longer --lease"):
            await (await block.aenqueue()).aresult(timeout=60)
    assert len(runs) == LAPSES_MAX


async def test_job_stops_with_its_lease_while_a_shutdown_waits_for_it(app, tmp_path):
    events, has_started = [], trio.Event()

    @app.task(runs_in="trio")
    async def work():
        has_started.set()
        while not current_job.is_shutting_down:  # noqa: ASYNC110
            await trio.sleep(0.01)
        receiver.on_lost(NOT_RENEWED)
        events.append("lost")
        await trio.lowlevel.checkpoint()
        events.append("continued")

    async with app.node(tmp_path, workers=1, shutdown_timeout=60) as member:
        receiver = member.connection.own.worker
        await work.aenqueue()
        await has_started.wait()
    assert events == ["lost"]


@pytest.mark.parametrize("runs_in", ["trio", "asyncio"])
@pytest.mark.parametrize("is_cancelled_before", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_job_that_has_lent_its_place_stops_with_its_lease(
    app, tmp_path, monkeypatch, runs_in, is_cancelled_before
):
    """The worker is cut off, so the job cannot find out whether its place is back."""
    events, perform = [], gateway.perform
    has_borrowed, is_asking = trio.Event(), trio.Event()
    options = {"concurrency": Limit(1, group="ledger"), "retry": NO_RETRY}

    async def never_answer_the_lender(connection, request):
        if isinstance(request, gateway.QueryRequest) and request.consistency == "linearizable":
            is_asking.set()
            await trio.sleep_forever()
        return await perform(connection, request)

    @app.task(runs_in="trio", **options)
    async def child():
        has_borrowed.set()
        await trio.sleep_forever()

    @app.task(runs_in=runs_in, timeout=1 if is_cancelled_before else None, **options)
    async def parent():
        try:
            await (await child.aenqueue()).aresult()
        except anyio.get_cancelled_exc_class():
            events.append("cancelled")
            raise

    monkeypatch.setattr(gateway, "perform", never_answer_the_lender)
    async with app.node(tmp_path, workers=2, shutdown_timeout=0) as member:
        await parent.aenqueue()
        with trio.fail_after(20):
            await (is_asking if is_cancelled_before else has_borrowed).wait()
            assert "cancelled" not in events
            member.connection.own.worker.on_lost(NOT_RENEWED)
            while "cancelled" not in events:  # noqa: ASYNC110
                await trio.sleep(0.01)


@pytest.mark.slow
async def test_shutdown_lets_an_asyncio_lender_finish_its_cleanup(app, tmp_path):
    events, has_borrowed = [], trio.Event()
    other, limit = type(app)(app.name), Limit(1, group="ledger")

    async def work():
        has_borrowed.set()
        await trio.sleep_forever()

    child, _ = (each.task(queue="child", concurrency=limit, runs_in="trio")(work) for each in (app, other))

    @app.task(concurrency=limit, runs_in="asyncio")
    async def parent():
        try:
            await (await child.aenqueue()).aresult()
        finally:
            await anyio.sleep(0.5)
            events.append("cleaned up")

    async with (
        other.node(tmp_path, workers=1, queues=["child"], shutdown_timeout=0) as member,
        app.connect(member.address, workers=1, queues=["default"], shutdown_timeout=0),
    ):
        await parent.aenqueue()
        with trio.fail_after(20):
            await has_borrowed.wait()
    assert events == ["cleaned up"]


async def test_lender_is_cancelled_at_the_moment_when_it_loses_its_lease(
    autojump_clock, monkeypatch, nursery
):
    job = GrantedJob(Mock(), 0, Mock(), Mock())
    monkeypatch.setattr(lending, "current_job", Mock(get=lambda: Mock(stopping=job)))
    monkeypatch.setattr(lending._Wait, "_take_back", staticmethod(partial(trio.sleep, 60)))

    async def lose_lease():
        await trio.sleep(1.01)
        Worker.on_cancel(MagicMock(_jobs={1: job}), 1, NOT_RENEWED)

    nursery.start_soon(lose_lease)
    with trio.move_on_after(0):
        await lending._finish_on_trio(lending._Wait(Mock(), None, Mock(), trio.sleep))
    assert (trio.current_time(), job.on_lost_lease) == (1.01, ())


@pytest.mark.parametrize(("error", "is_cancelled"), [(NotApplied, True), (NotConnected, False)])
async def test_lender_whose_attempt_is_over_stops_asking_for_its_place(monkeypatch, error, is_cancelled):
    """A thread cannot be cancelled, so its wait must end by itself."""
    monkeypatch.setattr(lending, "current_job", Mock(is_cancelled=is_cancelled))
    wait = AsyncMock(_is_back=AsyncMock(side_effect=[error("no answer"), True]))
    await lending._Wait._take_back(wait)
    wait._is_back.assert_awaited_once()
