"""Callers that wait for jobs share their queries, and none of them is forgotten."""

from contextlib import asynccontextmanager
from random import Random

import pytest
import trio

from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.catalogue import SetServerPaused
from quorker_transport.client.client import open_client
from quorker_transport.hangfire_api.records import Invocation, ServerContext
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.member.memory import MemoryStore
from tests.support.local_cluster import local_cluster
from tests.support.loopback_members import Mood
from tests.support.virtual_members import virtual_members

pytestmark = pytest.mark.trio
both_kinds = pytest.mark.parametrize("is_remote", [False, True])


class Fetchers:
    def __init__(self, connection, store, nursery):
        self.storage, self.store, self._nursery = StorageConnection(connection), store, nursery
        self.fetched, self.queries = [], 0
        query = connection.query

        async def counted(*args, **options):
            self.queries += 1
            return await query(*args, **options)

        connection.query = counted

    def start(self, queue):
        async def fetch():
            with scope:
                self.fetched.append((await self.storage.fetch_next_job(queue)).queue)

        scope = trio.CancelScope()
        self._nursery.start_soon(fetch)
        return scope

    async def enqueue(self, *queues):
        async with self.storage.create_write_transaction() as write:
            for queue in queues:
                write.add_to_queue(queue, write.create_job(Invocation("resize"), {}, 10**8))
            await write.commit()


@asynccontextmanager
async def fetchers_of(is_remote):
    memory = MemoryStore()
    async with (
        virtual_members(1) as (members, _),
        open_client(members.addresses, name="own") as client,
        trio.open_nursery() as nursery,
    ):
        connection, store = (client, members.store) if is_remote else (memory.connect("own"), memory.store)
        yield Fetchers(connection, store, nursery)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("different", "each_poll"), [(1, 1), (64, 1), (65, 2)])
async def test_waiting_fetches_of_a_client_share_their_polls(autojump_clock, different, each_poll):
    queues = sorted(f"queue-{n % different}" for n in range(70))
    async with fetchers_of(is_remote=True) as fetchers:
        for queue in queues:
            fetchers.start(queue)
        await trio.sleep(0.51)
        fetchers.queries = 0
        await trio.sleep(1)
        assert fetchers.queries == 20 * each_poll
        await fetchers.enqueue(queues[-1])
        await trio.sleep(0.06)
        assert fetchers.fetched == queues[-1:]


@both_kinds
@pytest.mark.parametrize("seed", range(5))
async def test_burst_reaches_all_callers_whichever_others_were_cancelled(autojump_clock, is_remote, seed):
    random = Random(seed)
    async with fetchers_of(is_remote) as fetchers:
        waiting = [(queue, fetchers.start(queue)) for queue in random.choices(["one", "two"], k=30)]
        random.shuffle(waiting)
        for _ in range(20):
            await trio.sleep(random.choice([0, 0, 0.03]))
            waiting.pop()[1].cancel()
        await fetchers.enqueue(*(queue for queue, _ in waiting))
        await trio.sleep(0.06)
        assert len(fetchers.fetched) == 10


@both_kinds
async def test_paused_fetchers_write_few_entries_and_resume(autojump_clock, is_remote):
    async with fetchers_of(is_remote) as fetchers:
        await fetchers.enqueue(*["images"] * 20)
        await fetchers.storage.connection.submit(SetServerPaused("own", True))
        for _ in range(20):
            fetchers.start("images")
        await trio.sleep(1)
        before = fetchers.store.applied_index
        await trio.sleep(5)
        assert (fetchers.store.applied_index - before, fetchers.fetched) == (10, [])
        await fetchers.storage.connection.submit(SetServerPaused("own", False))
        await trio.sleep(0.6)
        assert len(fetchers.fetched) == 20


async def fetch_in_vain(connection, queue, why):
    with pytest.raises(NotApplied, match=why):
        await StorageConnection(connection).fetch_next_job(queue)


async def test_all_waiting_fetches_learn_that_no_member_answers(autojump_clock):
    async with (
        virtual_members(1) as (members, _),
        open_client(members.addresses, default_timeout=2) as client,
    ):
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.relative_deadline = 6
            for n in range(30):
                nursery.start_soon(fetch_in_vain, client, f"q{n % 5}", "no member answered")
            await trio.sleep(1)
            members.all[0].mood = Mood.DEAF
        assert not nursery.cancel_scope.cancel_called


@pytest.mark.slow
async def test_waiting_fetch_ends_with_its_member(tmp_path):
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery, local_cluster(tmp_path, 1) as cluster:
            nursery.start_soon(fetch_in_vain, cluster[1], "q", "the member has stopped")
            await cluster.wait_leader()


async def test_one_name_is_not_split_into_letters():
    storage = StorageConnection(MemoryStore().connect())
    async with storage.create_write_transaction() as write:
        write.add_to_queue("images", write.create_job(Invocation("resize"), {}, 10**8))
        write.add_to_set("retries", "1")
        await write.commit()
    await storage.announce_server("one", ServerContext(1, "images"))
    assert (await storage.try_fetch_next_job("images")).queue == "images"
    assert await storage.get_set_count_limited("retries", 9) == 1
    assert [each["queues"] for each in await storage.monitoring.servers()] == [["images"]]
