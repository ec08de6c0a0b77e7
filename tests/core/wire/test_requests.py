"""Messages are read back, each role has its own, and failures become the matching error."""

from contextlib import suppress
from itertools import product
from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.errors import Busy, InvalidInput, NotApplied, ProtocolError, Rejected, Unknown
from quorker_core.raft.messages import ConfState, Heartbeat, InstallSnapshot, Message, SnapshotMeta
from quorker_core.wire import requests
from quorker_core.wire.frames import WireLimits
from quorker_core.wire.records import INT_MAX, list_of, pack, unpack
from quorker_core.wire.requests import (
    ACCEPTED_FROM,
    KNOWN,
    RAFT,
    SENT_TO_CLIENTS,
    Answer,
    Attach,
    AttachWithJobs,
    Broadcast,
    Cancel,
    ChangeMember,
    ClientAnswer,
    ClientRequest,
    CopyHistory,
    CopyLogTail,
    CopyStore,
    DiallerRole,
    Encoder,
    Failed,
    FailureKind,
    GrantsReceived,
    Listen,
    NoticeMessage,
    PeerMessage,
    Ping,
    Pong,
    Propose,
    ProposeRefused,
    Query,
    RelayedBroadcast,
    Reply,
    SnapshotBegin,
    SnapshotChunk,
    SnapshotEnd,
    SnapshotResult,
    StatusRequest,
    Submit,
    SubmitLater,
    Unsupported,
    WaitRequest,
    WireRecord,
    decode,
    encode,
    pack_arguments,
    unpack_replies,
)
from tests.support.wire_corpus import BOMBS

pytestmark = pytest.mark.slow

SAMPLES: list[WireRecord] = [
    Ping(1, 2),
    Pong(1, 2, 3),
    Unsupported(99),
    Heartbeat(1, 2, 3, 4),
    Propose(DiallerRole.CLIENT, (pack([5, 0, [[1, [64]]]]), pack([6, 0, [[2, [64]]]]))),
    ProposeRefused(7, (1, 2, INT_MAX), "NOT_LEADER", 3, 50),
    SnapshotBegin(1, InstallSnapshot(1, 2, 3, SnapshotMeta(9, 3, ConfState((1, 2))), 4)),
    SnapshotChunk(1, 0, b"bytes"),
    SnapshotEnd(1, 5, b"s" * 32),
    SnapshotResult(1, True, False, 3, "why"),
    Attach(5),
    AttachWithJobs(5, (65_537,), ("job",)),
    GrantsReceived(8_192),
    Submit(1, pack([5, 0, [[1, [64]]]])),
    SubmitLater(2, pack([5, 0, [[2, [66]]]])),
    Query(1, "job", b"\x80", True, 7, 1000),
    StatusRequest(1),
    WaitRequest(1, "0000000000001", 1000, 7),
    Cancel(1),
    ChangeMember(1, 1, 4, "10.0.0.4:7701", True, False, 1000),
    CopyStore(1, True, True, 1000),
    CopyLogTail(1),
    CopyHistory(1),
    Listen(("news", "")),
    Broadcast(1, "news", b"data", 1000),
    RelayedBroadcast("news", b"data"),
    Reply(9, b"\x90"),
    Answer(1, 9, 0, b"\xc0"),
    Failed(1, FailureKind.BUSY, "busy", "detail", 100, 2),
    NoticeMessage(5, "job", b"\x90"),
]


@pytest.mark.parametrize("record", SAMPLES, ids=lambda record: type(record).__name__)
def test_every_record_survives_encoding_and_decoding(record: WireRecord) -> None:
    kind, payload = encode(record)
    assert kind in KNOWN
    assert decode(kind, payload) == record
    assert decode(kind, memoryview(payload)) == record


def test_sample_records_of_these_tests_cover_all_message_kinds() -> None:
    said = {type(record) for record in SAMPLES}
    assert said == {*get_args(WireRecord)} - {*get_args(Message)} | {Heartbeat}
    assert {encode(record)[0] for record in SAMPLES} == KNOWN


@pytest.mark.parametrize("role", DiallerRole)
def test_members_clients_and_observers_may_send_only_their_own_message_kinds(role: DiallerRole) -> None:
    """An observer cannot submit, a client cannot send Raft's messages, a member cannot act as a
    client."""
    common = {Ping, Pong, Unsupported}
    reads = {Query, StatusRequest, WaitRequest, Cancel, CopyStore, CopyLogTail, CopyHistory, Listen}
    allowed: dict[DiallerRole, set[Any]] = {
        DiallerRole.PEER: common | {*get_args(PeerMessage)},
        DiallerRole.CLIENT: common | {*get_args(ClientRequest)},
        DiallerRole.OBSERVER: common | reads,
    }
    for record in SAMPLES:
        assert (encode(record)[0] in ACCEPTED_FROM[role]) == (type(record) in allowed[role]), record


def test_members_send_only_answers_to_clients() -> None:
    told = {type(record) for record in SAMPLES if encode(record)[0] in SENT_TO_CLIENTS}
    assert told == {*get_args(ClientAnswer), Ping, Pong, Unsupported}


@pytest.mark.parametrize("record", [each for each in SAMPLES if type(each) is not Heartbeat])
def test_wrong_or_missing_fields_are_refused(record: WireRecord) -> None:
    kind, payload = encode(record)
    values = list_of(unpack(payload))
    wrong = [pack(values[:-1]), pack([*values, 0]), pack(None), pack({})]
    values_of_no_field: list[Any] = [None, -1, INT_MAX + 1, 1.5, [[]], {"a": 1}]
    for place, value in product(range(len(values)), values_of_no_field):
        wrong += [pack([*values[:place], value, *values[place + 1 :]])]
    for data in wrong:
        with pytest.raises(ProtocolError):
            decode(kind, data)


@pytest.mark.parametrize("length", [requests.TEXT_MAX - 1, requests.TEXT_MAX])
def test_text_up_to_the_limit_is_read(length: int) -> None:
    record = NoticeMessage(1, "x" * length, b"")
    assert decode(*encode(record)) == record


def test_text_over_the_limit_is_refused() -> None:
    with pytest.raises(ProtocolError, match="at most 4096"):
        decode(*encode(NoticeMessage(1, "x" * (requests.TEXT_MAX + 1), b"")))


def test_snapshot_begin_record_must_contain_an_install_snapshot_message() -> None:
    heartbeat = Encoder().encode(Heartbeat(1, 2, 3, 4))[1]
    kind = encode(SAMPLES[6])[0]
    with pytest.raises(ProtocolError, match="announced by something else"):
        decode(kind, pack((1, heartbeat)))


def test_unknown_kinds_are_refused_when_decoded() -> None:
    with pytest.raises(ProtocolError, match="kind 200 is unknown"):
        decode(200, b"\x90")


@pytest.mark.parametrize("kind", sorted(KNOWN - {RAFT}))
@pytest.mark.parametrize("bomb", BOMBS, ids=lambda bomb: bomb[:6].hex())
def test_requests_that_would_exhaust_memory_are_refused(kind: int, bomb: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode(kind, bomb)


@pytest.mark.parametrize("args", [b"", b"\xc1", b"\x90", b"\xc0", pack({}) + b"\x00"])
def test_query_arguments_must_be_a_map(args: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode(*encode(Query(1, "job", args, False, 0, 1000)))


@pytest.mark.parametrize("group", [b"", b"\xc1", b"\x90", pack([5, 0, [[1]]])])
def test_malformed_groups_are_refused_in_requests(group: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode(*encode(Submit(1, group)))


@given(st.sampled_from(SAMPLES), st.data())
def test_corrupted_record_decodes_or_raises_a_protocol_error(record: WireRecord, data: st.DataObject) -> None:
    kind, payload = encode(record)
    changed = bytearray(payload)
    changed[data.draw(st.integers(0, len(changed) - 1))] = data.draw(st.integers(0, 255))
    with suppress(ProtocolError):
        decode(data.draw(st.sampled_from(sorted({kind, *KNOWN}))), bytes(changed))


@pytest.mark.parametrize(
    ("failure", "error"),
    [
        (FailureKind.NOT_APPLIED, NotApplied),
        (FailureKind.BUSY, Busy),
        (FailureKind.REJECTED, Rejected),
        (FailureKind.UNKNOWN, Unknown),
        (77, Unknown),  # a kind from a later version counts as an unknown outcome
    ],
)
def test_each_failure_message_is_converted_to_the_matching_exception(
    failure: int, error: type[Exception]
) -> None:
    raised = Failed(1, failure, "reason", "detail", 123, 0).to_error()
    assert type(raised) is error
    assert "reason: detail" in str(raised)
    if isinstance(raised, Busy):
        assert raised.retry_after_ms == 123


def test_replies_are_read_back() -> None:
    said: list[tuple[int, int, Any]] = [
        (0, 5, (0, 77)),
        (77, 1, (1, "no", "because")),
        (77, 2, (0, {"a": [1]})),
    ]
    assert requests.unpack_replies(requests.pack_replies(said)) == [
        (0, 5, [0, 77]),
        (77, 1, [1, "no", "because"]),
        (77, 2, [0, {"a": [1]}]),
    ]


@pytest.mark.parametrize(
    "replies",
    [
        None,
        [None],
        [[1, 2]],
        [[1, -2, [0, 1]]],
        [[1, 2, 3]],
        [[1, 2, [0]]],
        [[1, 2, [2, 3]]],
        [[1, 2, [1, 2, 3]]],
    ],
)
def test_malformed_replies_are_refused(replies: object) -> None:
    with pytest.raises(ProtocolError):
        requests.unpack_replies(pack(replies))


def test_reply_with_an_unknown_outcome_is_refused() -> None:
    with pytest.raises(ProtocolError, match="wrong shape"):
        unpack_replies(pack([[1, 1, [2, "no", "because"]]]))


def test_arguments_that_do_not_fit_a_frame_are_refused() -> None:
    with pytest.raises(InvalidInput, match="ask for less at once"):
        pack_arguments("job", {"id": "x" * WireLimits().frame_client_bytes})
