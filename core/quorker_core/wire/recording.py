"""Defines the format of a flight recording: the initial state of a member's core and all its
inputs.

`QKREC1\\n`, then frames of `length u32 | crc32 u32 | crc32 u32 | payload`. The checksums, of length
and payload, are chained, so damage never looks like the end of the file. The first payload is the
initial state; the last one says why the recording ended, unless the process was killed.
`quorker_sim.cluster.stories.recordings.replay` replays a file.
"""

import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields, is_dataclass
from enum import Enum, IntEnum
from hashlib import blake2b
from typing import Any, Final, Union, get_args, get_origin, get_type_hints
from zlib import crc32

from quorker_core import packing
from quorker_core.errors import CorruptionError, ProtocolError
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.wire_form import stored_name
from quorker_core.jobs.kernel.snapshot import SnapshotView
from quorker_core.packing import Decoded
from quorker_core.raft.config import DurableState
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Role
from quorker_core.wire.recording_magic import MAGIC

# A recording has this placeholder instead of a whole state machine, which is compared separately.
ENTIRE_STORE = "state"


def to_primitive(value: Any) -> Decoded:
    """Return a value that msgpack can pack. A dataclass becomes a list: its name, then its
    fields."""
    if value is None or (isinstance(value, (bool, int, str, bytes, float)) and not isinstance(value, Enum)):
        return value
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, SnapshotView):
        return ENTIRE_STORE
    if isinstance(value, JobGrant) and not value.is_prefetched:
        # Leave out `is_prefetched` and the later fields, to match the recordings of earlier
        # releases.
        value = value[: JobGrant._fields.index("is_prefetched")]
    if isinstance(value, dict):
        return [[to_primitive(key), to_primitive(each)] for key, each in value.items()]  # pyright: ignore[reportUnknownVariableType]  # the element type is unknown
    if isinstance(value, (list, tuple)):
        return [to_primitive(each) for each in value]  # pyright: ignore[reportUnknownVariableType]  # the element type is unknown
    return [
        stored_name(value.__class__),
        *(to_primitive(getattr(value, field.name)) for field in fields(value)),
    ]


def from_primitive[T](wanted: type[T], plain: Decoded) -> T:
    """Rebuild an instance of `wanted` from the result of `to_primitive`. Raises `ProtocolError`."""
    try:
        record: T = _value(wanted, plain)
    except (TypeError, ValueError, AttributeError, KeyError) as error:
        raise ProtocolError(f"not a {wanted.__name__}: {error}") from None
    return record


def _value(wanted: Any, plain: Decoded) -> Any:
    origin = get_origin(wanted)
    if origin is Union:
        return None if plain is None else _value(_other_than_none(wanted), plain)
    if origin is tuple:
        return tuple(_value(get_args(wanted)[0], each) for each in plain)
    if is_dataclass(wanted):
        return _record(wanted, plain)
    if isinstance(wanted, type) and issubclass(wanted, Enum):
        return wanted(plain)
    if type(plain) is not wanted:
        raise TypeError(f"{plain!r} is no {wanted.__name__}")
    return plain


def _other_than_none(wanted: object) -> object:
    (only,) = (each for each in get_args(wanted) if each is not type(None))
    return only


# Earlier versions did not record these fields. Their defaults match the behavior of those versions.
_LATER_FIELDS: Final = frozenset({"entry_work_max", "keep_bytes", "lazy_commit", "serves_from"})


def _record(wanted: Any, plain: Decoded) -> Any:
    name, *values = plain
    lacking = {field.name for field in fields(wanted)[len(values) :]}
    if name != stored_name(wanted) or len(values) > len(fields(wanted)) or lacking - _LATER_FIELDS:
        raise TypeError(f"{name} with {len(values)} fields is no {wanted.__name__}")
    hints = get_type_hints(wanted)
    named = zip(fields(wanted), values, strict=False)
    return wanted(**{field.name: _value(hints[field.name], value) for field, value in named})


FRAME: Final = struct.Struct("<III")
_LENGTH: Final = struct.Struct("<I")
_STATE: Final = struct.Struct("<QBQQQQ")
_ROLES: Final = {role: number for number, role in enumerate(Role)}


class InputKind(IntEnum):
    """Lists the kinds of recorded input. The numbers are part of the format and must never
    change."""

    RECEIVE = 1
    SUBMIT = 2
    READ = 3
    OBSERVE_TIME = 4
    TICK = 5
    PERSISTED = 6
    SNAPSHOT_SAVED = 7
    SNAPSHOT_FAILED = 8
    SNAPSHOT_LOADED = 9
    CAMPAIGN = 10
    TRANSFER = 11
    PEER_UNREACHABLE = 12
    SNAPSHOT_STATUS = 13
    DISK_LATENCY = 14
    DRAIN = 15
    END = 16
    REQUEST_SNAPSHOT = 17
    DISK_SPACE = 18
    CHANGE_MEMBERS = 19
    RAISE_LEVEL = 20
    NEED_LEVEL = 21
    SPACE_SNAPSHOTS = 22
    ANNOUNCE_COMMIT = 23
    ALLOW_ROUNDS = 24
    POSTPONE_MAINTENANCE = 25
    FOUND_AT = 26


@dataclass(frozen=True, slots=True)
class Beginning:
    """Holds a member's state at the start of a recording. `store` is a snapshot of the job store in
    canonical bytes, and `limits` has the store's settings."""

    node_id: int
    config: Decoded
    durable: DurableState
    store: bytes
    epoch: int
    limits: Decoded
    now_ms: int
    wall_ms: int
    monotonic_ns: int
    wall_ns: int


@dataclass(frozen=True, slots=True)
class Input:
    """Records one input of a member's core. `fingerprint` is a checksum of the state after the
    input, or for a DRAIN input, of the effects that it returned."""

    number: int
    kind: InputKind
    monotonic_ns: int
    wall_ns: int
    arguments: list[Decoded]
    fingerprint: int
    offset: int


def encode_beginning(beginning: Beginning) -> bytes:
    values = (getattr(beginning, name) for name in Beginning.__slots__)
    return packing.packb([to_primitive(value) for value in values])


def encode_input(
    kind: InputKind, monotonic_ns: int, wall_ns: int, arguments: Sequence[object], fingerprint: int
) -> bytes:
    return packing.packb((kind, monotonic_ns, wall_ns, arguments, fingerprint))


class Framer:
    """Frames payloads and chains their checksums."""

    __slots__ = ("_crc",)

    def __init__(self) -> None:
        self._crc = crc32(MAGIC)

    def frame(self, payload: bytes) -> bytes:
        head = crc32(_LENGTH.pack(len(payload)), self._crc)
        self._crc = crc32(payload, head)
        return FRAME.pack(len(payload), head, self._crc) + payload


# ---------------------------------------------------------------- fingerprints


def state_fingerprint(raft: Raft, store_index: int) -> int:
    """Return a checksum of a member's Raft state and of the log index that its store has
    applied."""
    role = _ROLES[raft.role]
    state = _STATE.pack(raft.term, role, raft.leader, raft.commit_index, raft.last_index, store_index)
    return crc32(state)


def effects_fingerprint(effects: Sequence[object]) -> int:
    """Return a fingerprint of effects and their order."""
    packed = packing.packb([to_primitive(effect) for effect in effects])
    return int.from_bytes(blake2b(packed, digest_size=7).digest(), "big")


# ---------------------------------------------------------------------- reading


@dataclass(slots=True)
class Recording:
    """Holds a decoded recording. `cut_at` is the offset of an incomplete last frame, which a killed
    process leaves behind."""

    name: str
    beginning: Beginning
    inputs: list[Input]
    ended: str = ""
    cut_at: int | None = None


def read_recording(data: bytes, name: str) -> Recording:
    """Read a recording, except for an incomplete last frame. Raises `CorruptionError`."""
    if not data.startswith(MAGIC):
        raise CorruptionError(name, 0, "not a recording of a member: it must begin with QKREC1")
    frames = _frames(data, name)
    first = next(frames, None)
    if first is None:
        raise CorruptionError(name, len(MAGIC), "cut off before its first input")
    recording = Recording(name, _beginning(first[1], name), [])
    end = first[0] + FRAME.size + len(first[1])
    for offset, payload in frames:
        end = offset + FRAME.size + len(payload)
        found = _input(payload, len(recording.inputs) + 1, offset, name)
        if found.kind is InputKind.END:
            recording.ended = str(found.arguments[0])
        else:
            recording.inputs.append(found)
    recording.cut_at = end if end < len(data) else None
    return recording


def _frames(data: bytes, name: str) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, payload) of each complete frame."""
    offset = len(MAGIC)
    crc = crc32(MAGIC)
    while offset + FRAME.size <= len(data):
        length, head_wanted, wanted = FRAME.unpack_from(data, offset)
        head = crc32(_LENGTH.pack(length), crc)
        if head != head_wanted:
            raise CorruptionError(name, offset, "the checksum of the frame header does not match")
        payload = data[offset + FRAME.size : offset + FRAME.size + length]
        if len(payload) < length:
            return
        crc = crc32(payload, head)
        if crc != wanted:
            raise CorruptionError(name, offset, f"its checksum is {crc:08x}, written was {wanted:08x}")
        yield offset, payload
        offset += FRAME.size + length


def _beginning(payload: bytes, name: str) -> Beginning:
    try:
        values = packing.unpackb(payload, strict_map_key=False)
        named = dict(zip(Beginning.__slots__, values, strict=True))
        named["durable"] = from_primitive(DurableState, named["durable"])
        return Beginning(**named)
    except (*packing.ERRORS, ProtocolError) as error:
        why = f"its beginning was written by another version: {error}"
        raise CorruptionError(name, len(MAGIC), why) from None


def _input(payload: bytes, number: int, offset: int, name: str) -> Input:
    try:
        kind, monotonic_ns, wall_ns, arguments, fingerprint = packing.unpackb(payload, strict_map_key=False)
        return Input(number, InputKind(kind), monotonic_ns, wall_ns, arguments, fingerprint, offset)
    except packing.ERRORS as error:
        why = f"input {number} was written by another version: {error}"
        raise CorruptionError(name, offset, why) from None
