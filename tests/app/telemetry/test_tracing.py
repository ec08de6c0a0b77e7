"""Traces from the code that enqueues a job to its attempts, as OpenTelemetry records them."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from quorker import App, Retry
from quorker.telemetry.tracing import Tracing

app = App("traced")


@app.task
async def greet(name: str) -> str:
    span = trace.get_current_span().get_span_context()
    return f"{span.span_id:x} {name}"


@app.task(runs_in="thread")
def in_thread() -> str:
    return f"{trace.get_current_span().get_span_context().span_id:x} thread"


@app.task(retry=Retry(max=1, delays=[60]))
async def flaky() -> None:
    raise ConnectionError("no route")


@pytest.fixture
def spans() -> Iterator[InMemorySpanExporter]:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    traced = Tracing(provider)
    app.add_filter(traced)
    yield exporter
    assert not traced._enqueuing
    assert not traced._running
    app._filters.remove(traced)
    app._chains.clear()


def named(spans: InMemorySpanExporter, name: str) -> list[ReadableSpan]:
    return [span for span in spans.get_finished_spans() if span.name == name]


def trace_of(span: ReadableSpan) -> int:
    assert span.context is not None
    return span.context.trace_id


def test_span_of_a_job_attempt_belongs_to_the_trace_that_enqueued_the_job(
    spans: InMemorySpanExporter,
) -> None:
    with app.testing():
        job = greet.enqueue("Ann")
        result = job.result()
    (sent,), (run,) = named(spans, "enqueue greet"), named(spans, "process greet")
    assert (sent.kind, run.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert run.parent is not None
    assert sent.context is not None
    assert run.context is not None
    assert run.parent.span_id == sent.context.span_id
    assert result == f"{run.context.span_id:x} Ann"
    for span in (sent, run):
        assert span.attributes is not None
        assert span.attributes["messaging.message.id"] == job.id
        assert span.attributes["messaging.destination.name"] == "default"


@pytest.mark.trio
async def test_spans_in_a_thread_belong_to_the_attempt(spans: InMemorySpanExporter, tmp_path: Path) -> None:
    async with app.node(tmp_path, profile="fast", workers=2):
        result = await (await in_thread.aenqueue()).aresult()
    (run,) = named(spans, "process in_thread")
    assert run.context is not None
    assert result == f"{run.context.span_id:x} thread"


def test_delayed_job_begins_a_new_trace_that_links_to_the_enqueueing_trace(
    spans: InMemorySpanExporter,
) -> None:
    with app.testing() as quorker:
        greet.using(delay=60).enqueue("Bob")
        quorker.run(hours=1)
    (sent,), (run,) = named(spans, "enqueue greet"), named(spans, "process greet")
    assert run.parent is None
    assert trace_of(run) != trace_of(sent)
    assert [link.context.trace_id for link in run.links] == [trace_of(sent)]


def test_retry_begins_a_new_trace_and_the_span_of_the_failed_attempt_shows_the_error(
    spans: InMemorySpanExporter,
) -> None:
    with app.testing() as quorker:
        flaky.enqueue()
        quorker.run(hours=1)
    first, second = named(spans, "process flaky")
    (sent,) = named(spans, "enqueue flaky")
    assert trace_of(first) == trace_of(sent) != trace_of(second)
    assert second.links[0].context.trace_id == trace_of(sent)
    assert first.status.status_code is StatusCode.ERROR
    assert first.events[0].name == "exception"
    assert [span.attributes and span.attributes["quorker.attempt"] for span in (first, second)] == [1, 2]
