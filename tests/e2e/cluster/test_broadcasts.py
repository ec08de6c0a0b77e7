"""Broadcasts reach the listeners of all members, and never the log."""

import math

import pytest
import trio

from quorker_core.errors import InvalidInput, NotApplied
from quorker_core.wire.requests import BROADCAST_BYTES_MAX
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from tests.support.local_cluster import written

pytestmark = pytest.mark.trio


def client_of(cluster, number, **options):
    return open_client([cluster.configs[number].listen], **options)


async def listen(client, *prefixes):
    heard, channel = trio.open_memory_channel(math.inf)
    await client.listen(lambda *broadcast: heard.send_nowait(broadcast), prefixes)
    return channel


async def test_listeners_of_each_member_receive_their_topics(cluster):
    first = cluster[1].replica.raft.last_index + 1
    async with client_of(cluster, 2) as sender, client_of(cluster, 3, observer=True) as far:
        everything, news = await listen(sender, ""), await listen(sender, "news")
        sport = await listen(far, "news.sport", "weather")
        large = bytes(BROADCAST_BYTES_MAX)
        for topic, data in (("mail", b"1"), ("news.art", b"2"), ("news.sport", large)):
            await sender.broadcast(topic, data)
        assert [(await everything.receive())[0] for _ in range(3)] == ["mail", "news.art", "news.sport"]
        assert await news.receive() == ("news.art", b"2")
        assert await sport.receive() == ("news.sport", large)
        assert sender.session_id == 0
    assert "news" not in repr(written(cluster[1], first))


async def test_listener_continues_after_its_member_restarted(cluster):
    async with client_of(cluster, 2) as listener:
        news = await listen(listener, "news")
        await cluster.restart(2)
        await wait_until(lambda: listener.route.connections > 1, "it is connected again")
        await listener.broadcast("news", b"back")
        assert await news.receive() == ("news", b"back")


async def test_listening_to_an_empty_list_of_topic_prefixes_ends_the_subscription(cluster):
    heard = []

    def hear(topic, _):
        heard.append(topic)

    async with client_of(cluster, 1) as client:
        await client.listen(hear, ["a"])
        await client.broadcast("a1", b"")
        await client.listen(hear, [])
        await client.broadcast("a2", b"")
    assert heard == ["a1"]


@pytest.mark.slow
async def test_member_without_a_majority_refuses_a_broadcast(cluster):
    await cluster.stop(1, 3)
    await wait_until(lambda: not cluster[2].replica.raft.leader, "no member leads")
    async with client_of(cluster, 2, default_timeout=2) as client:
        with pytest.raises(NotApplied, match="found no leader with a majority"):
            await client.broadcast("news", b"")


async def test_too_large_broadcast_is_refused(cluster):
    async with client_of(cluster, 1) as client:
        with pytest.raises(InvalidInput, match=r"has 786433 bytes .* at most 786432"):
            await client.broadcast("news", bytes(BROADCAST_BYTES_MAX + 1))
