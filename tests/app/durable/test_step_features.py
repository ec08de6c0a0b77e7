"""Durable jobs with large values, progress, logs and traces, and the smaller calls of a body."""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from unittest.mock import Mock

import anyio
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_ON, DEFAULT_ON

from quorker import NO_RETRY, App, BadPayload, InvalidInput, JobFailed, Retry, WaitTimeout, current_job
from quorker.telemetry.tracing import Tracing

LOOPS = pytest.mark.parametrize("loop", ["asyncio", "trio"])


@dataclass
class Stage:
    name: str


def test_large_results_arguments_and_published_values_are_stored(tmp_path, calls):
    app = App("large", large_values=tmp_path, payload_bytes_max=1000)

    @app.step(undo=lambda text, result: calls.append(len(result)))
    def double(text) -> str:
        calls.append("double")
        return 2 * text

    @app.task(durable=True)
    def flow(text):
        current_job.publish("text", text := double(text))
        current_job.sleep(1)
        return current_job.restart(text) if len(text) < 8000 else current_job.receive("never")

    with app.testing() as store:
        job = flow.enqueue("x" * 2000)
        store.run(5)
        assert job.published("text") == job.steps()[0].value == "x" * 8000
        job.cancel()
        store.drain()
    assert calls == ["double", "double", 8000]


@pytest.mark.slow
def test_results_of_child_jobs_and_steps_go_to_files_when_the_step_records_are_nearly_full(tmp_path):
    app = App("large", large_values=tmp_path)

    @app.task(retry=NO_RETRY)
    def render(page):
        return "x" * (50_000 // bool(page))

    @app.task(durable=True)
    def flow():
        jobs = app.enqueue_many(map(render.call, range(100, -1, -1)))
        *pages, failed = app.results(jobs, return_exceptions=True)
        pages += [app.step(render.function)(1) for _ in range(30)]
        return sum(map(len, pages)), failed.error_type

    with app.testing():
        assert flow.enqueue().result() == [130 * 50_000, "ZeroDivisionError"]


def test_replays_repeat_no_progress_log_line_or_span(app, store, caplog):
    (provider := TracerProvider()).add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    app.add_filter(Tracing(provider))
    tracer = provider.get_tracer("shop")

    def say(text):
        with tracer.start_as_current_span(text):
            logging.getLogger("shop").warning(text)

    @app.step(retry=Retry(delays=[1]))
    def upload(part):
        say(f"part {part}")
        current_job.progress(part, 2)
        if caplog.messages.count("part 2") == 1:
            raise ConnectionError

    def quick_branch():
        upload(1)
        say("branch")

    @app.task(durable=True)
    def flow():
        current_job.progress(0, 2)
        with tracer.start_as_current_span("whole"):
            say("start")
            current_job.gather(quick_branch, lambda: current_job.sleep(1))
            upload(2)
        current_job.sleep(1)
        current_job.receive("approved")

    job = flow.enqueue()
    store.run(10)
    said = ["start", "part 1", "branch", "part 2", "part 2"]
    assert [record.message for record in caplog.records if record.name == "shop"] == said
    assert (job.state(), job.progress().done) == ("Awaiting", 2)
    names = {span.context.span_id: span.name for span in spans.get_finished_spans()}
    parents = [(each.name, names[each.parent.span_id]) for each in spans.get_finished_spans() if each.parent]
    assert [pair for pair in parents if pair[0] != "process flow"] == [
        *[("start", "whole"), ("part 1", "step upload"), ("step upload", "whole"), ("branch", "whole")],
        ("whole", "process flow"),
        *[("part 2", "step upload"), ("step upload", "process flow")] * 2,
    ]
    steps = [span for span in spans.get_finished_spans() if span.name == "step upload"]
    assert [(each.attributes["quorker.step.try"], each.status.is_ok) for each in steps] == [
        (1, True),
        (1, False),
        (2, True),
    ]


@pytest.mark.parametrize("sampler", [DEFAULT_ON, ALWAYS_ON], ids=["default", "always_on"])
def test_new_work_inside_a_replayed_span_stays_in_the_trace_of_its_attempt(app, store, sampler):
    provider = TracerProvider(sampler)
    provider.add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    app.add_filter(Tracing(provider))

    @app.task
    def ship(): ...

    @app.task(durable=True)
    def order():
        with provider.get_tracer("shop").start_as_current_span("order"):
            current_job.sleep(1)
            app.step(ship.function)()
            ship.enqueue()

    order.enqueue(), order.enqueue()
    store.run(2)

    def traces(name):
        return {span.context.trace_id for span in spans.get_finished_spans() if span.name == name}

    assert len(traces("process ship")) == 2
    assert traces("process ship") == traces("step ship")
    assert traces("process ship") | traces("order") <= traces("process order")


def test_step_inside_a_replayed_span_is_traced_without_a_span_of_the_attempt(app, store):
    """A worker process has no such span."""
    (provider := TracerProvider()).add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    tracer = provider.get_tracer("shop")

    @app.task(durable=True)
    def order():
        with tracer.start_as_current_span("order"):
            current_job.sleep(1)
            app.step(lambda: tracer.start_span("charge").end())()

    order.enqueue(), order.enqueue()
    store.run(2)
    assert len({span.context.trace_id for span in spans.get_finished_spans() if span.name == "charge"}) == 2


@pytest.mark.parametrize("takes_key_in_thread", [False, True])
def test_step_in_a_thread_has_the_context_of_its_job(app, store, takes_key_in_thread):
    (provider := TracerProvider()).add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    app.add_filter(Tracing(provider))

    @app.step(retry=NO_RETRY)
    def export():
        current_job.log("exported")
        return [current_job.id, current_job.tenant, current_job.is_cancelled]

    @app.task(durable=True, retry=NO_RETRY)
    def flow():
        call = (lambda: export.using(key="eu")()) if takes_key_in_thread else export.using(key="eu")
        return pool.submit(call).result()

    with ThreadPoolExecutor(1) as pool:  # Both jobs use one thread.
        for tenant in ("ann", "bob"):
            job = flow.using(tenant=tenant).enqueue()
            assert job.result() == [job.id, tenant, False]
            assert str(job.log()) == "exported"
    names = {span.context.span_id: span.name for span in spans.get_finished_spans()}
    parents = [
        names[span.parent.span_id] for span in spans.get_finished_spans() if span.name == "step export"
    ]
    assert parents == ["process flow"] * 2


def test_replay_does_not_repeat_the_log_lines_of_a_finished_gather_branch(app, store):
    def nap(seconds):
        current_job.sleep(seconds)
        current_job.log(f"slept {seconds}")

    @app.task(durable=True)
    def flow():
        current_job.gather(*[partial(nap, seconds) for seconds in (3, 1, 2)])

    job = flow.enqueue()
    store.run(4)
    assert [line.text for line in job.log().lines] == ["slept 1", "slept 2", "slept 3"]


def test_now_and_uuid_return_the_same_values_in_each_replay(app, store, calls):
    @app.task(durable=True)
    def flow():
        calls.append((current_job.now(), current_job.uuid()))
        with pytest.raises(WaitTimeout, match="arrived before"):
            current_job.receive("paid", until=calls[0][0] + timedelta(minutes=1))
        return (current_job.now() - calls[0][0]).total_seconds(), current_job.uuid() == calls[0][1]

    @app.task(durable=True, runs_in="asyncio")
    async def other():
        return str(await current_job.anow()), (await current_job.auuid()).version

    began, job = store.now, flow.enqueue()
    assert other.enqueue().result() == [str(began), 4]
    store.run("2m")
    assert (job.result(), len(calls), len({*calls}), calls[0][0]) == ([60, False], 3, 1, began)


@LOOPS
def test_values_that_a_durable_job_publishes_can_be_read_through_its_handle(app, store, loop):
    @app.task(durable=True, runs_in=loop)
    async def flow():
        await current_job.apublish("a/stage#1", Stage("waiting"))
        await current_job.agather(current_job.apublish("other", 1))
        await current_job.apublish("a/stage#1", Stage(await current_job.areceive("go")))

    job = flow.enqueue()
    assert job.published("a/stage#1", Stage) is None
    store.drain()
    assert (job.published("a/stage#1", Stage), job.published("other")) == (Stage("waiting"), 1)
    job.signal("go", "done")
    job.result()
    assert asyncio.run(job.apublished("a/stage#1")) == {"name": "done"}
    with pytest.raises(BadPayload, match="other"):
        job.published("other", Stage)


@LOOPS
@pytest.mark.parametrize(("deadline", "state"), [("1h", "Deleted"), (2, "Failed")])
def test_running_step_sees_that_its_job_is_cancelled_or_past_its_deadline(
    app, store, calls, loop, deadline, state
):
    async def discard():
        calls.append(current_job.is_cancelled)

    @app.step(undo=discard)
    async def encode():
        for second in range(100):
            if current_job.is_cancelled:
                calls.append(second)
                break
            if second == 5:
                await app.job(current_job.id).acancel()
            await anyio.sleep(1)

    @app.task(durable=True, runs_in=loop, deadline=deadline)
    async def flow():
        await encode()

    job = flow.enqueue()
    store.run(200)
    assert (job.state(), calls[0] < 10, calls[1:]) == (state, True, [False])


def test_no_step_begins_after_the_deadline(app, store, calls):
    @app.step
    async def work(number):
        calls.append(number)
        await asyncio.sleep(4)

    @app.task(durable=True, runs_in="asyncio", deadline=10)
    async def flow():
        for number in range(10):
            await work(number)

    with pytest.raises(JobFailed, match="deadline"):
        flow.enqueue().result()
    assert calls == [0, 1, 2]


def test_job_does_not_wait_for_a_signal_if_its_deadline_passed_during_the_step_before(app, store):
    @app.step
    async def work():
        await asyncio.sleep(20)

    @app.task(durable=True, runs_in="asyncio", deadline=10)
    async def flow():
        await work()
        await current_job.areceive("paid")

    job = flow.enqueue()
    store.run(30)
    assert job.state() == "Failed"
    with pytest.raises(JobFailed, match="deadline of 10 s"):
        job.result()


def test_step_can_be_replaced_by_a_mock_whose_result_is_recorded_for_replays(app, store, note, calls):
    @app.step
    async def rate(currency: str) -> Stage: ...

    @app.task(durable=True, runs_in="asyncio")
    async def flow():
        stage = await rate("EUR")
        await current_job.asleep(1)
        return stage.name

    with rate.replaced_by(Mock(side_effect=[OSError, Stage("mocked")])) as mock:
        job = flow.enqueue()
        store.run("1m")
    assert (job.result(), mock.call_count) == ("mocked", 2)
    with note.replaced_by(str.upper):
        assert note("a") == "A"
    assert (note("b"), calls) == ("b", ["b"])
    with pytest.raises(InvalidInput, match="give a function"), note.replaced_by(5):
        pass
