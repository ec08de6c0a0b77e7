"""`fetched.renewing()` keeps a lease, and reports its loss by the deadline, in virtual time."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from quorker.admin import changes
from quorker.admin.reads import run
from quorker_core.errors import InvalidInput, NotApplied
from quorker_core.jobs.commands.catalogue import AckFetched, RenewFetched, Transaction
from quorker_transport.client.client import open_client
from quorker_transport.clock import monotonic_ms
from quorker_transport.hangfire_api.records import Invocation, LeaseLost
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.member.memory import MemoryStore
from tests.support.virtual_members import virtual_members

pytestmark = pytest.mark.trio


class Holder:
    """A connection that holds a fetch. `before` and `after` map kinds of commands to async
    functions, which delay or fail a command or its reply."""

    def __init__(self, connection):
        self.connection, self.storage = connection, StorageConnection(self)
        self.before, self.after, self.renewals_ms, self.losses = {}, {}, [], []

    def __getattr__(self, name):
        return getattr(self.connection, name)

    async def submit(self, command):
        if isinstance(command, RenewFetched):
            self.renewals_ms.append(monotonic_ms())
        await self.before.get(type(command), trio.lowlevel.checkpoint)()
        value = await self.connection.submit(command)
        await self.after.get(type(command), trio.lowlevel.checkpoint)()
        return value

    async def submit_followed(self, command, resolve, *_, **__):
        value = await self.submit(command)
        resolve(value, None)
        return value

    async def set_lease(self, ms):
        await run(self.connection, changes.set_store_limits("test", {"invisibility_ms": ms}))

    def renewing(self):
        return self.fetched.renewing(on_lost=lambda reason: self.losses.append((monotonic_ms(), reason)))


@asynccontextmanager
async def holding(lease_ms):
    """Yield a holder on a store in memory whose clock follows the virtual time."""

    async def follow_the_clock():
        while True:
            await trio.sleep(0.1)
            memory.advance(monotonic_ms() - began_ms - memory.lt)

    async with virtual_members(1), trio.open_nursery() as nursery:
        memory, began_ms = MemoryStore(), monotonic_ms()
        nursery.start_soon(follow_the_clock)
        yield await fetch(memory.connect(), lease_ms)
        nursery.cancel_scope.cancel()


async def fetch(connection, lease_ms):
    holder = Holder(connection)
    await holder.set_lease(lease_ms)
    async with holder.storage.create_write_transaction() as write:
        write.add_to_queue("q", write.create_job(Invocation("resize"), {}, 10**8))
        await write.commit()
    holder.fetched = await holder.storage.fetch_next_job(["q"])
    return holder


async def work(holder, seconds, *steps):
    """Take these steps in a renewing block, and stay in it for `seconds`."""
    async with holder.renewing() as lease:
        for step in steps:
            await step()
        await trio.sleep(seconds)
    return lease


async def test_lease_is_kept_during_the_block_and_ends_afterwards(autojump_clock):
    async with holding(3_000) as holder:
        assert not (await work(holder, 9.5)).is_lost
        assert (len(holder.renewals_ms), await holder.storage.try_fetch_next_job(["q"])) == (10, None)
        await trio.sleep(3)
        assert not await holder.fetched.renew()
        assert holder.losses == []


@pytest.mark.slow
async def test_client_that_only_renews_a_fetch_keeps_its_session(autojump_clock):
    async with virtual_members(1) as (members, _), open_client(members.addresses) as client:
        holder = await fetch(client, 300_000)
        await work(holder, 120)
        assert await holder.fetched.remove_from_queue()


async def test_deadline_counts_from_when_the_renewal_was_sent(autojump_clock):
    async def hang_from_now_on():
        holder.before[RenewFetched] = trio.sleep_forever

    async with holding(3_000) as holder:
        holder.after[RenewFetched] = partial(trio.sleep, 0.7)
        with pytest.raises(LeaseLost, match="time to live is over"):
            await work(holder, 5, hang_from_now_on)
        ((lost_ms, _),) = holder.losses
        assert lost_ms - holder.renewals_ms[0] == pytest.approx(2_400, abs=2)


async def test_lease_is_lost_with_its_session_although_its_limit_is_long(autojump_clock):
    async def replace_session():
        holder.connection._replace_session()

    async with holding(300_000) as holder:
        with pytest.raises(LeaseLost, match="session that held it has ended"):
            await work(holder, 1, replace_session)
        assert len(holder.losses) == 1


async def test_failed_renewals_are_retried_until_the_deadline(autojump_clock):
    async def refuse():
        raise NotApplied("no leader")

    async def outage(seconds=2.2):
        holder.before[RenewFetched] = refuse
        await trio.sleep(seconds)
        holder.before.clear()

    async with holding(3_000) as holder:
        assert not (await work(holder, 5, outage)).is_lost
        with pytest.raises(LeaseLost, match="time to live is over"):
            await work(holder, 0, partial(outage, 2.5))


async def test_block_does_not_begin_with_a_lost_lease(autojump_clock):
    async def never():
        pytest.fail("the block began")

    async with holding(1_000) as holder:
        await trio.sleep(2)
        with pytest.raises(LeaseLost, match="taken the job back"):
            await work(holder, 0, never)


async def test_limit_that_is_raised_does_not_prolong_a_lease_that_has_ended(autojump_clock):
    async def raise_the_limit_late():
        await trio.sleep(2)
        await holder.set_lease(300_000)

    async with holding(1_000) as holder:
        holder.after[RenewFetched] = raise_the_limit_late
        with pytest.raises(LeaseLost):
            await work(holder, 0)


async def test_holder_follows_a_lowered_limit_that_leaves_time_for_a_renewal(autojump_clock):
    async with holding(300_000) as holder:
        assert not (await work(holder, 40, lambda: holder.set_lease(15_000))).is_lost


async def test_renewal_follows_a_lowered_limit_that_its_own_member_has_not_applied(autojump_clock):
    async def query(name, args, consistency="local"):
        return stale if consistency == "local" else await holder.connection.query(name, args)

    async def lower_and_hang_after_one_renewal():
        holder.query = query
        await holder.set_lease(1_500)
        await trio.sleep(1.1)
        holder.before[RenewFetched] = trio.sleep_forever

    async with holding(3_000) as holder:
        stale = await holder.query("store_limits", {})
        with pytest.raises(LeaseLost):
            await work(holder, 5, lower_and_hang_after_one_renewal)
        assert holder.losses[0][0] - holder.renewals_ms[1] == pytest.approx(1_200, abs=2)


async def test_many_holders_keep_their_leases_at_a_member_that_answers_one_query_at_a_time(autojump_clock):
    async def query(name, args, consistency="local"):
        async with turn:
            await trio.sleep(0.2)
            return await first.connection.query(name, args)

    async with holding(3_000) as first, trio.open_nursery() as nursery:
        turn = trio.Lock()
        for holder in [await fetch(first.connection, 3_000) for _ in range(20)]:
            holder.query = query
            nursery.start_soon(work, holder, 4)


@pytest.mark.parametrize("how", ["limit", "maintain"])
async def test_lease_that_is_taken_back_early_is_reported_by_the_next_renewal(autojump_clock, how):
    async with holding(300_000) as holder:
        step = (lambda: holder.set_lease(1)) if how == "limit" else (lambda: holder.storage.maintain(0))
        with pytest.raises(LeaseLost, match="taken the job back"):
            await work(holder, 11, step)
        assert holder.losses[0][0] - holder.renewals_ms[0] == pytest.approx(10_000, abs=2)


@pytest.mark.parametrize("reply_seconds", [0, 1.5])
@pytest.mark.parametrize("kind", [AckFetched, Transaction])
async def test_acknowledgement_is_no_loss_even_if_a_renewal_overtakes_its_reply(
    autojump_clock, kind, reply_seconds
):
    async def commit():
        async with holder.storage.create_write_transaction() as write:
            write.remove_from_queue(holder.fetched)
            await write.commit()

    async with holding(3_000) as holder:
        holder.after[kind] = partial(trio.sleep, reply_seconds)
        lease = await work(holder, 5, commit if kind is Transaction else holder.fetched.remove_from_queue)
        assert (lease.is_lost, holder.losses) == (False, [])
        assert holder.renewals_ms[-1] - holder.renewals_ms[0] <= 1_000 * reply_seconds


async def test_refused_acknowledgement_is_a_loss(autojump_clock):
    async with holding(3_000) as holder:
        with pytest.raises(LeaseLost):
            await work(holder, 0, lambda: holder.storage.maintain(0), holder.fetched.remove_from_queue)


async def test_error_of_the_block_is_neither_wrapped_nor_hidden(autojump_clock):
    async def fail():
        await holder.storage.maintain(0)
        await trio.sleep(2)
        raise KeyError("own")

    async with holding(3_000) as holder:
        with pytest.raises(KeyError):
            await work(holder, 0, fail)


async def test_cancelled_block_keeps_its_lease_while_it_cleans_up_and_then_requeues(autojump_clock):
    async def clean_up_slowly(holder):
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(3)
                assert await holder.storage.try_fetch_next_job(["q"]) is None

    async with holding(1_000) as holder:
        with trio.move_on_after(0.5) as scope:
            async with holder.fetched, holder.renewing():
                await clean_up_slowly(holder)
        assert scope.cancelled_caught
        assert await holder.storage.try_fetch_next_job(["q"]) is not None


async def test_error_of_on_lost_is_only_logged(autojump_clock, caplog):
    async with holding(1_000) as holder:
        holder.losses = None
        with pytest.raises(LeaseLost):
            await work(holder, 1, lambda: holder.storage.maintain(0))
        assert "on_lost of the fetched job" in caplog.text


async def test_on_lost_needs_no_parameter(autojump_clock):
    async def lose(holder):
        async with holder.fetched.renewing(on_lost=lost.set):
            await holder.storage.maintain(0)
            await lost.wait()

    lost = trio.Event()
    async with holding(1_000) as holder:
        with pytest.raises(LeaseLost):
            await lose(holder)


async def test_wrong_uses_are_refused(autojump_clock):
    async with holding(1_000) as holder:
        for on_lost in ("stop", trio.sleep):
            with pytest.raises(InvalidInput, match="on_lost is"):
                holder.fetched.renewing(on_lost=on_lost)
        await holder.fetched.requeue()
        with pytest.raises(InvalidInput, match="already acknowledged or requeued"):
            holder.renewing()
