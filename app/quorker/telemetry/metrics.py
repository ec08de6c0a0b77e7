"""Defines the names of all metrics, and how their values are handed to exporters.

To keep the number of time series bounded, each label has at most `LABELS_MAX` values. A label never
contains the name of a job, host or session, or the text of an error.
"""

from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass
from itertools import accumulate
from time import perf_counter
from typing import Final, Literal, NamedTuple, TypeAlias, TypeVar, cast

import trio

from quorker_core.counts import Histogram

T = TypeVar("T")
Work: TypeAlias = Generator[None, None, T]
"""Work is a generator that yields wherever other tasks may run, and returns its result."""

TURN_SECONDS: Final = 0.005

Kind: TypeAlias = Literal["gauge", "counter", "histogram"]


async def run_in_turns[T](work: Work[T]) -> T:
    """Run the generator `work` to its end and return its result. Other trio tasks get to run every
    `TURN_SECONDS`, so that a member keeps answering."""
    began = perf_counter()
    try:
        while True:
            next(work)
            if perf_counter() - began >= TURN_SECONDS:
                await trio.lowlevel.checkpoint()
                began = perf_counter()
    except StopIteration as end:
        return cast("T", end.value)


@dataclass(frozen=True, slots=True)
class Metric:
    """Describes a metric. `name` is the name in Prometheus, with its unit."""

    name: str
    kind: Kind
    help: str
    labels: tuple[str, ...] = ()


class Sample(NamedTuple):
    """One value of a metric. `labels` are in the order in which the metric declares them."""

    metric: Metric
    value: float | Histogram
    labels: tuple[str, ...] = ()


Source: TypeAlias = Callable[[], Iterable[Sample | None]]
"""A source is a function that returns current metric samples. It runs on the event loop at each
scrape. A long source yields None wherever other tasks may run and change what it reads."""


class Registry:
    """Collects the metrics of one process from its named `sources`."""

    def __init__(self) -> None:
        self.sources: dict[str, Source] = {}

    def collect(self) -> Work[dict[Metric, list[Sample]]]:
        """Return all samples, by metric."""
        found: dict[Metric, list[Sample]] = {}
        for source in [*self.sources.values()]:
            for sample in source():
                if sample is None:
                    yield
                else:
                    found.setdefault(sample.metric, []).append(sample)
        return found


def cumulative_buckets(histogram: Histogram) -> list[tuple[str, int]]:
    """Return the upper bound of each histogram bucket, with the number of values up to that
    bound."""
    bounds = [*map(str, histogram.bounds), "+Inf"]
    return list(zip(bounds, accumulate(histogram.counts), strict=True))


def _gauge(name: str, text: str, *labels: str) -> Metric:
    return Metric(f"quorker_{name}", "gauge", text, labels)


def _counter(name: str, text: str, *labels: str) -> Metric:
    return Metric(f"quorker_{name}_total", "counter", text, labels)


def _seconds(name: str, text: str, *labels: str) -> Metric:
    return Metric(f"quorker_{name}_seconds", "histogram", text, labels)


# At the leader: jobs and the store -------------------------------------------------------------

OLDEST_WAITING: Final = _gauge(
    "queue_oldest_waiting_age_seconds", "How long the first job that could start has waited.", "queue"
)
WAITING: Final = _gauge("queue_waiting_jobs", "Jobs in the queue.", "queue")
RUNNING: Final = _gauge("queue_running_jobs", "Jobs of the queue that workers have.", "queue")
PAUSED: Final = _gauge("queue_paused", "1 while the queue is paused.", "queue")
JOBS: Final = _gauge("jobs", "Stored jobs, also those in the history.", "state")
STORE_USAGE: Final = _gauge("store_usage_ratio", "Share of a limit of the store that is used.", "limit")
LAST_BACKUP: Final = _gauge(
    "last_backup_timestamp_seconds", "When the last complete backup began; 0 if none is recorded."
)
ENQUEUED: Final = _counter("jobs_enqueued", "New jobs.", "queue")
ENDED: Final = _counter("jobs_ended", "Jobs that ended, by final state.", "queue", "task", "state")
ATTEMPTS_FAILED: Final = _counter(
    "attempts_failed", "Attempts that failed, also if a retry followed.", "queue", "task", "reason"
)
WAIT: Final = _seconds("job_wait_duration", "From when a job could start until a worker got it.", "queue")

# At every member -------------------------------------------------------------------------------

HAS_LEADER: Final = _gauge("raft_has_leader", "1 if this member knows a leader.")
IS_LEADER: Final = _gauge("raft_is_leader", "1 if this member leads.")
LEADER_CHANGES: Final = _counter("raft_leader_changes", "Leaders that this member has seen.")
COMMIT: Final = _seconds("raft_commit_duration", "From a write until a majority has it.")
FSYNC: Final = _seconds("disk_fsync_duration", "Writing to the log and syncing it.")
FOLLOWER_LAG: Final = _gauge(
    "raft_follower_lag_entries", "At the leader: log entries that a member lacks.", "peer"
)
APPLY_LAG: Final = _gauge("raft_apply_lag_entries", "Committed log entries that are not applied here.")
PEER_CONNECTED: Final = _gauge("raft_peer_connected", "1 if this member can reach that one.", "peer")
CLOCK_DIFFERENCE: Final = _gauge(
    "clock_difference_seconds",
    "At the leader: how far the wall clock of a member is from its own; 0 below a second.",
    "peer",
)
SNAPSHOT: Final = _seconds("snapshot_duration", "Saving a snapshot.")
DISK_FREE: Final = _gauge("disk_free_bytes", "Free space for the data directory.")
ALARM: Final = _gauge("member_alarm", "1 while something needs an operator.", "kind")
FINDINGS: Final = _gauge("findings", "Problems of this kind that the member reports.", "code", "severity")
FINDING_SUBJECTS: Final = _gauge(
    "finding_subjects", "1 for each queue, task, member or limit that has a finding.", "code", "subject"
)
CONNECTIONS: Final = _gauge("member_connections", "Open connections of clients and members.")
REFUSED: Final = _counter("member_connections_refused", "Connections that were turned away.", "reason")

# At every process ------------------------------------------------------------------------------

LOOP_DELAY: Final = _seconds("loop_delay", "How late the event loop wakes a task.")
BUILD: Final = _gauge("build_info", "Always 1.", "version", "state_machine")
CONNECTED: Final = _gauge("connected", "1 if this process can reach the cluster.")
CERTIFICATE_EXPIRY: Final = _gauge(
    "certificate_expiry_timestamp_seconds", "When a TLS certificate of this process expires.", "certificate"
)
SLOTS: Final = _gauge("worker_slots", "Jobs that this process runs at a time.")
BUSY_SLOTS: Final = _gauge("worker_busy_slots", "Jobs that this process runs.")
PROCESSES_ENDED: Final = _counter("worker_processes_ended", "Worker processes that ended.", "reason")

# At every worker whose app has an outbox ---------------------------------------------------------

OUTBOX_OLDEST: Final = _gauge(
    "outbox_oldest_row_age_seconds", "How long the oldest row of the outbox has waited.", "outbox"
)
OUTBOX_SET_ASIDE: Final = _gauge("outbox_set_aside_rows", "Rows that cannot become jobs.", "outbox")
OUTBOX_CHECKED: Final = _gauge(
    "outbox_last_check_timestamp_seconds", "When this worker last measured the outbox; 0 if never.", "outbox"
)
