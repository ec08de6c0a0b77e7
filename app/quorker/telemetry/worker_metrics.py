"""Collects the metrics of a client and a worker, also in a process that is not a member."""

from __future__ import annotations

from collections.abc import Iterator

from quorker.telemetry import metrics as m
from quorker.telemetry.messaging import WorkerCounts, consumed_samples, sent_samples
from quorker.telemetry.metrics import Sample
from quorker_transport.client.client import Client
from quorker_transport.member.node import VERSION

PROCESS_ENDS = ("died", "timeout", "stopped", "renewed", "idle")
"""These are the reasons why a worker process ends. Each reason is exported from the start, because
Prometheus sees no increase in a counter's first sample."""


def client_samples(client: Client) -> Iterator[Sample]:
    yield Sample(m.CONNECTED, client.route.is_up)
    yield Sample(m.BUILD, 1, (VERSION, ""))
    yield from sent_samples(client.driver.sent)


def worker_samples(counts: WorkerCounts, slots: int, busy: int) -> Iterator[Sample | None]:
    yield Sample(m.SLOTS, slots)
    yield Sample(m.BUSY_SLOTS, busy)
    for reason in PROCESS_ENDS:
        yield Sample(m.PROCESSES_ENDED, counts.processes_ended[reason], (reason,))
    yield from consumed_samples(counts)
