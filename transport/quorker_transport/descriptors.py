"""Decides what a member does when no file descriptor is free."""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from quorker_transport.loggers import get_logger
from quorker_transport.side_work import SideWork

log = get_logger("quorker.transport.node")

SPARES: Final = 8
PAUSE_SECONDS: Final = 0.1
NO_DESCRIPTORS: Final = frozenset({errno.EMFILE, errno.ENFILE})
_EXHAUSTED: Final = NO_DESCRIPTORS | {errno.ENOBUFS, errno.ENOMEM, errno.EAGAIN}


def is_exhausted(error: OSError) -> bool:
    """Return whether descriptors, memory or processes ran out, so that the same call may work
    later."""
    return error.errno in _EXHAUSTED


class SpareDescriptors:
    """Holds file descriptors, and frees them when the rest of the program has taken all others."""

    def __init__(self, path: str) -> None:
        """Open the spare descriptors on `path`, a file or directory."""
        self._path = path
        self._spares: list[int] = []
        self.refill()

    def call[T](self, opens: Callable[[], T]) -> T:
        """Call a function that opens a file, and free spare descriptors if it needs them. Call
        `refill` once the file is closed."""
        while True:
            try:
                return opens()
            except OSError as error:
                if error.errno not in NO_DESCRIPTORS or not self._spares:
                    raise
            with suppress(IndexError):  # another thread may have taken the last spare descriptor
                os.close(self._spares.pop())

    def refill(self) -> None:
        with suppress(OSError):
            while len(self._spares) < SPARES:
                self._spares.append(os.open(self._path, os.O_RDONLY | os.O_CLOEXEC))

    def close(self) -> None:
        while self._spares:
            with suppress(OSError):
                os.close(self._spares.pop())


class PatientListener[StreamT: trio.abc.AsyncResource](trio.abc.Listener[StreamT]):
    """Wraps a listener, and retries `accept` after an error, such as exhausted file descriptors or
    memory. New clients wait meanwhile."""

    def __init__(self, inner: trio.abc.Listener[StreamT]) -> None:
        self._inner = inner
        self._accepting = SideWork("accepting a connection")

    async def accept(self) -> StreamT:
        while True:
            with self._accepting:
                return await self._accept_when_possible()
            await trio.sleep(PAUSE_SECONDS)

    async def _accept_when_possible(self) -> StreamT:
        is_waiting = False
        while True:
            try:
                accepted = await self._inner.accept()
            except OSError as error:
                if not is_exhausted(error):
                    raise
                if not is_waiting:
                    log.warning(
                        "new connections wait, because this process cannot accept them: %s", error.strerror
                    )
                is_waiting = True
                await trio.sleep(PAUSE_SECONDS)
                continue
            if is_waiting:
                log.warning("new connections are accepted again")
            return accepted

    async def aclose(self) -> None:
        await self._inner.aclose()
