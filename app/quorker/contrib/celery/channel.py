"""A channel of kombu: sends messages as jobs, and receives them with a session of its own.

Only the messages of mailboxes are no jobs: see `mailboxes.py`.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# The classes of kombu and Celery have no types.

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import kombu.exceptions
import kombu.transport.virtual

from quorker.contrib.broker.queue_names import stored_queue
from quorker.contrib.broker.reader import QueueReader
from quorker.contrib.celery.mailboxes import OF_REMOTE_CONTROL, Mail, Mailboxes, binding_of, topic_of
from quorker.contrib.celery.messages import NOT_HELD, job_of, mail_of, message_in, message_of
from quorker.queues import purge_matches, waiting_search
from quorker_core.errors import OperationError
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX, SESSION_SLOTS_MAX
from quorker_core.jobs.commands.catalogue import (
    Command,
    CompleteJob,
    EnqueueJobs,
    FailJob,
    FetchJobs,
    JobGrant,
    ReleaseJob,
)
from quorker_core.jobs.commands.new_job import grant_from_wire
from quorker_core.jobs.tables.lifecycle import ENQUEUED

if TYPE_CHECKING:
    from quorker.contrib.broker.client import ClusterClient

_virtual: Any = kombu.transport.virtual
OperationalError: Final[Any] = kombu.exceptions.OperationalError
Report: TypeAlias = Callable[[JobGrant, Command], None]


class Consumer(NamedTuple):
    queue: str  # as kombu calls it
    no_ack: bool
    callback: Callable[[Any], object]


def _as_kombu(request: Callable[..., Any], *args: object) -> Any:
    """With the error that kombu expects."""
    try:
        return request(*args)
    except OperationError as error:
        raise OperationalError(str(error)) from error


class Channel(_virtual.Channel):  # type: ignore[misc]
    """`connection` is the transport."""

    do_restore = False  # the session returns messages to their queues
    body_encoding = None
    closed: bool

    def __init__(self, connection: Any, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        self._prefix: str = connection.prefix
        self._prefetch = 0
        self._reader: QueueReader | None = None
        self._passing: dict[str, bool] = {}  # queues that end with their consumer: are they durable
        self._mailboxes: Mailboxes | None = None
        self._consuming: dict[str, Consumer] = {}  # by consumer tag
        self._held: dict[int, tuple[JobGrant, Report]] = {}  # by delivery tag

    @property
    def cluster(self) -> ClusterClient:
        client: ClusterClient = self.connection.cluster
        return client

    def _stored(self, queue: str) -> str:
        """Return the name that a queue of kombu has in the store."""
        return stored_queue(self._prefix + queue)

    # ------------------------------------------------------------------ sending

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **_: Any) -> None:
        """One command for all queues. Returns when it is on the disks of a majority."""
        message["properties"]["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        jobs = [job_of(message, self._stored(queue)) for queue in self._queues_for(exchange, routing_key)]
        is_task, kind = "task" in message["headers"], self._type_of(exchange)
        if is_task and not jobs and kind != "fanout":
            raise OperationalError(
                f"no queue is known here for exchange {exchange!r} and routing key {routing_key!r}, so the task was "
                "not sent: name its queue, as in apply_async(queue=...)"
            )
        for start in range(0, len(jobs), JOBS_PER_COMMAND_MAX):
            self._submit(EnqueueJobs(tuple(jobs[start : start + JOBS_PER_COMMAND_MAX])))
        if kind == "fanout" or (kind == "topic" and not is_task) or exchange.endswith(OF_REMOTE_CONTROL):
            topic = topic_of(self._prefix + exchange, routing_key)
            _as_kombu(self.cluster.broadcast, topic, mail_of(message))

    def _submit(self, command: Command) -> Any:
        return _as_kombu(self.cluster.submit, command)

    def _type_of(self, exchange: str) -> str:
        return str(self.state.exchanges.get(exchange, {}).get("type", "direct"))

    def _queues_for(self, exchange: str, routing_key: str) -> list[str]:
        """Those that are bound in this process."""
        if not exchange:
            return [routing_key]
        return sorted(self._lookup(exchange, routing_key)) if exchange in self.state.exchanges else []

    # ------------------------------------------------------------------ queues

    def queue_declare(self, queue: str = "", passive: bool = False, **kwargs: Any) -> Any:
        if kwargs.get("auto_delete"):
            self._passing[queue] = bool(kwargs.get("durable"))
        return super().queue_declare(queue, passive, **kwargs)

    def queue_bind(
        self, queue: str, exchange: str = "", routing_key: str = "", arguments: Any = None, **kwargs: Any
    ) -> None:
        """A mailbox exists from now on, so that a reply can arrive before its consumer reads."""
        kind = self._type_of(exchange)
        is_passing = queue in self._passing and (kind == "fanout" or not self._passing[queue])
        if exchange.endswith(OF_REMOTE_CONTROL) or (is_passing and kind != "direct"):
            mailboxes = self._mailboxes = self._mailboxes or self.connection.open_mailboxes(self)
            mailboxes.bind(queue, binding_of(self._prefix + exchange, kind, routing_key))
        else:
            super().queue_bind(queue, exchange, routing_key, arguments, **kwargs)

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **kwargs: Any
    ) -> None:
        if self._mailboxes is not None and queue in self._mailboxes:
            self._mailboxes.remove(queue)
        else:
            super().queue_delete(queue, if_unused, if_empty, **kwargs)

    def _size(self, queue: str) -> int:
        waiting, _ = self.cluster.query("queue_counts", queue=self._stored(queue))
        return int(waiting)

    def _purge(self, queue: str) -> int:
        """Value: how many messages were deleted. Those that wait for their ETA stay."""
        return self.cluster.run(purge_matches(waiting_search(self._stored(queue), ENQUEUED, "")))

    # ------------------------------------------------------------------ receiving

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch = prefetch_count
        if self._reader is not None and self._consuming:
            self._reader.limit(self._slots)

    @property
    def _slots(self) -> int:
        """Celery's 0 means no limit."""
        return min(self._prefetch or SESSION_SLOTS_MAX, SESSION_SLOTS_MAX)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: Any
    ) -> None:
        self._consuming[consumer_tag] = Consumer(queue, no_ack, callback)
        self._follow()

    def basic_cancel(self, consumer_tag: str) -> None:
        if self._consuming.pop(consumer_tag, None) is not None:
            self._follow()

    def _follow(self) -> None:
        """Read the queues that are consumed now."""
        consumed = [each.queue for each in self._consuming.values()]
        queues = tuple(dict.fromkeys(self._stored(each) for each in consumed if not self._is_mailbox(each)))
        slots = self._slots if queues else 0
        if self._reader is not None:
            self._reader.change(queues, slots)
        elif queues:
            self._reader = self.connection.open_reader(queues, slots, self)

    def _is_mailbox(self, queue: str) -> bool:
        return self._mailboxes is not None and queue in self._mailboxes

    def deliver(self, grant: JobGrant) -> None:
        """Called where the connection is drained, like `deliver_mail`."""
        if self._reader is None or self._reader.has_lost(grant):
            return
        readers = (each for each in self._consuming.values() if self._stored(each.queue) == grant.queue)
        if (consumer := next(readers, None)) is None:  # it was cancelled meanwhile
            self._report_read(grant, ReleaseJob(grant.job_id, grant.token))
        elif (message := self._take(grant, self._report_read, consumer.no_ack)) is not None:
            consumer.callback(message)

    def deliver_mail(self, mail: Mail) -> None:
        """Without a consumer, it is dropped."""
        if consumer := next((each for each in self._consuming.values() if each.queue == mail.queue), None):
            consumer.callback(self.Message(message_in(mail.data), channel=self))

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        """The next message, or None."""
        for wire in self._submit(FetchJobs((self._stored(queue),), 1)):
            return self._take(grant_from_wire(wire), self._report_fetched, no_ack)
        return None

    def _take(self, grant: JobGrant, report: Report, no_ack: bool) -> Any:
        """None for a job that is no message. It is kept as a failed job."""
        try:
            message = self.Message(message_of(grant), channel=self)
        except ValueError as error:
            why = f"queue {grant.queue} belongs to Celery, and this job does not: {error}"
            report(grant, FailJob(grant.job_id, grant.token, "NotForCelery", why, "", final=True))
            return None
        if no_ack:
            report(grant, CompleteJob(grant.job_id, grant.token))
        else:
            self._held[grant.token] = grant, report
        return message

    def _report_read(self, grant: JobGrant, command: Command) -> None:
        assert self._reader is not None
        self._reader.report(grant, command)

    def _report_fetched(self, grant: JobGrant, command: Command) -> None:
        self._submit(command)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        """Consumers without acknowledgement may send one, too."""
        if delivery_tag in self._held:
            grant, report = self._held.pop(delivery_tag)
            report(grant, CompleteJob(grant.job_id, grant.token))

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Without `requeue`, it is kept as a failed job, which people can requeue."""
        if delivery_tag == NOT_HELD:
            return
        grant, report = self._held.pop(delivery_tag)
        if requeue:
            report(grant, ReleaseJob(grant.job_id, grant.token))
        else:
            why = "the worker rejected this message"
            report(grant, FailJob(grant.job_id, grant.token, "Rejected", why, "", final=True))

    def basic_recover(self, requeue: bool = False) -> None:
        for delivery_tag in list(self._held):
            self.basic_reject(delivery_tag, requeue=requeue)

    def close(self) -> None:
        """Messages without acknowledgement return to their queues."""
        if self.closed:
            return
        self.closed = True
        self._consuming.clear()
        if self._mailboxes is not None:
            self._mailboxes.remove()
        if self._reader is not None:
            self._reader.close()
        self.connection.close_channel(self)
