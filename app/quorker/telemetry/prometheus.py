"""Hands a registry to `prometheus-client`, which writes the text that Prometheus reads."""

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Final

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric as Family
from prometheus_client.registry import Collector

from quorker.telemetry.metrics import Metric, Registry, Sample, Work, cumulative_buckets
from quorker_core.counts import Histogram

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
SAMPLES_AT_A_TIME: Final = 25


def exposition(registry: Registry) -> Work[str]:
    """Return all metrics in the text format of Prometheus. A counter by queue and task can have
    over 100,000 samples, so each metric is written in parts."""
    parts: list[str] = []
    for metric, samples in (yield from registry.collect()).items():
        for number, part in enumerate(batched(samples, SAMPLES_AT_A_TIME, strict=False)):
            collectors = CollectorRegistry(auto_describe=False)
            collectors.register(_Collector(_family(metric, part)))
            text = generate_latest(collectors).decode()
            parts.append(text.split("\n", 2)[2] if number else text)  # HELP and TYPE may appear only once
            yield
    return "".join(parts)


class _Collector(Collector):
    def __init__(self, family: Family) -> None:
        self._family = family

    def collect(self) -> Iterator[Family]:
        yield self._family


def _family(metric: Metric, samples: Sequence[Sample]) -> Family:
    if metric.kind == "histogram":
        histogram = HistogramMetricFamily(metric.name, metric.help, labels=metric.labels)
        for _, value, labels in samples:
            assert isinstance(value, Histogram)
            histogram.add_metric(labels, cumulative_buckets(value), value.total)
        return histogram
    kind = CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily
    family = kind(metric.name, metric.help, labels=metric.labels)
    for _, value, labels in samples:
        assert not isinstance(value, Histogram)
        family.add_metric(labels, value)
    return family
