"""Receives the messages of all consumers in a worker process."""

import os
import queue
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from dramatiq.broker import Consumer, MessageProxy
from dramatiq.errors import ConnectionFailed, DecodeError

from quorker.contrib.broker.client import client_of
from quorker.contrib.broker.messages import failed, stored_queue
from quorker.contrib.broker.reader import JobLease, Prefetch, QueueReader
from quorker.contrib.dramatiq.messages import HeldMessage, message_of, retry_options
from quorker.errors import BadPayload
from quorker.runtime.environment import ClientSettings
from quorker.values.failure import Failure
from quorker_core.errors import OperationError, QuorkerError
from quorker_core.jobs.commands.catalogue import JobGrant
from quorker_core.jobs.queries.rows import StateRow


class QueueConsumer(Consumer):
    """Yields the messages of one queue. Dramatiq reads in one thread and acknowledges in others."""

    def __init__(self, inbox: Inbox, queue_name: str, prefetch: int, timeout_ms: int) -> None:
        self.queue: Final = stored_queue(queue_name)
        self.prefetch: Final = max(prefetch, 1)
        self.arrived: Final[queue.SimpleQueue[JobLease]] = queue.SimpleQueue()
        self._inbox = inbox
        self._queue_name = queue_name
        self._timeout = timeout_ms / 1000
        inbox.add(self)

    def __next__(self) -> MessageProxy | None:
        """Return the next message, or None if none arrives in time."""
        try:
            lease = self.arrived.get(timeout=self._timeout)
        except queue.Empty:
            return None
        grant = lease.grant
        if lease.lost_reason or not self._inbox.has(self):
            lease.release()
            return None
        try:
            message = message_of(grant, self._queue_name)
        except (BadPayload, DecodeError) as error:
            why = f"this job is not a Dramatiq message: {error}"
            lease.report(failed(grant, Failure(("DecodeError",), why, "")))
            return None
        if grant.attempt > 1:
            message.options.update(retry_options(grant, message.options, self._states_of(grant)))
        self._inbox.held.add(lease)
        return HeldMessage(message, lease)

    def _states_of(self, grant: JobGrant) -> Sequence[StateRow]:
        with suppress(OperationError):
            return client_of(self._inbox.settings).states_of(grant.job_id)
        return []

    def ack(self, message: MessageProxy) -> None:
        if isinstance(message, HeldMessage):
            message.report()
            self._inbox.held.discard(message.lease)

    def nack(self, message: MessageProxy) -> None:
        if isinstance(message, HeldMessage):
            message.report(is_dead=True)
            self._inbox.held.discard(message.lease)

    def requeue(self, messages: Iterable[MessageProxy]) -> None:
        self._inbox.release([each.lease for each in messages if isinstance(each, HeldMessage)])

    def close(self) -> None:
        self._inbox.remove(self)


class Inbox:
    """Shares one `QueueReader` among the consumers of a process. The reader closes when the last
    consumer closes, unless a worker thread still holds a message."""

    def __init__(self, settings: ClientSettings, on_broken: Callable[[Exception], None]) -> None:
        self.process: Final = os.getpid()
        self.settings: Final = settings
        self.held: Final[set[JobLease]] = set()
        self._consumers: dict[str, QueueConsumer] = {}  # The key is the name of the queue in the store.
        self._reader = QueueReader(settings, self._deliver, on_broken, runs_tasks=True)
        self._changing = threading.Lock()
        self._delivering = threading.Lock()  # Never wait for the reader's thread while holding this.

    def has(self, consumer: QueueConsumer) -> bool:
        return consumer.queue in self._consumers

    def add(self, consumer: QueueConsumer) -> None:
        with self._changing:
            self._consumers[consumer.queue] = consumer
            try:
                self._subscribe()
            except QuorkerError as error:
                del self._consumers[consumer.queue]
                raise ConnectionFailed(str(error)) from error

    def remove(self, consumer: QueueConsumer) -> None:
        """Stop reading a queue, and release the messages that no worker thread has taken."""
        with self._changing:
            with self._delivering:
                if self._consumers.get(consumer.queue) is consumer:
                    del self._consumers[consumer.queue]
            self._subscribe()
            self.release([consumer.arrived.get() for _ in range(consumer.arrived.qsize())])
            if not self._consumers and not self.held:
                self._reader.close()

    def _subscribe(self) -> None:
        limits = {name: each.prefetch for name, each in self._consumers.items()}
        self._reader.subscribe(tuple(limits), Prefetch(by_queue=limits))

    def _deliver(self, leases: list[JobLease]) -> None:
        with self._delivering:
            for lease in leases:
                if (consumer := self._consumers.get(lease.grant.queue)) is not None:
                    consumer.arrived.put(lease)
                else:
                    lease.release()

    def release(self, leases: list[JobLease]) -> None:
        """Return messages to the head of their queues, in their order."""
        for lease in reversed(leases):
            lease.release()
            self.held.discard(lease)

    def close(self) -> None:
        """Close the reader. Consumers that are still open receive nothing more."""
        with self._changing:
            self._consumers.clear()
            self._reader.close()
