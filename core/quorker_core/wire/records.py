"""Decodes msgpack from other processes strictly.

By default the library accepts extension types, duplicate keys, NaN and a thousand levels of
nesting, and a small malicious message can keep it busy for seconds.
"""

import math
from typing import Final

from quorker_core import packing
from quorker_core.errors import InvalidInput, ProtocolError
from quorker_core.packing import Decoded

DEPTH_MAX: Final = 32
ELEMENTS_MAX: Final = 10_000
INT_MAX: Final = 2**63 - 1


def pack(value: object) -> bytes:
    """Encode None, bool, int, float, str, bytes, list, tuple or dict. Raises `InvalidInput`."""
    try:
        return packing.packb(value)
    except packing.ERRORS as error:
        raise InvalidInput(f"value cannot be encoded: {error}") from None


def unpack(
    data: bytes | memoryview,
    *,
    depth_max: int = DEPTH_MAX,
    elements_max: int = ELEMENTS_MAX,
    finite: bool = True,
) -> Decoded:
    """Decode exactly one value. Arrays become lists.

    Raises `ProtocolError` for malformed or trailing bytes, extension types, duplicate or non-text
    keys, more than `elements_max` elements in all or `depth_max` levels, and, if `finite`, for NaN
    and infinities.
    """
    counter = _Counter(elements_max)
    try:
        value = packing.unpackb(
            data,
            raw=False,
            strict_map_key=True,
            ext_hook=_refuse_extension,
            list_hook=counter.on_array,
            object_pairs_hook=counter.on_map,
            max_array_len=elements_max,
            max_map_len=elements_max,
            max_ext_len=0,
        )
    except packing.ERRORS as error:
        raise ProtocolError(f"not a valid record: {str(error) or type(error).__name__}") from None
    if finite or counter.has_maps or counter.containers > depth_max:
        _check(value, depth_max, finite)
    return value


def unpack_flat(data: bytes | memoryview, elements_max: int = ELEMENTS_MAX) -> list[Decoded]:
    """Decode one array of scalars, faster than `unpack`. The caller checks each element's type."""
    only = _OneArray()
    try:
        value = packing.unpackb(
            data,
            raw=False,
            ext_hook=_refuse_extension,
            list_hook=only,
            object_pairs_hook=_refuse_map,
            max_array_len=elements_max,
            max_map_len=0,
            max_ext_len=0,
        )
    except packing.ERRORS as error:
        raise ProtocolError(f"not a valid flat record: {str(error) or type(error).__name__}") from None
    if not only.seen:
        raise ProtocolError("not a valid flat record: not an array")
    flat: list[Decoded] = value
    return flat


def list_of(value: object, length: int | None = None) -> list[Decoded]:
    """Return `value`, checked to be a list of this length. Raises `ProtocolError`."""
    if not isinstance(value, list):
        raise ProtocolError(f"expected a list, got {type(value).__name__}")
    items: list[Decoded] = value  # pyright: ignore[reportUnknownVariableType]  # the caller checks the elements
    if length is not None and len(items) != length:
        raise ProtocolError(f"expected {length} fields, got {len(items)}")
    return items


def checked_int(value: object) -> int:
    """Return `value` if it is an integer from 0 to `INT_MAX`, and raise `ProtocolError`
    otherwise."""
    if type(value) is not int or not 0 <= value <= INT_MAX:
        raise ProtocolError("a field is not a number in range")
    return value


def checked_text(value: object, length_max: int) -> str:
    if not isinstance(value, str) or len(value) > length_max:
        raise ProtocolError(f"a field is not text of at most {length_max} characters")
    return value


def checked_bytes(value: object) -> bytes:
    if not isinstance(value, bytes):
        raise ProtocolError("a field is not bytes")
    return value


class _Counter:
    """Counts the elements of each decoded array or map, and stops the decoding if there are too
    many in total."""

    __slots__ = ("containers", "has_maps", "left")

    def __init__(self, elements_max: int) -> None:
        self.left = elements_max
        self.containers = 0
        self.has_maps = False

    def on_array(self, items: list[object]) -> list[object]:
        self._count(len(items))
        return items

    def on_map(self, pairs: list[tuple[object, object]]) -> dict[object, object]:
        self._count(len(pairs))
        self.has_maps = True
        value = dict(pairs)
        if len(value) != len(pairs):
            raise ValueError("a key occurs twice")
        return value

    def _count(self, elements: int) -> None:
        self.containers += 1
        self.left -= elements
        if self.left < 0:
            raise ValueError("too many elements")


class _OneArray:
    __slots__ = ("seen",)

    def __init__(self) -> None:
        self.seen = False

    def __call__(self, items: list[object]) -> list[object]:
        if self.seen:
            raise ValueError("nested")
        self.seen = True
        return items


def _refuse_extension(code: int, data: bytes) -> object:
    raise ValueError(f"extension type {code}")


def _refuse_map(pairs: list[tuple[object, object]]) -> object:
    raise ValueError("a map in a flat record")


def _check(value: object, depth_max: int, finite: bool) -> None:
    """Check the nesting depth, keys and numbers of a decoded value. This uses a loop, because a
    peer must not control the recursion depth."""
    level: list[object] = [value]
    for _ in range(depth_max + 1):
        inner: list[list[object]] = []
        for item in level:
            if isinstance(item, list):
                inner.append(item)  # pyright: ignore[reportUnknownArgumentType]  # any value is fine here
            elif isinstance(item, dict):
                inner.append(_values(item))  # pyright: ignore[reportUnknownArgumentType]  # any value is fine here
            elif finite and isinstance(item, float) and not math.isfinite(item):
                raise ProtocolError(f"not a valid record: {item} is not a number")
        if not inner:
            return
        level = [item for items in inner for item in items]
    raise ProtocolError(f"not a valid record: more than {depth_max} levels")


def _values(value: dict[object, object]) -> list[object]:
    if not all(isinstance(key, str) for key in value):
        raise ProtocolError("not a valid record: a key is not text")
    return list(value.values())


_INT_BYTES_MAX: Final = 9
_HEAD_BYTES_MAX: Final = 5 + _INT_BYTES_MAX
_OF_NUMBERS: Final = frozenset((*range(0x80), *range(0xCC, 0xD4)))  # msgpack's first bytes of integers
_ARRAY_OF_THREE: Final = 0x93
_UINT_BYTES: Final = {0x00: 0, 0xCE: 4, 0xCF: 8}  # first byte of a session id -> number of bytes that follow


def group_names(group: bytes) -> tuple[int, tuple[int, ...]]:
    """Return (session, sequence numbers) of a group of commands.

    A group is `[session, acknowledged below, [[sequence, command], ...]]`. Commands are skipped,
    not decoded, so the cost does not depend on their contents. Raises `ProtocolError`.
    """
    reader = packing.new_unpacker(None, max_buffer_size=max(1, len(group)), strict_map_key=False)
    reader.feed(group)
    try:
        session, seqs = _names(reader, group)
        end: int = reader.tell()
    except packing.ERRORS as error:
        raise ProtocolError(f"not a group of commands: {str(error) or type(error).__name__}") from None
    if end != len(group):
        raise ProtocolError("not a group of commands: bytes follow it")
    return session, seqs


def session_of(group: bytes) -> int:
    """Return the session of a group that `group_names` accepts, at a cost independent of its
    length."""
    size = _UINT_BYTES.get(group[1])
    if group[0] == _ARRAY_OF_THREE and size is not None:  # an `Unpacker` takes five times as long
        return int.from_bytes(group[2 : 2 + size], "big")
    # Ask for a small buffer, because the default one has 1 MiB.
    reader = packing.new_unpacker(None, read_size=_HEAD_BYTES_MAX)
    reader.feed(group[:_HEAD_BYTES_MAX])
    reader.read_array_header()
    session: int = reader.unpack()
    return session


def _names(reader: packing.Unpacker, group: bytes) -> tuple[int, tuple[int, ...]]:
    _enter(reader, 3)
    session = _number(reader, group)
    _number(reader, group)
    count: int = reader.read_array_header()
    seqs: list[int] = []
    for _ in range(count):
        _enter(reader, 2)
        seqs.append(_number(reader, group))
        reader.skip()
    return session, tuple(seqs)


def _enter(reader: packing.Unpacker, length: int) -> None:
    if reader.read_array_header() != length:
        raise ValueError("wrong number of fields")


def _number(reader: packing.Unpacker, group: bytes) -> int:
    """Read a session id or sequence number, or raise ValueError. A value that does not begin like a
    number is not decoded."""
    at: int = reader.tell()
    value: object = reader.unpack() if at < len(group) and group[at] in _OF_NUMBERS else None
    if type(value) is not int or not 0 <= value <= INT_MAX:
        raise ValueError("a session or sequence is not a number in range")
    return value
