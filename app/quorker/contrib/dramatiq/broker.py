"""The broker of Dramatiq on quorker."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# Half of Dramatiq has types.

from __future__ import annotations

import os
import threading
import time
from typing import Any, Final

from dramatiq import Broker, Middleware
from dramatiq.errors import BrokerError, ConnectionClosed, QueueJoinTimeout

from quorker.admin.search import JobSearch, search_page
from quorker.contrib.broker.client import ClusterClient, client_of
from quorker.contrib.broker.queue_names import stored_queue
from quorker.contrib.broker.url import read_urls
from quorker.contrib.dramatiq.inbox import Inbox, QueueConsumer
from quorker.contrib.dramatiq.messages import AnyMessage, HeldMessage, job_of
from quorker.queues import purge_matches
from quorker.runtime.unsupported import refuse_green_threads
from quorker_core.errors import OperationError, Rejected
from quorker_core.jobs.commands.catalogue import EnqueueJobs
from quorker_core.jobs.tables.lifecycle import ENQUEUED, PROCESSING, SCHEDULED


class QuorkerBroker(Broker):
    """Sends messages to a cluster, and receives them for `dramatiq` workers.

    `url`: the members, as in `quorker://a:7701,b:7701,c:7701?secret_file=PATH`. `quorker://` reads
    the environment. It connects when it is first used, in each process anew.
    """

    def __init__(self, url: str = "quorker://", *, middleware: list[Middleware] | None = None) -> None:
        refuse_green_threads()
        super().__init__(middleware)
        self.queues: set[str] = set()
        self._settings: Final = read_urls([url])
        self._inbox = Inbox(self._settings)
        self._thread = threading.local()

    @property
    def client(self) -> ClusterClient:
        return client_of(self._settings)

    def close(self) -> None:
        """Messages without acknowledgement return to their queues."""
        self._inbox.close()

    # ------------------------------------------------------------------ queues

    def declare_queue(self, queue_name: str) -> None:
        """There is no queue for delayed messages: they wait in the store."""
        if queue_name not in self.queues:
            self.emit_before("declare_queue", queue_name)
            self.queues.add(queue_name)
            self.emit_after("declare_queue", queue_name)

    def get_declared_queues(self) -> set[str]:
        return self.queues.copy()

    def flush(self, queue_name: str) -> None:
        """Delete the messages that wait, also for their time. Those that run stay."""
        waiting = JobSearch(states=(ENQUEUED, SCHEDULED), queue=stored_queue(queue_name))
        self.client.run(purge_matches(waiting))

    def flush_all(self) -> None:
        for queue_name in self.queues:
            self.flush(queue_name)

    def join(self, queue_name: str, *, interval: int = 100, timeout: int | None = None) -> None:
        """For tests: wait until no message of the queue waits or runs. Raises `QueueJoinTimeout`.

        `interval`, `timeout`: in ms.
        """
        deadline = None if timeout is None else time.monotonic() + timeout / 1000
        unfinished = JobSearch(states=(ENQUEUED, SCHEDULED, PROCESSING), queue=stored_queue(queue_name))
        while self._has_any(unfinished):
            if deadline is not None and time.monotonic() >= deadline:
                raise QueueJoinTimeout(queue_name)
            time.sleep(interval / 1000)

    def _has_any(self, search: JobSearch) -> bool:
        self.client.query("clock", "linearizable")  # the next read is at least as new
        rows, _ = self.client.run(search_page(search, 1))
        return bool(rows)

    # ------------------------------------------------------------------ messages

    def enqueue(self, message: AnyMessage, *, delay: int | None = None) -> AnyMessage:
        """Returns when the message is on the disks of a majority. `delay`: in ms.

        Raises `ConnectionClosed` if no majority answers, and `BrokerError` if it refuses.
        """
        sent: AnyMessage = message.copy()
        self.emit_before("enqueue", sent, delay)
        if not (isinstance(message, HeldMessage) and message.retry(sent, delay or 0)):
            self._send(sent, delay or 0)
        self.emit_after("enqueue", sent, delay)
        return sent

    def emit_after(self, signal: str, *args: Any, **kwargs: Any) -> None:
        """After an actor, middleware sends the next message of a pipeline, for example. Dramatiq
        only logs it if that fails. Here the actor runs again, so that the pipeline continues."""
        if signal != "process_message":
            return super().emit_after(signal, *args, **kwargs)
        self._thread.has_failed = False
        super().emit_after(signal, *args, **kwargs)
        if self._thread.has_failed and isinstance(args[0], HeldMessage):
            args[0].must_return = True
        return None

    def _send(self, message: AnyMessage, delay_ms: int) -> None:
        try:
            self.client.submit(EnqueueJobs((job_of(message, delay_ms),)))
        except Rejected as error:
            raise BrokerError(str(error)) from error
        except OperationError as error:
            self._thread.has_failed = True
            raise ConnectionClosed(str(error)) from error

    def consume(self, queue_name: str, prefetch: int = 1, timeout: int = 30000) -> QueueConsumer:
        """`timeout`: how long to wait for a message, in ms."""
        if self._inbox.process != os.getpid():
            self._inbox = Inbox(self._settings)
        return QueueConsumer(self._inbox, queue_name, prefetch, timeout)
