"""Delays the restarts of a program that ends again and again while its database is down.

Supervisors do the same. Here it also keeps a long outage cheap, because a start can take a second
of real time.
"""

import math
from typing import Final

import trio

FIRST_SECONDS: Final = 1.0
LONGEST_SECONDS: Final = 60.0
STABLE_SECONDS: Final = 10.0  # A program that has run for this long has no delay at its next end.


class Backoff:
    """Holds the delay of one host: none at first, and then 1, 2, 4 seconds and so on."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self._restarted_at = -math.inf
        self._waiting = trio.CancelScope()

    async def wait(self) -> None:
        if trio.current_time() - self._restarted_at >= STABLE_SECONDS:
            self._seconds = 0
        self._waiting = trio.move_on_after(self._seconds)
        self._seconds = min(2 * self._seconds or FIRST_SECONDS, LONGEST_SECONDS)
        with self._waiting:
            await trio.sleep_forever()
        self._restarted_at = trio.current_time()

    def reset(self) -> None:
        """End the current delay, and forget the earlier ones."""
        self._seconds = 0
        self._waiting.cancel()
