"""Implements Dramatiq's `Broker` on a quorker cluster."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because parts of Dramatiq have no type annotations.

import os
import time
from signal import SIGTERM, raise_signal
from typing import Final

from dramatiq import Broker, Middleware
from dramatiq.errors import BrokerError, ConnectionClosed, ConnectionFailed, QueueJoinTimeout
from dramatiq.middleware import SkipMessage

from quorker.admin.search import JobSearch, search_page
from quorker.contrib.broker.client import ClusterClient, client_of, patiently, read_urls
from quorker.contrib.broker.messages import stored_queue, whole_ms
from quorker.contrib.dramatiq.consumers import Inbox, QueueConsumer
from quorker.contrib.dramatiq.messages import AnyMessage, HeldMessage, finishing, job_of, noting_failure
from quorker.runtime.unsupported import refuse_green_threads
from quorker_core.errors import OperationError, Rejected
from quorker_core.jobs.records.lifecycle import ENQUEUED, PROCESSING, SCHEDULED


class QuorkerBroker(Broker):
    """Sends messages to a cluster, and receives them for `dramatiq` workers.

    `url` names the members, as in `quorker://a:7701,b:7701,c:7701?secret_file=PATH`. A bare
    `quorker://` reads the environment. Each process connects when it first uses the broker.
    """

    _is_worker_process = False
    _failure: Exception | None = None

    def __init__(self, url: str = "quorker://", *, middleware: list[Middleware] | None = None) -> None:
        refuse_green_threads()
        super().__init__(middleware)
        self.queues: set[str] = set()
        self._settings: Final = read_urls([url])
        self._inbox = Inbox(self._settings, self._stop_worker)

    @property
    def client(self) -> ClusterClient:
        return client_of(self._settings)

    def close(self) -> None:
        """Stop receiving. Unacknowledged messages return to their queues."""
        self._inbox.close()
        if self._failure is not None:  # This gives the worker process its exit code.
            raise ConnectionFailed(
                "the worker exits, because its connection keeps failing"
            ) from self._failure

    def _stop_worker(self, error: Exception) -> None:
        """Stop a process of the command `dramatiq`. No error of a consumer would end it."""
        if self._is_worker_process and self._failure is None:
            self._failure = error
            raise_signal(SIGTERM)

    # ------------------------------------------------------------------ queues

    def declare_queue(self, queue_name: str) -> None:
        """Declare a queue. It needs no delay queue, because delayed messages wait in the store."""
        if queue_name not in self.queues:
            self.emit_before("declare_queue", queue_name)
            self.queues.add(queue_name)
            self.emit_after("declare_queue", queue_name)

    def get_declared_queues(self) -> set[str]:
        return self.queues.copy()

    def flush(self, queue_name: str) -> None:
        """Delete the waiting and delayed messages of a queue. Messages that workers hold stay."""
        self.client.purge(stored_queue(queue_name), (ENQUEUED, SCHEDULED))

    def flush_all(self) -> None:
        for queue_name in self.queues:
            self.flush(queue_name)

    def join(self, queue_name: str, *, interval: int = 100, timeout: int | None = None) -> None:
        """Wait until no message of the queue waits or runs. This is meant for tests.

        `interval` and `timeout` are in milliseconds. Raises `QueueJoinTimeout`.
        """
        deadline = None if timeout is None else time.monotonic() + timeout / 1000
        unfinished = JobSearch(states=(ENQUEUED, SCHEDULED, PROCESSING), queue=stored_queue(queue_name))
        while self._has_any(unfinished):
            if deadline is not None and time.monotonic() >= deadline:
                raise QueueJoinTimeout(queue_name)
            time.sleep(interval / 1000)

    def _has_any(self, search: JobSearch) -> bool:
        self.client.query("clock", "linearizable")  # Wait until this member has caught up with the leader.
        rows, _ = self.client.run(search_page(search, 1))
        return bool(rows)

    # ------------------------------------------------------------------ messages

    def enqueue(self, message: AnyMessage, *, delay: int | None = None) -> AnyMessage:
        """Store a message, and return it once a majority has it on disk. `delay` is in
        milliseconds.

        Raises `ConnectionClosed` if no majority answers, and `BrokerError` if it refuses.
        """
        delay_ms = whole_ms("delay", delay or 0)
        sent: AnyMessage = message.copy()
        self.emit_before("enqueue", sent, delay)
        try:
            if not (isinstance(message, HeldMessage) and message.retry(sent, delay_ms)):
                self._send(sent, delay_ms)
        except Rejected as error:
            raise BrokerError(str(error)) from error
        except OperationError as error:
            raise ConnectionClosed(str(error)) from error
        self.emit_after("enqueue", sent, delay)
        return sent

    def _send(self, message: AnyMessage, delay_ms: int) -> None:
        with noting_failure():
            self.client.enqueue((job_of(message, delay_ms),), is_follow_up=finishing.get() is not None)

    def emit_before(self, signal: str, *args: object, **kwargs: object) -> None:
        """Call the middleware. Skip a prefetched message whose job the cluster has taken back."""
        message = args[0] if signal == "process_message" else None
        if not isinstance(message, HeldMessage):
            return super().emit_before(signal, *args, **kwargs)
        if message.lease.lost_reason:
            message.is_skipped = True
            if message.lease.is_cancelled:
                message.fail()
            raise SkipMessage(f"the cluster took back its job: {message.lease.lost_reason}")
        message.lease.has_started = True
        super().emit_before(signal, *args, **kwargs)
        return message.set_running(True)

    def emit_after(self, signal: str, *args: object, **kwargs: object) -> None:
        """Call the middleware. If the middleware cannot store the result or the follow-up messages
        of a finished message, the error is recorded on that message."""
        message = args[0] if signal in ("process_message", "skip_message") else None
        if not isinstance(message, HeldMessage):
            self._is_worker_process |= signal == "process_boot"
            return super().emit_after(signal, *args, **kwargs)
        if message.is_skipped:  # `emit_before` skipped the message, so no middleware has seen it.
            return None
        message.set_running(False)
        message.is_skipped = signal == "skip_message"
        if message.lease.is_cancelled and kwargs.get("exception") is not None:
            message.fail()  # The middleware then stores the error as the result.
        with finishing.set(message), patiently():
            return super().emit_after(signal, *args, **kwargs)

    def consume(self, queue_name: str, prefetch: int = 1, timeout: int = 30000) -> QueueConsumer:
        """Return a consumer of a queue, which waits up to `timeout` milliseconds for each
        message."""
        if self._inbox.process != os.getpid():
            self._inbox = Inbox(self._settings, self._stop_worker)
        return QueueConsumer(self._inbox, queue_name, prefetch, timeout)
