"""`app.lock` in sync, trio and asyncio code and in worker processes."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from quorker import NO_RETRY, App, BlockingCall, JobFailed, LockLost, LockTimeout, OpenConnection
from quorker.client.gateway import QueryRequest
from quorker.client.lock_requests import LockRequest
from quorker.connection_context import attach
from quorker.locks import Lock
from quorker.members.loopback_addresses import free_addresses
from quorker.options import WorkerSettings
from quorker_core.errors import InvalidInput
from quorker_transport.member.memory import MemoryStore

pytestmark = pytest.mark.slow

Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]
Members = Callable[..., AbstractAsyncContextManager[None]]
PATIENCE_SECONDS = 60


@pytest.fixture
def node(app: App, tmp_path: Path) -> Iterator[OpenConnection]:
    with app.node(tmp_path, profile="fast", workers=0) as attached:
        yield attached


def locks_of(app: App) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = app.gateway().request_blocking(QueryRequest("locks", {}))
    return found


async def until(holds: Callable[[], object]) -> None:
    """Wait until the condition holds."""
    with trio.fail_after(PATIENCE_SECONDS):
        while True:
            if holds():
                return
            await trio.sleep(0.01)


async def waiting_for(app: App, resource: str) -> int:
    found: dict[str, Any] = await app.gateway().request(QueryRequest("lock", {"resource": resource}))
    return int(found["waiting"])


async def wait_for_line(app: App, length: int) -> None:
    with trio.fail_after(PATIENCE_SECONDS):
        while True:
            if await waiting_for(app, "a") == length:
                return
            await trio.sleep(0.01)


async def wait_for_line_on_asyncio(app: App, length: int) -> None:
    async with asyncio.timeout(PATIENCE_SECONDS):
        while True:
            if await waiting_for(app, "a") == length:
                return
            await asyncio.sleep(0.01)


async def fence_of_next(app: App, *, timeout: float | None = None) -> int:
    with trio.fail_after(PATIENCE_SECONDS):
        async with app.lock("a", timeout=timeout) as held:
            return held.fence


def test_lock_works_in_sync_code(app: App, node: OpenConnection) -> None:
    with app.lock("a") as first:
        assert not first.is_lost
        first.check()
        (shown,) = locks_of(app)
        assert (shown["resource"], shown["token"], shown["expires_in_ms"]) == ("a", first.fence, None)
        with (
            pytest.raises(LockTimeout, match=f"a is held under token {first.fence}"),
            app.lock("a", timeout=0),
        ):
            pass
        with app.lock("b"):
            assert len(locks_of(app)) == 2
    assert locks_of(app) == []
    assert first.is_lost
    with app.lock("a", ttl=60) as second:
        assert second.fence > first.fence
        assert locks_of(app)[0]["expires_in_ms"] > 0


def test_timed_out_waiter_leaves_the_queue(app: App, node: OpenConnection) -> None:
    with app.lock("a"):
        with (
            pytest.raises(LockTimeout, match=r"a did not become free within 0\.1 s"),
            app.lock("a", timeout=0.1),
        ):
            pass
        assert locks_of(app)[0]["waiting"] == 0


def test_lock_is_released_when_its_with_block_raises(app: App, node: OpenConnection) -> None:
    with pytest.raises(KeyError), app.lock("a"):
        raise KeyError("mine")
    assert locks_of(app) == []


def test_only_one_thread_holds_the_lock_at_a_time(app: App, node: OpenConnection) -> None:
    counted = 0

    def count() -> None:
        nonlocal counted
        with app.lock("a"):
            seen = counted
            time.sleep(0.01)  # gives another thread time to read the same count
            counted = seen + 1

    threads = [threading.Thread(target=count) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert counted == 8
    assert locks_of(app) == []


def test_lock_works_in_asyncio_code(app: App, node: OpenConnection) -> None:
    async def main() -> None:
        async with app.lock("a") as held:
            waiting = asyncio.create_task(hold())
            await wait_for_line_on_asyncio(app, 1)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            await wait_for_line_on_asyncio(app, 0)
            assert not held.is_lost
            with pytest.raises(BlockingCall, match=r"async with app\.lock"), app.lock("b"):
                pass
        await hold()

    async def hold() -> None:
        async with app.lock("a"):
            pass

    asyncio.run(main())
    assert locks_of(app) == []


@pytest.mark.trio
async def test_waiters_are_served_in_order(app: App, tmp_path: Path) -> None:
    order: list[int] = []
    fences: list[int] = []

    async def queue_up(number: int) -> None:
        async with app.lock("a") as held:
            order.append(number)
            fences.append(held.fence)

    async with (
        app.node(tmp_path, profile="fast", workers=0),
        trio.open_nursery() as nursery,
        app.lock("a"),
    ):
        for number in range(5):
            nursery.start_soon(queue_up, number)
            await wait_for_line(app, number + 1)
    assert order == list(range(5))
    assert fences == sorted(fences)


@pytest.mark.trio
async def test_lock_is_released_when_its_with_block_is_cancelled(app: App, tmp_path: Path) -> None:
    async with app.node(tmp_path, profile="fast", workers=0):
        with trio.CancelScope() as scope:
            async with app.lock("a"):
                scope.cancel()
                await trio.sleep_forever()
        with trio.fail_after(PATIENCE_SECONDS):
            async with app.lock("a"):
                pass


@pytest.mark.trio
@pytest.mark.parametrize("is_held", [False, True], ids=["free", "held"])
async def test_request_that_is_cancelled_before_its_reply_leaves_the_lock_to_others(memory, app, is_held):
    other, connection = App("other"), memory.connect()
    async with (
        attach(app, connection, WorkerSettings(0, None)),
        attach(other, memory.connect(), WorkerSettings(0, None)),
    ):
        async with other.lock("a") if is_held else nullcontext():
            connection.cut()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(fence_of_next, app)
                await trio.testing.wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()
            await trio.testing.wait_all_tasks_blocked()
            connection.heal()
            await trio.testing.wait_all_tasks_blocked()
        assert await fence_of_next(other, timeout=0)


@pytest.mark.trio
async def test_lock_is_lost_when_its_ttl_ends(app: App, tmp_path: Path) -> None:
    said: list[str] = []

    async def hold_too_long() -> None:
        async with app.lock("a", ttl=0.5, on_lost=said.append) as held:
            await until(lambda: said)
            assert held.is_lost
            with pytest.raises(LockLost):
                held.check()
            assert await fence_of_next(app) > held.fence

    async with app.node(tmp_path, profile="fast", workers=0):
        with pytest.raises(LockLost, match="lock a is lost: its time to live is over"):
            await hold_too_long()
    assert said == ["its time to live is over"]


@pytest.mark.trio
async def test_exception_of_the_with_block_is_raised_instead_of_lock_lost(app: App, tmp_path: Path) -> None:
    async def hold_too_long() -> None:
        async with app.lock("a", ttl=0.01) as held:
            await until(lambda: held.is_lost)
            raise KeyError("mine")

    async with app.node(tmp_path, profile="fast", workers=0):
        with pytest.raises(KeyError):
            await hold_too_long()


@pytest.mark.trio
async def test_lost_lock_is_released_after_its_with_block_if_the_session_survives(memory, app):
    other, connection, said = App("other"), memory.connect(ttl_ms=10_000), []

    async def hold_through_an_outage():
        async with app.lock("a", on_lost=said.append) as held:
            connection.cut()
            memory.advance(9_000)
            await until(lambda: said)
            connection.heal()
            await waiting_for(app, "a")
            with pytest.raises(LockTimeout):
                await fence_of_next(other, timeout=0)
            assert held.is_lost

    async with (
        attach(app, connection, WorkerSettings(0, None)),
        attach(other, memory.connect(), WorkerSettings(0, None)),
    ):
        with pytest.raises(LockLost, match="could not be renewed in time"):
            await hold_through_an_outage()
        assert await fence_of_next(other, timeout=0)


@pytest.mark.trio
async def test_holder_learns_of_the_loss_before_the_next_holder_gets_the_lock(
    memory: MemoryStore, app: App
) -> None:
    """The test stops the store's clock between the end of the lease and the end of the session."""
    other = App("other")
    connection = memory.connect(ttl_ms=10_000)
    said: list[str] = []

    async def hold_and_vanish() -> None:
        async with app.lock("a", on_lost=said.append) as held:
            connection.vanish()
            memory.advance(9_000)
            assert held.is_lost
            await until(lambda: said)
            with pytest.raises(LockTimeout):
                await fence_of_next(other, timeout=0)
            memory.advance(2_000)
            assert await fence_of_next(other, timeout=0) > held.fence

    async with (
        attach(app, connection, WorkerSettings(0, None, 1.0)),
        attach(other, memory.connect("other"), WorkerSettings(0, None, 1.0)),
    ):
        with pytest.raises(LockLost, match="its session could not be renewed in time"):
            await hold_and_vanish()
    assert said == ["its session could not be renewed in time"]


def test_lock_of_a_worker_process_that_is_past_its_deadline_is_lost_although_the_store_still_has_it():
    gateway = Mock(request_blocking=lambda _: (7, 0, 1), why_lost=lambda *_: "its time to live is over")
    lock = Lock(Mock(gateway=lambda: gateway), LockRequest("a", 1_000, None), None)
    with pytest.raises(LockLost, match="its time to live is over"), lock:
        pass


def test_lock_is_lost_when_the_node_is_closed(app: App, tmp_path: Path) -> None:
    lock = app.lock("a")
    with app.node(tmp_path, profile="fast", workers=0):
        held = lock.__enter__()
    assert held.is_lost
    with pytest.raises(LockLost, match="connection was closed"):
        lock.__exit__(None, None, None)


@pytest.mark.trio
async def test_three_members_and_a_client_share_a_lock(members: Members) -> None:
    addresses = dict(enumerate(free_addresses(3), 1))
    apps = {node_id: App("locks") for node_id in addresses}
    client = App("locks")

    async def use_client() -> None:
        async with client.connect(addresses[2]):
            async with client.lock("a", ttl=600) as theirs:
                with pytest.raises(LockTimeout):
                    await fence_of_next(apps[3], timeout=0)
            assert await fence_of_next(apps[3]) > theirs.fence
            await client.lock("a").__aenter__()  # never released, so it ends with the session

    async with members(apps, addresses):
        with trio.fail_after(PATIENCE_SECONDS):
            await use_client()
            assert await fence_of_next(apps[1])


@pytest.mark.trio
async def test_lock_in_a_worker_process_needs_a_ttl(
    app: App, serve: Serve, sync_functions: ModuleType
) -> None:
    register: Any = app.task
    use = register(retry=NO_RETRY)(sync_functions.use_lock)
    async with serve(app, workers=2):
        job = await use.aenqueue(60)
        first, second, was_lost = await job.aresult(timeout=PATIENCE_SECONDS)
        assert second > first
        assert not was_lost
        failed = await use.aenqueue(None)
        with pytest.raises(JobFailed, match="may be killed while it holds a: give a ttl"):
            await failed.aresult(timeout=PATIENCE_SECONDS)


@pytest.mark.trio
async def test_on_lost_is_called_in_a_worker_process(
    app: App, serve: Serve, sync_functions: ModuleType
) -> None:
    register: Any = app.task
    lose = register(retry=NO_RETRY)(sync_functions.lose_lock)
    async with serve(app, workers=1):
        seen = await (await lose.aenqueue(0.05)).aresult(timeout=PATIENCE_SECONDS)
    reason = "its time to live is over"
    assert seen == [
        reason,
        True,
        f"lock a is lost: {reason}",
        True,
        2,
    ]  # two threads: the main thread and the one that reads the pipe


@pytest.mark.parametrize(
    "wrong",
    [{"name": ""}, {"name": "a", "ttl": 0}, {"name": "a", "ttl": -1}, {"name": "a", "timeout": "soon"}],
)
def test_bad_lock_options_are_refused(app: App, wrong: dict[str, Any]) -> None:
    with pytest.raises(InvalidInput):
        app.lock(**wrong)


def test_lock_object_cannot_be_entered_while_it_is_in_use(app: App, node: OpenConnection) -> None:
    lock = app.lock("a")
    with lock, pytest.raises(InvalidInput, match="this lock of a is in use"), lock:
        pass
    with lock:
        pass


def test_lock_of_a_store_in_memory_is_not_lost_in_real_time() -> None:
    app, lost = App("test"), threading.Event()
    with app.testing(), app.lock("a", ttl=60, on_lost=lost.set):
        assert not lost.wait(0.1)
