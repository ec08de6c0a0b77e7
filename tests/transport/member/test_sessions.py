"""What happens to the sessions of a real member, of its clients and of its standbys."""

import pytest
import trio

from quorker_core.errors import StorageFailed
from quorker_core.jobs.commands.catalogue import AcquireLock, EnqueueJobs, KeepAlive, NewJob
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member import shared_member
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.shared_member import open_share
from quorker_transport.member.start import open_node

pytestmark = pytest.mark.trio
ENQUEUE = EnqueueJobs((NewJob("send", b"", "default"),))


async def test_member_stops_its_job_as_soon_as_its_session_has_ended(tmp_path):
    stopped = []
    async with (
        open_node(NodeConfig(data_dir=tmp_path)) as node,
        node.worker(["default"], 1, lambda _, reason: stopped.append(reason)) as worker,
    ):
        await node.submit(ENQUEUE)
        await worker.receive()
        async with open_client([node.address], name=node.own.session.config.name) as successor:
            await successor.submit(KeepAlive())
            assert stopped[:1] == ["replaced by a newer session"]


async def test_member_forgets_a_client_whose_connection_has_ended(tmp_path):
    """Otherwise the session of a dead worker would get jobs until it expires."""
    async with open_node(NodeConfig(data_dir=tmp_path)) as node, open_client([node.address]) as client:
        await client.submit(KeepAlive())
        connected = len(node.member.clients)
        client.stop()
        await wait_until(lambda: len(node.member.clients) < connected, "the member has noticed it")


async def member_in(nursery, config):
    """Start a member, and return a function that stops it."""
    stop, stopped = trio.Event(), trio.Event()

    async def run(task_status):
        async with open_node(config):
            task_status.started()
            await stop.wait()
        stopped.set()

    async def end():
        stop.set()
        await stopped.wait()

    await nursery.start(run)
    return end


async def test_standby_releases_its_lock_at_once_although_its_member_has_just_stopped(tmp_path, nursery):
    config = NodeConfig(data_dir=tmp_path, shared=True, profile="fast")
    stop_member = await member_in(nursery, config)
    async with open_share(config) as standby:
        await standby.connection.submit(AcquireLock("a"))
        assert standby.connection.driver.session.config.ttl_ms == config.timing.session_ttl_ms
        await stop_member()
        await standby.connection.route.wait_down()
    async with open_node(config) as node:
        assert (await node.query("locks", {}, consistency="linearizable")).value == []


async def test_standby_ends_if_the_disk_of_its_member_fails(tmp_path, nursery, monkeypatch):
    def fail(_):
        raise StorageFailed("fsync failed")

    config = NodeConfig(data_dir=tmp_path, shared=True, profile="fast")
    stop_member = await member_in(nursery, config)

    async def stand_by():
        async with open_share(config):
            monkeypatch.setattr(shared_member, "open_node", fail)
            await stop_member()
            await trio.sleep_forever()

    with trio.move_on_after(15) as waiting, pytest.raises(StorageFailed):
        await stand_by()
    assert not waiting.cancel_called
