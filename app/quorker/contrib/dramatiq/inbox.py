"""Receives the messages of all consumers in a worker process, with one session."""

from __future__ import annotations

import os
import queue
import threading
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from dramatiq.broker import Consumer, MessageProxy
from dramatiq.errors import BrokerError, ConnectionFailed, DecodeError

from quorker.contrib.broker.client import client_of
from quorker.contrib.broker.queue_names import stored_queue
from quorker.contrib.broker.reader import QueueReader
from quorker.contrib.dramatiq.messages import HeldMessage, message_of, retry_options
from quorker.errors import BadPayload
from quorker.runtime.environment import ClientSettings
from quorker_core.errors import OperationError, QuorkerError
from quorker_core.jobs.commands.bounds import QUEUES_PER_COMMAND_MAX, SESSION_SLOTS_MAX
from quorker_core.jobs.commands.catalogue import Command, FailJob, JobGrant, ReleaseJob


class QueueConsumer(Consumer):
    """The messages of one queue. Dramatiq reads it in one thread, and acknowledges in others."""

    def __init__(self, inbox: Inbox, queue_name: str, prefetch: int, timeout_ms: int) -> None:
        self.queue: Final = stored_queue(queue_name)
        self.prefetch: Final = min(prefetch, SESSION_SLOTS_MAX)
        self.arrived: Final[queue.SimpleQueue[JobGrant]] = queue.SimpleQueue()
        self._inbox = inbox
        self._queue_name = queue_name
        self._timeout = timeout_ms / 1000
        inbox.add(self)

    def __next__(self) -> MessageProxy | None:
        """None if no message arrives in time."""
        try:
            grant = self.arrived.get(timeout=self._timeout)
        except queue.Empty:
            return None
        if self._inbox.has_lost(grant):
            return None
        try:
            message = message_of(grant, self._queue_name)
        except (BadPayload, DecodeError) as error:
            why = f"this is no message of Dramatiq: {error}"
            self._inbox.report(grant, FailJob(grant.job_id, grant.token, "DecodeError", why, "", final=True))
            return None
        if grant.attempt > 1:
            message.options.update(retry_options(grant, message.options, self._inbox.history_of(grant)))
        return HeldMessage(message, grant)

    def ack(self, message: MessageProxy) -> None:
        if isinstance(message, HeldMessage):
            self._inbox.report(message.grant, message.report())

    def nack(self, message: MessageProxy) -> None:
        """It is kept as a failed job, which people can requeue."""
        if isinstance(message, HeldMessage):
            self._inbox.report(message.grant, message.report(is_dead=True))

    def requeue(self, messages: Iterable[MessageProxy]) -> None:
        self._inbox.release([each.grant for each in messages if isinstance(each, HeldMessage)])

    def close(self) -> None:
        self._inbox.remove(self)


class Inbox:
    """The session opens with the first consumer, and closes after the last one, once nothing is
    held."""

    def __init__(self, settings: ClientSettings) -> None:
        self.process: Final = os.getpid()
        self._settings = settings
        self._consumers: dict[str, QueueConsumer] = {}  # by stored queue
        self._held: set[int] = set()  # tokens
        self._reader: QueueReader | None = None
        self._changing = threading.Lock()
        self._delivering = threading.Lock()  # never held while waiting for the reader's thread

    def add(self, consumer: QueueConsumer) -> None:
        with self._changing:
            if len(self._consumers.keys() | {consumer.queue}) > QUEUES_PER_COMMAND_MAX:
                raise BrokerError(
                    f"a worker reads at most {QUEUES_PER_COMMAND_MAX} queues: divide them with `dramatiq --queues`"
                )
            self._consumers[consumer.queue] = consumer
            self._follow()

    def remove(self, consumer: QueueConsumer) -> None:
        """Its messages that no worker thread has return to their queue."""
        with self._changing:
            with self._delivering:
                if self._consumers.get(consumer.queue) is consumer:
                    del self._consumers[consumer.queue]
            self.release([consumer.arrived.get() for _ in range(consumer.arrived.qsize())])
            self._follow()

    def _follow(self) -> None:
        queues = tuple(self._consumers)
        slots = tuple([each.prefetch for each in self._consumers.values()])
        if self._reader is not None and (queues or self._held):
            self._reader.change(queues, slots)
        elif self._reader is not None:
            self._close()
        elif queues:
            try:
                self._reader = QueueReader(self._settings, queues, slots, self._deliver)
            except QuorkerError as error:
                self._consumers.clear()
                raise ConnectionFailed(str(error)) from error

    def _deliver(self, grants: list[JobGrant]) -> None:
        """Called in the reader's thread."""
        with self._delivering:
            for grant in grants:
                self._held.add(grant.token)
                consumer = self._consumers.get(grant.queue)
                if consumer is not None:
                    consumer.arrived.put(grant)
                else:
                    self.release([grant])

    def has_lost(self, grant: JobGrant) -> bool:
        """Whether the message went back to its queue before a worker thread had it."""
        is_lost = self._reader is None or self._reader.has_lost(grant)
        if is_lost:
            self._held.discard(grant.token)
        return is_lost

    def history_of(self, grant: JobGrant) -> list[dict[str, Any]]:
        """The states of its job, newest first."""
        with suppress(OperationError):
            job = client_of(self._settings).query("job_details", "linearizable", job_id=grant.job_id)
            return [] if job is None else list(job["history"])
        return []

    def release(self, grants: list[JobGrant]) -> None:
        """To the head of their queues, in their order."""
        for grant in reversed(grants):
            self.report(grant, ReleaseJob(grant.job_id, grant.token))

    def report(self, grant: JobGrant, command: Command) -> None:
        """Does not wait. The session repeats it until it is answered."""
        if self._reader is not None:
            self._reader.report(grant, command)
        self._held.discard(grant.token)

    def close(self) -> None:
        """Consumers that are still open receive nothing more."""
        with self._changing:
            self._consumers.clear()
            self._close()

    def _close(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.close()
