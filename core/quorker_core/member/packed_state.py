"""Checks and hashes the packed state of a user's machine, piece by piece.

Unpacking a state takes several times as long as packing it, and one call of msgpack holds the GIL
until it returns. Its streaming decoder instead stops at the end of each piece, so that a member can
send heartbeats in between.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import Final

from quorker_core import packing
from quorker_core.member.state_machine import encoding
from quorker_core.packing import Decoded

PIECE_BYTES: Final = 64 << 10
WHAT: Final = "its result"
_DISCARDED: Final[list[object]] = []  # Like the list or dict that it replaces, it cannot be a key.


class _Encoded(bytes):
    """Replaces a decoded list or dict by its encoding. A second copy of all containers would cause
    long pauses of the garbage collector."""

    __slots__ = ()

    def __hash__(self) -> int:
        raise TypeError("a tuple or a dict cannot be a key")


def pack_state(state: object) -> bytes:
    """Encode a state, or raise `InvalidInput`. The result may still fail to decode."""
    with encoding(WHAT):
        return packing.packb(state)


def pieces_of(saved: bytes) -> Iterator[bytes]:
    return (saved[at : at + PIECE_BYTES] for at in range(0, len(saved) or 1, PIECE_BYTES))


def checked_pieces(saved: bytes) -> Iterator[bytes]:
    """Yield the pieces of a state, and raise `InvalidInput` at one that cannot be decoded."""

    def discard(_: object) -> object:
        return _DISCARDED

    unpacker = _new_unpacker(list_hook=discard, object_hook=discard)
    for piece in pieces_of(saved):
        _decode(unpacker, piece)
        yield piece


def state_digest(saved: bytes) -> str:
    """Return a digest that does not depend on the order of dict keys, or raise `InvalidInput`.
    Members of different releases compare their digests, so the result must never change."""
    packer = packing.new_packer()

    def joined(header: bytes, values: Iterable[object]) -> _Encoded:
        return _Encoded(
            header + b"".join([each if type(each) is _Encoded else packer.pack(each) for each in values])
        )

    def encode_list(items: list[object]) -> _Encoded:
        return joined(packer.pack_array_header(len(items)), items)

    def encode_dict(pairs: list[tuple[object, object]]) -> _Encoded:
        in_order = dict(sorted(pairs, key=lambda pair: repr(pair[0])))
        return joined(packer.pack_map_header(len(in_order)), chain.from_iterable(in_order.items()))

    unpacker = _new_unpacker(list_hook=encode_list, object_pairs_hook=encode_dict)
    state = joined(b"", [value for piece in pieces_of(saved) for value in _decode(unpacker, piece)])
    return blake2b(state, digest_size=8).hexdigest()


def _new_unpacker(**hooks: object) -> packing.Unpacker:
    return packing.new_unpacker(strict_map_key=False, max_buffer_size=0, **hooks)


def _decode(unpacker: packing.Unpacker, piece: bytes) -> list[Decoded]:
    """Return the values that end in this piece."""
    with encoding(WHAT):
        unpacker.feed(piece)
        return [*unpacker]
