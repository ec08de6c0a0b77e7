"""The metrics of a member, as the OpenTelemetry SDK reads them."""

import threading
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

from quorker import App
from quorker.telemetry.opentelemetry_metrics import export_metrics
from quorker_core.errors import ConfigurationError
from quorker_jepsen_like.waiting import until


def read(reader: InMemoryMetricReader) -> dict[str, Any]:
    data = reader.get_metrics_data()
    found = data.resource_metrics if data else []
    return {each.name: each for one in found for scope in one.scope_metrics for each in scope.metrics}


def test_metrics_have_opentelemetry_names(tmp_path: Path) -> None:
    app, reader = App("shop"), InMemoryMetricReader()

    @app.task(queue="mail")
    async def send() -> None: ...

    with app.node(tmp_path, profile="fast", workers=0, http="127.0.0.1:0") as node:
        export_metrics(node, MeterProvider([reader]))
        send.enqueue()
        found = read(reader)
    age = found["quorker.queue.oldest_waiting_age"]
    assert age.unit == "s"
    assert [dict(point.attributes) for point in age.data.data_points] == [{"queue": "mail"}]
    assert [point.value for point in found["quorker.jobs.enqueued"].data.data_points] == [1]
    assert found["quorker.disk.fsync_duration.count"].data.data_points[0].value > 0
    assert "messaging.client.sent.messages" in found


@pytest.mark.trio
@pytest.mark.slow
async def test_exporter_shuts_down_while_the_event_loop_waits_for_it(tmp_path: Path) -> None:
    reader = InMemoryMetricReader()
    async with App("shop").node(tmp_path, profile="fast", workers=0, http="127.0.0.1:0") as node:
        export_metrics(node, MeterProvider([reader]))
        thread = threading.Thread(target=read, args=(reader,))
        thread.start()
        thread.join(20)  # blocks the event loop
        assert not thread.is_alive()


def test_exporting_metrics_needs_a_node_with_the_http_option(tmp_path: Path) -> None:
    with App("shop").node(tmp_path, workers=0) as node, pytest.raises(ConfigurationError, match="http="):
        export_metrics(node)


def test_error_while_collecting_is_logged_and_the_member_goes_on(tmp_path, monkeypatch, caplog) -> None:
    monkeypatch.setattr("quorker.telemetry.monitor.member_samples", lambda _: 1 / 0)
    reader, app = InMemoryMetricReader(), App("shop")
    with app.node(tmp_path, http="127.0.0.1:0", workers=0) as node:
        export_metrics(node, MeterProvider([reader]))
        reader.get_metrics_data()
        until(lambda: "reading the metrics failed" in caplog.text)
