"""A call that is cancelled or interrupted at any moment leaves no lock, ticket or job behind."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest
import trio

from quorker import NO_RETRY, App
from quorker.admin.declared_schedules import Version
from quorker.client.gateway import QueryRequest
from quorker.client.lock_requests import LockRequest, release_lock, take_lock
from quorker.connection_context import attach
from quorker.options import WorkerSettings
from quorker_core.jobs.commands.catalogue import AcquireLock, KeepAlive, ReleaseLock
from quorker_transport.client.client import open_client
from quorker_transport.hangfire_api.storage import StorageConnection
from tests.support.virtual_members import virtual_members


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


@pytest.mark.trio
async def test_interrupted_waiter_in_a_worker_process_leaves_the_line(app, serve, sync_functions):
    task = app.task(retry=NO_RETRY)(sync_functions.interrupt_wait_for_lock)
    async with serve(app, workers=1):
        assert await (await task.aenqueue()).aresult(timeout=60) == 0
