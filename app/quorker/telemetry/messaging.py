"""Defines metrics with names of OpenTelemetry's semantic conventions for messaging, which may
change."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from quorker.telemetry.metrics import Metric, Sample
from quorker.values.failure import Failure
from quorker_core.counts import SLOW, Histograms, Labels
from quorker_transport.client.coalescing import SendCounts

_COMMON: Final = ("messaging_system", "messaging_operation_name")
_QUEUE: Final = (*_COMMON, "messaging_destination_name")
_ATTEMPT: Final = (*_QUEUE, "error_type")
_SEND: Final = ("quorker", "send")
_PROCESS: Final = ("quorker", "process")

SEND: Final = Metric(
    "messaging_client_operation_duration_seconds",
    "histogram",
    "Enqueueing, as this process sees it.",
    (*_COMMON, "error_type"),
)
SENT: Final = Metric("messaging_client_sent_messages_total", "counter", "Jobs that it enqueued.", _QUEUE)
CONSUMED: Final = Metric(
    "messaging_client_consumed_messages_total", "counter", "Attempts that it finished.", _ATTEMPT
)
PROCESS: Final = Metric("messaging_process_duration_seconds", "histogram", "Running one attempt.", _ATTEMPT)


@dataclass(slots=True)
class OutboxHealth:
    """Describes an outbox table as its relay found it at the wall time `checked_wt`."""

    oldest_seconds: float = 0.0
    set_aside: int = 0
    checked_wt: int = 0


@dataclass(slots=True)
class WorkerCounts:
    """The metrics of one worker. `seconds` has the durations of attempts that did not fail, by
    queue. `failed_seconds` has those of failed attempts, by error type and queue."""

    started: int = 0
    seconds: Histograms = field(default_factory=lambda: Histograms(SLOW))
    processes_ended: Counter[str] = field(default_factory=Counter[str])
    failed_seconds: dict[str, Histograms] = field(default_factory=dict[str, Histograms])
    outboxes: dict[str, OutboxHealth] = field(default_factory=dict[str, OutboxHealth])
    _error_types: Labels = field(default_factory=Labels)

    def add_attempt(self, queue: str, seconds: float, failure: Failure | None) -> None:
        by_queue = self.seconds
        if failure is not None:
            by_queue = self.failed_seconds.setdefault(self._error_types[failure.kind], Histograms(SLOW))
        by_queue[queue].add(seconds)


def sent_samples(counts: SendCounts) -> Iterator[Sample]:
    for error, seconds in counts.seconds.items():
        yield Sample(SEND, seconds, (*_SEND, error))
    for queue, jobs in counts.jobs.items():
        yield Sample(SENT, jobs, (*_SEND, queue))


def consumed_samples(counts: WorkerCounts) -> Iterator[Sample | None]:
    for error, by_queue in {"": counts.seconds, **counts.failed_seconds}.items():
        for queue, seconds in by_queue.items():
            yield Sample(CONSUMED, sum(seconds.counts), (*_PROCESS, queue, error))
            yield Sample(PROCESS, seconds, (*_PROCESS, queue, error))
        yield None
