"""Runs signal handlers in the thread that they interrupt, as Python does in its main thread."""

import threading
from collections.abc import Callable

from quorker_sim.world.kernel import ignore


class MainThread:
    """Keeps the signals that are pending for `thread`. Code takes no simulated time, so a signal
    always finds the thread in a wait or in a pause. Some waits cannot be interrupted, such as
    `trio.run` and the calls of an App.

    Each call of a client is its own main thread, so `thread` can change while others wait."""

    def __init__(self, handle: Callable[[int], None]) -> None:
        self.thread: threading.Thread | None = None
        self._handle = handle
        self._pending: dict[threading.Thread, list[int]] = {}
        self._interrupts: dict[int | None, Callable[[], None] | None] = {}  # by the ident of a waiting thread

    def signal(self, number: int) -> bool:
        """From the event loop, make the thread handle a signal. Return False if it cannot."""
        if self.thread is None or (interrupt := self._interrupts.get(self.thread.ident)) is None:
            return False
        if number not in (pending := self._pending.setdefault(self.thread, [])):
            pending.append(number)
        interrupt()
        return True

    def run_handlers(self) -> None:
        """Handle the signals that are pending for the calling thread."""
        while self._pending and (pending := self._pending.get(own := threading.current_thread())):
            number = pending.pop(0)
            if not pending:
                del self._pending[own]
            self._handle(number)

    def waiting[T](self, wait: Callable[[], T], interrupt: Callable[[], None] | None) -> T:
        """Call `wait`. If the caller is the main thread, a signal ends the wait by `interrupt`."""
        self.run_handlers()
        result = self._interruptible(wait, interrupt)
        self.run_handlers()
        return result

    def pausing[T](self, pause: Callable[[], T]) -> T:
        """Call `pause`, which ends soon by itself. A signal stays pending until `run_handlers`."""
        return self._interruptible(pause, ignore)

    def _interruptible[T](self, wait: Callable[[], T], interrupt: Callable[[], None] | None) -> T:
        own = threading.get_ident()  # During its last finalizers, a thread has no `Thread` object.
        self._interrupts[own] = interrupt
        try:
            return wait()
        finally:
            self._interrupts.pop(own, None)
