"""Raft's messages are read back, other bytes are refused, entries are packed once."""

from contextlib import suppress
from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.errors import ProtocolError
from quorker_core.raft.messages import (
    AppendEntries,
    ConfState,
    Entry,
    EntryKind,
    ForwardProposal,
    Heartbeat,
    InstallSnapshot,
    Message,
    SnapshotMeta,
)
from quorker_core.wire import raft_codec
from quorker_core.wire.raft_codec import RaftEncoder, decode
from quorker_core.wire.records import INT_MAX, pack
from tests.support.wire_corpus import BOMBS

pytestmark = pytest.mark.slow

NUMBERS = st.integers(0, INT_MAX)
FIELDS: dict[object, st.SearchStrategy[Any]] = {int: NUMBERS, bool: st.booleans()}
ENTRY = st.builds(Entry, NUMBERS, NUMBERS, st.binary(max_size=40), st.sampled_from(EntryKind))
IDS = st.sets(st.integers(1, INT_MAX), max_size=4).map(lambda ids: tuple(sorted(ids)))
CONF = st.builds(ConfState, IDS, IDS, IDS, IDS, st.booleans())
SPECIAL = (AppendEntries, ForwardProposal, InstallSnapshot)
PLAIN: list[Any] = [cls for cls in get_args(Message) if cls not in SPECIAL]


@st.composite
def append_entries(draw: st.DrawFn) -> AppendEntries:
    previous = draw(st.integers(0, INT_MAX - 10))
    count = draw(st.integers(0, 4))
    entries = tuple(
        Entry(
            draw(NUMBERS),
            previous + 1 + place,
            draw(st.binary(max_size=40)),
            draw(st.sampled_from(EntryKind)),
        )
        for place in range(count)
    )
    sender, to, term, previous_term, commit_index, session = (draw(NUMBERS) for _ in range(6))
    return AppendEntries(sender, to, term, previous, previous_term, entries, commit_index, session)


MESSAGES = st.one_of(
    append_entries(),
    st.builds(ForwardProposal, NUMBERS, NUMBERS, NUMBERS, st.lists(ENTRY, max_size=4).map(tuple)),
    st.builds(
        InstallSnapshot, NUMBERS, NUMBERS, NUMBERS, st.builds(SnapshotMeta, NUMBERS, NUMBERS, CONF), NUMBERS
    ),
    *(
        st.builds(cls, **{name: FIELDS[field.type] for name, field in cls.__dataclass_fields__.items()})
        for cls in PLAIN
    ),
)
ENTRIES = tuple(Entry(3, 11 + place, b"data%d" % place) for place in range(4))
APPEND = AppendEntries(1, 2, 3, 10, 3, ENTRIES, 9, 5)


@given(MESSAGES)
def test_every_message_survives_encoding_and_decoding(message: Message) -> None:
    data = RaftEncoder().encode(message)
    assert decode(data) == message
    assert decode(memoryview(data)) == message


@pytest.mark.parametrize("term", [2, 3])
@pytest.mark.parametrize("kind", EntryKind)
def test_only_a_plain_entry_of_the_leaders_term_is_sent_as_bare_data(term: int, kind: EntryKind) -> None:
    message = AppendEntries(1, 2, 3, 10, 2, (Entry(term, 11, b"data", kind),), 9, 5)
    data = RaftEncoder().encode(message)
    assert decode(memoryview(data)) == message
    assert (data[2 + data[1] :] == b"data") == (term == 3 and kind is EntryKind.NORMAL)


def test_bare_entry_beyond_the_last_index_is_refused() -> None:
    head = pack((1, 2, 3, INT_MAX, 3, 9, 5, 6))
    with pytest.raises(ProtocolError, match="out of range"):
        decode(bytes((15, len(head))) + head + b"data")


def test_every_message_of_raft_has_its_own_kind() -> None:
    samples: list[Message] = [
        APPEND,
        ForwardProposal(1, 2, 3, ENTRIES),
        InstallSnapshot(1, 2, 3, SnapshotMeta()),
        *(
            cls(*[False if field.type is bool else 1 for field in cls.__dataclass_fields__.values()])
            for cls in PLAIN
        ),
    ]
    encoded = {RaftEncoder().encode(sample)[0] for sample in samples}
    assert len(encoded) == len(samples) == len(get_args(Message))


def test_entries_are_packed_once_for_all_followers(monkeypatch: pytest.MonkeyPatch) -> None:
    packed: list[tuple[Entry, ...]] = []
    original = raft_codec._pack_entries  # pyright: ignore[reportPrivateUsage]  # the test counts calls of this private function

    def counting(entries: tuple[Entry, ...]) -> bytes:
        packed.append(entries)
        return original(entries)

    monkeypatch.setattr(raft_codec, "_pack_entries", counting)
    encoder = RaftEncoder()
    for to in (2, 3, 4):
        copy = AppendEntries(1, to, 3, 10, 3, (*ENTRIES,), 9, to)
        assert decode(encoder.encode(copy)) == copy
    assert len(packed) == 1
    other = AppendEntries(1, 2, 3, 10, 3, (*ENTRIES[:3], Entry(3, 14, b"other")), 9, 5)
    assert decode(encoder.encode(other)) == other


def test_entries_with_a_gap_are_refused() -> None:
    for entries in (ENTRIES[1:], ENTRIES[:1] + ENTRIES[2:]):
        data = RaftEncoder().encode(AppendEntries(1, 2, 3, 10, 3, entries, 9))
        with pytest.raises(ProtocolError, match="not contiguous"):
            decode(data)


@pytest.mark.parametrize("value", [-1, INT_MAX + 1, True, 1.0, None, "1", b"1"])
def test_numbers_out_of_range_are_refused(value: object) -> None:
    head = pack((1, 2, value, 4, 0, 0))
    with pytest.raises(ProtocolError, match=r"wrong type or range|not a valid"):
        decode(bytes((5, len(head))) + head)


@pytest.mark.parametrize("count", [5, 7])
def test_missing_or_extra_fields_are_refused(count: int) -> None:
    head = pack((1,) * count)
    with pytest.raises(ProtocolError, match="wrong shape"):
        decode(bytes((5, len(head))) + head)


def test_extra_bytes_after_a_heartbeat_message_are_refused() -> None:
    data = RaftEncoder().encode(Heartbeat(1, 2, 3, 4))
    with pytest.raises(ProtocolError):
        decode(data + b"\x90")


NO_ENTRIES: list[list[Any]] = [
    [1, 11, 0],
    [1, 11, 0, b"", 1],
    [1, 11, 0, "text"],
    [1, 11, 4, b""],
    [1, 11, -1, b""],
    [True, 11, 0, b""],
    [1, INT_MAX + 1, 0, b""],
    [-1, 11, 0, b""],
    [1, 11, None, b""],
]


@pytest.mark.parametrize("flat", NO_ENTRIES, ids=repr)
def test_malformed_entries_are_refused(flat: list[Any]) -> None:
    head = pack((1, 2, 3, 10, 3, 9, 5, 6))
    with pytest.raises(ProtocolError):
        decode(bytes((1, len(head))) + head + pack(flat))
    good = decode(bytes((1, len(head))) + head + pack([1, 11, 0, b""]))
    assert good == AppendEntries(1, 2, 3, 10, 3, (Entry(1, 11),), 9, 5, 6)


@pytest.mark.parametrize("kind", [1, 2, 3])
def test_malformed_message_headers_are_refused(kind: int) -> None:
    for head in (pack((1,)), pack((1,) * 20), pack((1, 2, "3", 4, 5, 6, 7))):
        with pytest.raises(ProtocolError):
            decode(bytes((kind, len(head))) + head + b"\x90")


@pytest.mark.parametrize("ids", [(2, 1), (1, 1), (0,), (-1,), (True,), ("1",), (INT_MAX + 1,)])
def test_member_ids_must_be_sorted_distinct_and_positive(ids: tuple[object, ...]) -> None:
    with pytest.raises(ProtocolError, match="not sorted positive ids"):
        raft_codec.unpack_conf_state(pack((ids, (), (), (), False)))


NO_CONFIGURATIONS: list[Any] = [None, [[]] * 4, [[], [], [], [], 0], [1, [], [], [], True]]


@pytest.mark.parametrize("value", NO_CONFIGURATIONS, ids=repr)
def test_malformed_configurations_are_refused(value: object) -> None:
    data = pack(value)
    with pytest.raises(ProtocolError):
        raft_codec.unpack_conf_state(data)


@pytest.mark.parametrize("kind", [0, 16, 255])
def test_unknown_kind_is_refused(kind: int) -> None:
    with pytest.raises(ProtocolError, match="unknown"):
        decode(bytes((kind, 1)) + pack(()))


@given(MESSAGES, st.data())
def test_corrupted_message_decodes_or_raises_a_protocol_error(message: Message, data: st.DataObject) -> None:
    encoded = bytearray(RaftEncoder().encode(message))
    for _ in range(data.draw(st.integers(1, 3))):
        encoded[data.draw(st.integers(0, len(encoded) - 1))] = data.draw(st.integers(0, 255))
    with suppress(ProtocolError):
        decode(bytes(encoded[: data.draw(st.integers(0, len(encoded)))]))


@given(st.binary(max_size=200))
def test_any_bytes_give_a_message_or_a_protocol_error(data: bytes) -> None:
    with suppress(ProtocolError):
        decode(data)


@pytest.mark.parametrize("kind", range(1, 13))
@pytest.mark.parametrize("bomb", BOMBS, ids=lambda bomb: bomb[:6].hex())
def test_messages_that_would_exhaust_memory_are_refused(kind: int, bomb: bytes) -> None:
    for data in (bytes((kind, min(255, len(bomb)))) + bomb, bytes((kind, 1, 0x90)) + bomb):
        with pytest.raises(ProtocolError):
            decode(data)
