"""Hands messages from the threads that receive them to the one that drains a connection."""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, Generic, TypeVar

T = TypeVar("T")

OFFERS_MAX: Final = 10_000


class Inbox(Generic[T]):
    """A queue with a file descriptor, which is readable while something waits."""

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._ours, self._theirs = socket.socketpair()
        self._ours.setblocking(False)
        self._theirs.setblocking(False)

    def fileno(self) -> int:
        return self._ours.fileno()

    def put(self, items: list[T]) -> None:
        self._items.extend(items)
        with suppress(OSError):  # full, so it is readable; or closed
            self._theirs.send(b"\0")

    def offer(self, item: T) -> None:
        """Drops it while too many wait, as when a long task blocks the only thread of a worker."""
        if len(self._items) < OFFERS_MAX:
            self.put([item])

    def take(self, timeout: float | None) -> T:
        """The oldest item. Raises `TimeoutError`."""
        while not self._items:
            self._ours.settimeout(timeout)
            try:
                self._ours.recv(4096)
            except BlockingIOError:
                raise TimeoutError("no message has arrived") from None
            finally:
                self._ours.setblocking(False)
            if len(self._items) > 1:
                self.put([])  # readable for the others
        return self._items.popleft()

    def take_all(self) -> Iterator[T]:
        """Those that wait now. If the caller fails, the descriptor is readable for the others."""
        with suppress(BlockingIOError):
            self._ours.recv(4096)
        try:
            for _ in range(len(self._items)):
                yield self._items.popleft()
        finally:
            if self._items:
                self.put([])

    def close(self) -> None:
        self._ours.close()
        self._theirs.close()
