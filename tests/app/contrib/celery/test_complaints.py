"""What people complain about most in Celery does not happen here."""

import threading
import time
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial

import pytest
import trio
from celery import Celery, group
from celery.contrib.testing import worker as testing

from quorker import App
from quorker.contrib.broker import client
from quorker.members.local_members import LocalMembers
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.processes import running

pytestmark = pytest.mark.usefixtures("restored_logging")

SECONDS = 120
LEASE_SECONDS = 2
HOUR_NS = 3600 * 10**9

start_worker = partial(
    testing.start_worker, pool="threads", perform_ping_check=False, shutdown_timeout=SECONDS
)


def shop_at(address):
    url = f"quorker://{address}"
    return Celery("shop", broker=url, backend=url, set_as_current=False)


@pytest.mark.slow
def test_countdown_of_two_days_runs_once(tmp_path, monkeypatch):
    """With a visibility timeout, the task would be delivered again each hour. The member's clock
    starts two days late, and catches up."""
    right, late = time.time_ns, [48 * HOUR_NS]
    monkeypatch.setattr(time, "time_ns", lambda: right() - late[0])
    (address,) = free_addresses(1)
    runs = []
    with App("shop").node(tmp_path, workers=0, listen=address), shop_at(address) as app:

        @app.task(shared=False)
        def note(name):
            runs.append(name)

        with start_worker(app):
            result = note.apply_async(("countdown",), eta=datetime.now(UTC))
            for hours in reversed(range(48)):
                note.delay(hours).get(SECONDS, disable_sync_subtasks=False)
                assert "countdown" not in runs
                late[0] = hours * HOUR_NS
            result.get(SECONDS, disable_sync_subtasks=False)
            note.delay("later").get(SECONDS, disable_sync_subtasks=False)
    assert runs.count("countdown") == 1


@pytest.mark.slow
def test_task_that_outlasts_several_leases_runs_only_once(app, monkeypatch):
    """The task outlasts several leases, as a task of two hours would."""
    monkeypatch.setattr("quorker_transport.client.client.TTL_SECONDS", LEASE_SECONDS)
    starts = []

    @app.task(acks_late=True, shared=False)
    def outlast():
        starts.append(time.monotonic())
        while time.monotonic() < starts[0] + 3 * LEASE_SECONDS:
            time.sleep(0.1)

    with start_worker(app, concurrency=2):
        outlast.delay().get(SECONDS, disable_sync_subtasks=False)
    assert len(starts) == 1


class Broker(LocalMembers):
    """One member, which runs no tasks."""

    def arguments(self, node):
        return [*super().arguments(node)[1:], "--cluster", "shop"]


@pytest.mark.slow
@pytest.mark.trio
async def test_killed_broker_loses_nothing_and_its_worker_continues(tmp_path):
    async with running(Broker(tmp_path, 1, "")) as broker:
        with shop_at(broker.addresses[1]) as app:
            task = app.task(twice, shared=False)
            with start_worker(app):
                assert await answer(await send(task, 1)) == 2
                results = [await send(task, number) for number in range(30)]
                await broker.kill(1)
                await broker.start(1)
                assert [await answer(result) for result in results] == list(range(0, 60, 2))
                assert await answer(await send(task, 2)) == 4


@pytest.mark.slow
def test_tasks_that_end_in_an_outage_keep_their_results_and_send_what_follows(tmp_path, monkeypatch):
    """The outage outlasts the timeout of an ordinary call."""
    monkeypatch.setattr(client, "CALL_SECONDS", 1.0)
    (address,) = free_addresses(1)
    running, is_down = threading.Semaphore(0), threading.Event()
    with shop_at(address) as app, ExitStack() as worker:
        double, total = app.task(twice, shared=False), app.task(add_up, shared=False)

        @app.task(shared=False)
        def pay(sends):
            running.release()
            is_down.wait()
            return double.delay(5).id if sends else 1

        with App("shop").node(tmp_path, workers=0, listen=address):
            worker.enter_context(start_worker(app, concurrency=4))
            chained, chord = pay.s(False) | double.s(), group([pay.s(False)], app=app) | total.s()
            results = [each.delay() for each in (pay.s(False), chained, chord, pay.s(True))]
            assert all(running.acquire(timeout=SECONDS) for _ in results)
        is_down.set()
        time.sleep(2.5 * client.CALL_SECONDS)
        with App("shop").node(tmp_path, workers=0, listen=address), worker, client.patiently():
            *values, sent = [each.get(SECONDS, disable_sync_subtasks=False) for each in results]
            assert values == [1, 2, 1]
            assert app.AsyncResult(sent).get(SECONDS, disable_sync_subtasks=False) == 10


@pytest.mark.slow
@pytest.mark.parametrize("serializer", ["json", "pickle"])
def test_callback_of_a_chord_gets_more_results_than_fit_into_a_message(app, serializer):
    app.conf.update(task_serializer=serializer, accept_content=[serializer, "json"])

    @app.task(shared=False)
    def render(number):
        return str(number) * 400_000

    @app.task(shared=False)
    def bind(pages):
        return [(page[0], len(page)) for page in pages]

    with start_worker(app):
        result = (group([render.s(number) for number in range(9)], app=app) | bind.s()).delay()
        assert result.get(SECONDS, disable_sync_subtasks=False) == [[str(n), 400_000] for n in range(9)]


@pytest.mark.slow
def test_group_that_replaces_a_task_may_have_more_results_than_one_task(app):
    @app.task(shared=False)
    def render(number):
        return str(number) * 400_000

    @app.task(bind=True, shared=False)
    def render_all(self):
        return self.replace(group([render.s(number) for number in range(4)], app=app))

    @app.task(shared=False)
    def count(books):
        return [len(book) for book in books]

    with start_worker(app):
        pages = render_all.delay().get(SECONDS, disable_sync_subtasks=False)
        assert pages == [str(number) * 400_000 for number in range(4)]
        chord = group([render_all.s(), render_all.s()], app=app) | count.s()
        assert chord.delay().get(SECONDS, disable_sync_subtasks=False) == [4, 4]


def add_up(numbers):
    return sum(numbers)


def twice(number):
    return 2 * number


async def send(task, number):
    return await trio.to_thread.run_sync(task.delay, number)


async def answer(result):
    return await trio.to_thread.run_sync(partial(result.get, SECONDS, disable_sync_subtasks=False))
