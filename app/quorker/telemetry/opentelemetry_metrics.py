"""Hands the metrics of this process to the OpenTelemetry API, under its names: the metric
`quorker_queue_oldest_waiting_age_seconds` is `quorker.queue.oldest_waiting_age` with the unit `s`.

OpenTelemetry's histograms take individual values, but quorker keeps only the count in each bucket.
So a histogram is exported as three counters: `.bucket` with the attribute `le`, `.count` and
`.sum`.
"""

import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, Final, Protocol, TypeAlias

import trio

from quorker.telemetry import messaging, metrics
from quorker.telemetry.metrics import Metric, Registry, Sample, Work, run_in_turns
from quorker_core.counts import Histogram
from quorker_core.errors import ConfigurationError
from quorker_core.optional import installed_by
from quorker_transport.loggers import get_logger
from quorker_transport.side_work import SideWork

with installed_by("quorker[metrics,otel]"):
    from opentelemetry.metrics import CallbackOptions, Meter, MeterProvider, Observation, get_meter

    from quorker.telemetry.monitor import Monitor

UNITS: Final = {"seconds": "s", "bytes": "By", "ratio": "1"}
log = get_logger("quorker.http")

WAIT_SECONDS: Final = 1.0
KEPT_SECONDS: Final = 1.0  # Samples are kept this long, so that one export collects them only once.
Read: TypeAlias = Callable[[Sample], Iterator[Observation]]


EVERY_METRIC: Final = [
    each for module in (metrics, messaging) for each in vars(module).values() if isinstance(each, Metric)
]


class MonitoredConnection(Protocol):
    """Describes the `OpenConnection` that `app.node` and `app.connect` yield."""

    @property
    def monitor(self) -> Monitor | None: ...
    @property
    def token(self) -> trio.lowlevel.TrioToken: ...


def export_metrics(connection: MonitoredConnection, provider: MeterProvider | None = None) -> None:
    """Export the metrics of /metrics to OpenTelemetry for as long as this member or client is open.
    The connection must have been opened with `http=`.

    `provider` is the meter provider to use. The default is the global provider.
    """
    if connection.monitor is None:
        raise ConfigurationError('open the node or client with http="127.0.0.1:7780" to export its metrics')
    reader = _Reader(connection.monitor.registry, connection.token)
    meter = get_meter("quorker", meter_provider=provider)
    for metric in EVERY_METRIC:
        _register(meter, metric, reader)


class _Reader:
    """Reads the metrics for the application's OpenTelemetry exporter, which runs in its own thread.

    That thread needs the event loop to collect the metrics, but at shutdown the event loop may be
    waiting for the thread. To avoid a deadlock, the thread waits at most a second, and then returns
    the previous values.
    """

    def __init__(self, registry: Registry, token: trio.lowlevel.TrioToken) -> None:
        self._registry = registry
        self._token = token
        self._found: dict[Metric, list[Sample]] = {}
        self._until = 0.0
        self._collecting = SideWork("reading the metrics", log)
        self._is_collecting = False
        self._fresh = threading.Event()

    def observe(self, metric: Metric, of: Read, _: CallbackOptions) -> Iterable[Observation]:
        if monotonic() >= self._until:
            self._refresh()
            self._until = monotonic() + KEPT_SECONDS
        return [observation for sample in self._found.get(metric, ()) for observation in of(sample)]

    def _refresh(self) -> None:
        if trio.lowlevel.in_trio_run() and trio.lowlevel.current_trio_token() is self._token:
            for _ in self._collect():  # The caller blocks the event loop, so collect without pauses.
                pass
            return
        self._fresh.clear()
        try:
            self._token.run_sync_soon(self._start_collecting)
        except trio.RunFinishedError:
            self._found = {}
        else:
            self._fresh.wait(WAIT_SECONDS)

    def _start_collecting(self) -> None:
        if not self._is_collecting:
            self._is_collecting = True
            with suppress(RuntimeError):  # The event loop is shutting down.
                trio.lowlevel.spawn_system_task(run_in_turns, self._collect())

    def _collect(self) -> Work[None]:
        """Collect the metrics. This runs on the event loop that updates them. Errors are only
        logged, because an exception would end that loop."""
        with self._collecting:
            self._found = yield from self._registry.collect()
        self._is_collecting = False
        self._fresh.set()


def _register(meter: Meter, metric: Metric, reader: _Reader) -> None:
    name, unit = opentelemetry_name(metric)
    if metric.kind == "histogram":
        parts: list[tuple[str, Read, str]] = [
            ("bucket", _buckets, ""),
            ("count", _count, ""),
            ("sum", _sum, unit),
        ]
        for part, of, of_unit in parts:
            callback = partial(reader.observe, metric, of)
            meter.create_observable_counter(f"{name}.{part}", [callback], of_unit, metric.help)
        return
    is_counter = metric.kind == "counter"
    create: Any = meter.create_observable_counter if is_counter else meter.create_observable_gauge
    create(name, [partial(reader.observe, metric, _value)], unit, metric.help)


def opentelemetry_name(metric: Metric) -> tuple[str, str]:
    """Return the name and the unit of a metric in OpenTelemetry."""
    found = re.fullmatch(r"(.*?)(?:_(seconds|bytes|ratio))?(?:_total)?", metric.name)
    assert found is not None
    dots = -1 if metric.name.startswith("messaging_") else 2
    return found[1].replace("_", ".", dots), UNITS.get(found[2] or "", "")


def _attributes(sample: Sample) -> dict[str, str]:
    is_messaging = sample.metric.name.startswith("messaging_")
    names = [name.replace("_", ".") if is_messaging else name for name in sample.metric.labels]
    attributes = dict(zip(names, sample.labels, strict=True))
    if attributes.get("error.type") == "":  # OpenTelemetry allows this attribute only after a failure.
        del attributes["error.type"]
    return attributes


def _value(sample: Sample) -> Iterator[Observation]:
    assert not isinstance(sample.value, Histogram)
    yield Observation(float(sample.value), _attributes(sample))


def _buckets(sample: Sample) -> Iterator[Observation]:
    assert isinstance(sample.value, Histogram)
    for bound, count in metrics.cumulative_buckets(sample.value):
        yield Observation(count, {**_attributes(sample), "le": bound})


def _count(sample: Sample) -> Iterator[Observation]:
    assert isinstance(sample.value, Histogram)
    yield Observation(sum(sample.value.counts), _attributes(sample))


def _sum(sample: Sample) -> Iterator[Observation]:
    assert isinstance(sample.value, Histogram)
    yield Observation(sample.value.total, _attributes(sample))
