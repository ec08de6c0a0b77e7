"""What OpenTelemetry's conventions and W3C Trace Context ask of metrics and headers."""

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from quorker import NO_RETRY, App, JobFailed
from quorker.telemetry.opentelemetry_metrics import export_metrics
from quorker.telemetry.tracing import Tracing


def test_only_failed_operations_have_an_error_type(tmp_path):
    app, reader = App("shop"), InMemoryMetricReader()

    @app.task(retry=NO_RETRY)
    async def divide(by):
        return 1 / by

    with app.node(tmp_path, profile="fast", http="127.0.0.1:0") as node:
        export_metrics(node, MeterProvider([reader]))
        divide.enqueue(1).result(30)
        with pytest.raises(JobFailed):
            divide.enqueue(0).result(30)
        metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics

    def by_error(name):
        (metric,) = [each for each in metrics if each.name == name]
        return {point.attributes.get("error.type"): point.value for point in metric.data.data_points}

    assert by_error("messaging.client.operation.duration.count") == {None: 2}
    assert by_error("messaging.process.duration.count") == {None: 1, "ZeroDivisionError": 1}
    assert by_error("messaging.client.consumed.messages") == {None: 1, "ZeroDivisionError": 1}


def headers_of_job(tracestate, own_headers):
    app, provider = App("shop"), TracerProvider()
    app.add_filter(Tracing(provider))

    @app.task
    async def send(): ...

    request = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": tracestate}
    caller = TraceContextTextMapPropagator().extract(request)
    with app.testing() as quorker, provider.get_tracer("web").start_as_current_span("POST", caller):
        send.using(headers=own_headers).enqueue()
        return quorker.jobs()[0].headers


def test_too_long_tracestate_header_drops_large_entries_first_and_then_entries_from_the_end():
    small = [f"v{number}={'a' * 120}" for number in range(9)]
    headers = headers_of_job(",".join([f"large={'a' * 200}", *small]), {})
    assert headers["tracestate"].split(",") == small[:8]


def test_job_with_too_many_headers_is_enqueued_without_its_trace(caplog):
    full = {f"h{number}": "" for number in range(29)}
    assert headers_of_job("v=1", full) == full
    assert "enqueued without its trace" in caplog.text
