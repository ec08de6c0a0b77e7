"""Records the HTTP/1 requests of one function with their statuses, whatever library sends them."""

import re
from collections.abc import Hashable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from quorker_sim.stack_engine.process import Process

START: Final = re.compile(rb"([A-Z]{3,20} [!-~]+) HTTP/1\.[01]\r\n|HTTP/1\.[01] (\d{3}[ -~]*)\r\n")


@dataclass
class Exchange:
    request: str  # the method and the path, without the query
    status: int = 0
    server: str = ""  # the `session_name` of the process that has answered
    answered_ns: int = 0  # when it has sent the status

    def __str__(self) -> str:
        return f"{self.request:.80} {self.status or 'unanswered'}"


recorded: Final = ContextVar[list[Exchange] | None]("recorded", default=None)
"""Holds the list that gets the requests of the current thread or task."""
_unanswered: Final = WeakValueDictionary[Hashable, Exchange]()


def record_sent(process: Process, data: bytes, sender: Hashable, receiver: Hashable) -> None:
    """Take note of a message, given keys for the two ends of its connection."""
    if not (start := START.match(data)):
        return
    if start[1]:
        if (exchanges := recorded.get()) is not None:
            exchanges.append(Exchange(start[1].decode().partition("?")[0]))
            _unanswered[sender] = exchanges[-1]
    elif exchange := _unanswered.get(receiver):
        exchange.status = int(start[2][:3])
        exchange.server = process.session_name
        exchange.answered_ns = process.world.now_ns()
        if exchange.status >= 200:  # A status such as 100 precedes the final one.
            del _unanswered[receiver]
