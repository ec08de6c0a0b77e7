"""Lets many tasks that need the same fresh value share one request for it."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio

from quorker_core.errors import QuorkerError


@dataclass(slots=True)
class _Round:
    """Holds the outcome of one read, which stays None if the task that reads is cancelled."""

    outcome: int | QuorkerError | None = None
    done: trio.Event = field(default_factory=trio.Event)


class SharedRead:
    """Runs one read at a time. The callers that arrive during a read share the next read, so no
    caller gets a value that is older than its call."""

    def __init__(self) -> None:
        self._turn = trio.Lock()
        self._next: _Round | None = None

    async def get(self, read: Callable[[], Awaitable[int]]) -> int:
        """Return the value, or raise the error, of a `read` that begins after this call."""
        while (shared := self._next) is not None:
            await shared.done.wait()
            if isinstance(shared.outcome, QuorkerError):
                raise shared.outcome
            if shared.outcome is not None:
                return shared.outcome
        return await self._read_for_all(read)

    async def _read_for_all(self, read: Callable[[], Awaitable[int]]) -> int:
        own = self._next = _Round()
        try:
            async with self._turn:
                self._next = None
                own.outcome = value = await read()
                return value
        except QuorkerError as error:
            own.outcome = error
            raise
        finally:
            if self._next is own:
                self._next = None
            own.done.set()
