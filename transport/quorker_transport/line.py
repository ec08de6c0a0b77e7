"""Lets many tasks sleep until they are woken, with one timer for all of them."""

import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager

import trio


class Place[T]:
    """The place of one task in a `Line`. `subject` says what the task waits for."""

    __slots__ = ("is_woken", "scope", "subject")

    def __init__(self, subject: T) -> None:
        self.subject = subject
        self.is_woken = False
        self.scope = trio.CancelScope()

    def wake(self) -> None:
        """End the task's sleep, or its next sleep if the task is awake."""
        self.is_woken = True
        self.scope.cancel()


class Line[T]:
    """Holds sleeping tasks in order of arrival. Every `check_seconds`, the first task wakes up to
    make a check on behalf of all. So an idle line costs the same however long it is."""

    def __init__(self, check_seconds: float) -> None:
        self._check_seconds = check_seconds
        self._check_at = math.inf
        self._places: OrderedDict[Place[T], None] = OrderedDict()  # A dict is slow to find its first key.

    def __iter__(self) -> Iterator[Place[T]]:
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places)

    @property
    def first(self) -> Place[T] | None:
        return next(iter(self._places), None)

    @contextmanager
    def place(self, subject: T) -> Generator[Place[T]]:
        """Keep a place at the end of the line during the block."""
        if not self._places:
            self._check_at = trio.current_time() + self._check_seconds
        place = Place(subject)
        self._places[place] = None
        try:
            yield place
        finally:
            del self._places[place]
            self._set_timer()

    async def sleep(
        self, place: Place[T], until: Callable[[], Awaitable[object]] = trio.sleep_forever
    ) -> bool:
        """Sleep until the place is woken or `until` returns. Return True instead if this task has
        to make the check."""
        with trio.CancelScope() as place.scope:
            self._set_timer()
            if not place.is_woken:
                await until()
        is_due = place.scope.cancelled_caught and not place.is_woken
        place.is_woken = False
        if is_due:
            self._check_at = trio.current_time() + self._check_seconds
        return is_due

    def check_within(self, seconds: float) -> None:
        """Bring the next check forward."""
        self._check_at = min(self._check_at, trio.current_time() + seconds)
        self._set_timer()

    def _set_timer(self) -> None:
        if (first := self.first) is not None:
            first.scope.deadline = self._check_at
