"""The lookup of a name has its own deadline, and errors say when a name server is the cause."""

import math
import shutil
import socket
import threading
from dataclasses import replace

import pytest
import trio
import trio.testing

from quorker.cli.doctor import _probe
from quorker.cli.options import ClientOptions
from quorker_core.disk.identity import IDENT
from quorker_core.errors import NotApplied
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import lock_directory
from quorker_transport.member.copied_directory import _runs_at
from quorker_transport.member.empty_directory import _Survey
from quorker_transport.network.endpoint import Endpoint, parse_endpoint
from quorker_transport.network.reachability import reason_of
from quorker_transport.network.sockets import CONNECT_SECONDS, LOOKUP_SECONDS, dial_tcp, look_up, open_tcp
from quorker_transport.threads import in_thread
from tests.support.local_cluster import local_cluster
from tests.support.loopback import ListeningNode
from tests.transport.network.test_peers import ONE, Dialling

pytestmark = pytest.mark.trio
SECOND_SERVER_SECONDS = 5.1  # when glibc has the answer if the first name server is silent


class SlowNames(trio.abc.HostnameResolver):
    """Answers each lookup with these IP addresses, after `seconds`."""

    def __init__(self, seconds, *hosts):
        self._seconds = seconds
        self._hosts = hosts or ("127.0.0.1",)
        trio.socket.set_custom_hostname_resolver(self)

    async def getaddrinfo(self, _, port, *rest):
        await trio.sleep(self._seconds)
        return [socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0] for host in self._hosts]

    async def getnameinfo(self, sockaddr, flags):
        raise NotImplementedError


class Hosts:
    """Replaces `trio.open_tcp_stream`. Each host refuses, or answers after its seconds."""

    def __init__(self, monkeypatch, seconds):
        self.streams = {}
        self.is_too_late_to_cancel = False
        self._seconds = seconds
        monkeypatch.setattr(trio, "open_tcp_stream", self._connect)

    async def _connect(self, host, _):
        if host not in self._seconds:
            raise ConnectionRefusedError(111, "Connection refused")
        with trio.CancelScope(shield=self.is_too_late_to_cancel):
            await trio.sleep(self._seconds[host])
        near, far = trio.socket.socketpair()
        far.close()
        self.streams[host] = trio.SocketStream(near)
        return self.streams[host]


async def test_lookup_and_connecting_each_have_their_whole_time(autojump_clock, monkeypatch):
    SlowNames(LOOKUP_SECONDS - 0.1)
    hosts = Hosts(monkeypatch, {"127.0.0.1": CONNECT_SECONDS - 0.1})
    async with await dial_tcp(ONE) as stream:
        assert stream is hosts.streams["127.0.0.1"]


@pytest.mark.parametrize(
    ("lookup", "connect", "ended_at", "reason"),
    [
        (math.inf, 0, 25, "the lookup of node1.example.org took over 25 s: check the name servers"),
        (0, math.inf, 5, "no answer within 5.0 s"),
        (10, math.inf, 15, "no answer within 5.0 s"),
    ],
)
async def test_error_names_the_step_that_took_too_long(
    autojump_clock, monkeypatch, lookup, connect, ended_at, reason
):
    SlowNames(lookup)
    Hosts(monkeypatch, {"127.0.0.1": connect})
    with pytest.raises(TimeoutError) as raised:
        await dial_tcp(ONE)
    assert reason_of(raised.value).startswith(reason)
    assert trio.current_time() == ended_at


async def test_silent_and_refusing_addresses_do_not_hide_one_that_answers(autojump_clock, monkeypatch):
    SlowNames(0, "127.0.0.1", "127.0.0.2", "127.0.0.3")
    hosts = Hosts(monkeypatch, {"127.0.0.1": math.inf, "127.0.0.3": 0})
    async with await dial_tcp(ONE) as stream:
        assert stream is hosts.streams["127.0.0.3"]
    assert trio.current_time() == 0.25


async def test_only_one_of_two_connections_that_succeed_together_stays_open(autojump_clock, monkeypatch):
    SlowNames(0, "127.0.0.1", "127.0.0.2")
    hosts = Hosts(monkeypatch, {"127.0.0.1": 1, "127.0.0.2": 0.75})
    hosts.is_too_late_to_cancel = True
    async with await dial_tcp(ONE) as stream:
        assert len(hosts.streams) == 2
        assert [each for each in hosts.streams.values() if each.socket.fileno() >= 0] == [stream]


async def test_error_keeps_the_name_and_the_reason_if_all_addresses_refuse(monkeypatch):
    SlowNames(0, "127.0.0.1", "127.0.0.2")
    Hosts(monkeypatch, {})
    with pytest.raises(OSError, match=f"all attempts to connect to {ONE} failed") as raised:
        await dial_tcp(ONE)
    assert reason_of(raised.value) == "connection refused"


async def test_unexpected_error_at_one_address_fails_only_its_dial(autojump_clock, monkeypatch):
    SlowNames(0, "127.0.0.2", "127.0.0.3")
    hosts = Hosts(monkeypatch, {"127.0.0.2": math.inf, "127.0.0.3": -1})
    with pytest.RaisesGroup(ValueError):
        await dial_tcp(Endpoint("member", 1))
    assert hosts.streams == {}


async def test_other_address_family_is_tried_second_and_an_interface_is_kept():
    SlowNames(0, "fe80::1%1", "::1", "127.0.0.1", "127.0.0.2", "::1")
    assert await look_up(ONE) == ["fe80::1%1", "127.0.0.1", "::1", "127.0.0.2"]


@pytest.mark.parametrize(
    ("timeout", "reason"), [(3, "of its name has not ended"), (30, "of node1.* took over")]
)
async def test_client_blames_the_lookup(autojump_clock, timeout, reason):
    SlowNames(math.inf)
    with pytest.raises(NotApplied, match=rf"\({ONE}: the lookup {reason}[^;]*check the name servers[^;]*$"):
        async with open_client([str(ONE)], default_timeout=timeout):
            pass


async def test_member_blames_the_lookup(autojump_clock, nursery):
    SlowNames(math.inf)
    dialling = Dialling(dial=dial_tcp)
    await dialling.start(nursery, n1=ONE)
    await trio.sleep(LOOKUP_SECONDS + 1)
    assert "check the name servers" in dialling.links.trouble_with(1)


async def test_new_address_of_a_member_does_not_wait_for_the_lookup_of_the_former(nursery):
    SlowNames(math.inf)
    bound, listeners = await open_tcp(Endpoint("127.0.0.1", 0))
    await ListeningNode().open(nursery, *listeners)
    dialling = Dialling(dial=dial_tcp)
    await dialling.start(nursery, n1=ONE)
    await trio.testing.wait_all_tasks_blocked()
    dialling.links.set_peers({1: bound})
    with trio.fail_after(LOOKUP_SECONDS / 2):
        await dialling.recorder.wait_named("up")


async def test_lookups_that_hang_do_not_delay_the_disk(nursery, monkeypatch):
    release = threading.Event()

    def hang(host, port, family, kind, proto, flags):
        if not flags & socket.AI_NUMERICHOST:
            release.wait()
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", hang)
    for _ in range(20):
        nursery.start_soon(look_up, ONE)
    await trio.testing.wait_all_tasks_blocked()
    try:
        with trio.fail_after(LOOKUP_SECONDS / 2):
            assert await in_thread(sum, (1, 2)) == 3
    finally:
        nursery.cancel_scope.cancel()
        release.set()


@pytest.mark.slow
async def test_everything_that_dials_gets_past_a_silent_first_name_server(tmp_path):
    """The diallers run side by side, because each waits for several seconds."""
    async with local_cluster(tmp_path, 1) as cluster:
        node, config = cluster[1], cluster.configs[1]
        endpoint = Endpoint(ONE.host, parse_endpoint(node.address).port)
        address = str(endpoint)
        (tmp_path / "copy").mkdir()
        shutil.copy(config.data_dir / IDENT, tmp_path / "copy")
        failed = []

        async def client():
            async with open_client([address]) as connected:
                return await connected.status()

        async def member():
            async with await dial_tcp(endpoint) as stream:
                return stream

        async def doctor():
            return (await _probe(ClientOptions(), address)).status

        async def member_with_an_empty_directory():
            return await _Survey(replace(config, node_id=2))._ask(address)

        async def member_that_lacks_history():
            async with node.job_history._connect(address) as connected:
                return await connected.status()

        async def copy_of_a_member():
            files = lock_directory(str(tmp_path / "copy"))
            try:
                return await _runs_at(address, config, files)
            finally:
                files.shutdown()

        async def run(dialler):
            if not await dialler():
                failed.append(dialler.__name__)

        SlowNames(SECOND_SERVER_SECONDS)
        members = member, member_with_an_empty_directory, member_that_lacks_history, copy_of_a_member
        async with trio.open_nursery() as diallers:
            for dialler in (client, doctor, *members):
                diallers.start_soon(run, dialler)
        assert failed == []
