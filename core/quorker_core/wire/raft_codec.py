"""Defines the format of Raft's messages: `kind u8 | length of head u8 | head | rest`.

The head is a flat msgpack array of the message's numbers, in the order of its fields. The rest is
a snapshot's configuration, or the entries as one flat array `[term, index, kind, data, term, ...]`,
which is encoded once for all followers.

Most appends carry one plain entry of the leader's term, so the head already says all about it. From
protocol version 4, the rest of such a message is only the entry's data.
"""

from collections.abc import Callable
from dataclasses import fields
from operator import attrgetter
from typing import Final, TypeAlias

from quorker_core import packing
from quorker_core.errors import ProtocolError
from quorker_core.packing import Decoded
from quorker_core.raft.messages import (
    NORMAL,
    AppendEntries,
    AppendResponse,
    ConfState,
    Entry,
    EntryKind,
    ForwardProposal,
    ForwardRead,
    ForwardTransfer,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    ReadResponse,
    RejoinRequest,
    RejoinResponse,
    RequestVote,
    SnapshotMeta,
    TimeoutNow,
    VoteResponse,
)
from quorker_core.wire.records import INT_MAX, list_of, pack, unpack, unpack_flat

Data: TypeAlias = bytes | memoryview

ENTRIES_MAX: Final = 1 << 17  # entries in one message; the frame size limits their bytes
MEMBERS_MAX: Final = 1 << 10
_INT: Final = {int}
_SHORT_BYTES: Final = 512
_ENTRY_FIELDS: Final = 4
_ENTRY_KINDS: Final = tuple(EntryKind)
_NO_ENTRIES: Final = pack(())

# The numbers of the message kinds are part of the protocol: add new ones, but never change one.
_APPEND: Final = 1
_PROPOSAL: Final = 2
_SNAPSHOT: Final = 3
_APPEND_ONE: Final = 15
_PLAIN: Final[dict[int, type[Message]]] = {
    4: AppendResponse,
    5: Heartbeat,
    6: HeartbeatResponse,
    7: RequestVote,
    8: VoteResponse,
    9: TimeoutNow,
    10: ForwardTransfer,
    11: ForwardRead,
    12: ReadResponse,
    13: RejoinRequest,
    14: RejoinResponse,
}
_PLAIN_KINDS: Final[dict[type[Message], int]] = {cls: kind for kind, cls in _PLAIN.items()}


def _getter(cls: type[Message]) -> Callable[[Message], tuple[int, ...]]:
    return attrgetter(*(field.name for field in fields(cls)))


_PLAIN_FIELDS: Final[dict[type[Message], Callable[[Message], tuple[int, ...]]]] = {
    cls: _getter(cls) for cls in _PLAIN.values()
}
_APPEND_FIELDS: Final[Callable[[AppendEntries], tuple[int, ...]]] = attrgetter(
    "sender", "to", "term", "previous_index", "previous_term", "commit_index", "session", "flight"
)
_PLAIN_TYPES: Final[dict[int, tuple[object, ...]]] = {
    kind: tuple(field.type for field in fields(cls)) for kind, cls in _PLAIN.items()
}


class RaftEncoder:
    """Encodes messages. Caches the last entries: a leader sends the same ones to each follower."""

    __slots__ = ("_entries", "_packed")

    def __init__(self) -> None:
        self._entries: tuple[Entry, ...] = ()
        self._packed = _NO_ENTRIES

    def encode(self, message: Message) -> bytes:
        if type(message) is AppendEntries:  # a `match` would take longer than the encoding
            head = packing.new_packer().pack(_APPEND_FIELDS(message))
            if _has_one_plain_entry(message):
                kind = _APPEND_ONE
                rest = message.entries[0].data
            else:
                kind = _APPEND
                rest = self._pack_entries(message.entries)
        elif type(message) is ForwardProposal:
            head = pack((message.sender, message.to, message.term))
            kind = _PROPOSAL
            rest = _pack_entries(message.entries)
        elif type(message) is InstallSnapshot:
            meta = message.snapshot
            head = pack((message.sender, message.to, message.term, meta.index, meta.term, message.session))
            kind = _SNAPSHOT
            rest = pack_conf_state(meta.conf_state)
        else:
            cls = type(message)
            kind = _PLAIN_KINDS[cls]
            head = packing.new_packer().pack(_PLAIN_FIELDS[cls](message))
            rest = b""
        return b"%c%c%b%b" % (kind, len(head), head, rest)

    def _pack_entries(self, entries: tuple[Entry, ...]) -> bytes:
        if not entries:
            return _NO_ENTRIES
        if entries != self._entries:  # The same objects are equal without a look at their data.
            self._packed = _pack_entries(entries)
            self._entries = entries
        return self._packed


def _has_one_plain_entry(message: AppendEntries) -> bool:
    if len(message.entries) != 1:
        return False
    entry = message.entries[0]
    is_next = entry.index == message.previous_index + 1
    return is_next and entry.term == message.term and entry.kind is NORMAL


def _pack_entries(entries: tuple[Entry, ...]) -> bytes:
    flat: list[object] = []
    for entry in entries:
        flat += (entry.term, entry.index, entry.kind, entry.data)
    return packing.new_packer().pack(flat)


def decode(payload: Data) -> Message:
    """Return the message in these bytes. Raises only `ProtocolError`."""
    size = len(payload)
    if size < 2 or size < 2 + payload[1]:
        raise ProtocolError(f"raft message of {size} bytes is too short")
    kind = payload[0]
    end = 2 + payload[1]
    head = _unpack_short(payload[2:end])
    rest = payload[end:]
    if kind == _APPEND_ONE:
        return _append_one(head, rest)
    if kind == _APPEND:
        return _append(head, rest)
    if kind == _PROPOSAL:
        sender, to, term = _ints(head, 3)
        return ForwardProposal(sender, to, term, _unpack_entries(rest))
    if kind == _SNAPSHOT:
        sender, to, term, index, snapshot_term, session = _ints(head, 6)
        snapshot = SnapshotMeta(index, snapshot_term, unpack_conf_state(rest))
        return InstallSnapshot(sender, to, term, snapshot, session)
    return _plain(kind, head, rest)


def _unpack_short(data: Data) -> list[Decoded]:
    """Decode an array that is so short that msgpack needs no limits. The caller checks the type of
    each element."""
    try:
        found: list[Decoded] = packing.unpackb(data)
    except packing.ERRORS as error:
        raise ProtocolError(f"not a valid flat record: {str(error) or type(error).__name__}") from None
    if found.__class__ is not list:
        raise ProtocolError("not a valid flat record: not an array")
    return found


def _append(head: list[Decoded], rest: Data) -> AppendEntries:
    sender, to, term, previous_index, previous_term, commit_index, session, flight = _ints(head, 8)
    entries = _unpack_entries(rest)
    if entries and (
        entries[0].index != previous_index + 1 or entries[-1].index != previous_index + len(entries)
    ):
        raise ProtocolError("appended entries are not contiguous")
    return AppendEntries(
        sender, to, term, previous_index, previous_term, entries, commit_index, session, flight
    )


def _append_one(head: list[Decoded], data: Data) -> AppendEntries:
    sender, to, term, previous_index, previous_term, commit_index, session, flight = _ints(head, 8)
    if previous_index == INT_MAX:
        raise ProtocolError("an entry has a field out of range")
    entries = (Entry(term, previous_index + 1, bytes(data)),)
    return AppendEntries(
        sender, to, term, previous_index, previous_term, entries, commit_index, session, flight
    )


def _plain(kind: int, head: list[Decoded], rest: Data) -> Message:
    types = _PLAIN_TYPES.get(kind)
    if types is None:
        raise ProtocolError(f"raft message kind {kind} is unknown")
    if rest or len(head) != len(types):
        raise ProtocolError(f"raft message of kind {kind} has the wrong shape")
    if tuple(map(type, head)) != types or min(head) < 0 or max(head) > INT_MAX:
        raise ProtocolError(f"raft message of kind {kind} has a field of the wrong type or range")
    return _PLAIN[kind](*head)


def _ints(values: list[Decoded], count: int) -> list[int]:
    if len(values) != count:
        raise ProtocolError(f"raft message has {len(values)} fields, expected {count}")
    if {*map(type, values)} != _INT or min(values) < 0 or max(values) > INT_MAX:
        raise ProtocolError("raft message has a field that is not a number in range")
    return values


def _unpack_entries(data: Data) -> tuple[Entry, ...]:
    flat = (
        _unpack_short(data) if len(data) <= _SHORT_BYTES else unpack_flat(data, _ENTRY_FIELDS * ENTRIES_MAX)
    )
    if len(flat) == _ENTRY_FIELDS:
        return (_entry(*flat),)
    if len(flat) % _ENTRY_FIELDS:
        raise ProtocolError("the entries of a raft message are cut off")
    return tuple(map(_entry, flat[::4], flat[1::4], flat[2::4], flat[3::4], strict=False))


def _entry(term: object, index: object, kind: object, data: object) -> Entry:
    if type(term) is not int or type(index) is not int or type(kind) is not int or type(data) is not bytes:
        raise ProtocolError("an entry has a field of the wrong type")
    if not (0 <= term <= INT_MAX and 0 <= index <= INT_MAX and 0 <= kind < len(_ENTRY_KINDS)):
        raise ProtocolError("an entry has a field out of range")
    return Entry(term, index, data, _ENTRY_KINDS[kind])


def pack_conf_state(conf: ConfState) -> bytes:
    return pack((conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next, conf.auto_leave))


def unpack_conf_state(data: Data) -> ConfState:
    """Decode four sorted lists of distinct positive ids, and a flag. Raises `ProtocolError`."""
    values = list_of(unpack(data, depth_max=2, elements_max=MEMBERS_MAX), 5)
    if type(values[4]) is not bool:
        raise ProtocolError("a configuration's flag is not a flag")
    voters, learners, outgoing, next_learners = (_members(ids) for ids in values[:4])
    return ConfState(voters, learners, outgoing, next_learners, values[4])


def _members(ids: object) -> tuple[int, ...]:
    members = list_of(ids)
    for before, member in zip([0, *members], members, strict=False):
        if type(member) is not int or not before < member <= INT_MAX:
            raise ProtocolError("the members of a configuration are not sorted positive ids")
    return tuple(members)
