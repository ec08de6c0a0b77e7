"""An outage of the folder of large values respects timeouts and spends no attempt.

A file that links to itself stands for a bucket that is down, and a named pipe for a frozen one.
"""

import os
import threading
from contextlib import contextmanager
from contextvars import ContextVar

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem

from quorker import NO_RETRY, App, Filter, current_job
from quorker.client import large_values
from quorker.client.operations import run_operation_sync
from quorker.errors import BadPayload, JobFailed
from quorker.values import folders
from quorker.worker import large_results as results
from quorker_core.errors import NotApplied
from quorker_jepsen_like.waiting import until
from quorker_transport.client.session_driver import JobReceiver

LARGE = b"x" * 100_000


def measure(data):
    return len(data), current_job.attempt


def make():
    return LARGE


def measure_parent():
    return measure(current_job.parent_result())


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.setattr(folders, "_urls", [])
    monkeypatch.setattr(large_values, "CALL_SECONDS_MIN", 0.1)
    return App("large", large_values=tmp_path / "values")


@contextmanager
def outage(path, kind):
    aside = path.rename(path.with_name("aside"))
    if kind == "down":
        path.symlink_to(path)
    else:
        os.mkfifo(path)
    try:
        yield
    finally:
        writer = os.open(path, os.O_RDWR) if kind == "frozen" else None  # It wakes the readers.
        aside.replace(path)
        if writer is not None:
            os.close(writer)


def signal_of(monkeypatch, owner, name):
    """Return an event that is set when this function is called."""
    event, function = threading.Event(), getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args: event.set() or function(*args))
    return event


@pytest.mark.slow
@pytest.mark.parametrize(("runs_in", "kind"), [("process", "down"), ("thread", "frozen")])
def test_job_is_postponed_without_counting_an_attempt_while_its_argument_file_is_unreadable(
    app, tmp_path, monkeypatch, runs_in, kind
):
    monkeypatch.setattr(large_values, "CALL_SECONDS", 0.5 if kind == "frozen" else 30)
    postponed = signal_of(monkeypatch, large_values.ArgumentsUnavailable, "__init__")
    task = app.task(retry=NO_RETRY, runs_in=runs_in)(measure)
    with app.node(tmp_path / "data", profile="fast", workers=1):
        job = task.using(delay="1d", enqueue_timeout=60).enqueue(LARGE)
        with outage(*tmp_path.glob("values/*/*/*"), kind):
            job.requeue()
            assert postponed.wait(90)
        assert tuple(job.result(90)) == (len(LARGE), 1)


def test_reading_a_hanging_argument_file_gives_up_before_the_timeout_of_the_job(app, tmp_path):
    reference = folders.write(app.large_values, f"{'0' * 32}/arguments=task/{'0' * 32}", LARGE)
    with (
        outage(tmp_path / "values" / reference.path, "frozen"),
        pytest.raises(large_values.ArgumentsUnavailable, match=r"within 0\.09 s"),
        large_values.reading_arguments(reference.encode(), 100) as reading,
    ):
        reading.result()


@pytest.mark.slow
def test_large_result_reaches_a_continuation_after_an_outage_of_the_file_storage(app, tmp_path, monkeypatch):
    monkeypatch.setattr(results, "FIRST_PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(large_values, "RETRY_SECONDS", 0)
    for name in ("pipe_file", "cat_file"):
        monkeypatch.setattr(MemoryFileSystem, name, failing_at_first(getattr(MemoryFileSystem, name)))
    app = App("large", large_values=f"memory://{tmp_path}")
    first, second = (app.task(retry=NO_RETRY, runs_in="thread")(each) for each in (make, measure_parent))
    with app.node(tmp_path / "data", profile="fast", workers=1):
        assert tuple(first.call().then(second).enqueue().result(90)) == (len(LARGE), 1)


def failing_at_first(method):
    errors = [RuntimeError("an error of the driver")] * 5

    def call(*args, **kwargs):
        if errors:
            raise errors.pop()
        return method(*args, **kwargs)

    return call


@pytest.mark.parametrize(("kind", "why"), [("down", "is unavailable"), ("frozen", "did not answer")])
def test_callers_get_quorker_errors_instead_of_driver_errors(app, tmp_path, kind, why):
    task = app.task(make)
    with app.testing() as jobs:
        job = task.enqueue()
        jobs.drain()
        timeout = 0.2 if kind == "frozen" else 60
        with outage(*tmp_path.glob("values/*/*/*"), kind):
            with pytest.raises(BadPayload, match=why):
                job.result(timeout=timeout)
            with pytest.raises(BadPayload, match=why):
                app.results([job], timeout=timeout)
        assert job.result() == LARGE


def test_enqueue_timeout_also_limits_the_write_of_a_large_argument(app, monkeypatch):
    thawed = threading.Event()
    monkeypatch.setattr(folders, "write", lambda *_: thawed.wait())
    task = app.task(measure).using(enqueue_timeout=0.25)
    with app.testing(), pytest.raises(NotApplied, match=r"did not answer within 0\.25 s"):
        task.enqueue(LARGE)
    thawed.set()


def test_result_with_a_short_timeout_gives_up_quickly_when_the_file_storage_hangs(app, tmp_path, monkeypatch):
    monkeypatch.setattr(large_values, "BYTES_PER_SECOND_MIN", 1000)
    task = app.task(make)
    with app.testing() as jobs:
        job = task.enqueue()
        jobs.drain()
        with (
            outage(*tmp_path.glob("values/*/*/*"), "frozen"),
            pytest.raises(BadPayload, match=r"within 0\.1 s"),
        ):
            job.result(timeout=0)


def test_missing_bucket_is_created_with_a_warning(monkeypatch, caplog):
    made = []

    class Buckets(fsspec.AbstractFileSystem):
        def makedirs(self, path, exist_ok):
            made.append(path)

        def pipe_file(self, *_):
            if not made:
                raise FileNotFoundError

        def exists(self, path):
            return path == "jobs"

    monkeypatch.setattr(fsspec, "url_to_fs", lambda _: (Buckets(), "jbos/quorker"))
    folders.write("buckets://jbos/quorker", "name", LARGE)
    assert made == ["jbos/quorker"]
    assert "bucket 'jbos' does not exist" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("method", ["pipe_file", "cat_file"])
def test_outage_that_outlasts_the_timeout_of_a_job_spends_no_attempt(app, tmp_path, monkeypatch, method):
    """The outage ends only when the job that writes or reads the result has started again."""
    monkeypatch.setattr(results, "OVERTIME_SECONDS", -58)
    monkeypatch.setattr(large_values, "RETRY_SECONDS", 60)
    starts, working = [], getattr(MemoryFileSystem, method)

    def call(*args, **kwargs):
        if starts.count(method) < 2:
            raise RuntimeError("an error of the driver")
        return working(*args, **kwargs)

    monkeypatch.setattr(MemoryFileSystem, method, call)
    app = App("large", large_values=f"memory://{tmp_path}")

    @app.task(retry=NO_RETRY, runs_in="thread", timeout=60)
    def write():
        starts.append("pipe_file")
        return LARGE

    @app.task(retry=NO_RETRY, runs_in="thread", timeout=60)
    def read():
        starts.append("cat_file")
        return measure_parent()

    with app.node(tmp_path / "data", profile="fast", workers=1):
        assert tuple(write.call().then(read).enqueue().result(50)) == (len(LARGE), 1)
    assert starts.count(method) >= 2


class Forbidden:
    """Makes all writes to the file system in memory fail while `error` is set."""

    def __init__(self, monkeypatch, error):
        self.error = error
        working = MemoryFileSystem.pipe_file

        def write(*args, **kwargs):
            if self.error is not None:
                raise self.error
            return working(*args, **kwargs)

        monkeypatch.setattr(MemoryFileSystem, "pipe_file", write)
        for name, seconds in {
            "SLOT_SECONDS": 0.05,
            "FIRST_PAUSE_SECONDS": 0.01,
            "PAUSE_SECONDS_MAX": 0.02,
        }.items():
            monkeypatch.setattr(results, name, seconds)


def counting(tmp_path, **options):
    app, runs = App("large", large_values=f"memory://{tmp_path}"), []

    @app.task(runs_in="thread", **options)
    def sized(size):
        runs.append(size)
        return b"x" * size

    return app, sized, runs


@pytest.mark.slow
@pytest.mark.parametrize("error", [OSError("403"), PermissionError("ExpiredToken")])
@pytest.mark.parametrize("limit", ["WAITING_MAX", "WAITING_BYTES_MAX"])
def test_unwritten_results_free_their_slots_up_to_a_limit_and_keep_their_leases(
    tmp_path, monkeypatch, error, limit
):
    monkeypatch.setattr(results, limit, 2 if limit == "WAITING_MAX" else 250_000)
    bucket = Forbidden(monkeypatch, error)
    app, sized, runs = counting(tmp_path)
    with app.node(tmp_path / "data", profile="fast", workers=1):
        jobs = [sized.enqueue(len(LARGE)) for _ in range(2)]
        assert sized.enqueue(1).result(60) == b"x"
        jobs.append(sized.enqueue(len(LARGE)))
        behind = sized.enqueue(2)
        until(lambda: len(runs) == 4)
        with pytest.raises(TimeoutError):
            behind.result(0.5)
        assert [job.state() for job in jobs] == ["Processing"] * 3
        bucket.error = None
        assert app.results([*jobs, behind], timeout=60) == [LARGE] * 3 + [b"xx"]
    assert len(runs) == 5


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [None, 60])
def test_job_whose_result_is_never_written_fails_in_the_end(tmp_path, monkeypatch, timeout):
    monkeypatch.setattr(results, "PATIENCE_SECONDS", 1.5)
    monkeypatch.setattr(results, "OVERTIME_SECONDS", -59.7)
    Forbidden(monkeypatch, OSError("403"))
    app, sized, runs = counting(tmp_path, timeout=timeout)
    with (
        app.node(tmp_path / "data", profile="fast", workers=1),
        pytest.raises(JobFailed, match=r"did its work.*403"),
    ):
        sized.enqueue(len(LARGE)).result(60)
    assert len(runs) == 1 if timeout is None else len(runs) <= 5


@pytest.mark.slow
def test_cancelled_job_whose_write_hangs_leaves_no_extra_slot(tmp_path, monkeypatch):
    monkeypatch.setattr(results, "SLOT_SECONDS", 0.05)
    thawed = threading.Event()
    monkeypatch.setattr(MemoryFileSystem, "pipe_file", lambda *_: thawed.wait())
    monkeypatch.setattr(large_values, "CALL_SECONDS", 600)
    taken_back = signal_of(monkeypatch, JobReceiver, "take_back")
    app, sized, _ = counting(tmp_path)
    with app.node(tmp_path / "data", profile="fast", workers=1):
        try:
            job = sized.enqueue(len(LARGE))
            assert sized.enqueue(1).result(60) == b"x"
            job.cancel()
            assert taken_back.wait(20)
        finally:
            thawed.set()


@pytest.mark.slow
def test_hooks_of_a_job_with_a_large_result_share_their_context(app, tmp_path):
    tenant, tokens, after = ContextVar("tenant", default="nobody"), [], []

    class Tenant(Filter):
        def performing(self, event):
            tokens.append(tenant.set("ann"))

        def applied(self, event):
            tenant.reset(tokens.pop())
            after.append(tenant.get())

    task = app.task(runs_in="thread", filters=[Tenant()])(make)
    with app.node(tmp_path / "data", profile="fast", workers=1):
        assert task.enqueue().result(60) == LARGE
    assert after == ["nobody"]


def test_wait_for_the_result_of_a_parent_ends_without_a_timeout(app, tmp_path, monkeypatch):
    monkeypatch.setattr(large_values, "CALL_SECONDS", 0.05)
    monkeypatch.setattr(large_values, "RETRY_SECONDS", 0.01)
    reference = folders.write(app.large_values, f"{'0' * 32}/result=job/{'0' * 32}", LARGE)
    with (
        outage(tmp_path / "values" / reference.path, "down"),
        pytest.raises(large_values.ArgumentsUnavailable),
    ):
        run_operation_sync(large_values.load_patiently(reference.encode(), lambda: True, None), None)


def test_file_system_whose_connection_has_failed_is_opened_anew(tmp_path, monkeypatch):
    url = f"memory://{tmp_path}"
    before, _ = fsspec.url_to_fs(url)
    Forbidden(monkeypatch, OSError("Socket is closed"))
    with pytest.raises(folders.FolderUnavailable):
        folders.write(url, "name", LARGE)
    assert fsspec.url_to_fs(url)[0] is not before
