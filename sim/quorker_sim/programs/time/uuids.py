"""Makes the UUIDs that contain a time.

Python keeps the time of its last such UUID in a global, which would connect hosts and runs.
"""

from __future__ import annotations

import socket
import uuid
from typing import Final

from quorker_sim.programs.processes.process import here
from quorker_sim.world.units import MS

UUID_EPOCH: Final = 141_427 * 86_400 * 10**7  # from 15 October 1582 to 1970, in units of 100 ns


def uuid1(node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
    """Use the host's clock and address. The locks of redis-py take their tokens from `uuid1`."""
    process = here()
    process.uuid_time = ticks = max(process.time_ns() // 100 + UUID_EPOCH, process.uuid_time + 1)
    sequence = process.machine.random.getrandbits(14) if clock_seq is None else clock_seq & 0x3FFF
    node = int.from_bytes(socket.inet_aton(process.address)) if node is None else node
    fields = (ticks & 0xFFFF_FFFF, ticks >> 32 & 0xFFFF, ticks >> 48, sequence >> 8, sequence & 0xFF, node)
    return uuid.UUID(fields=fields, version=1)


def uuid6(node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
    """Return the fields of `uuid1`, with the time in an order that can be sorted."""
    first = uuid1(None if node is None else node & 0xFFFF_FFFF_FFFF, clock_seq)
    high, low = divmod(first.time, 1 << 12)
    return uuid.UUID(int=high << 80 | low << 64 | first.clock_seq << 48 | first.node, version=6)


def uuid7() -> uuid.UUID:
    """Return the host's milliseconds, a counter of 42 bits that starts at random, and 32 random
    bits. As in Python, the results of a process increase even if its clock goes back."""
    process = here()
    draw = process.machine.random.getrandbits
    now_ms = process.time_ns() // MS
    is_later = now_ms > process.uuid_count >> 42
    process.uuid_count = now_ms << 42 | draw(41) if is_later else process.uuid_count + 1
    ms, counter = divmod(process.uuid_count, 1 << 42)
    high, low = divmod(counter, 1 << 30)
    return uuid.UUID(int=ms << 80 | high << 64 | low << 32 | draw(32), version=7)
