"""Progress and log lines of running jobs."""

import logging
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from quorker import NO_RETRY, App, JobLogHandler, JobNotFound, NotInJob, OpenConnection, current_job
from quorker.context import JobLogWriter, Notes
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.catalogue import WriteJournal
from quorker_core.jobs.commands.job_log import CHARS_MAX, LINE_CHARS_MAX, LINES_MAX
from quorker_transport.member.memory import MemoryStore

pytestmark = pytest.mark.slow

Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]


@pytest.fixture
def writer() -> JobLogWriter:
    return JobLogWriter(lambda: None)


@pytest.fixture
def written(memory: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> list[WriteJournal]:
    """The `WriteJournal` commands that reach the store."""
    found: list[WriteJournal] = []
    apply = memory.apply

    def watched(session: int, acked_below: int, seq: int, command: Any) -> Any:
        if isinstance(command, WriteJournal):
            found.append(command)
        return apply(session, acked_below, seq, command)

    monkeypatch.setattr(memory, "apply", watched)
    return found


def test_job_log_handler_writes_logging_records_to_the_log_of_the_current_job() -> None:
    app, logger = App("shop"), logging.getLogger("tests.journal")

    @app.task(retry=NO_RETRY)
    def screws(left: int) -> None:
        logger.warning("%d screws are left", left)

    handler = JobLogHandler()
    logger.addHandler(handler)
    try:
        logger.warning("outside of a job")
        with app.testing() as quorker:
            job = screws.enqueue(3)
            quorker.run()
            assert (job.state(), str(job.log())) == ("Succeeded", "3 screws are left")
    finally:
        logger.removeHandler(handler)


# --- the writer ---


def test_log_writer_returns_each_line_once(writer: JobLogWriter) -> None:
    assert writer.take() is None
    writer.progress(1, 3, "")
    writer.progress(2, None, "x")
    writer.log("a\nb")
    writer.log("")
    assert writer.take() == Notes((2, None, "x"), ("a", "b", ""), 0)
    assert writer.take() is None


def test_long_and_excess_lines_are_cut_and_counted(writer: JobLogWriter) -> None:
    for number in range(LINES_MAX + 3):
        writer.log(str(number))
    notes = writer.take()
    assert notes is not None
    assert (notes.lines[0], len(notes.lines), notes.dropped) == ("3", LINES_MAX, 3)
    for _ in range(100):
        writer.log("x" * 5000)
    notes = writer.take()
    assert notes is not None
    assert {len(line) for line in notes.lines} == {LINE_CHARS_MAX}
    assert notes.lines[0].endswith("x... 4000 more characters")
    assert sum(map(len, notes.lines)) <= CHARS_MAX
    assert notes.dropped == 100 - len(notes.lines)


def test_log_writer_drops_older_lines_too_when_later_lines_were_dropped(writer: JobLogWriter) -> None:
    writer.add(Notes(None, ("a", "b"), 0))
    writer.add(Notes(None, ("z",), 10))
    assert writer.take() == Notes(None, ("z",), 12)


@pytest.mark.parametrize(
    ("done", "total"), [(float("nan"), None), (1, float("inf")), ("1", None), (True, None)]
)
def test_progress_must_be_a_finite_number(writer: JobLogWriter, done: Any, total: Any) -> None:
    with pytest.raises(InvalidInput, match=r"progress\((done|total)\)=.*: must be a finite number"):
        writer.progress(done, total, "")


def test_lone_surrogates_can_be_logged(writer: JobLogWriter) -> None:
    writer.log("a\udc80")
    assert writer.take() == Notes(None, ("a\\udc80",), 0)


def test_progress_outside_of_a_job_raises_not_in_job(app: App) -> None:
    with pytest.raises(NotInJob):
        current_job.log("x")
    with pytest.raises(NotInJob):
        current_job.progress(1)


@pytest.mark.parametrize(
    ("said", "read"),
    [
        ((0.25, "size 3"), (0.25, 1, "size 3", 0.25)),
        ((1.0,), (1.0, 1, "", 1.0)),
        ((7, "files"), (7, None, "files", None)),
        ((2.5, "km"), (2.5, None, "km", None)),
        ((0.5, 2, "km"), (0.5, 2, "km", 0.25)),
    ],
)
def test_progress_takes_a_fraction_and_a_message(
    app: App, said: tuple[Any, ...], read: tuple[Any, ...]
) -> None:
    @app.task(retry=NO_RETRY)
    async def report() -> None:
        current_job.progress(*said)

    with app.testing() as quorker:
        job = report.enqueue()
        quorker.drain()
        progress = job.progress()
    assert progress is not None
    assert (progress.done, progress.total, progress.message, progress.fraction) == read


def test_progress_refuses_text_as_total(app: App) -> None:
    @app.task(retry=NO_RETRY)
    async def report() -> None:
        with pytest.raises(InvalidInput, match="total"):
            current_job.progress(1, "2", "km")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]

    with app.testing() as quorker:
        job = report.enqueue()
        quorker.drain()
        assert job.state() == "Succeeded"


# --- on a worker ---


@pytest.mark.trio
async def test_progress_and_log_of_a_running_job_can_be_read(app: App, serve: Serve) -> None:
    go_on = trio.Event()

    @app.task
    async def import_all(count: int) -> None:
        current_job.progress(1, count, "reading")
        current_job.log("begun")
        await go_on.wait()
        current_job.progress(count, count)
        current_job.log("done")

    async with serve(app):
        job = await import_all.aenqueue(4)
        await wait_all_tasks_blocked()
        progress = await job.aprogress()
        assert progress is not None
        assert (progress.done, progress.total, progress.message, progress.attempt) == (1, 4, "reading", 1)
        assert progress.fraction == 0.25
        assert str(await job.alog()) == "begun"
        go_on.set()
        await job.aresult()
        progress = await job.aprogress()
        assert progress is not None
        assert progress.fraction == 1.0
        log = await job.alog()
        assert (str(log), log.dropped) == ("begun\ndone", 0)
        assert [line.text for line in (await job.alog(after=1)).lines] == ["done"]
        with pytest.raises(JobNotFound):
            await app.job("0000000000000").alog()


@pytest.mark.trio
async def test_frequent_progress_reports_are_stored_only_once_a_second(
    app: App, serve: Serve, written: list[WriteJournal], autojump_clock: trio.abc.Clock
) -> None:
    @app.task
    async def chatter() -> None:
        for number in range(500):
            current_job.progress(number)
            await trio.sleep(0.01)

    async with serve(app):
        job = await chatter.aenqueue()
        await job.aresult()
        progress = await job.aprogress()
    assert progress is not None
    assert progress.done == 499
    assert 5 <= len(written) <= 7


@pytest.mark.trio
async def test_job_without_log_lines_sends_no_log_command(
    app: App, serve: Serve, written: list[WriteJournal]
) -> None:
    @app.task
    async def quiet() -> None: ...

    async with serve(app):
        await (await quiet.aenqueue()).aresult()
    assert written == []


@pytest.mark.trio
async def test_tasks_in_threads_and_worker_processes_can_log_and_report_progress(
    app: App, serve: Serve, sync_functions: Any
) -> None:
    reported, go_on = threading.Event(), threading.Event()

    @app.task(runs_in="thread")
    def in_thread() -> None:
        current_job.log("from a thread")
        reported.set()
        go_on.wait(60)

    register: Any = app.task
    report = register(sync_functions.report)
    async with serve(app):
        job = await in_thread.aenqueue()
        await trio.to_thread.run_sync(reported.wait)
        while not (await job.alog()).lines:
            await trio.lowlevel.checkpoint()
        go_on.set()
        await job.aresult()
        job = await report.aenqueue(3)
        await job.aresult()
        progress, log = await job.aprogress(), await job.alog()
    assert progress is not None
    assert (progress.done, progress.total) == (3, 3)
    assert [line.text for line in log.lines] == ["step 1", "step 2", "step 3"]


@pytest.mark.trio
async def test_last_job_log_lines_of_a_crashed_worker_process_are_kept(
    app: App, serve: Serve, sync_functions: Any
) -> None:
    register: Any = app.task
    crash = register(sync_functions.report_and_crash)
    async with serve(app):
        job = await crash.aenqueue()
        while await job.astate() != "Scheduled":
            await trio.lowlevel.checkpoint()
        assert str(await job.alog()) == "about to crash"


def test_progress_works_in_app_testing(app: App) -> None:
    @app.task
    def work() -> None:
        current_job.progress(1, 2)
        current_job.log("half")

    with app.testing() as quorker:
        job = work.enqueue()
        quorker.drain()
        progress = job.progress()
        assert progress is not None
        assert progress.fraction == 0.5
        assert str(job.log()) == "half"
