"""Any number of callers can wait for locks and results. They are notified or queued."""

import math
from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from quorker import App, LockTimeout
from quorker.client.lock_requests import LockRequest, take_lock
from quorker.connection_context import attach
from quorker.options import WorkerSettings
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import VALUES_PER_COMMAND_MAX
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.session_terms import LEASE_SHARE
from quorker_core.wire.requests import UNANSWERED_MAX, WAITS_MAX
from quorker_jepsen_like.waiting import wait_until
from quorker_transport import lease_watch, lock_waits
from quorker_transport.client.client import open_client
from quorker_transport.clock import monotonic_ms
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.member.memory import MemoryStore
from quorker_transport.member.request_handler import ConnectedClient
from tests.support.calls import enqueue
from tests.support.documented_limits import reaches
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio

MANY = DEFAULT_LIMITS.max_session_locks + 100


def count_queries(connection):
    asked, query = Counter(), connection.query
    connection.query = lambda name, *args, **options: asked.update([name]) or query(name, *args, **options)
    return asked


@asynccontextmanager
async def app_on(connection):
    app = App("limits")
    async with attach(app, connection, WorkerSettings(0, None)):
        yield app


@asynccontextmanager
async def member_and_client(directory):
    async with local_cluster(directory, 1) as cluster, open_client([cluster[1].address]) as client:
        yield await cluster.wait_leader(), client


class Steps(trio.abc.Instrument):
    count = 0

    def before_task_step(self, task):
        self.count += 1


# Locks --------------------------------------------------------------------------------------------


@reaches("Callers of a process in the cluster's queues for locks", lock_waits.TICKETS_MAX)
@pytest.mark.slow
@pytest.mark.parametrize("ttl", [None, 600])
async def test_more_callers_than_a_session_has_tickets_get_a_lock_in_order(ttl, autojump_clock):
    async def take(number):
        async with app.lock("a", ttl=ttl):
            served.append(number)

    connection, served = MemoryStore().connect(), []
    asked = count_queries(connection)
    async with app_on(connection) as app, trio.open_nursery() as nursery, app.lock("a"):
        for number in range(MANY):
            nursery.start_soon(take, number)
            await trio.testing.wait_all_tasks_blocked()
        assert connection.query_now("lock", {"resource": "a"})["waiting"] == lock_waits.TICKETS_MAX
        asked.clear()
        await trio.sleep(10 * lock_waits.CHECK_SECONDS)
        assert asked["lock_ticket"] <= 10
        async with app.lock("b"):  # The callers of another lock are not in its way.
            pass
        with pytest.raises(LockTimeout, match="within 1 s"):
            await app.lock("a", timeout=1).__aenter__()
    assert served == [*range(MANY)]
    assert asked["lock_ticket"] + asked["lock"] < 3 * MANY
    assert not connection.locks._callers


async def test_held_locks_share_one_timer_and_all_notice_their_loss(autojump_clock):
    memory, lost, steps = MemoryStore(), [], Steps()
    connection = memory.connect(ttl_ms=10_000)
    async with app_on(connection) as app:
        for number in range(100):
            await app.lock(f"lock {number}", on_lost=lost.append).__aenter__()
        trio.lowlevel.add_instrument(steps)
        await trio.sleep(10 * lease_watch.WATCH_SECONDS)
        assert steps.count < 30
        connection.vanish()
        memory.advance(9_000)
        await trio.sleep(1.1 * lease_watch.WATCH_SECONDS)
        assert len(lost) == 100


async def test_waiter_whose_notice_is_lost_gets_the_lock_and_counts_only_the_time_that_is_left(
    autojump_clock,
):
    async def take():
        granted.append(await take_lock(waiter, LockRequest("a", 60_000, None)))

    memory, granted = MemoryStore(), []
    holder, waiter = memory.connect("holder"), memory.connect("waiter")
    waiter.on_notice = lambda notice: None
    await holder.submit(c.AcquireLock("a"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(take)
        await trio.testing.wait_all_tasks_blocked()
        await holder.close()
        memory.lt += 50_000  # The store's clock shows this time only with the next entry.
        before_ms = monotonic_ms()
    assert before_ms <= granted[0].until_ms - 10_000 * LEASE_SHARE <= monotonic_ms()
    assert trio.current_time() == lock_waits.CHECK_SECONDS


async def hand_over(member, holder, waiter, monkeypatch, *, reconnects):
    held = await StorageConnection(holder).acquire_distributed_lock("a", 0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(StorageConnection(waiter).acquire_distributed_lock, "a", 60)
        await wait_until(lambda: member.replica.store.locks["a"].waiters, "the caller waits")
        await waiter.query("clock", {})
        with monkeypatch.context() as cut:
            if reconnects:
                cut.setattr(ConnectedClient, "_on_notices", lambda self, notices: self._link.close())
            await held.release()


@pytest.mark.slow
async def test_waiters_at_a_member_and_at_a_client_are_notified_also_across_a_reconnection(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(lock_waits, "CHECK_SECONDS", math.inf)
    async with member_and_client(tmp_path) as (member, client):
        locks = lambda: member.replica.store.locks
        for holder, waiter, reconnects in (
            (member, client, False),
            (client, member, False),
            (member, client, True),
        ):
            with trio.fail_after(60):
                await hand_over(member, holder, waiter, monkeypatch, reconnects=reconnects)
            await member.submit(c.ReleaseLock("a", locks()["a"].token))


# Results and other reads --------------------------------------------------------------------------


@reaches("Results that a client waits for with notification", WAITS_MAX)
@reaches("Open reads and waits of a client", UNANSWERED_MAX)
@pytest.mark.slow
async def test_waits_and_reads_beyond_the_limit_of_a_connection_are_queued(tmp_path):
    async def wait(job_id):
        await client.wait_finished(job_id, 300)
        ended.add(job_id)

    async def read():
        answers.append(await client.query("clock", {}, consistency="linearizable"))

    ended, answers = set(), []
    async with member_and_client(tmp_path) as (member, client), trio.open_nursery() as nursery:
        parts = [tuple(await enqueue(client, 1000)) for _ in range(3)]
        for part in parts:
            for job_id in part:
                nursery.start_soon(wait, job_id)
            await trio.testing.wait_all_tasks_blocked()
        await wait_until(lambda: member.driver.waiting == WAITS_MAX, "the member has the first waits")
        for _ in range(2 * UNANSWERED_MAX):
            nursery.start_soon(read)
        await wait_until(lambda: len(answers) == 2 * UNANSWERED_MAX, "all reads are answered")
        await client.submit(c.DeleteJobs(parts[-1]))
        await wait_until(lambda: len(ended) >= 1000, "the last callers do not wait for the first jobs")
        assert ended == set(parts[-1])
        for part in parts[:-1]:
            await client.submit(c.DeleteJobs(part))
    assert len(ended) == 3000


@pytest.mark.slow
async def test_request_that_a_member_has_no_place_for_is_repeated(tmp_path, monkeypatch):
    """A member counts a cancelled request a moment longer than the client does."""

    async def read():
        answers.append(await client.query("clock", {}))

    answers = []
    monkeypatch.setattr("quorker_transport.member.request_handler.UNANSWERED_MAX", 1)
    async with member_and_client(tmp_path) as (_, client), trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(read)
    assert len(answers) == 3


@reaches("Keys in one read of the storage API", VALUES_PER_COMMAND_MAX)
@pytest.mark.slow
async def test_query_is_answered_or_refused_before_it_is_sent(tmp_path):
    async with member_and_client(tmp_path) as (_, client):
        storage, keys = StorageConnection(client), [str(number) for number in range(VALUES_PER_COMMAND_MAX)]
        await client.submit(c.Transaction((), (c.AddToSet(keys[-1], "value", 1.0),)))
        assert await storage.get_set_count_limited(keys, 5) == 1
        assert await storage.get_lowest_scores_from_set(keys[-1], -math.inf, math.inf, 5) == ["value"]
        for too_much in ([*keys, "more"], [key.rjust(500) for key in keys]):
            with pytest.raises(InvalidInput, match=r"10,?000"):
                await storage.get_set_count_limited(too_much, 5)
        with pytest.raises(InvalidInput, match="ask for less"):
            await client.query("set_count_limited", {"keys": keys * 2, "limit": 5})
