"""A call that is cancelled or interrupted at any moment leaves no lock, ticket or job behind."""

import asyncio
import threading
from contextlib import suppress
from itertools import count

import pytest
import trio

from quorker import NO_RETRY, App
from quorker.admin.declared_schedules import Version
from quorker.client.gateway import QueryRequest, TakeLock
from quorker.client.lock_requests import LockRequest, release_lock, take_lock
from quorker.connection_context import attach
from quorker.options import WorkerSettings
from quorker.worker.child_protocol import OF_APP, request_to_wire
from quorker.worker.other_apps import RequestRouter
from quorker_core.jobs.commands.catalogue import AcquireLock, KeepAlive, ReleaseLock
from quorker_transport.client.client import open_client
from quorker_transport.hangfire_api.storage import StorageConnection
from tests.support.virtual_members import virtual_members

pytestmark = pytest.mark.slow


class CancelAt(trio.abc.Instrument):
    """Cancels a scope before the step of any task that has this number."""

    def __init__(self, number):
        self.scope = trio.CancelScope()
        self._left = number

    def before_task_step(self, task):
        self._left -= 1
        if self._left == 0:
            self.scope.cancel()


async def use_lock(app, client):
    async with app.lock("a"):
        await trio.lowlevel.checkpoint()


async def use_lock_with_ttl(app, client):
    async with app.lock("a", ttl=600):
        await trio.lowlevel.checkpoint()


async def use_lock_for_worker_process(app, client):
    held = await take_lock(client, LockRequest("a", 600_000, None))
    await release_lock(client, "a", held.token, 1)


async def use_distributed_lock(app, client):
    async with await StorageConnection(client).acquire_distributed_lock("a", 60):
        await trio.lowlevel.checkpoint()


async def declare_schedules(app, client):
    version = Version(app, client)
    try:
        await version.join()
    finally:
        version.leave()


async def release_later(client, token):
    await trio.sleep(0.01)
    await client.submit(ReleaseLock("a", token))


@pytest.mark.trio
@pytest.mark.parametrize("is_held", [False, True], ids=["free", "held"])
@pytest.mark.parametrize(
    "use", [use_lock, use_lock_with_ttl, use_lock_for_worker_process, use_distributed_lock, declare_schedules]
)
async def test_lock_is_free_after_a_cancellation_at_any_step(autojump_clock, use, is_held):
    async def use_until(cancel):
        async with trio.open_nursery() as nursery:
            if is_held:
                nursery.start_soon(release_later, client, (await client.submit(AcquireLock("a")))[1])
            trio.lowlevel.add_instrument(cancel)
            with cancel.scope:
                await use(app, client)
            trio.lowlevel.remove_instrument(cancel)

    app = App("test")
    async with (
        virtual_members(1) as (members, _),
        open_client(members.addresses) as client,
        attach(app, client, WorkerSettings(0, None)),
    ):
        await client.submit(KeepAlive())
        for step in count(1):
            await use_until(cancel := CancelAt(step))
            await trio.sleep(0.01)
            assert members.store.query("locks", {}) == [], f"cancelled at step {step}"
            if not cancel.scope.cancel_called:
                break
        assert step > 5


@pytest.mark.trio
async def test_lock_object_can_be_used_again_after_its_block_was_cancelled(app, serve):
    async with serve(app, workers=0):
        lock = app.lock("a")
        with trio.CancelScope() as scope:
            async with lock:
                scope.cancel()
        async with lock as held:
            assert not held.is_lost


def test_lock_is_free_after_a_cancellation_in_any_turn_of_asyncio(app, tmp_path):
    async def use():
        async with app.lock("a"):
            await asyncio.sleep(0)

    async def cancel_after(turns):
        task = asyncio.create_task(use())
        for _ in range(turns):
            await asyncio.sleep(0)
            await app.gateway().request(QueryRequest("clock", {}))
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        async with app.lock("a", timeout=60):
            pass

    with app.node(tmp_path, profile="fast", workers=0):
        for turns in range(8):
            asyncio.run(cancel_after(turns))


@pytest.mark.parametrize("when", ["before the grant", "after the grant"])
def test_lock_is_free_after_a_keyboard_interrupt(app, tmp_path, monkeypatch, when):
    def interrupt(granted, gateway):
        if when == "after the grant":
            granted.result()
        raise KeyboardInterrupt

    with app.node(tmp_path, profile="fast", workers=0):
        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr("quorker.client.operations._answer_blocking", interrupt)
            with app.lock("a"):
                pytest.fail("it was not interrupted")
        with app.lock("a", timeout=60) as held:
            assert not held.is_lost


@pytest.mark.parametrize("when", ["in the line", "before the grant is sent", "before the grant is read"])
def test_lock_of_another_app_is_free_after_a_worker_process_gives_up(app, tmp_path, monkeypatch, when):
    """The other App's connection has its own loop, so the grant can cross the cancellation."""
    has_come, may_continue = threading.Event(), threading.Event()

    async def take(connection, request):
        if when == "in the line":
            has_come.set()
        held = await take_lock(connection, request)
        if when == "before the grant is sent":
            has_come.set()
            may_continue.wait()
        app.gateway().run_there(has_come.set)
        return held

    async def give_up():
        wire = [OF_APP, app.identity, request_to_wire(TakeLock(LockRequest("a", 600_000, None)))]
        with trio.CancelScope() as scope:
            trio.lowlevel.current_trio_token().run_sync_soon(lambda: (has_come.wait(60), scope.cancel()))
            await RequestRouter(App("worker"), None).answer(wire)
        assert scope.cancelled_caught

    monkeypatch.setattr("quorker.client.gateway.take_lock", take)
    monkeypatch.setattr("quorker.worker.other_apps.find_app", lambda _: app)
    with app.node(tmp_path, profile="fast", workers=0):
        with app.lock("a" if when == "in the line" else "b"):
            try:
                trio.run(give_up)
            finally:
                may_continue.set()
        with app.lock("a", timeout=20) as held:
            assert not held.is_lost


@pytest.mark.trio
async def test_interrupted_waiter_in_a_worker_process_leaves_the_line(app, serve, sync_functions):
    task = app.task(retry=NO_RETRY)(sync_functions.interrupt_wait_for_lock)
    async with serve(app, workers=1):
        assert await (await task.aenqueue()).aresult(timeout=60) == 0
