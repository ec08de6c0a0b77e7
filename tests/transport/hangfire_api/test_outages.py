"""Fetches and locks come through an outage that outlasts every timeout, in virtual time."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
import trio

from quorker import App
from quorker.client.gateway import SubmitOne
from quorker.connection_context import attach
from quorker.options import WorkerSettings
from quorker.worker.child_protocol import answer_request, request_to_wire
from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import AcquireLock, LeaseHeld, ReleaseLock
from quorker_transport.client.client import open_client
from quorker_transport.grants import give_back
from quorker_transport.hangfire_api.records import Invocation, LeaseLost
from quorker_transport.hangfire_api.storage import StorageConnection
from tests.support import loopback_members
from tests.support.loopback_members import Mood
from tests.support.virtual_members import virtual_members

pytestmark = pytest.mark.trio
TIMEOUT = 2.5
every_outage = pytest.mark.parametrize("mood", [Mood.MUTE, Mood.DEAF, Mood.REFUSE])


@pytest.fixture(autouse=True)
def rare_retries(monkeypatch):
    monkeypatch.setattr(loopback_members, "RETRY_MS", 700)


class World:
    def __init__(self, members, network, client):
        self.members, self.network, self.client = members, network, client
        self.member, self.store, self.storage = members.all[0], members.store, StorageConnection(client)

    @asynccontextmanager
    async def outage(self, mood, seconds=25):
        """Begin an outage that lasts for `seconds` after the block. `took` is the block's time."""
        self.member.mood, began = mood, trio.current_time()
        yield
        self.took = trio.current_time() - began
        await trio.sleep(seconds)
        self.member.mood = Mood.SERVE
        await trio.sleep(5)

    @property
    def held(self):
        return len(self.store.leases) + len(self.store.locks)

    @property
    def has_job(self):
        return self.store.query("has_waiting", {"queues": ["q"]})

    async def fetch(self):
        return await self.storage.try_fetch_next_job(["q"])

    async def lock(self, name="a"):
        return await self.storage.acquire_distributed_lock(name, 60)

    async def commit(self, fetched):
        async with self.storage.create_write_transaction() as write:
            write.remove_from_queue(fetched)
            await write.commit()


@asynccontextmanager
async def one_job(timeout=TIMEOUT):
    async with (
        virtual_members(1) as (members, network),
        open_client(members.addresses, default_timeout=timeout) as client,
    ):
        world = World(members, network, client)
        async with world.storage.create_write_transaction() as write:
            write.add_to_queue("q", write.create_job(Invocation("resize"), {}, 10**10))
            await write.commit()
        yield world


async def leave(stack, end):
    with trio.CancelScope() as scope, suppress(KeyboardInterrupt):
        async with stack:
            if end == "interrupt":
                raise KeyboardInterrupt
            if end == "cancel":
                scope.cancel()


@every_outage
@pytest.mark.parametrize("take", [World.fetch, World.lock])
async def test_request_that_times_out_has_an_honest_error_and_leaves_nothing(autojump_clock, mood, take):
    async with one_job() as world:
        await world.lock("keeps the session")
        async with world.outage(mood):
            with pytest.raises(NotApplied if mood is Mood.REFUSE else Unknown):
                await take(world)
        assert (world.held, world.has_job) == (1, True)


@pytest.mark.parametrize("patience", [1, 10])
async def test_request_that_was_only_refused_is_never_applied(autojump_clock, patience, monkeypatch):
    async with one_job() as world:
        monkeypatch.setattr(world.client, "submit_nowait", lambda *_: None)  # Nothing is given back.
        async with world.outage(Mood.REFUSE, 0):
            with trio.move_on_after(patience), suppress(NotApplied):
                await world.fetch()
        assert not world.held


@every_outage
@pytest.mark.parametrize("take", [World.fetch, World.lock])
async def test_cancelled_request_ends_soon_and_leaves_nothing(autojump_clock, mood, take):
    async with one_job() as world:
        async with world.outage(mood):
            with trio.move_on_after(0.5) as scope:
                await take(world)
        assert scope.cancelled_caught
        assert world.took < 1.6
        assert (world.held, world.has_job) == (0, True)


async def test_grant_is_given_back_after_an_outage_of_days(autojump_clock):
    async with one_job() as world:
        lock = await world.lock()
        async with world.outage(Mood.MUTE):
            with pytest.raises(Unknown):
                await world.fetch()
            world.member.mood = Mood.DEAF
            await lock.release()
            world.network.stood_still_ms = 3 * 24 * 3600 * 1000
        assert not world.held


@every_outage
@pytest.mark.parametrize(("end", "seconds"), [("cancel", 1), ("interrupt", 1), ("return", 8)])
async def test_nested_blocks_share_one_wait_and_give_everything_back(autojump_clock, mood, end, seconds):
    async with one_job(timeout=30) as world:
        stack = AsyncExitStack()
        for held in [await world.fetch(), *[await world.lock(name) for name in "abc"]]:
            await stack.enter_async_context(held)
        async with world.outage(mood, 40):
            await leave(stack, end)
        assert world.took == pytest.approx(seconds, abs=0.1)
        assert (world.held, world.has_job) == (0, True)
        await (await world.lock()).release()
        assert not world.held, "after the outage, a release waits for its reply again"


@every_outage
async def test_cancelled_requeue_returns_the_job(autojump_clock, mood):
    async with one_job() as world:
        fetched = await world.fetch()
        async with world.outage(mood):
            with trio.move_on_after(1):
                await fetched.requeue()
        assert (world.held, world.has_job) == (0, True)
        assert not await fetched.remove_from_queue()


async def test_requeue_that_raises_not_applied_has_no_effect(autojump_clock):
    async with one_job() as world:
        fetched = await world.fetch()
        async with world.outage(Mood.REFUSE):
            with pytest.raises(NotApplied):
                await fetched.requeue()
        assert await fetched.remove_from_queue()


@pytest.mark.parametrize("patience", [0, 10])
@pytest.mark.parametrize("in_transaction", [False, True])
async def test_acknowledgement_without_a_reply_is_no_loss_and_can_be_repeated(
    autojump_clock, patience, in_transaction
):
    async def acknowledge():
        with trio.move_on_after(patience), suppress(Unknown):
            await (world.commit(fetched) if in_transaction else fetched.remove_from_queue())

    async with one_job() as world, await world.fetch() as fetched:
        async with fetched.renewing() as lease:
            async with world.outage(Mood.MUTE, 0.1):
                await acknowledge()
            await trio.sleep(11)
            assert not lease.is_lost
            assert [await fetched.remove_from_queue() for _ in range(2)] == [True, False]
        assert not world.has_job


async def test_renewal_does_not_begin_after_a_cancelled_requeue(autojump_clock):
    async with one_job() as world, await world.fetch() as fetched:
        with trio.move_on_after(0):
            await fetched.requeue()
        with pytest.raises(LeaseLost):
            await AsyncExitStack().enter_async_context(fetched.renewing())


@pytest.mark.parametrize("has_block", [False, True])
async def test_failed_commit_keeps_its_lock_only_until_the_end_of_its_block(autojump_clock, has_block):
    async with one_job() as world, AsyncExitStack() as stack:
        write = world.storage.create_write_transaction()
        if has_block:
            await stack.enter_async_context(write)
        await write.acquire_distributed_lock("a", 0)
        write.increment_counter("c")
        write.require(LeaseHeld(1))
        with pytest.raises(Rejected):
            await write.commit()
        assert world.held == has_block


async def test_lock_is_lost_at_its_local_deadline_unless_it_was_released(autojump_clock):
    async with one_job() as world:
        async with await world.lock("b") as released:
            lock = await world.lock()
        async with world.outage(Mood.DEAF):
            await trio.sleep(7.9)
            assert not lock.is_lost
            await trio.sleep(0.2)
            assert lock.is_lost
        assert (lock.is_lost, released.is_lost) == (True, False)


async def test_lock_that_is_granted_after_an_outage_is_not_lost(autojump_clock):
    async def take():
        assert not (await world.lock()).is_lost

    async with one_job(timeout=30) as world, trio.open_nursery() as nursery, world.outage(Mood.DEAF, 20):
        nursery.start_soon(take)


async def test_lock_is_lost_with_its_session_or_its_connection(autojump_clock):
    async with one_job() as world:
        first = await world.lock()
        world.members.pass_time(20_000)
        await trio.sleep(0.1)
        second = await world.lock()
        assert (first.is_lost, second.is_lost) == (True, False)
        world.client.stop()
        began = trio.current_time()
        await second.release()
        assert (second.is_lost, trio.current_time()) == (True, began)


async def test_release_of_a_lock_with_a_ttl_continues_in_the_next_session(autojump_clock):
    async with one_job() as world:
        _, token = await world.client.submit(AcquireLock("a", 600_000))
        async with world.outage(Mood.DEAF):
            await give_back(world.client, ReleaseLock("a", token))
            world.members.pass_time(20_000)
        assert not world.held


async def test_release_of_a_worker_process_outlasts_the_outage(autojump_clock):
    app = App("test")
    async with one_job() as world, attach(app, world.client, WorkerSettings(0, None)):
        _, token = await world.client.submit(AcquireLock("a", 600_000))
        release = request_to_wire(SubmitOne(ReleaseLock("a", token)))
        async with world.outage(Mood.REFUSE):
            await answer_request(app.gateway(), release)
        assert not world.held
        assert (await answer_request(app.gateway(), release))[:2] == ["error", "Rejected"]


async def test_ctrl_c_in_a_lock_of_the_app_does_not_wait_for_the_cluster(autojump_clock):
    app, stack = App("test"), AsyncExitStack()
    async with one_job() as world, attach(app, world.client, WorkerSettings(0, None)):
        await stack.enter_async_context(app.lock("a"))
        async with world.outage(Mood.DEAF):
            await leave(stack, "interrupt")
        assert (world.took, world.held) == (pytest.approx(1), 0)


@pytest.mark.parametrize("error", [ValueError, SystemExit])
async def test_failed_block_releases_its_lock_before_the_program_can_exit(autojump_clock, error):
    async def fail():
        with suppress(error):
            async with stack:
                raise error
        assert not world.held

    app, stack = App("test"), AsyncExitStack()
    async with one_job() as world, attach(app, world.client, WorkerSettings(0, None)):
        await stack.enter_async_context(app.lock("a", ttl=3600))
        async with trio.open_nursery() as nursery, world.outage(Mood.REFUSE, 5):
            nursery.start_soon(fail)


async def test_observer_cannot_fetch(autojump_clock):
    async with one_job() as world, open_client(world.members.addresses, observer=True) as observer:
        with pytest.raises(InvalidInput, match="only observes"):
            await StorageConnection(observer).fetch_next_job("q")
