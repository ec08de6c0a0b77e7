"""Reads the clocks of this machine. The core gets their values with each input."""

from quorker_transport.machine import this_machine


def monotonic_ms() -> int:
    """Return the milliseconds of a clock that never jumps. The clock keeps counting while the
    machine is suspended, which guarantee T3 needs."""
    return this_machine().monotonic_ns() // 1_000_000


def wall_ms() -> int:
    """Return milliseconds since the epoch; may jump."""
    return this_machine().wall.time_ns() // 1_000_000
