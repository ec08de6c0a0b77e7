"""Each way in which a step fails follows its retry rule, and ends in `StepFailed`."""

import asyncio
import sqlite3
import sys
import threading
from contextlib import closing

import pytest
import trio
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from quorker import JobFailed, Retry, StepFailed, current_job
from quorker.telemetry.tracing import Tracing
from tests.app.durable import lost_steps


class Interrupt(BaseException):
    pass


async def exits():
    sys.exit(2)


async def raises_no_exception():
    raise Interrupt


async def raises_a_group():
    raise BaseExceptionGroup("two", [Interrupt(), KeyError()])


async def awaits_a_cancelled_task():
    (task := asyncio.create_task(asyncio.sleep(5))).cancel()
    await task


async def raises_an_old_cancellation():
    with trio.move_on_after(0):
        try:
            await trio.sleep(5)
        except trio.Cancelled as error:
            old = error
            raise
    raise old


@pytest.mark.parametrize(
    ("loop", "fail", "kind"),
    [
        ("asyncio", exits, "SystemExit"),
        ("trio", raises_no_exception, "Interrupt"),
        ("asyncio", raises_a_group, "BaseExceptionGroup"),
        ("asyncio", awaits_a_cancelled_task, "CancelledError"),
        ("trio", raises_an_old_cancellation, "Cancelled"),
    ],
)
def test_any_exception_fails_only_that_try_of_the_step(app, store, loop, fail, kind):
    @app.task(durable=True, runs_in=loop)
    async def flow():
        try:
            await app.step(fail, retry=Retry(max=1, delays=[1]))()
        except StepFailed as error:
            return error.failure.kind.rpartition(".")[2], current_job.attempt

    job = flow.enqueue()
    store.run(2)
    assert (job.result(), job.steps()[0].tries) == ([kind, 1], 2)


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_job_timeout_during_a_step_is_not_recorded_as_a_failure_of_the_step(app, store, loop):
    @app.task(durable=True, runs_in=loop, timeout=1, retry=Retry(max=0))
    async def flow():
        await app.step(asyncio.sleep if loop == "asyncio" else trio.sleep)(5)

    with pytest.raises(JobFailed, match="JobTimeout"):
        (job := flow.enqueue()).result()
    assert job.steps() == []


def test_step_timeout_holds_even_if_the_steps_cleanup_hangs(app, store):
    @app.step(timeout=1, retry=Retry(max=0))
    async def query():
        try:
            await asyncio.sleep(3600)
        finally:
            await asyncio.sleep(3600)

    @app.task(durable=True, runs_in="asyncio")
    async def flow():
        await query()

    began = store.now
    with pytest.raises(JobFailed, match="query#1 failed: TimeoutError"):
        flow.enqueue().result()
    assert (store.now - began).total_seconds() < 5


@pytest.mark.slow
def test_task_can_catch_the_failure_of_a_step_that_hangs_in_c_code_or_crashes_its_process(tmp_path):
    (provider := TracerProvider()).add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    lost_steps.app.add_filter(Tracing(provider))
    cases = [("process", how) for how in ("hang", "give up", "swallow", "crash")] + [("thread", "hang")]
    with (
        closing(sqlite3.connect(tmp_path / "db")) as holder,
        lost_steps.app.node(tmp_path / "data", workers=3),
    ):
        holder.execute("create table stock (count)")
        holder.execute("begin exclusive")
        folders = [tmp_path / str(number) for number in range(len(cases))]
        for folder in folders:
            folder.mkdir()
            (folder / "db").symlink_to(tmp_path / "db")
        jobs = [
            lost_steps.app.tasks[kind].enqueue(str(folder), how)
            for folder, (kind, how) in zip(folders, cases, strict=True)
        ]
        stuck = [
            lost_steps.app.tasks[f"stuck-{kind}"].enqueue(str(tmp_path)) for kind in ("process", "thread")
        ]
        results = lost_steps.app.results(jobs, 120)
        for job in stuck:  # Their bodies wait for a thread that a misuse has stopped.
            with pytest.raises(JobFailed, match="begin is called from another thread"):
                job.result(120)
        lost_steps.answers.put(None)
        with pytest.raises(JobFailed, match="WorkerProcessDied"):
            lost_steps.crash_in_body.enqueue(str(tmp_path)).result(120)
        abandoned = [each for each in threading.enumerate() if is_in_a_step(each)]
        holder.rollback()
        while any(map(is_in_a_step, abandoned)):
            threading.Event().wait(0.05)
    assert results == [["WorkerProcessDied" if how == "crash" else "TimeoutError", 1] for _, how in cases]
    assert [(folder / "notes").read_text() for folder in folders] == [
        f"begin\n{how}\n{how}\ncaught\n" for _, how in cases
    ]
    tries = [span.status.is_ok for span in spans.get_finished_spans() if span.name == "step misbehave"]
    assert (len(abandoned), tries.count(False) >= 8) == (2, True)


def is_in_a_step(thread):
    frame = sys._current_frames().get(thread.ident)
    return frame is not None and frame.f_code is lost_steps.misbehave.function.__code__
