"""Well-formed but invalid requests of an authenticated client to a whole node have no effect
on others."""

from pathlib import Path

import pytest
import trio

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.wire.handshake import Hello, PeerIdentity
from quorker_core.wire.records import INT_MAX, pack
from quorker_core.wire.requests import (
    Attach,
    AttachWithJobs,
    Cancel,
    ClientRequest,
    DiallerRole,
    Query,
    StatusRequest,
    Submit,
    WaitRequest,
    encode,
)
from quorker_transport.client.client import open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.network.sockets import dial_tcp
from tests.support.loopback import RawDialler

pytestmark = pytest.mark.trio


def query(
    number: int, args: bytes, name: str = "state", *, min_index: int = 0, timeout_ms: int = 10
) -> Query:
    return Query(number, name, args, linearizable=False, min_index=min_index, timeout_ms=timeout_ms)


HOSTILE: dict[str, list[ClientRequest]] = {
    "arguments that are no map": [query(1, pack([1]))],
    "arguments that are no msgpack": [query(1, b"\xc1")],
    "arguments of wrong types": [query(1, pack({"job_id": [1]})), query(2, pack({"queues": [["x"]]}), "has_waiting")],
    "arguments that nobody asked for": [query(1, pack({"job_id": "x", "more": 1}))],
    "a query that nobody knows": [query(1, pack({}), "nothing"), query(2, pack({}), ""), query(3, pack({}), "__class__")],
    "the end of time": [query(1, pack({}), "statistics", min_index=INT_MAX, timeout_ms=INT_MAX)],
    "one number twice": [StatusRequest(1), StatusRequest(1)],
    "one number again after taking it back": [query(1, pack({}), min_index=INT_MAX), Cancel(1), StatusRequest(1)],
    "taking back what was never asked": [Cancel(7), Cancel(INT_MAX)],
    "waiting for nonsense": [WaitRequest(1, "\x00" * 4000, 10, 0), WaitRequest(2, "", INT_MAX, INT_MAX)],
    "somebody else's session": [Attach(INT_MAX), Attach(0), Attach(1)],
    "jobs that do not fit their tokens": [AttachWithJobs(1, (INT_MAX, 0), ("",)), AttachWithJobs(0, (), ("a",))],
    "a group without commands": [Submit(1, b"\x93\x00\x00\x90"), Submit(2, b"\x93\x05\xce\xff\xff\xff\xff\x90")],
    "a command that is none": [Submit(1, pack([0, 0, [[1, None]]])), Submit(2, b"\x93\x00\x00\x91\x92\x01\x90")],
    "a command that nobody knows": [Submit(1, pack([0, 0, [[1, [9999]]]])), Submit(2, pack([0, 0, [[1, [-1]]]]))],
    "a command of the leader": [Submit(number, pack([0, 0, [[number, [op]]]])) for number, op in enumerate(range(64, 100), 1)],
    "a bomb": [Submit(1, b"\x93\x00\x00\x91\x92\x01\xdd\x00\x01\x00\x00" + b"\x90" * 0x10000)],
    "a deep bomb": [Submit(1, b"\x93\x00\x00\x91\x92\x01" + b"\x91" * 500 + b"\xc0")],
    "an extension": [Submit(1, b"\x93\x00\x00\x91\x92\x01\x92\x40\xc7\x00\x05")],
    "a million answers": [query(number, pack({}), "statistics") for number in range(1, 3000)],
}  # fmt: skip


async def say(address: str, requests: list[ClientRequest]) -> None:
    async with await dial_tcp(parse_endpoint(address)) as stream:
        dialler = RawDialler(stream, Hello(DiallerRole.CLIENT, PeerIdentity(), b"n" * 32), ())
        await dialler.greet()
        try:
            await dialler.send(*(encode(request) for request in requests))
            await stream.send_eof()
        except trio.BrokenResourceError:
            return  # the member has closed the connection already
        await dialler.wait_closed()


@pytest.mark.slow
async def test_node_survives_every_hostile_request(tmp_path: Path, caplog) -> None:
    with trio.fail_after(60):
        async with open_node(NodeConfig(data_dir=tmp_path, unix_socket=False, insecure_no_auth=True)) as node:
            for requests in HOSTILE.values():
                await say(node.address, requests)
            async with open_client([node.address]) as client:
                (job_id,) = await client.submit(EnqueueJobs((NewJob(task="t", args=b"", queue="default"),)))
                assert (await client.query("job", {"job_id": job_id})).value is not None
            jobs_before = len(node.replica.store.jobs)
        async with open_node(NodeConfig(data_dir=tmp_path, unix_socket=False, insecure_no_auth=True)) as node:
            await node.submit(EnqueueJobs((NewJob(task="t", args=b"", queue="default"),)))
            assert len(node.replica.store.jobs) == jobs_before + 1, "and none of it harms a restart"
    assert "quorker.side_work" not in caplog.text
