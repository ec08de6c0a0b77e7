"""Runs signal handlers in the thread that they interrupt, as Python does in its main thread."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TypeVar

from quorker_sim.world.kernel import ignore

T = TypeVar("T")


class MainThread:
    """Keeps the signals that are pending for `thread`. Code takes no simulated time, so a signal
    always finds the thread in a wait or in a pause. Some waits cannot be interrupted, such as
    `trio.run` and the calls of an App."""

    def __init__(self, handle: Callable[[int], None]) -> None:
        self.thread: threading.Thread | None = None
        self._handle = handle
        self._pending: list[int] = []
        self._interrupt: Callable[[], None] | None = None

    def signal(self, number: int) -> bool:
        """From the event loop, make the thread handle a signal. Return False if it cannot."""
        if self.thread is None or self._interrupt is None:
            return False
        if number not in self._pending:
            self._pending.append(number)
        self._interrupt()
        return True

    def run_handlers(self) -> None:
        """Handle the pending signals, if the caller is the main thread."""
        while self._pending and self.thread is threading.current_thread():
            self._handle(self._pending.pop(0))

    def waiting(self, wait: Callable[[], T], interrupt: Callable[[], None] | None) -> T:
        """Call `wait`. If the caller is the main thread, a signal ends the wait by `interrupt`."""
        if self.thread is None or self.thread is not threading.current_thread():
            return wait()
        self.run_handlers()
        result = self._interruptible(wait, interrupt)
        self.run_handlers()
        return result

    def pausing(self, pause: Callable[[], T]) -> T:
        """Call `pause`, which ends soon by itself. A signal stays pending until `run_handlers`."""
        return self._interruptible(pause, ignore) if self.thread is threading.current_thread() else pause()

    def _interruptible(self, wait: Callable[[], T], interrupt: Callable[[], None] | None) -> T:
        self._interrupt = interrupt
        try:
            return wait()
        finally:
            self._interrupt = None
