"""Other threads send commands while the loop of a client sleeps; such clients follow the leader."""

import pytest
import trio

from quorker_core.errors import InvalidInput, Unknown
from quorker_core.jobs.commands.catalogue import EnqueueJobs, IncrementCounter, NewJob
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client import following
from quorker_transport.client.client import open_client
from quorker_transport.client.direct_sender import DirectSender
from quorker_transport.network.stream import SocketPipe
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio
COUNT = IncrementCounter("c", 1)


def send(sender, command):
    """Tries until the loop sleeps and the client is idle."""
    while (answer := sender.submit(command, None)) is None:
        pass
    return answer


async def count_together(client, sender):
    values = []
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(trio.to_thread.run_sync, lambda: values.append(send(sender, COUNT)[0]))
        values.extend([await client.submit(COUNT) for _ in range(20)])
    return values


@pytest.mark.slow
async def test_commands_of_threads_and_of_the_loop_apply_once_each(tmp_path):
    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        sender, values = DirectSender(client), [await client.submit(COUNT)]
        with sender.opened():
            values += await count_together(client, sender)
            with pytest.raises(InvalidInput, match="one command has at most"):
                await trio.to_thread.run_sync(send, sender, EnqueueJobs((NewJob("t", bytes(3 << 20)),)))
        assert sorted(values) == list(range(1, 25))
        assert await trio.to_thread.run_sync(sender.submit, COUNT, None) is None


async def test_event_loop_sends_the_rest_of_a_threads_partial_socket_write(tmp_path, monkeypatch):
    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        await client.submit(COUNT)
        write = SocketPipe.write_some
        monkeypatch.setattr(SocketPipe, "write_some", lambda pipe, data: write(pipe, data[:5]))
        sender = DirectSender(client)
        with sender.opened():
            assert await trio.to_thread.run_sync(send, sender, COUNT) == (2, None)
        assert client.route.connections == 1


async def test_calling_thread_stops_waiting_when_the_client_closes(tmp_path, monkeypatch):
    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        await client.submit(COUNT)
        await wait_until(lambda: not client.driver.session.unanswered, "it is idle")
        sender, answers = DirectSender(client), []
        monkeypatch.setattr(client.route, "send", lambda *_: True)
        monkeypatch.setattr(client.route, "send_from_thread", lambda *_: None)
        async with trio.open_nursery() as nursery:
            with sender.opened():
                nursery.start_soon(trio.to_thread.run_sync, lambda: answers.append(send(sender, COUNT)))
                await wait_until(lambda: client.driver.session.unanswered, "the command is on its way")
        monkeypatch.undo()
        assert isinstance(answers[0][1], Unknown)


async def test_client_reconnects_to_the_leader_unless_it_listens_to_broadcasts(tmp_path, monkeypatch):
    monkeypatch.setattr(following, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(following, "REFRESH_SECONDS", 0.05)
    async with local_cluster(tmp_path) as cluster:
        addresses = [node.address for node in cluster.nodes]
        async with open_client(addresses) as client, open_client(addresses) as listener:
            await listener.listen(print, ["news"])
            client.follows_leader = listener.follows_leader = True
            for number in (1, 2, 3):
                await cluster.elect(number)
                await wait_until(
                    lambda number=number: client.route.remote and client.route.remote.node_id == number,
                    "it has moved",
                )
                assert await client.submit(COUNT) == number
            assert listener.route.connections == 1
