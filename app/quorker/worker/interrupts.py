"""In a worker process: raises `JobInterrupted` in the task when its grace period begins.

Only a signal handler can raise in code that waits in a system call. The worker does not send that
signal itself, because the kernel could give it to any thread. It sends a frame, and a thread of
this process signals the main thread until the handler has raised. The worker kills the process
afterwards, so an interrupt never reaches a later job.
"""

import signal
import threading
import time
from types import FrameType
from typing import Final

from quorker.durable.step_calls import is_protected
from quorker.errors import JobInterrupted
from quorker_transport.side_work import side_thread

INTERRUPT_SIGNAL: Final[int] = getattr(signal, "SIGRTMAX", getattr(signal, "SIGUSR2", 0) + 1) - 1
"""Tasks are unlikely to use this signal. It is SIGUSR2 on systems without real-time signals.
Windows has neither, and no worker processes."""
_REPEAT_SECONDS: Final = 0.05
_UNHANDLED_SECONDS: Final = 0.5
"""A signal that has not reached its handler is repeated only after this time. psycopg 3 looks for
signals after it has waited for 0.1 s, and each signal restarts that wait."""


class Interrupts:
    """Interrupts the main thread once, while `is_in_task` is true. `reason` is "" until the worker
    asks for that."""

    def __init__(self) -> None:
        self.reason = ""
        self.is_in_task = False
        self._has_raised = False
        self._signal_due = 0.0

    def prepare(self) -> None:
        """Install the signal handler. Call this in the main thread."""
        signal.signal(INTERRUPT_SIGNAL, self._raise)

    def request(self, reason: str) -> None:
        """Interrupt the task as soon as possible. Any thread may call this."""
        self.reason = reason
        side_thread("quorker-interrupt", self._signal_until_raised).start()

    def _signal_until_raised(self) -> None:
        main = threading.main_thread().ident
        assert main is not None
        while not self._has_raised:
            if time.monotonic() >= self._signal_due:
                self._signal_due = time.monotonic() + _UNHANDLED_SECONDS
                signal.pthread_kill(main, INTERRUPT_SIGNAL)
            time.sleep(_REPEAT_SECONDS)

    def _raise(self, _: int, frame: FrameType | None) -> None:
        self._signal_due = 0.0
        if self.reason and self.is_in_task and not self._has_raised and not is_protected(frame):
            self._has_raised = True
            raise JobInterrupted(self.reason)
