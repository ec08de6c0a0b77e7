"""Members as processes: killed, paused, stopped and restarted, without leftover processes."""

import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from quorker.members.local_members import MemberNotStarted
from quorker_core.errors import EXIT_OK, EXIT_USAGE
from quorker_jepsen_like.processes import ProcessCluster, process_cluster
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from tests.support.calls import count_up, read_counter

pytestmark = pytest.mark.trio

IDLE = ("--workers", "0")
STARTER = """
import sys
from pathlib import Path
import trio
from quorker_jepsen_like.processes import process_cluster

async def main():
    async with process_cluster(Path(sys.argv[1]), 2, options=("--workers", "0")) as cluster:
        cluster.pause(2)
        print(*cluster.addresses.values(), flush=True)
        await trio.sleep_forever()

trio.run(main)
"""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[ProcessCluster]:
    async with process_cluster(tmp_path, options=IDLE) as running:
        yield running


async def count_once(cluster: ProcessCluster, *nodes: int) -> None:
    async with open_client([cluster.addresses[node] for node in nodes], name="counter") as client:
        await count_up(client)


async def total(cluster: ProcessCluster, node: int) -> int:
    async with open_client([cluster.addresses[node]], name="reader") as client:
        return await read_counter(client, consistency="linearizable")


@pytest.mark.slow
async def test_killed_leader_is_replaced_and_returns(cluster: ProcessCluster) -> None:
    first = await cluster.wait_leader()
    await count_once(cluster, first)
    await cluster.kill(first)
    assert first not in cluster.running
    second = await cluster.wait_leader(first)
    await count_once(cluster, second)
    await cluster.start(first)
    await cluster.wait_leader()
    assert await total(cluster, first) == 2
    await cluster.wait_applied_equally()


@pytest.mark.slow
async def test_paused_leader_is_replaced_and_follows_when_it_resumes(cluster: ProcessCluster) -> None:
    first = await cluster.wait_leader()
    cluster.pause(first)
    second = await cluster.wait_leader(first)
    await count_once(cluster, second)
    cluster.resume(first)
    assert await total(cluster, first) == 1
    assert await cluster.wait_leader() in cluster.addresses


@pytest.mark.slow
async def test_stopped_member_finds_its_data_after_a_restart(tmp_path: Path) -> None:
    async with process_cluster(tmp_path, 1, options=IDLE) as cluster:
        await count_once(cluster, 1)
        assert await cluster.stop(1) == EXIT_OK
        assert cluster.running == []
        await cluster.start(1)
        await cluster.restart(1)
        assert await total(cluster, 1) == 1
        await cluster.kill(1)
        await cluster.start(1)
        assert await total(cluster, 1) == 1


@pytest.mark.slow
async def test_exit_code_names_the_signal(tmp_path: Path) -> None:
    async with process_cluster(tmp_path, 1, options=IDLE) as cluster:
        cluster[1].kill()
        assert await cluster[1].wait_ended() == -signal.SIGKILL


@pytest.mark.slow
async def test_member_that_cannot_start_says_why(tmp_path: Path) -> None:
    async with process_cluster(tmp_path, 1, start=False, options=("--tls-key", "x")) as cluster:
        with pytest.raises(MemberNotStarted, match="TLS needs all of --tls-certificate") as raised:
            await cluster.start(1)
        assert raised.value.code == EXIT_USAGE
        assert cluster.running == []


def is_listening(address: str) -> bool:
    """The kernel accepts connections for a paused process too."""
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def start_starter(directory: Path) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", STARTER, str(directory)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


@pytest.mark.slow
async def test_members_end_when_the_process_that_started_them_is_killed(tmp_path: Path) -> None:
    """Even a paused member ends, although it cannot notice the kill."""
    with start_starter(tmp_path) as starter:
        assert starter.stdout is not None
        addresses = (await trio.to_thread.run_sync(starter.stdout.readline)).split()
        assert len(addresses) == 2
        assert all(map(is_listening, addresses))
        starter.kill()
    await wait_until(lambda: not any(map(is_listening, addresses)), "both members are gone")


@pytest.mark.slow
async def test_member_processes_are_stopped_when_the_with_block_raises(tmp_path: Path) -> None:
    addresses: list[str] = []

    async def fail() -> None:
        async with process_cluster(tmp_path, 2, options=IDLE) as cluster:
            addresses.extend(cluster.addresses.values())
            cluster.pause(1)
            raise LookupError("of the test")

    with pytest.raises(LookupError, match="of the test"):
        await fail()
    assert not any(map(is_listening, addresses))
