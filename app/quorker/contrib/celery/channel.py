"""Implements a channel of kombu, which sends messages as jobs and receives them."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Final, NamedTuple

import kombu.exceptions
import kombu.transport.base
import kombu.transport.virtual

from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.messages import failed, stored_queue
from quorker.contrib.broker.reader import JobLease, Prefetch, QueueReader
from quorker.contrib.celery import Envelope, Untyped, deliveries, messages, running_tasks
from quorker.contrib.celery.deliveries import Delivery
from quorker.contrib.celery.options import warn_about_expiration, warn_about_queue_arguments
from quorker.contrib.celery.redis_commands import RedisCommands
from quorker.contrib.celery.routing import (
    REMOTE_CONTROL_SUFFIX,
    Mailboxes,
    StoredBindings,
    binding_of,
    broadcast,
    topic_of,
)
from quorker.values.failure import Failure, describe
from quorker_core.errors import InvalidInput, OperationError
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX, SESSION_SLOTS_MAX
from quorker_core.jobs.commands.catalogue import Command, NewJob, ReleaseJob
from quorker_core.jobs.records.lifecycle import ENQUEUED
from quorker_core.packing import Decoded
from quorker_transport.assumptions import assumption

_virtual: Untyped = kombu.transport.virtual
OperationalError: Final[Untyped] = kombu.exceptions.OperationalError
_base: Untyped = kombu.transport.base

TRANSIENT: Final = 1  # Celery sends its events with this delivery mode.

running_tasks.make_patient()


class Consumer(NamedTuple):
    queue: str  # This is kombu's name of the queue, not the name in the store.
    no_ack: bool
    callback: Callable[[Untyped], object]


def _as_kombu(request: Callable[..., Decoded], *args: object) -> Decoded:
    """Call a function, and convert errors of the cluster to kombu's `OperationalError`."""
    try:
        return request(*args)
    except OperationError as error:
        raise OperationalError(str(error)) from error


@assumption(
    "kombu's Channel._size",
    refuses="the transport for Celery",
    otherwise="every queue would count as empty",
)
def _kombu_asks_for_sizes() -> bool:
    return hasattr(_virtual.Channel, "_size")


class QuorkerChannel(_virtual.Channel):  # type: ignore[misc]
    """Publishes and consumes messages. As in all virtual transports, `connection` is the
    transport."""

    do_restore = False  # kombu need not requeue held messages, because the store does that.
    body_encoding = None
    Message = deliveries.Message
    closed: bool

    def __init__(self, connection: Untyped, **kwargs: object) -> None:
        super().__init__(connection, **kwargs)
        _kombu_asks_for_sizes()
        self._prefix: str = connection.prefix
        self._prefetch = 0
        self._process = os.getpid()
        self._reader: QueueReader | None = None
        self._mailboxes: Mailboxes | None = None
        self._bindings = StoredBindings(lambda: connection.cluster, self._prefix)
        self._auto_delete: dict[str, bool] = {}  # Maps each auto-delete queue to whether it is durable.
        self._consuming: dict[str, Consumer] = {}  # The key is the consumer tag.
        self._by_queue: dict[str, Consumer] = {}  # The key is the name of the queue in the store.
        self._held: dict[int, Delivery] = {}  # The key is the delivery tag.

    @property
    def cluster(self) -> ClusterClient:
        client: ClusterClient = self.connection.cluster
        return client

    @property
    def client(self) -> RedisCommands:
        return RedisCommands(self.cluster, self._prefix)

    def _stored(self, queue: str) -> str:
        """Return the name that a queue of kombu has in the store."""
        return stored_queue(self._prefix + queue)

    # ------------------------------------------------------------------ sending

    def basic_publish(self, message: Envelope, exchange: str, routing_key: str, **_: object) -> None:
        """Store a message in all its queues, and return when a majority has it on disk."""
        message["properties"]["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        if self._prefix:
            message[messages.PREFIX] = self._prefix
        _as_kombu(self._publish, message, exchange, routing_key)

    def _publish(self, message: Envelope, exchange: str, routing_key: str) -> None:
        is_task = "task" in message["headers"]
        kind = self._type_of(exchange)
        is_control = exchange.endswith(REMOTE_CONTROL_SUFFIX)
        is_event = (
            not is_task and kind != "direct" and message["properties"].get("delivery_mode") == TRANSIENT
        )
        queues = [] if is_control else self._queues_for(exchange, routing_key, is_event)
        if is_task and not queues and kind != "fanout":
            raise OperationalError(
                f"no queue is bound to exchange {exchange!r} with routing key {routing_key!r}, so the task was "
                "not sent: name its queue, as in apply_async(queue=...)"
            )
        if queues and not is_task and message["properties"].get("expiration"):
            warn_about_expiration()
        jobs = tuple([self._job_of(message, self._stored(queue)) for queue in queues])
        for part in batched(jobs, JOBS_PER_COMMAND_MAX, strict=False):
            self._enqueue(part)
        if kind == "fanout" or (kind == "topic" and not is_task) or is_control:
            broadcast(
                self.cluster,
                topic_of(self._prefix + exchange, routing_key),
                messages.encode_broadcast(message),
            )
        if is_control and kind == "fanout":
            for task_id in filter(None, messages.revoked_ids(message)):
                messages.revoke_waiting(self.cluster, self._prefix, task_id)

    def _job_of(self, message: Envelope, queue: str) -> NewJob:
        """Return the job of a message. A running task may send more than fits into a job, because
        Celery puts all results of a chord into the message of its callback."""
        try:
            return messages.job_of(message, queue)
        except InvalidInput:
            if not running_tasks.is_in_task() or not messages.needs_parts(message):
                raise
        return messages.job_of(messages.with_body_in_parts(self.cluster, message), queue)

    def _enqueue(self, jobs: tuple[NewJob, ...]) -> None:
        """Enqueue jobs. If the store is full, delete a surplus of replies first. If it stays full,
        messages from a running task, such as a retry or the next step of a chain, may use capacity
        that the store reserves for them."""
        make_space = partial(messages.evict_replies, self.cluster)
        self.cluster.enqueue(jobs, is_follow_up=running_tasks.is_in_task(), make_space=make_space)

    def _submit(self, command: Command) -> Decoded:
        return _as_kombu(self.cluster.submit, command)

    def _type_of(self, exchange: str) -> str:
        if declared := self.state.exchanges.get(exchange):
            return str(declared["type"])
        return "fanout" if exchange and self._bindings.is_fanout(exchange) else "direct"

    def _queues_for(self, exchange: str, routing_key: str, is_event: bool) -> list[str]:
        if not exchange:
            return [routing_key]
        queues = self._bindings.queues_for(exchange, routing_key, is_event)
        if exchange in self.state.exchanges:
            queues.update(self.typeof(exchange).lookup(self.get_table(exchange), exchange, routing_key, None))
        return sorted(queues) or ([self.deadletter_queue] if self.deadletter_queue and not is_event else [])

    # ------------------------------------------------------------------ queues

    def prepare_queue_arguments(self, arguments: Untyped, **options: Untyped) -> Untyped:
        return _base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(self, queue: str = "", passive: bool = False, **kwargs: Untyped) -> Untyped:
        if kwargs.get("auto_delete"):
            self._auto_delete[queue] = bool(kwargs.get("durable"))
        elif not queue.endswith(REMOTE_CONTROL_SUFFIX):
            warn_about_queue_arguments(kwargs.get("arguments") or {})
        return super().queue_declare(queue, passive, **kwargs)

    def queue_bind(
        self,
        queue: str,
        exchange: str = "",
        routing_key: str = "",
        arguments: Untyped = None,
        **kwargs: object,
    ) -> None:
        """Bind a queue to an exchange. A mailbox (a temporary queue for broadcasts) starts to
        receive at once, because a reply can arrive before its consumer starts."""
        kind = self._type_of(exchange)
        is_control = exchange.endswith(REMOTE_CONTROL_SUFFIX)
        is_temporary = queue in self._auto_delete and (kind == "fanout" or not self._auto_delete[queue])
        if is_control or (is_temporary and kind != "direct"):
            self._mailboxes = self._mailboxes or self._open_mailboxes()
            self._mailboxes.bind(queue, binding_of(self._prefix + exchange, kind, routing_key))
            if kind == "fanout" and not is_control:
                self._bindings.add_fanout(exchange)
        else:
            super().queue_bind(queue, exchange, routing_key, arguments, **kwargs)
            self._bindings.add(exchange, kind, routing_key, queue)

    def queue_unbind(
        self,
        queue: str,
        exchange: str = "",
        routing_key: str = "",
        arguments: Untyped = None,
        **kwargs: object,
    ) -> None:
        super().queue_unbind(queue, exchange, routing_key, arguments, **kwargs)
        self._bindings.remove(exchange, self._type_of(exchange), routing_key, queue)

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **kwargs: object
    ) -> None:
        if self._mailboxes is not None and queue in self._mailboxes:
            self._mailboxes.remove(queue)
        elif not (if_empty and self._size(queue)):
            for binding in list(self.state.queue_bindings(queue)):
                self.queue_unbind(queue, binding.exchange, binding.routing_key, binding.arguments)
            self.queue_purge(queue)

    def _size(self, queue: str) -> int:
        return self.client.llen(queue)

    def queue_purge(self, queue: str, **_: object) -> int:
        """Delete the messages that are due, and return their number. Messages with a later ETA
        stay."""
        return self.cluster.purge(self._stored(queue), (ENQUEUED,))

    # ------------------------------------------------------------------ receiving

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch = prefetch_count
        self._subscribe(at_once=False)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Untyped], object], consumer_tag: str, **_: object
    ) -> None:
        self._consuming[consumer_tag] = Consumer(queue, no_ack, callback)
        self._subscribe()

    def basic_cancel(self, consumer_tag: str) -> None:
        if self._consuming.pop(consumer_tag, None) is not None:
            self._subscribe()

    def _subscribe(self, *, at_once: bool = True) -> None:
        """Subscribe to the queues that currently have consumers. A prefetch count of 0 means no
        limit."""
        consumers = [each for each in self._consuming.values() if each.queue not in (self._mailboxes or ())]
        self._by_queue = {self._stored(each.queue): each for each in consumers}
        if self._reader is None and consumers:
            self._reader = self._open_reader()
        if self._reader is not None:
            order = self.connection.queue_order
            queues = sorted(self._by_queue) if order == "sorted" else list(self._by_queue)
            prefetch = Prefetch(self._prefetch or SESSION_SLOTS_MAX, in_order=order != "round_robin")
            self._reader.subscribe(tuple(queues), prefetch, at_once=at_once)

    def _open_reader(self) -> QueueReader:
        inbox = self.connection.inbox
        return QueueReader(
            self.connection.settings,
            lambda leases: inbox.put([partial(self._deliver_job, each) for each in leases]),
            lambda error: inbox.put([partial(self._raise, error)]),
            runs_tasks="celery.worker.consumer" in sys.modules,
        )

    def _raise(self, error: Exception) -> None:
        """Raise in the thread that drains the connection. Celery's worker then exits."""
        if not self.closed:
            raise error

    def _open_mailboxes(self) -> Mailboxes:
        inbox = self.connection.inbox
        return Mailboxes(
            self.cluster, lambda queue, data: inbox.offer(partial(self._deliver_broadcast, queue, data))
        )

    def call_soon(self, function: Callable[[], None]) -> None:
        """Schedule a function to run in the thread that delivers this connection's messages."""
        if not self.closed:
            self.connection.inbox.put([function])

    def _deliver_job(self, lease: JobLease) -> None:
        consumer = self._by_queue.get(lease.grant.queue)
        if self.closed or consumer is None or lease.lost_reason:
            lease.release()
        elif (message := self._take(Delivery(lease.grant, lease, self), consumer.no_ack)) is not None:
            message.delivery.receive(message, consumer.callback)

    def _deliver_broadcast(self, queue: str, data: bytes) -> None:
        if consumer := next((each for each in self._consuming.values() if each.queue == queue), None):
            consumer.callback(self.Message(messages.decode_broadcast(data), channel=self))

    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> Untyped:
        """Return the next message of a queue, or None if the queue is empty."""
        while (grant := _as_kombu(self.cluster.fetch, self._stored(queue))) is not None:
            if (message := self._take(Delivery(grant, None, self), no_ack)) is not None:
                return message
        return None

    def _take(self, delivery: Delivery, no_ack: bool) -> Untyped:
        """Return the message of a job. If it must not be delivered, report why and return None."""
        grant = delivery.grant
        try:
            stored = messages.message_of(self.cluster, grant)
            message = self.Message(stored, channel=self)
            has_started = grant.deliveries > 1 and deliveries.has_started(
                self.cluster.states_of(grant.job_id)
            )
        except OperationError:
            return delivery.report(ReleaseJob(grant.job_id, grant.token))
        except messages.BodyExpired as error:
            return delivery.report(failed(grant, describe(error)))
        except ValueError as error:
            why = f"queue {grant.queue} belongs to Celery, and this job does not: {error}"
            return delivery.report(failed(grant, Failure(("NotForCelery",), why, "")))
        if has_started:
            return delivery.report(failed(grant, deliveries.INTERRUPTED))
        if stored.get(messages.REVOKED):
            deliveries.worker_state().revoked.add(stored["headers"]["id"])
        delivery.parts = stored.get(messages.PARTS)
        message.delivery = self._held[grant.token] = delivery
        if no_ack:
            delivery.acknowledge()
        return message

    def end_delivery(self, delivery: Delivery, outcome: Command) -> None:
        """Send the outcome of a message."""
        self._held.pop(delivery.grant.token, None)
        then = delivery.parts and messages.expiry_of_parts(delivery.parts, outcome)
        if delivery.lease is not None:
            delivery.lease.report(outcome, then)
            return
        try:
            self._submit(outcome)
        except OperationalError:  # Release the job, or this process would hold it until it exits.
            with suppress(OperationError):
                self.cluster.submit(ReleaseJob(delivery.grant.job_id, delivery.grant.token))
            raise
        if then is not None:
            self._submit(then)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        if delivery := self._held.get(delivery_tag):
            delivery.acknowledge()

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        if delivery := self._held.get(delivery_tag):
            delivery.reject(requeue=requeue)

    def basic_recover(self, requeue: bool = False) -> None:
        for delivery_tag in list(self._held):
            self.basic_reject(delivery_tag, requeue=requeue)

    def close(self) -> None:
        """Close the channel. Unacknowledged messages return to their queues."""
        if self.closed:
            return
        self.closed = True
        self._consuming.clear()
        if os.getpid() == self._process:
            with suppress(OperationalError):
                for delivery in reversed(list(self._held.values())):
                    delivery.close()
        if self._mailboxes is not None:
            self._mailboxes.remove()
        if self._reader is not None:
            self._reader.close()
        self.connection.close_channel(self)
