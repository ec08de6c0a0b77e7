"""What people complain about most in Celery does not happen here."""

import time
from datetime import UTC, datetime
from functools import partial

import pytest
import trio
from celery import Celery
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
    monkeypatch.setattr(client, "open_client", partial(client.open_client, session_ttl=LEASE_SECONDS))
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


def twice(number):
    return 2 * number


async def send(task, number):
    return await trio.to_thread.run_sync(task.delay, number)


async def answer(result):
    return await trio.to_thread.run_sync(partial(result.get, SECONDS, disable_sync_subtasks=False))
