"""`pinned_records.txt` has the bytes of each record of the wire and the disk, and its decoded form.

A round trip cannot notice a codec that changes in both directions, and `==` takes 1 for True. So
this test compares the bytes and the `repr`. `jobs/test_levels.py` pins the rows of snapshots.

    QUORKER_REWRITE=1 .venv/bin/python -m pytest -q tests/core/test_pinned_records.py

rewrites the file after you have added a record. The lines of released records never change.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import fields
from pathlib import Path
from typing import get_args

import pytest

from quorker_core.disk import wal
from quorker_core.disk.identity import Identity, decode_identity, encode_identity
from quorker_core.disk.snapshot_files import SnapshotRecord
from quorker_core.disk.state_slots import Slot, decode_slot, encode_slot
from quorker_core.errors import ProtocolError
from quorker_core.jobs.commands import batch, catalogue
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.raft import confchange
from quorker_core.raft import messages as raft
from quorker_core.raft.config import DurableState
from quorker_core.wire import handshake, recording, requests
from quorker_core.wire.records import pack, unpack

pytestmark = pytest.mark.slow

PINNED = Path(__file__).with_name("pinned_records.txt")
GROUP = pack([5, 0, [[1, [64]]]])
ENTRIES = (raft.Entry(3, 5, b"one"), raft.Entry(3, 6, b"two", raft.EntryKind.LEVEL))
META = raft.SnapshotMeta(4, 3, raft.ConfState((1, 2), (3,), (1, 4), (4,), True))
HARD_STATE = raft.HardState(3, 1, 4, raft.DataLoss.ENTRIES)
OWNER = Identity(b"c" * 16, 1, b"d" * 16, 0, 2)

MESSAGES = [
    raft.AppendEntries(1, 2, 3, 4, 3, ENTRIES, 4, 7, 8),
    raft.AppendEntries(1, 2, 3, 4, 3, ENTRIES[:1], 4, 7, 8),
    raft.AppendResponse(1, 2, 3, 4, True, 5, 6, 7, 8, 9, 10),
    raft.Heartbeat(1, 2, 3, 4, 5, 6),
    raft.HeartbeatResponse(1, 2, 3, 4, 5, 6),
    raft.RequestVote(1, 2, 3, 4, 5, True, False),
    raft.VoteResponse(1, 2, 3, True, False, 4, 5),
    raft.InstallSnapshot(1, 2, 3, META, 5),
    raft.TimeoutNow(1, 2, 3),
    raft.ForwardTransfer(1, 2, 3, 4),
    raft.ForwardProposal(1, 2, 3, ENTRIES),
    raft.ForwardRead(1, 2, 3, 4),
    raft.ReadResponse(1, 2, 3, 4, 5),
    raft.RejoinRequest(1, 2, 3, 4, 5),
    raft.RejoinResponse(1, 2, 3, 4, 5),
    requests.Ping(1, 2),
    requests.Pong(1, 2, 3),
    requests.Unsupported(1),
    requests.Propose(1, (GROUP, GROUP)),
    requests.ProposeRefused(1, (2, 3), "NOT_LEADER", 4, 5),
    requests.SnapshotBegin(1, raft.InstallSnapshot(1, 2, 3, META, 5)),
    requests.SnapshotChunk(1, 2, b"data"),
    requests.SnapshotEnd(1, 2, b"digest"),
    requests.SnapshotResult(1, True, False, 2, "detail"),
    requests.RelayedBroadcast("topic", b"data"),
    requests.Attach(1),
    requests.AttachWithJobs(1, (2,), ("job",)),
    requests.GrantsReceived(1),
    requests.Submit(1, GROUP),
    requests.SubmitLater(1, GROUP),
    requests.Query(1, "job", pack({"job_id": "7"}), True, 2, 3),
    requests.StatusRequest(1),
    requests.WaitRequest(1, "job", 2, 3),
    requests.Cancel(1),
    requests.ChangeMember(1, 2, 3, "host:7701", True, False, 4),
    requests.CopyStore(1, True, False, 2),
    requests.CopyLogTail(1),
    requests.CopyHistory(1),
    requests.Listen(("prefix",)),
    requests.Broadcast(1, "topic", b"data", 2),
    requests.Reply(1, b"replies"),
    requests.Answer(1, 2, 3, b"value"),
    requests.Failed(1, 2, "reason", "detail", 3, 4),
    requests.NoticeMessage(1, "job", b"payload"),
]

PROBES = {
    "bool": True,
    "int": 1,
    "text": "text",
    "bytes": b"bytes",
    "group": GROUP,
    "map": pack({}),
    "ints": [1],
    "texts": ["text"],
    "blobs": [b"bytes"],
    "groups": [GROUP],
}
"""Each field of a message is replaced by each of these values, to see which ones it accepts."""

JOB = ["task", b"args"]
FIELD_VALUES = [
    *(True, 7, 60_000, 1.5, "text", "0000000000007", b"x" * 16, JOB, [JOB], ["text"], [7], [b"x"]),
    *([["field", "value"]], [], "", None),
    *("skip", "any", "fail", "queue", "park", "tenant", [["id", 1, 2, [3], 4]]),
]
"""Each field of a command gets the first of these values that it accepts."""


def line(name: str, data: bytes, decoded: object) -> str:
    return f"{name} {data.hex()} {decoded!r}"


def message_lines() -> Iterator[str]:
    for message in MESSAGES:
        kind, payload = requests.encode(message)
        yield line(f"message {kind}", payload, requests.decode(kind, payload))
        accepted = [" ".join(accepted_probes(kind, payload, place)) for place in places(kind, payload)]
        yield f"    accepts {', '.join(accepted)}"


def places(kind: int, payload: bytes) -> range:
    return range(len(unpack(head_of(kind, payload))))


def head_of(kind: int, payload: bytes) -> bytes:
    return payload[2 : 2 + payload[1]] if kind == requests.RAFT else payload


def accepted_probes(kind: int, payload: bytes, place: int) -> Iterator[str]:
    head = head_of(kind, payload)
    for name, probe in PROBES.items():
        values = unpack(head)
        values[place] = probe
        changed = pack(values)
        if kind == requests.RAFT:
            changed = bytes([payload[0], len(changed)]) + changed + payload[2 + len(head) :]
        with suppress(ProtocolError):
            requests.decode(kind, changed)
            yield name


def handshake_lines() -> Iterator[str]:
    party = handshake.PeerIdentity(b"c" * 16, 1, b"d" * 16, 2, b"i" * 8, rejoins=True)
    hello = handshake.Hello(requests.DiallerRole.PEER, party, b"n" * 32, to=2, name="one")
    data = handshake._pack_hello(hello)
    yield line("hello", data, handshake._decode_hello(unpack(data)))


def wire_fields(record: type) -> list[object]:
    return [first_accepted(record, check) for check in catalogue.field_checks(record)]


def first_accepted(record: type, check) -> object:
    for value in FIELD_VALUES:
        with suppress(BadCommand):
            check(value)
            return value
    raise AssertionError(f"add a value to FIELD_VALUES for the new field of {record.__name__}")


def command_lines() -> Iterator[str]:
    for number, kind in sorted(catalogue.COMMANDS.items()):
        command = catalogue.decode([number, *wire_fields(kind)])
        yield line("command", pack(catalogue.encode(command)), command)
    nested = catalogue.NewJob, catalogue.RetryPolicy, catalogue.StartOptions, catalogue.JobGrant
    for kind in (*nested, *get_args(catalogue.Precondition)):
        record = catalogue.from_wire(kind, wire_fields(kind))
        yield line("part", pack(catalogue.to_wire(record)), record)


def entry_lines() -> Iterator[str]:
    data = batch.encode_group(1, 2, [(3, [64, True])])
    yield line("group", data, batch.decode_group(data))
    data = batch.encode_entry(1, 2, [data])
    yield line("entry", data, batch.decode_entry(data))
    step = confchange.ChangeStep(confchange.ChangeKind.REMOVE, 1)
    data = confchange.encode_change(confchange.ConfigChange((step,), confchange.Transition.IMPLICIT, b"why"))
    yield line("change", data, confchange.decode_change(data))


def disk_lines() -> Iterator[str]:
    data = encode_identity(OWNER)
    yield line("identity", data, decode_identity(data, "IDENT"))
    data = encode_slot(Slot(1, 2, HARD_STATE, 3, 4, 5, 6, 7, "0.12.0", (8, b"a" * 16)), OWNER.dir_uuid)
    yield line("slot", data, decode_slot(data, OWNER.dir_uuid))
    header = wal.encode_segment_header(wal.SegmentHeader(1, 5, 4096, 2, 3, 4, True), OWNER)
    yield line("segment", header, wal.decode_segment_header(header, OWNER, "segment"))
    records = [SnapshotRecord(META, 1, b"s" * 32, True), wal.Truncate(5), *ENTRIES]
    data, chain = wal.encode_batch(1, wal.first_chain(header), len(header), 3, records, 6, HARD_STATE)
    data += wal.encode_seal(1, chain, len(header) + len(data), 3, 6)[0]
    yield line("batch", data, wal.scan_segment(header + data, 1, 2, "segment"))


def recording_lines() -> Iterator[str]:
    durable = DurableState(HARD_STATE, META, ENTRIES, 4)
    beginning = recording.Beginning(1, [True], durable, b"store", 2, [3], 4, 5, 6, 7)
    payloads = (
        recording.encode_beginning(beginning),
        recording.encode_input(recording.InputKind.RECEIVE, 1, 2, [True, 1], 3),
    )
    data = recording.MAGIC + b"".join(map(recording.Framer().frame, payloads))
    yield line("recording", data, recording.read_recording(data, "recording"))


def test_each_record_keeps_its_bytes_and_its_decoded_types() -> None:
    found = [
        *message_lines(),
        *handshake_lines(),
        *command_lines(),
        *entry_lines(),
        *disk_lines(),
        *recording_lines(),
    ]
    if os.environ.get("QUORKER_REWRITE"):
        PINNED.write_text("\n".join([*found, ""]))
    assert found == PINNED.read_text().splitlines()


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_decoded_message_has_the_types_that_were_sent(message: requests.WireRecord) -> None:
    decoded = requests.decode(*requests.encode(message))
    for field in fields(message):
        assert type(getattr(decoded, field.name)) is type(getattr(message, field.name))


def test_each_kind_of_message_is_pinned() -> None:
    assert {*map(type, MESSAGES)} == {*get_args(requests.WireRecord)}
