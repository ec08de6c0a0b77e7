"""Lets another thread send a command itself while the event loop of its client sleeps.

Waking that loop first would add about 5% to the time between enqueuing a job and its start.
"""

import threading
from collections.abc import Generator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import TypeAlias

import trio

from quorker_core.errors import QuorkerError, Unknown
from quorker_core.jobs.commands.catalogue import Command
from quorker_core.packing import Decoded
from quorker_transport.client.client import Client

Answer: TypeAlias = tuple[Decoded, QuorkerError | None]
"""An answer is (value, None) or (None, error)."""


class DirectSender(trio.abc.Instrument):
    """Shares a client between its event loop and sync callers.

    The loop holds `_turn` except while it sleeps, so one thread at a time uses the client. Use it
    only for a loop that runs nothing else, because each turn of the loop takes the lock.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._token = trio.lowlevel.current_trio_token()
        self._turn = threading.Lock()
        self._is_open = False
        self._waiting: set[SimpleQueue[Answer]] = set()

    def before_io_wait(self, timeout: float) -> None:
        self._turn.release()

    def after_io_wait(self, timeout: float) -> None:
        self._turn.acquire()

    @contextmanager
    def opened(self) -> Generator[None]:
        """Accept commands during the block, which runs in the event loop. At its end, callers that
        still wait get `Unknown`."""
        self._turn.acquire()
        self._is_open = True
        trio.lowlevel.add_instrument(self)
        try:
            yield
        finally:
            trio.lowlevel.remove_instrument(self)
            self._is_open = False
            self._turn.release()
            for answers in self._waiting.copy():
                answers.put((None, Unknown("the connection was closed before the answer arrived")))

    def submit(self, command: Command, timeout: float | None) -> Answer | None:
        """Send a command and wait for its answer. Return None if nothing was sent, because the loop
        or the client is busy.

        Raises `InvalidInput` for a command that is too large.
        """
        answers: SimpleQueue[Answer] = SimpleQueue()
        try:
            return answers.get() if self._send(command, timeout, answers) else None
        finally:
            self._waiting.discard(answers)

    def _send(self, command: Command, timeout: float | None, answers: SimpleQueue[Answer]) -> bool:
        if self._turn.locked():
            return False
        with self._turn:  # after a bare `acquire`, Ctrl-C could leave the lock held
            self._waiting.add(answers)
            return self._is_open and self._client.submit_from_thread(
                command, timeout, lambda value, error: answers.put((value, error)), self._token
            )
