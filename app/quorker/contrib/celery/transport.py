"""The kombu transport behind `quorker://`."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# The classes of kombu and Celery have no types.

from __future__ import annotations

from importlib.metadata import version
from typing import Any, TypeAlias

import celery.signals  # type: ignore[import-untyped]
import kombu.exceptions
import kombu.transport.virtual

from quorker.contrib.broker.client import ClusterClient, client_of
from quorker.contrib.broker.reader import QueueReader
from quorker.contrib.broker.url import read_urls, without_secret
from quorker.contrib.celery.channel import Channel as QuorkerChannel
from quorker.contrib.celery.failures import on_task_failure
from quorker.contrib.celery.inbox import Inbox
from quorker.contrib.celery.mailboxes import Mail, Mailboxes
from quorker.contrib.celery.options import name_prefix, warn_about_broker_settings
from quorker.contrib.celery.pools import refuse_pools
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.catalogue import JobGrant

_virtual: Any = kombu.transport.virtual
_errors: Any = kombu.exceptions
Arrival: TypeAlias = tuple[QuorkerChannel, JobGrant | Mail]

celery.signals.task_failure.connect(on_task_failure)  # a worker loads its transport before it forks


class Transport(_virtual.Transport):  # type: ignore[misc]
    """Its connection is the transport itself, as for all virtual transports."""

    Channel = QuorkerChannel
    can_parse_url = True  # of several members, too
    driver_type = driver_name = "quorker"
    implements = _virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )

    connection_errors = (_errors.OperationalError, NotApplied, OSError)
    """The worker connects again after these."""

    recoverable_connection_errors = (NotApplied,)
    """kombu connects again after these. An error of sending is none, as the client has repeated the
    command already."""

    def __init__(self, client: Any, **kwargs: Any) -> None:
        refuse_pools()
        super().__init__(client, **kwargs)
        self._settings = read_urls(client.alt or [client.hostname])
        self.prefix = name_prefix(client.transport_options)
        warn_about_broker_settings(client)
        self._inbox: Inbox[Arrival] | None = None

    def driver_version(self) -> str:
        return version("quorker")

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return without_secret(uri)

    @property
    def connected(self) -> bool:
        return True

    @property
    def cluster(self) -> ClusterClient:
        return client_of(self._settings)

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
    def inbox(self) -> Inbox[Arrival]:
        if self._inbox is None:
            self._inbox = Inbox()
        return self._inbox

    def open_reader(self, queues: tuple[str, ...], slots: int, channel: QuorkerChannel) -> QueueReader:
        inbox = self.inbox

        def put(grants: list[JobGrant]) -> None:
            inbox.put([(channel, grant) for grant in grants])

        return QueueReader(self._settings, queues, slots, put)

    def open_mailboxes(self, channel: QuorkerChannel) -> Mailboxes:
        inbox = self.inbox
        return Mailboxes(self.cluster, lambda mail: inbox.offer((channel, mail)))

    def drain_events(self, connection: Transport, timeout: float | None = None) -> None:
        """Deliver one message, as on Redis: callers count these calls. Raises `TimeoutError`."""
        _deliver(*self.inbox.take(timeout))

    def register_with_event_loop(self, connection: Transport, loop: Any) -> None:
        loop.add_reader(self.inbox.fileno(), self._on_readable)

    def _on_readable(self) -> None:
        """Only what waits now, so that a flood does not hold up the worker's other work."""
        for arrival in self.inbox.take_all():
            _deliver(*arrival)


def _deliver(channel: QuorkerChannel, arrived: JobGrant | Mail) -> None:
    if isinstance(arrived, Mail):
        channel.deliver_mail(arrived)
    elif not channel.closed:
        channel.deliver(arrived)
