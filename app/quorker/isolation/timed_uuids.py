"""Makes the UUIDs that contain a time, for one simulated process.

Python keeps the time of its last such UUID in a global, which would connect hosts and runs.
"""

import os
from collections.abc import Callable
from functools import cache
from typing import Final
from uuid import UUID

VERSIONS: Final = ("uuid1", "uuid6", "uuid7")
UUID_EPOCH: Final = 141_427 * 86_400 * 10**7  # from 15 October 1582 to 1970, in units of 100 ns
MULTICAST: Final = 1 << 40  # marks a node that is no real address


def _random_bits(count: int) -> int:
    return int.from_bytes(os.urandom(8)) >> (64 - count)


class TimedUuids:
    """Has a method for each of `VERSIONS`. `draw` returns a given number of random bits. Without
    `node`, the process has a random one."""

    def __init__(
        self,
        time_ns: Callable[[], int],
        draw: Callable[[int], int] = _random_bits,
        node: Callable[[], int] | None = None,
    ) -> None:
        self._time_ns = time_ns
        self._draw = draw
        self._node = node or cache(lambda: draw(48) | MULTICAST)
        self._ticks = 0  # the time of the newest result of `uuid1`
        self._count = 0  # the time and the counter of the newest result of `uuid7`

    def uuid1(self, node: int | None = None, clock_seq: int | None = None) -> UUID:
        """The locks of redis-py take their tokens from `uuid1`."""
        self._ticks = ticks = max(self._time_ns() // 100 + UUID_EPOCH, self._ticks + 1)
        sequence = self._draw(14) if clock_seq is None else clock_seq & 0x3FFF
        node = self._node() if node is None else node
        time = ticks & 0xFFFF_FFFF, ticks >> 32 & 0xFFFF, ticks >> 48
        return UUID(fields=(*time, sequence >> 8, sequence & 0xFF, node), version=1)

    def uuid6(self, node: int | None = None, clock_seq: int | None = None) -> UUID:
        """Return the fields of `uuid1`, with the time in an order that can be sorted."""
        first = self.uuid1(None if node is None else node & 0xFFFF_FFFF_FFFF, clock_seq)
        high, low = divmod(first.time, 1 << 12)
        return UUID(int=high << 80 | low << 64 | first.clock_seq << 48 | first.node, version=6)

    def uuid7(self) -> UUID:
        """Return the milliseconds, a counter of 42 bits that starts at random, and 32 random bits.
        As in Python, the results of a process increase even if its clock goes back."""
        now_ms = self._time_ns() // 1_000_000
        is_later = now_ms > self._count >> 42
        self._count = now_ms << 42 | self._draw(41) if is_later else self._count + 1
        ms, counter = divmod(self._count, 1 << 42)
        high, low = divmod(counter, 1 << 30)
        return UUID(int=ms << 80 | high << 64 | low << 32 | self._draw(32), version=7)
