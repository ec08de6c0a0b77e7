"""Keeps the record of a run: a rolling digest of all events, and a story if requested.

Equal cases have equal digests in every process.
"""

from collections.abc import Callable
from enum import IntEnum
from hashlib import blake2b
from struct import Struct
from typing import Final

from quorker_sim.stories.story import Story

_pack: Final = Struct("<qiiqq").pack
CHECKPOINT_EVENTS: Final = 1_000


class What(IntEnum):
    """Lists the kinds of records. Their numbers are part of the digest."""

    DELIVERED = 1
    DURABLE = 3
    FAULT = 5
    CRASHED = 6
    STARTED = 7
    ROLE = 8
    APPLIED = 9
    OPERATION = 10
    CLIENT = 12
    PHASE = 13


class Trace:
    """Keeps a digest of all events of a run, with checkpoints that show where two runs first
    differ."""

    __slots__ = ("_hash", "_unhashed", "checkpoints", "on_checkpoint", "story")

    def __init__(self, story: Story | None = None) -> None:
        self._hash = blake2b(digest_size=16)
        self._unhashed: list[bytes] = []  # Events are hashed in batches, for speed.
        self.checkpoints: list[str] = []
        self.on_checkpoint: Callable[[], None] | None = None
        self.story = story

    @property
    def events(self) -> int:
        return CHECKPOINT_EVENTS * len(self.checkpoints) + len(self._unhashed)

    def record(self, at_ns: int, what: int, node: int, a: int = 0, b: int = 0) -> None:
        unhashed = self._unhashed
        unhashed.append(_pack(at_ns, what, node, a, b))
        if len(unhashed) == CHECKPOINT_EVENTS:
            self._hash.update(b"".join(unhashed))
            unhashed.clear()
            self.checkpoints.append(self._hash.hexdigest())
            if self.on_checkpoint is not None:
                self.on_checkpoint()

    def digest(self) -> str:
        complete = self._hash.copy()
        complete.update(b"".join(self._unhashed))
        return complete.hexdigest()
