"""Holders stop by their local deadline, in virtual time (guarantees T2 and T3)."""

import time
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from quorker import App, LockLost
from quorker.client.lock_requests import Hold, LockRequest, hold_lock, take_lock
from quorker.connection_context import attach
from quorker.options import WorkerSettings
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.catalogue import AcquireLock, EnqueueJobs, KeepAlive, NewJob, ReleaseLock
from quorker_transport.client.client import open_client
from quorker_transport.clock import monotonic_ms
from quorker_transport.machine import REAL
from tests.support.loopback_members import Mood
from tests.support.virtual_members import virtual_members

pytestmark = pytest.mark.trio
ENQUEUE = EnqueueJobs((NewJob("send", b"", "default"),))


class Holder:
    """A client with a lease of 10 seconds. `lost_ms` says when it was told of a loss."""

    def __init__(self, members, network, client):
        self.members, self.network, self.client = members, network, client
        self.member, self.app, self.lost_ms = members.all[0], App("test"), []

    def on_lost(self, *_):
        self.lost_ms.append(monotonic_ms())

    async def renew(self):
        await self.client.submit(KeepAlive())
        return monotonic_ms()

    @asynccontextmanager
    async def job(self):
        async with self.client.worker(["default"], 1, self.on_lost) as self.receiver:
            await self.client.submit(ENQUEUE)
            (self.grant,) = await self.receiver.receive()
            yield

    @asynccontextmanager
    async def lock(self, **options):
        """Hold a lock, which must be lost by the end of the block."""
        async with attach(self.app, self.client, WorkerSettings(0, None)):
            with pytest.raises(LockLost):
                async with self.app.lock("a", on_lost=self.on_lost, **options):
                    yield

    def delay_requests(self, nursery, seconds):
        serve = self.member.on_client_requests

        async def serve_later(*arrived):
            await trio.sleep(seconds)
            serve(*arrived)

        self.member.on_client_requests = partial(nursery.start_soon, serve_later)


@asynccontextmanager
async def holding():
    async with virtual_members(1) as (members, network), open_client(members.addresses) as client:
        await client.submit(KeepAlive())
        yield Holder(members, network, client)


@pytest.mark.parametrize("kind", ["job", "lock"])
async def test_holder_is_stopped_four_fifths_of_its_lease_after_its_last_renewal(autojump_clock, kind):
    async with holding() as holder, getattr(holder, kind)():
        await trio.sleep(0.07)
        renewed_ms = await holder.renew()
        holder.member.mood = Mood.DEAF
        await trio.sleep(12)
        assert holder.lost_ms[0] - renewed_ms == pytest.approx(8_000, abs=2)
        holder.member.mood = Mood.SERVE


@pytest.mark.parametrize("kind", ["job", "lock"])
async def test_holder_is_stopped_soon_after_its_machine_wakes_up_too_late(autojump_clock, kind):
    async with holding() as holder, getattr(holder, kind)():
        await trio.sleep(2.1)
        holder.member.mood, holder.network.stood_still_ms = Mood.DEAF, 60_000
        await trio.sleep(0.26)
        assert holder.lost_ms
        holder.member.mood = Mood.SERVE


async def test_lock_is_lost_with_its_session_although_the_next_session_is_open(autojump_clock):
    async with holding() as holder, holder.lock():
        holder.members.pass_time(20_000)
        await trio.sleep(0.21)
        assert holder.client.lease_seconds > 0
        assert holder.lost_ms


async def test_time_to_live_of_a_lock_counts_from_its_request(autojump_clock):
    async with holding() as holder, trio.open_nursery() as nursery:
        holder.delay_requests(nursery, 1)
        sent_ms = monotonic_ms()
        async with holder.lock(ttl=5):
            await trio.sleep(5)
        assert holder.lost_ms[0] - sent_ms == pytest.approx(4_000, abs=2)


async def wait_in_line(holder, request, after_grant):
    """Return the lock that `request` gets. The notice of its grant is lost."""
    _, token = await holder.client.submit(AcquireLock("a"))

    async def release():
        await trio.sleep(0.1)
        holder.client.locks.on_granted = lambda *_: None
        await holder.client.submit(ReleaseLock("a", token))
        await after_grant()
        holder.client.locks.wake_all()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(release)
        return await take_lock(holder.client, request)


async def test_time_to_live_of_a_lock_counts_from_its_grant_if_the_waiter_hears_of_it_late(autojump_clock):
    async with holding() as holder:
        apply, granted_ms = holder.members.apply, monotonic_ms() + 100

        async def let_time_pass_without_an_entry():
            await trio.sleep(2)
            holder.members.apply = partial(apply, later_ms=2_000)

        held = await wait_in_line(holder, LockRequest("a", 5_000, None), let_time_pass_without_an_entry)
        assert granted_ms + 4_000 < held.until_ms <= granted_ms + 2_000 + 0.8 * 3_000


async def test_lock_that_has_gone_to_the_next_holder_before_its_grant_is_read_is_not_held(autojump_clock):
    async with holding() as holder:
        query = holder.client.query

        async def pass_the_lock_on(name, args):
            await holder.client.submit(ReleaseLock("a", (await query(name, args)).value["token"]))
            await holder.client.submit(AcquireLock("a"))
            return await query(name, args)

        holder.client.query = pass_the_lock_on
        with pytest.raises(NotApplied, match="was granted, but"):
            await take_lock(holder.client, LockRequest("a", 0, None))


async def test_grant_does_not_start_while_no_session_is_open(autojump_clock):
    async with holding() as holder, holder.job():
        holder.receiver.on_arrival = lambda grants: pytest.fail("it has started")
        holder.client.driver.on_lost("it has expired")
        holder.client.driver.on_grants([holder.grant._replace(token=holder.grant.token + 1)])


async def test_outcome_of_a_job_is_sent_for_as_long_as_an_outage_lasts(autojump_clock):
    """Log time stands still meanwhile, so the job would stay with this session."""
    async with holding() as holder, holder.job():
        holder.member.mood = Mood.DEAF
        holder.receiver.complete_nowait(holder.grant, b"")
        await trio.sleep(90)
        holder.member.mood = Mood.SERVE
        await trio.sleep(3)
        assert holder.members.store.jobs[holder.grant.job_id].state == "Succeeded"


async def test_lease_counts_from_when_another_thread_sent_its_command(autojump_clock):
    async with holding() as holder:
        await trio.sleep(1)
        token = trio.lowlevel.current_trio_token()
        assert holder.client.submit_from_thread(KeepAlive(), None, lambda *_: None, token)
        await trio.sleep(0.5)
        assert holder.client.lease_seconds == pytest.approx(7.5, abs=0.002)


@pytest.mark.linux  # only Linux has a clock that would stop
async def test_clock_of_leases_counts_while_the_machine_is_suspended():
    assert REAL.monotonic_ns.args == (time.CLOCK_BOOTTIME,)


async def test_job_continues_until_the_deadline_that_another_process_has_extended(autojump_clock):
    async with holding() as holder, holder.job():
        until_ms = await holder.renew() + 20_000
        holder.client.driver.extended_deadline_ms = lambda: until_ms
        holder.member.mood = Mood.DEAF
        await trio.sleep(19.9)
        assert not holder.lost_ms
        await trio.sleep(1)
        assert holder.lost_ms


@pytest.mark.parametrize("report", ["release_nowait", "fail_nowait"])
async def test_answered_report_frees_its_slot_and_ends_the_wait_of_a_shutdown(autojump_clock, report):
    async with holding() as holder, holder.job():
        receiver = holder.receiver
        await receiver.stop()
        getattr(receiver, report)(holder.grant, *(("Error", "", "") if report == "fail_nowait" else ()))
        assert receiver.held == 1
        with trio.fail_after(1):
            await receiver.wait_reported()
        assert receiver.held == 0


@pytest.mark.parametrize(("is_interrupted", "seconds"), [(True, 1), (False, 5)])
async def test_release_waits_only_a_second_for_a_slow_member_after_ctrl_c(
    autojump_clock, nursery, is_interrupted, seconds
):
    """Ctrl-C ends a sync block in its own thread, so no scope of the event loop is cancelled."""
    hold = Hold(LockRequest("a", 0, 0), None)

    def leave_the_block(_):
        holder.delay_requests(nursery, 5)
        hold.is_interrupted = is_interrupted
        hold.release.set()

    hold.granted.add_done_callback(leave_the_block)
    async with holding() as holder:
        began = trio.current_time()
        await hold_lock(holder.client, hold)
        assert trio.current_time() - began == pytest.approx(seconds, abs=0.1)
