"""Queues that end with their consumer: for remote control, its replies, events and broadcasts.

Members pass their messages on from memory, to the processes that listen at that moment.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from quorker.contrib.broker.client import ClusterClient
from quorker_core.errors import QuorkerError

OF_REMOTE_CONTROL: Final = ".pidbox"  # ends the names of its exchanges
_WILDCARDS: Final = {"*": r"[^.]+", "#": ".*"}


class Mail(NamedTuple):
    queue: str  # as kombu calls it
    data: bytes


class Binding(NamedTuple):
    prefix: str  # of all topics that match; members send no others
    pattern: re.Pattern[str]


def topic_of(exchange: str, routing_key: str) -> str:
    return f"{exchange}\n{routing_key}"


def binding_of(exchange: str, kind: str, routing_key: str) -> Binding:
    """`kind`: the type of the exchange."""
    wildcards = {} if kind == "direct" else _WILDCARDS
    words = ["#"] if kind == "fanout" else routing_key.split(".")
    fixed = next((place for place, word in enumerate(words) if word in wildcards), len(words))
    pattern = r"\.".join(wildcards.get(word) or re.escape(word) for word in words)
    return Binding(
        topic_of(exchange, ".".join(words[:fixed])), re.compile(topic_of(re.escape(exchange), pattern))
    )


class Mailboxes:
    """Those of one channel. `on_arrival` is called in the thread of the client."""

    def __init__(self, cluster: ClusterClient, on_arrival: Callable[[Mail], None]) -> None:
        self._cluster = cluster
        self._on_arrival = on_arrival
        self._process = os.getpid()
        self._bindings: frozenset[tuple[str, Binding]] = frozenset()  # replaced, as that thread reads it

    def __contains__(self, queue: str) -> bool:
        return any(name == queue for name, _ in self._bindings)

    def bind(self, queue: str, binding: Binding) -> None:
        """The queue gets what is sent from now on."""
        self._listen(self._bindings | {(queue, binding)})

    def remove(self, queue: str | None = None) -> None:
        """One queue, or all."""
        with suppress(QuorkerError):  # a closed client hears nothing anyway
            self._listen(frozenset(each for each in self._bindings if queue not in (None, each[0])))

    def _listen(self, bindings: frozenset[tuple[str, Binding]]) -> None:
        before, self._bindings = self._bindings, bindings
        if bindings != before and os.getpid() == self._process:  # the client stays in the parent of a fork
            self._cluster.listen(self._hear, [binding.prefix for _, binding in bindings])

    def _hear(self, topic: str, data: bytes) -> None:
        for queue in {name for name, binding in self._bindings if binding.pattern.fullmatch(topic)}:
            self._on_arrival(Mail(queue, data))
