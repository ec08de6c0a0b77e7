"""What members count for metrics."""

from typing import Any

import pytest

from quorker_core.counts import LABELS_MAX, OTHER, Histogram, Histograms, Labels
from quorker_core.jobs.commands.catalogue import EnqueueJobs, FailJob, NewJob, Subscribe


def enqueue(cluster: Any, node: int, jobs: int, **options: Any) -> None:
    for _ in range(jobs):
        assert cluster.submit(node, EnqueueJobs((NewJob("send", b"", **options),))).error is None


def test_each_job_is_counted_by_one_leader(cluster: Any) -> None:
    enqueue(cluster, 1, 5)
    cluster.replicas[1].transfer(2)
    cluster.settle()
    enqueue(cluster, 3, 3)
    counted = [cluster.replicas[node].job_counts.enqueued["default"] for node in (1, 2, 3)]
    assert counted == [5, 3, 0]


def test_wait_of_a_delayed_job_begins_when_it_is_due(cluster: Any) -> None:
    enqueue(cluster, 1, 1, delay_ms=60_000)
    cluster.advance(61_000, 100)
    cluster.submit(1, Subscribe(("default",), 1))
    waits = cluster.replicas[1].job_counts.waits["default"]
    assert sum(waits.counts) == 1
    assert 0.5 < waits.total < 2


def test_job_of_a_lost_worker_counts_as_a_failed_attempt(cluster: Any) -> None:
    cluster.submit(3, Subscribe(("default",), 1))
    enqueue(cluster, 1, 1)
    cluster.cut.add(3)
    cluster.advance(15_000, 100)
    assert cluster.replicas[1].job_counts.failed == {("default", "send", "lost"): 1}


@pytest.mark.parametrize(
    ("error_type", "reason"),
    [
        ("ValueError", "error"),
        ("JobTimeout", "timeout"),
        ("WorkerProcessDied", "died"),
        ("lost.and.found", "error"),
    ],
)
def test_failed_attempt_has_a_reason(cluster: Any, error_type: str, reason: str) -> None:
    cluster.submit(1, Subscribe(("default",), 1))
    enqueue(cluster, 1, 1)
    (lease,) = cluster.replicas[1].store.leases.values()
    cluster.submit(1, FailJob(lease.job_id, lease.token, error_type, "", "", final=True))
    counts = cluster.replicas[1].job_counts
    assert counts.failed == {("default", "send", reason): 1}
    assert counts.ended == {("default", "send", "Failed"): 1}


def test_metric_labels_beyond_a_limit_are_merged_into_one_label() -> None:
    labels = Labels()
    names = [labels[f"queue{number}"] for number in range(LABELS_MAX + 50)]
    assert names[LABELS_MAX - 1] == f"queue{LABELS_MAX - 1}"
    assert set(names[LABELS_MAX:]) == {OTHER}
    assert labels["queue7"] == "queue7"


def test_histogram_counts_a_value_equal_to_a_bound_in_that_bounds_bucket() -> None:
    histogram = Histogram((1.0, 2.0))
    for value in (0.5, 1.0, 1.5, 9.0):
        histogram.add(value)
    assert (histogram.counts, histogram.total) == ([2, 1, 1], 12.0)


def test_histograms_beyond_the_limit_of_labels_are_merged_into_one() -> None:
    histograms = Histograms((1.0,))
    for number in range(LABELS_MAX + 50):
        histograms[f"queue{number}"].add(0.5)
    assert (len(histograms), histograms[OTHER].counts) == (LABELS_MAX + 1, [50, 0])
