"""Finds the receivers of a message that is sent to an exchange.

The bindings of ordinary queues are sets in the store, so every process knows them.

A mailbox is a queue that ends with its consumer. Remote control, its replies, events and
`Broadcast` queues use mailboxes. Their messages are broadcasts, which members pass from memory to
the processes that listen at that moment.
"""

import json
import os
import re
import struct
import time
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.messages import shortened
from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands.catalogue import AddToSet, RemoveFromSet
from quorker_core.wire.requests import BROADCAST_BYTES_MAX
from quorker_transport.loggers import get_logger

log = get_logger("quorker.broker")

REMOTE_CONTROL_SUFFIX: Final = ".pidbox"  # The names of the exchanges for remote control end with this.
CACHE_SECONDS: Final = 1.0
CHUNKED: Final = "chunked\n"  # The topic of a broadcast that is sent in chunks begins with this.
INCOMPLETE_MAX: Final = 16  # A channel collects the chunks of at most this many broadcasts at a time.
# The header of a chunk has the broadcast's id, the chunk's position, and the number of chunks.
_CHUNK_HEADER: Final = struct.Struct("!16sII")
_ANY_MAILBOX: Final = ("fanout", "", "")  # This binding has no queue. It only records the exchange's type.
_WILDCARDS: Final = {"*": r"[^.]+", "#": ".*"}


class Binding(NamedTuple):
    prefix: str  # All matching topics begin with this. Members filter broadcasts by it.
    pattern: re.Pattern[str]


def topic_of(exchange: str, routing_key: str) -> str:
    return f"{exchange}\n{routing_key}"


def binding_of(exchange: str, kind: str, routing_key: str) -> Binding:
    """Return the topics that a routing key matches on a direct, topic or fanout exchange."""
    wildcards = {} if kind == "direct" else _WILDCARDS
    words = ["#"] if kind == "fanout" else routing_key.split(".")
    fixed = next((index for index, word in enumerate(words) if word in wildcards), len(words))
    pattern = r"\.".join(wildcards.get(word) or re.escape(word) for word in words)
    return Binding(
        topic_of(exchange, ".".join(words[:fixed])), re.compile(topic_of(re.escape(exchange), pattern))
    )


class StoredBindings:
    """Reads and changes the bindings that all processes of a project share."""

    def __init__(self, cluster: Callable[[], ClusterClient], prefix: str) -> None:
        self._cluster = cluster
        self._prefix = prefix
        self._cached: dict[str, tuple[float, list[str]]] = {}  # Maps an exchange to (expiry, bindings).

    def add(self, exchange: str, kind: str, routing_key: str, queue: str) -> None:
        """Store a binding. If the store is full, only log a warning, so that a worker can still
        start and run the jobs that fill the store."""
        key = self._key(exchange)
        value = json.dumps([kind, routing_key, queue])
        try:
            if not self._cluster().query("set_contains", key=key, value=value):
                self._cluster().submit(AddToSet(key, value, 0.0))
        except Rejected as error:
            log.warning(
                "only this process knows that queue %r is bound to exchange %r: %s", queue, exchange, error
            )

    def remove(self, exchange: str, kind: str, routing_key: str, queue: str) -> None:
        self._cluster().submit(RemoveFromSet(self._key(exchange), json.dumps([kind, routing_key, queue])))
        self._cached.pop(exchange, None)

    def add_fanout(self, exchange: str) -> None:
        """Store that an exchange has the type fanout. A process that retries a task has not
        declared the task's exchange, so it needs this record to know the type."""
        self.add(exchange, *_ANY_MAILBOX)

    def is_fanout(self, exchange: str) -> bool:
        return bool(
            self._cluster().query("set_contains", key=self._key(exchange), value=json.dumps(_ANY_MAILBOX))
        )

    def queues_for(self, exchange: str, routing_key: str, is_event: bool) -> set[str]:
        """Return the queues of an exchange whose bindings match the routing key. For Celery's
        events, which are frequent, the bindings come from a cache."""
        expiry, values = self._cached.get(exchange, (0.0, []))
        if not is_event or time.monotonic() >= expiry:
            values = self._cluster().query(
                "set_items", "local" if is_event else "linearizable", key=self._key(exchange)
            )
            self._cached[exchange] = time.monotonic() + CACHE_SECONDS, values
        topic = topic_of(exchange, routing_key)
        return {
            queue
            for kind, key, queue in map(json.loads, values)
            if queue and binding_of(exchange, kind, key).pattern.fullmatch(topic)
        }

    def _key(self, exchange: str) -> str:
        return shortened(f"celery-bindings:{self._prefix}{exchange}")


def broadcast(cluster: ClusterClient, topic: str, data: bytes) -> None:
    """Send data to the temporary queues (mailboxes) that listen to a topic. Large data is
    compressed and sent in chunks."""
    if len(data) <= BROADCAST_BYTES_MAX:
        cluster.broadcast(topic, data)
        return
    data = zlib.compress(data, 1)
    broadcast_id = os.urandom(16)
    size = BROADCAST_BYTES_MAX - _CHUNK_HEADER.size
    starts = range(0, len(data), size)
    for position, start in enumerate(starts):
        header = _CHUNK_HEADER.pack(broadcast_id, position, len(starts))
        cluster.broadcast(CHUNKED + topic, header + data[start : start + size])


class Mailboxes:
    """Holds one channel's mailboxes: temporary queues that receive broadcasts. `on_arrival` is
    called with the queue's name and the message, in the client's background thread."""

    def __init__(self, cluster: ClusterClient, on_arrival: Callable[[str, bytes], None]) -> None:
        self._cluster = cluster
        self._on_arrival = on_arrival
        self._process = os.getpid()
        self._chunks: dict[bytes, dict[int, bytes]] = {}  # The keys are the broadcast's id and the position.
        # This set is replaced and never changed, because the client's thread reads it.
        self._bindings: frozenset[tuple[str, Binding]] = frozenset()

    def __contains__(self, queue: str) -> bool:
        return any(name == queue for name, _ in self._bindings)

    def bind(self, queue: str, binding: Binding) -> None:
        """Let a queue receive the matching broadcasts from now on."""
        self._listen(self._bindings | {(queue, binding)})

    def remove(self, queue: str | None = None) -> None:
        """Remove the mailbox of one queue, or all mailboxes."""
        with suppress(QuorkerError):  # A closed client receives nothing anyway.
            self._listen(frozenset(each for each in self._bindings if queue not in (None, each[0])))

    def _listen(self, bindings: frozenset[tuple[str, Binding]]) -> None:
        before, self._bindings = self._bindings, bindings
        if bindings != before and os.getpid() == self._process:  # A forked child cannot use the client.
            prefixes = [form + binding.prefix for _, binding in bindings for form in ("", CHUNKED)]
            self._cluster.listen(self._receive, prefixes)

    def _receive(self, topic: str, data: bytes) -> None:
        if topic.startswith(CHUNKED):
            topic = topic.removeprefix(CHUNKED)
            data = self._add_chunk(data)
        if data:
            for queue in {name for name, binding in self._bindings if binding.pattern.fullmatch(topic)}:
                self._on_arrival(queue, data)

    def _add_chunk(self, chunk: bytes) -> bytes:
        """Return the whole broadcast if this was its last missing chunk, and no bytes otherwise."""
        broadcast_id, position, count = _CHUNK_HEADER.unpack_from(chunk)
        chunks = self._chunks.pop(broadcast_id, {}) | {position: chunk[_CHUNK_HEADER.size :]}
        if len(chunks) == count:
            return zlib.decompress(b"".join([chunks[each] for each in range(count)]))
        self._chunks[broadcast_id] = chunks
        if len(self._chunks) > INCOMPLETE_MAX:
            del self._chunks[next(iter(self._chunks))]
        return b""
