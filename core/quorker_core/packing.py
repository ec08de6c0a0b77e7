"""Gives types to the msgpack library, which publishes none, and names the values that have no type.

The functions and classes here are those of the library itself, so a call costs nothing extra. Use
`wire.records` to decode bytes that another process may have made badly: it is stricter.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol, TypeAlias

import msgpack  # type: ignore[import-untyped]  # no stubs are published

Decoded: TypeAlias = Any
"""A value as msgpack decodes it: None, a bool, number, str or bytes, or lists and dicts of them.
Only the format of the message, row or reply says which. A function that checks the type of its
argument takes `object` instead."""

UserValue: TypeAlias = Any
"""A value whose type only the user's code knows, such as an argument or the result of a task."""


class Packer(Protocol):
    """Encodes many values faster than `packb`, because it keeps its buffer. Threads must not share
    a packer, because they would mix their values in that buffer."""

    def pack(self, value: object, /) -> bytes: ...
    def pack_array_header(self, length: int, /) -> bytes: ...
    def pack_map_header(self, length: int, /) -> bytes: ...


class Unpacker(Protocol):
    """Decodes a stream of values, or one value piece by piece."""

    def feed(self, data: bytes | memoryview, /) -> None: ...
    def unpack(self) -> Decoded: ...
    def skip(self) -> None: ...
    def read_array_header(self) -> int: ...
    def tell(self) -> int: ...
    def __iter__(self) -> Iterator[Decoded]: ...


_library: Any = msgpack
packb: Final[Callable[..., bytes]] = _library.packb
unpackb: Final[Callable[..., Decoded]] = _library.unpackb
new_packer: Final[Callable[..., Packer]] = _library.Packer
new_unpacker: Final[Callable[..., Unpacker]] = _library.Unpacker

EXTENSION_TYPES: Final[tuple[type, ...]] = (_library.Timestamp, _library.ExtType)
UnpackException: Final[type[Exception]] = _library.UnpackException
ERRORS: Final = (ValueError, TypeError, OverflowError, RecursionError, UnpackException)
"""All that the library raises for malformed bytes, or for a value that it cannot encode. Fuzz tests
check that the list is complete."""
