"""Implements the kombu transport for `quorker://` URLs."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

import socket
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib import import_module
from typing import Final, TypeAlias

from quorker.contrib.broker.client import ClusterClient, client_of, read_urls, without_secret
from quorker_core.errors import NotApplied
from quorker_core.optional import installed_by
from quorker_core.version import VERSION
from quorker_transport.assumptions import assumption

with installed_by("quorker[celery]"):
    import kombu.exceptions
    import kombu.transport.virtual

    from quorker.contrib.celery import Untyped
    from quorker.contrib.celery.channel import QuorkerChannel
    from quorker.contrib.celery.deliveries import require_known_requests
    from quorker.contrib.celery.options import check_broker_settings, name_prefix, queue_order, refuse_pools

_virtual: Untyped = kombu.transport.virtual
_errors: Untyped = kombu.exceptions
Arrival: TypeAlias = Callable[[], None]
"""A function that delivers one received message to its consumer."""

OFFERS_MAX: Final = 10_000


class ArrivalQueue:
    """Passes messages from the receiving threads to the thread that drains the connection. Its file
    descriptor is readable while a message waits."""

    def __init__(self) -> None:
        self._items: deque[Arrival] = deque()
        self._ours, self._theirs = socket.socketpair()
        self._ours.setblocking(False)
        self._theirs.setblocking(False)

    def fileno(self) -> int:
        return self._ours.fileno()

    def put(self, items: list[Arrival]) -> None:
        self._items.extend(items)
        with suppress(OSError):  # The socket is closed, or it is full and so already readable.
            self._theirs.send(b"\0")

    def offer(self, item: Arrival) -> None:
        """Add an item, or drop it if `OFFERS_MAX` items are waiting. That can happen while a long
        task blocks a worker that uses Celery's solo pool."""
        if len(self._items) < OFFERS_MAX:
            self.put([item])

    def take(self, timeout: float | None) -> Arrival:
        """Wait for the oldest item and return it. Raises `TimeoutError`."""
        while not self._items:
            self._ours.settimeout(timeout)
            try:
                self._ours.recv(4096)
            except BlockingIOError:
                raise TimeoutError("no message has arrived") from None
            finally:
                self._ours.setblocking(False)
            if len(self._items) > 1:
                self.put([])  # Keep the descriptor readable for the remaining items.
        return self._items.popleft()

    def take_all(self) -> Iterator[Arrival]:
        """Yield the items that are waiting now. If the caller raises before it has taken all of
        them, the queue's file descriptor stays readable."""
        with suppress(BlockingIOError):
            self._ours.recv(4096)
        try:
            for _ in range(len(self._items)):
                yield self._items.popleft()
        finally:
            if self._items:
                self.put([])

    def close(self) -> None:
        self._ours.close()
        self._theirs.close()


class Transport(_virtual.Transport):  # type: ignore[misc]
    """Connects kombu to a cluster. Like all virtual transports, it is its own connection."""

    Channel = QuorkerChannel
    can_parse_url = True  # kombu itself cannot parse a URL that names several members.
    driver_type = driver_name = "quorker"
    implements = _virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )

    connection_errors = (_errors.OperationalError, NotApplied, OSError)
    """A worker reconnects after these errors."""

    recoverable_connection_errors = (NotApplied,)
    """kombu retries after these errors. Failed sends are not among them, because the client has
    already repeated the command."""

    def __init__(self, client: Untyped, **kwargs: object) -> None:
        refuse_pools()
        super().__init__(client, **kwargs)
        self.settings = read_urls(client.alt or [client.hostname])
        self.prefix = name_prefix(client.transport_options)
        self.queue_order = queue_order(client.transport_options)
        check_broker_settings(client, self.settings)
        if "celery.worker.consumer" in sys.modules:  # Only a worker imports it.
            require_known_requests()
            _enable_mingle_and_gossip()
        self._inbox: ArrivalQueue | None = None

    def driver_version(self) -> str:
        return VERSION

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return without_secret(uri)

    @property
    def connected(self) -> bool:
        return True

    @property
    def cluster(self) -> ClusterClient:
        return client_of(self.settings)

    def establish_connection(self) -> Transport:
        self.cluster.wait_connected()
        super().establish_connection()
        return self

    def close_connection(self, connection: Transport) -> None:
        super().close_connection(connection)
        if self._inbox is not None:
            self._inbox.close()
            self._inbox = None

    # ------------------------------------------------------------------ receiving

    @property
    def inbox(self) -> ArrivalQueue:
        if self._inbox is None:
            self._inbox = ArrivalQueue()
        return self._inbox

    def drain_events(self, connection: Transport, timeout: float | None = None) -> None:
        """Deliver exactly one message, as the Redis transport does, because callers count one
        message for each call. Raises `TimeoutError`."""
        self.inbox.take(timeout)()

    def register_with_event_loop(self, connection: Transport, loop: Untyped) -> None:
        loop.add_reader(self.inbox.fileno(), self._on_readable)

    def _on_readable(self) -> None:
        """Deliver only the messages that wait now, so that a flood does not block the event
        loop."""
        for arrival in self.inbox.take_all():
            arrival()


def _enable_mingle_and_gossip() -> None:
    """Enable Celery's startup steps Mingle and Gossip, so that a new worker learns from other
    workers which tasks are revoked. Celery runs these steps only for the transports on its list. It
    reads that list after creating the transport, so this one can still be added."""
    _steps_list_their_transports()
    consumer = sys.modules["celery.worker.consumer"]
    for step in (consumer.Mingle, consumer.Gossip):
        step.compatible_transports.add(Transport.driver_type)


@assumption(
    "Celery's compatible_transports",
    refuses="a Celery worker",
    otherwise="it could run tasks that are revoked",
)
def _steps_list_their_transports() -> bool:
    consumer = import_module("celery.worker.consumer")
    return all(isinstance(step.compatible_transports, set) for step in (consumer.Mingle, consumer.Gossip))
