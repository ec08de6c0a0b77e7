"""Traces with OpenTelemetry, from the code that enqueues a job to its attempts."""

import weakref
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from secrets import randbits
from typing import Any, Final, NamedTuple

from quorker.body_scope import StepTry, step_observers
from quorker.context import current_job
from quorker.filters import Enqueued, Enqueuing, Filter, Performed, Performing
from quorker.values.failure import qualified_name
from quorker_core.errors import InvalidInput
from quorker_core.optional import installed_by
from quorker_transport.assumptions import assumption
from quorker_transport.loggers import get_logger

with installed_by("quorker[otel]"):
    from opentelemetry import context, trace
    from opentelemetry.trace import Link, NonRecordingSpan, Span, SpanContext, SpanKind, StatusCode
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

logger = get_logger("quorker.filters")

LATER: Final = "trace-begins"
"""This header marks a job whose attempts begin a new trace instead of continuing the caller's
trace."""
TRACESTATE_CHARS_MAX: Final = 1_000  # The store refuses a job header that is longer than this.
LARGE_ENTRY_CHARS: Final = 128
_headers: Final = TraceContextTextMapPropagator()


class Tracing(Filter):
    """Creates an OpenTelemetry span for each enqueued job, one for each of its attempts, and one
    for each try of a step: `app.add_filter(Tracing())`.

    The job carries `traceparent` and `tracestate` as headers. The first attempt of a job that runs
    at once belongs to the trace of its caller. Delayed, repeated and recurring work begins a new
    trace with a link to the caller, as a trace that grows for hours breaks sampling.
    """

    order = -1000  # This filter wraps all others, so that its spans include them.

    def __init__(self, provider: trace.TracerProvider | None = None) -> None:
        """Use this tracer provider, by default the global one."""
        self._tracer = trace.get_tracer("quorker", tracer_provider=provider)
        self._enqueuing: dict[str, Span] = {}  # The key is the header `traceparent`.
        self._running: dict[int, Span] = {}  # The key is the fencing token of the attempt.

    def enqueuing(self, call: Enqueuing) -> None:
        span = self._tracer.start_span(
            f"enqueue {call.task}",
            context=trace.set_span_in_context(_parent_of_new_work()),
            kind=SpanKind.PRODUCER,
            attributes=_attributes("send", call.queue, call.task),
        )
        headers: dict[str, str] = {}
        _headers.inject(headers, trace.set_span_in_context(span))
        if not headers:  # Tracing is not configured.
            return
        if "tracestate" in headers:
            headers["tracestate"] = _shortened(headers["tracestate"])
        if call.job.delay_ms or call.job.at_wt or call.job.parent_id:
            headers[LATER] = "new"
        try:
            call.change(headers=headers)
        except InvalidInput as error:  # The job has too many headers, so enqueue it without its trace.
            logger.warning("a job of %s is enqueued without its trace: %s", call.task, error)
            span.end()
        else:
            self._enqueuing[headers["traceparent"]] = span
            # `enqueued` does not run if the job's database transaction rolls back.
            weakref.finalize(call, self._enqueuing.pop, headers["traceparent"], None)

    def enqueued(self, call: Enqueued) -> None:
        span = self._enqueuing.pop(call.headers.get("traceparent", ""), None)
        if span is None:
            return
        if call.error is None:
            span.set_attribute("messaging.message.id", call.job_id)
        else:
            span.set_attribute("error.type", qualified_name(type(call.error)))
            span.set_status(StatusCode.ERROR, str(call.error))
        span.end()

    def performing(self, attempt: Performing) -> None:
        job = attempt.job
        caller = _headers.extract(job.headers, context.Context())
        follows_at_once = job.attempt == 1 and LATER not in job.headers and job.recurring_id is None
        sent = trace.get_current_span(caller).get_span_context()
        span = self._tracer.start_span(
            f"process {job.task}",
            context=caller if follows_at_once else context.Context(),
            kind=SpanKind.CONSUMER,
            links=[Link(sent)] if sent.is_valid else [],
            attributes={
                **_attributes("process", job.queue, job.task),
                "messaging.message.id": job.id,
                "quorker.attempt": job.attempt,
            },
        )
        self._running[job.fence] = span
        # The span is never detached, because this context is discarded when the attempt ends.
        context.attach(trace.set_span_in_context(span))
        step_observers.set((*step_observers.get(), partial(self._step_span, span)))

    @contextmanager
    def _step_span(self, attempt: Span, step: StepTry) -> Generator[None]:
        # If a durable task opened the current span while replaying its steps, that span is not
        # recorded. In that case, use the attempt's span as the parent.
        current = trace.get_current_span()
        parent = trace.set_span_in_context(current if current.is_recording() else attempt)
        attributes: dict[str, str | int] = {
            "quorker.step": step.place,
            "quorker.step.id": step.id,
            "quorker.step.try": step.number,
        }
        with self._tracer.start_as_current_span(f"step {step.name}", parent, attributes=attributes):
            yield

    def performed(self, attempt: Performed) -> None:
        span = self._running.pop(attempt.job.fence)
        failure = attempt.failure
        if attempt.stopped:
            span.set_attribute("error.type", "stopped")
            span.set_status(StatusCode.ERROR, attempt.stopped)
        elif failure is not None:
            span.set_attribute("error.type", failure.kind)
            span.add_event(
                "exception",
                {
                    "exception.type": failure.kind,
                    "exception.message": failure.message,
                    "exception.stacktrace": failure.trace,
                },
            )
            span.set_status(StatusCode.ERROR, failure.message)
        span.end()


# ---------------------------------------- replays
#
# OpenTelemetry has no switch to drop spans, but its default sampler drops the children of a span
# that is not sampled. So a replay gets an unsampled copy of its real parent span. A span that the
# body opens during the replay may still be open when new work begins, which must not be dropped.

_REPLAY: Final = context.create_key("quorker-replay")


class _Replay(NamedTuple):
    """`real` is the span around the body, and `muted` takes its place during the replay."""

    real: Span
    muted: Span


class _BodyContext(context.Context):
    """This context has the muted span as its current span while the body replays."""

    def get(self, key: str, default: Any = None, /) -> Any:
        found: Any = super().get(key, default)
        if not current_job.is_replaying:
            return found
        replay: Any = super().get(_REPLAY)
        return trace.set_span_in_context(replay.muted, context.Context()).get(key, found)


@assumption("how OpenTelemetry reads its context", otherwise="a replay exports its spans again")
def _spans_are_read_with_get() -> bool:
    span = NonRecordingSpan(SpanContext(1, 1, is_remote=False))

    class WithSpan(context.Context):
        def get(self, key: str, default: Any = None, /) -> Any:
            return span

    token = context.attach(WithSpan())
    try:
        return trace.get_current_span() is span
    finally:
        context.detach(token)


@contextmanager
def without_replayed_spans() -> Generator[None]:
    """Drop the spans that a durable task starts in this block while it replays its recorded
    steps."""
    _spans_are_read_with_get()
    real = trace.get_current_span()
    ids = real.get_span_context()
    # Without a span around the body, the replay is a trace of its own.
    trace_id, span_id = (ids.trace_id, ids.span_id) if ids.is_valid else (randbits(128), randbits(64))
    replay = _Replay(real, NonRecordingSpan(SpanContext(trace_id, span_id, is_remote=False)))
    token = context.attach(_BodyContext(context.set_value(_REPLAY, replay)))
    observers = step_observers.set((*step_observers.get(), _outside_of_replayed_spans))
    try:
        yield
    finally:
        step_observers.reset(observers)
        context.detach(token)


def _parent_of_new_work() -> Span:
    """Return the current span, unless a replay has opened and dropped it."""
    current = trace.get_current_span()
    replay = context.get_value(_REPLAY)
    if not isinstance(replay, _Replay) or current_job.is_replaying or current.is_recording():
        return current
    is_dropped = current.get_span_context().trace_id == replay.muted.get_span_context().trace_id
    return replay.real if is_dropped else current


def _outside_of_replayed_spans(_: StepTry) -> AbstractContextManager[object]:
    return trace.use_span(_parent_of_new_work(), record_exception=False, set_status_on_exception=False)


def _shortened(tracestate: str) -> str:
    """Drop whole entries from a `tracestate` value until it fits into a job's header. As W3C Trace
    Context asks, large entries go first, and then the entries at the end."""
    entries = tracestate.split(",")
    while len(",".join(entries)) > TRACESTATE_CHARS_MAX:
        large = [entry for entry in entries if len(entry) > LARGE_ENTRY_CHARS]
        entries.remove((large or entries)[-1])
    return ",".join(entries)


def _attributes(operation: str, queue: str, task: str) -> dict[str, str]:
    return {
        "messaging.system": "quorker",
        "messaging.operation.type": operation,
        "messaging.operation.name": operation,
        "messaging.destination.name": queue,
        "quorker.task": task,
    }
