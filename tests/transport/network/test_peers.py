"""Connections to the other members: dialled until they are up, again after restarts, never
blocking."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random
from typing import Any

import pytest
import trio
import trio.testing

from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
)
from quorker_core.wire.handshake import PeerIdentity, Reason
from quorker_core.wire.records import pack
from quorker_core.wire.requests import DiallerRole, Propose, SnapshotChunk
from quorker_core.wire.roster import Roster
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.peers import (
    PAUSE_MAX,
    PAUSE_MIN,
    PROPOSE_BYTES,
    PROPOSE_GROUPS_MAX,
    Backoff,
    PeerLinks,
)
from quorker_transport.network.sockets import dial_tcp, open_tcp
from tests.support.loopback import SECRET, ListeningNode, MemoryNetwork, Recorder, party_of

pytestmark = pytest.mark.trio

ONE = Endpoint("node1.example.org", 7701)
GROUPS = pack([5, 0, [[1, [64]]]]), pack([6, 0, [[2, [64]]]])
APPEND = AppendEntries(2, 1, 5, 4, 5, (Entry(5, 5, b"data"),), 4, 1)


class Dialling:
    """The outgoing links of node 2, without the rest of a member."""

    def __init__(self, *secrets: bytes, dial: Any = None, party: PeerIdentity | None = None) -> None:
        self.recorder = Recorder()
        self.network = MemoryNetwork()
        self.party = party or party_of(2)
        roster = Roster(self.party, range(1, 10))
        self.links = PeerLinks(
            self.party, Credentials(secrets), roster, self.recorder, dial=dial or self.network.dial, seed=1
        )

    async def start(self, nursery: trio.Nursery, **peers: Endpoint) -> None:
        self.links.set_peers({int(name[1:]): endpoint for name, endpoint in peers.items()})
        await nursery.start(self.run)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await self.links.run(task_status=task_status)


@asynccontextmanager
async def connected(*secrets: bytes) -> AsyncGenerator[tuple[Dialling, ListeningNode]]:
    """Node 2 has a link to node 1."""
    dialling, server = Dialling(*secrets), ListeningNode(*secrets)
    async with trio.open_nursery() as nursery:
        dialling.network.listeners[ONE] = server.memory
        await server.open(nursery)
        await dialling.start(nursery, n1=ONE)
        await dialling.recorder.wait_named("up")
        yield dialling, server
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("secrets", [(), (SECRET,)], ids=["open", "secret"])
async def test_messages_between_two_flushes_arrive_together(secrets: tuple[bytes, ...]) -> None:
    async with connected(*secrets) as (dialling, server):
        links = dialling.links
        links.send(1, APPEND)
        links.forward(1, GROUPS[0])
        links.forward(1, GROUPS[1])
        links.send(1, Heartbeat(2, 1, 5, 3))
        links.send(1, Heartbeat(2, 1, 5, 4))
        links.send(1, TimeoutNow(2, 1, 5))
        await trio.testing.wait_all_tasks_blocked()
        assert server.recorder.named("message") == []
        links.flush()
        got = [message for _, message in await server.recorder.wait_named("message", 4)]
        assert server.recorder.wakes == 1
        assert got == [
            Heartbeat(2, 1, 5, 4),
            APPEND,
            TimeoutNow(2, 1, 5),
            Propose(DiallerRole.CLIENT, (GROUPS[0], GROUPS[1])),
        ]


async def test_repeated_append_response_is_sent_after_the_other_messages() -> None:
    async with connected() as (dialling, server):
        links, answer = dialling.links, AppendResponse(2, 1, 5, 7)
        for message in (answer, replace(answer, commit_index=7), TimeoutNow(2, 1, 5)):
            links.send(1, message)
            links.flush()
        links.flush_late()
        got = [message for _, message in await server.recorder.wait_named("message", 3)]
        assert got == [answer, TimeoutNow(2, 1, 5), replace(answer, commit_index=7)]


async def test_forwarded_command_groups_share_a_message_up_to_a_size_limit() -> None:
    async with connected() as (dialling, server):
        size = PROPOSE_BYTES // 2 - 20
        groups = [pack([5, 0, [[number, bytes(size)]]]) for number in range(5)]
        for group in groups:
            dialling.links.forward(1, group)
        dialling.links.flush()
        got = await server.recorder.wait_named("message", 3)
        assert [len(message.groups) for _, message in got] == [2, 2, 1]
        assert [group for _, message in got for group in message.groups] == groups


async def test_several_full_messages_of_the_smallest_command_groups_arrive() -> None:
    async with connected() as (dialling, server):
        for _ in range(2 * PROPOSE_GROUPS_MAX + 1):
            dialling.links.forward(1, GROUPS[0])
        dialling.links.flush()
        got = await server.recorder.wait_named("message", 3)
        assert [len(message.groups) for _, message in got] == [PROPOSE_GROUPS_MAX, PROPOSE_GROUPS_MAX, 1]


async def test_send_now_does_not_overtake_queued_messages() -> None:
    async with connected() as (dialling, server):
        dialling.links.send(1, APPEND)
        assert dialling.links.send_now(1, SnapshotChunk(1, 0, b"bytes"))
        got = await server.recorder.wait_named("message", 2)
        assert [message for _, message in got] == [APPEND, SnapshotChunk(1, 0, b"bytes")]
        assert await dialling.links.wait_capacity(1)


async def test_full_queue_keeps_the_newest_heartbeat() -> None:
    async with connected() as (dialling, server):
        links = dialling.links
        for commit in range(
            600
        ):  # no task runs in between: one message is on its way, 256 wait, the rest is lost
            links.send(1, replace(APPEND, commit_index=commit))
            links.send(1, Heartbeat(2, 1, 5, commit))
            links.send(1, HeartbeatResponse(2, 1, 5, commit))
            links.flush()
        await server.recorder.wait_named("message", 3)
        assert await links.wait_capacity(1)
        await trio.testing.wait_all_tasks_blocked()
        got = [message for _, message in server.recorder.named("message")]
        beats = [message.commit_index for message in got if isinstance(message, Heartbeat)]
        appends = [message.commit_index for message in got if isinstance(message, AppendEntries)]
        assert beats == [0, 599]
        assert appends == list(range(257))


async def test_messages_to_unconnected_members_are_dropped() -> None:
    dialling = Dialling()
    dialling.links.set_peers({1: ONE})
    for to in (1, 9):
        dialling.links.send(to, APPEND)
        dialling.links.forward(to, b"group")
        assert not dialling.links.send_now(to, SnapshotChunk(1, 0, b""))
        assert not await dialling.links.wait_capacity(to)
        assert not dialling.links.is_up(to)
    dialling.links.flush()


@pytest.mark.slow
async def test_members_may_start_in_any_order(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    """A member may start long before its peer listens or can be resolved."""
    dialling, server = Dialling(SECRET), ListeningNode(SECRET)
    await dialling.start(nursery, n1=ONE)
    await trio.sleep(3600)
    assert dialling.recorder.events == []
    assert 3600 / PAUSE_MAX <= len(dialling.network.dialled) <= 2 * 3600 / PAUSE_MAX + 10
    dialling.network.listeners[ONE] = server.memory
    await server.open(nursery)
    assert await dialling.recorder.wait_named("up") == [(1,)]
    assert await server.recorder.wait_named("connected") == [(2,)]


async def test_restarted_member_is_connected_again(nursery: trio.Nursery) -> None:
    dialling = Dialling(SECRET)
    for start in range(3):
        server = ListeningNode(SECRET)
        dialling.network.listeners[ONE] = server.memory
        async with trio.open_nursery() as running:
            await server.open(running)
            if start == 0:
                await dialling.start(nursery, n1=ONE)
            await dialling.recorder.wait_named("up", start + 1)
            dialling.links.send(1, APPEND)
            dialling.links.flush()
            await server.recorder.wait_named("message")
            del dialling.network.listeners[ONE]
            running.cancel_scope.cancel()
        await dialling.recorder.wait_named("down", start + 1)
        assert not dialling.links.is_up(1)


class Names(trio.abc.HostnameResolver):
    """A name service of the test."""

    def __init__(self) -> None:
        self.known: dict[str, str] = {}
        self.asked: list[str] = []

    async def getaddrinfo(self, host: Any, port: Any, *rest: Any, **named: Any) -> Any:
        await trio.lowlevel.checkpoint()
        name = host.decode() if isinstance(host, bytes) else str(host)
        self.asked.append(name)
        if name not in self.known:
            raise trio.socket.gaierror(-2, "Name or service not known")
        return [(trio.socket.AF_INET, trio.socket.SOCK_STREAM, 6, "", (self.known[name], int(port)))]

    async def getnameinfo(self, sockaddr: Any, flags: int) -> Any:
        raise NotImplementedError


@pytest.mark.linux
async def test_host_names_are_resolved_again_at_each_connection_attempt(nursery: trio.Nursery) -> None:
    """A member that moves keeps its name: first unknown, then at two addresses in turn."""
    names, doors = Names(), [ListeningNode(SECRET), ListeningNode(SECRET)]
    trio.socket.set_custom_hostname_resolver(names)
    bound, first = await open_tcp(Endpoint("127.0.0.1", 0))
    _, second = await open_tcp(Endpoint("127.0.0.2", bound.port))
    dialling = Dialling(SECRET, dial=dial_tcp)
    await dialling.start(nursery, n1=Endpoint("node1.example.org", bound.port))
    with trio.fail_after(10):
        while not names.asked:
            await trio.testing.wait_all_tasks_blocked(0.01)
    async with trio.open_nursery() as running:
        await doors[0].open(running, *first)
        names.known["node1.example.org"] = "127.0.0.1"
        dialling.links.kick(1)
        await doors[0].recorder.wait_named("connected")
        names.known["node1.example.org"] = "127.0.0.2"
        running.cancel_scope.cancel()
    await doors[1].open(nursery, *second)
    await doors[1].recorder.wait_named("connected")


async def test_member_that_has_connected_to_this_node_is_dialled_back_without_a_delay(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock
) -> None:
    dialling, server = Dialling(), ListeningNode()
    await dialling.start(nursery, n1=ONE)
    await trio.testing.wait_all_tasks_blocked()
    assert len(dialling.network.dialled) == 1
    dialling.network.listeners[ONE] = server.memory
    await server.open(nursery)
    dialling.links.kick(1)
    await dialling.recorder.wait_named("up")


async def test_members_can_be_added_removed_and_moved(nursery: trio.Nursery) -> None:
    elsewhere = Endpoint("elsewhere.example.org", 7701)
    async with connected() as (dialling, server):
        links = dialling.links
        assert links.host_of(1) == "node1.example.org"
        other = ListeningNode()
        await other.open(nursery)
        dialling.network.listeners[elsewhere] = other.memory
        links.set_peers({1: elsewhere, 2: ONE})
        await other.recorder.wait_named("connected")
        await server.recorder.wait_until(lambda: server.listener.counts.peers == 0)
        assert links.host_of(1) == "elsewhere.example.org"
        assert links.host_of(2) is None, "this node does not dial itself"
        links.set_peers({})
        await dialling.recorder.wait_named("down", 2)
        assert links.host_of(1) is None
        links.send(1, APPEND)
        links.flush()


async def test_refusal_is_reported_and_dialling_continues(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    dialling, server = Dialling(b"an old secret of many bytes....."), ListeningNode(SECRET)
    dialling.network.listeners[ONE] = server.memory
    await server.open(nursery)
    await dialling.start(nursery, n1=ONE)
    reports = await dialling.recorder.wait_named("refused", 3)
    assert {refusal.reason for _, refusal in reports} == {Reason.BAD_PROOF}
    assert dialling.recorder.named("up") == []


async def test_another_node_at_the_address_of_a_member_is_refused(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    """The address of node 3 leads to node 1."""
    dialling, server = Dialling(SECRET), ListeningNode(SECRET)
    dialling.network.listeners[ONE] = server.memory
    await server.open(nursery)
    await dialling.start(nursery, n3=ONE)
    reports = await dialling.recorder.wait_named("refused")
    assert reports[0][1].reason is Reason.WRONG_NODE


async def test_second_copy_of_a_running_member_is_refused_and_raises_an_alarm(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    server = ListeningNode(SECRET)
    await server.open(nursery)
    copies = [Dialling(SECRET, party=party_of(2, instance=name)) for name in (b"original", b"the copy")]
    for copy in copies:
        copy.network.listeners[ONE] = server.memory
        await copy.start(nursery, n1=ONE)
        await copy.recorder.wait_until(lambda copy=copy: bool(copy.recorder.events))  # type: ignore[misc]  # wait until the copy is listening
    assert copies[0].recorder.named("up") == [(1,)]
    assert copies[1].recorder.named("up") == []
    assert copies[1].recorder.named("refused")[0][1].reason is Reason.DUPLICATE_NODE
    assert "directory was copied" in server.alarms[0]


async def test_unanswered_handshake_times_out(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    dialling = Dialling(SECRET)
    dialling.network.listen(ONE)  # connects, and nobody accepts
    await dialling.start(nursery, n1=ONE)
    await trio.sleep(60)
    assert 60 / 6 - 1 <= len(dialling.network.dialled) <= 60 / 5 + 1


async def test_unexpected_exception_while_dialling_ends_only_that_attempt(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    dialling, server = Dialling(SECRET), ListeningNode(SECRET)
    attempts: list[Endpoint] = []

    async def dial(endpoint: Endpoint) -> trio.abc.Stream:
        attempts.append(endpoint)
        if len(attempts) < 3:
            raise ZeroDivisionError
        return await dialling.network.dial(endpoint)

    dialling.links._dial = dial  # pyright: ignore[reportPrivateUsage]
    dialling.network.listeners[ONE] = server.memory
    await server.open(nursery)
    await dialling.start(nursery, n1=ONE)
    await dialling.recorder.wait_named("up")


async def test_pauses_between_dial_attempts_grow_to_a_limit_and_can_be_reset() -> None:
    backoff = Backoff(Random(7))
    full = [PAUSE_MIN, 2 * PAUSE_MIN, 4 * PAUSE_MIN, 8 * PAUSE_MIN, 16 * PAUSE_MIN, PAUSE_MAX, PAUSE_MAX]
    pauses = [backoff.next_pause() for _ in full]
    assert all(limit / 2 <= pause <= limit for pause, limit in zip(pauses, full, strict=True))
    assert len(set(pauses)) == len(pauses)
    backoff.reset()
    assert backoff.next_pause() <= PAUSE_MIN


async def test_messages_arrive_in_order_over_real_loopback_sockets(nursery: trio.Nursery) -> None:
    server = ListeningNode(SECRET)
    bound, listeners = await open_tcp(Endpoint("127.0.0.1", 0))
    await server.open(nursery, *listeners)
    dialling = Dialling(SECRET, dial=dial_tcp)
    await dialling.start(nursery, n1=bound)
    await dialling.recorder.wait_named("up")
    for commit in range(1000):
        dialling.links.send(1, replace(APPEND, commit_index=commit))
        dialling.links.flush()
        if commit % 100 == 99:
            await dialling.links.wait_capacity(1)
    got = await server.recorder.wait_named("message", 1000)
    assert [message.commit_index for _, message in got] == list(range(1000))
