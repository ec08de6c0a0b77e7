"""Decides which keys a Redis with default settings has after a crash.

Such a server saves a snapshot when it shuts down, on `SAVE` and `BGSAVE`, and otherwise at most
once a minute. A run is only a short part of its life, so that periodic snapshot can fall anywhere
in the run, or before it. After the n-th command, the snapshot is therefore replaced with a chance
of 1 / (n + 1). This makes each earlier state equally likely, and copies the keys only about
log(n) times.
"""

from collections.abc import Callable
from random import Random
from typing import Final

import trio

SAVING: Final = (b"SAVE", b"BGSAVE")


class Snapshots:
    """Holds the last snapshot of one process. `checkpoint` returns a function that brings back the
    current keys."""

    def __init__(self, checkpoint: Callable[[], Callable[[], None]], random: Random) -> None:
        self._checkpoint = checkpoint
        self._random = random
        self.save()

    def save(self) -> None:
        self._take()
        self._commands = 0  # since the last snapshot that was certain

    def after_command(self, name: bytes) -> None:
        self._commands += 1
        self._is_current = False
        if name in SAVING:
            self.save()
        elif self._random.randrange(self._commands + 1) == 0:
            self._take()

    def go_back(self) -> float | None:
        """Bring back the snapshot. Return its age in seconds, or None if no command followed it."""
        self._restore()
        return None if self._is_current else trio.current_time() - self._taken_at

    def _take(self) -> None:
        self._restore = self._checkpoint()
        self._taken_at = trio.current_time()
        self._is_current = True
