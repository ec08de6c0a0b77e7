"""Large arguments and results go to files, which stay exactly as long as a job needs them."""

import asyncio
import threading
from dataclasses import dataclass

import pytest

from quorker import App, Retry, current_job
from quorker.admin.editing import edit_job
from quorker.admin.reads import find_job
from quorker.admin.rows import json_fields
from quorker.cli.backups import restore
from quorker.client.gateway import QueryRequest, SubmitOne
from quorker.client.operations import run_sync
from quorker.errors import BadPayload, JobFailed
from quorker.values import folders
from quorker.values.references import Reference, reference_in
from quorker.worker import large_value_sweep
from quorker_core.errors import InvalidInput, NotApplied, Rejected
from quorker_core.jobs.commands.catalogue import ConfigureHistory
from quorker_core.jobs.history.moving import MOVE_EVERY
from quorker_core.jobs.store import JobStore
from quorker_transport.member.job_history import HistoryService

pytestmark = pytest.mark.slow

LARGE = b"x" * 100_000
HOUR_MS = 3_600_000


@dataclass
class Page:
    text: str


def double(data):
    return data * 2


async def adouble(page: Page) -> Page:
    return Page(page.text * 2)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(folders, "_urls", [])
    return tmp_path / "values"


@pytest.fixture
def app(folder):
    return App("large", large_values=folder)


@pytest.fixture
def task(app):
    return app.task(retry=Retry(max=0), retention=7200)(double)


@pytest.fixture
def jobs(app, task):
    with app.testing() as jobs:
        yield jobs


def files(folder):
    return [path for path in folder.rglob("*") if path.is_file()]


def sweep(app, grace_ms=0):
    for _ in range(2):
        run_sync(app, "", large_value_sweep.sweep(app.large_values, grace_ms))


def test_large_values_reach_worker_processes_and_asyncio_tasks_and_stay_in_the_history(
    app, task, folder, tmp_path, monkeypatch
):
    typed = app.task(runs_in="asyncio")(adouble)

    async def call():
        return await (await typed.aenqueue(Page("x" * 3_000_000))).aresult(90)

    with app.node(tmp_path / "data", profile="fast", workers=1):
        assert task.enqueue(LARGE * 30).result(90) == LARGE * 60
        assert asyncio.run(call()) == Page("x" * 6_000_000)
        request = app.gateway().request_blocking
        request(SubmitOne(ConfigureHistory(memory_jobs=0)))
        app.enqueue_many([task.using(delay=3600).call(n) for n in range(MOVE_EVERY)])
        assert request(QueryRequest("history_status", {}))["last"] >= 2
        sweep(app)
        with monkeypatch.context() as patch:
            patch.setattr(HistoryService, "_first_gaps", lambda *_, **__: ((1, 2),))
            with pytest.raises(NotApplied, match="has gaps"):
                sweep(app)
    assert len(files(folder)) == 4


def test_every_way_to_enqueue_writes_only_large_values_to_files(app, task, jobs, folder):
    small = task.enqueue(b"x")
    made = [small.then(task.call(LARGE)), task.call(LARGE).enqueue(), *app.enqueue_many([task.call(LARGE)])]
    with app.batch("pages") as batch:
        made.append(batch.add(task.call(LARGE)))
    task.call(LARGE)  # as in a transaction that is rolled back
    jobs.drain()
    assert app.results([small, *made]) == [b"xx", *[LARGE * 2] * 4]
    assert len(files(folder)) == 8


def test_files_stay_for_a_requeue_and_are_removed_a_grace_period_after_their_job_expires(
    app, task, jobs, folder
):
    job = task.enqueue(LARGE)
    jobs.drain()
    sweep(app)
    job.requeue()
    jobs.drain()
    sweep(app)
    assert (job.result(), len(files(folder))) == (LARGE * 2, 2)
    stored = files(folder)
    jobs.advance(3 * 3600)
    sweep(app, HOUR_MS)
    assert all(path.exists() for path in stored)
    jobs.advance(3601)
    run_sync(app, "", large_value_sweep.sweep_if_due(app.large_values, HOUR_MS))
    assert files(folder) == []


def test_result_file_is_kept_while_a_durable_job_that_has_read_it_exists(app, task, folder):
    @app.task(durable=True, retention=60)
    def flow():
        size = len(task.enqueue(LARGE).result())
        current_job.sleep(600)
        return size

    with app.testing() as jobs:
        job = flow.enqueue()
        jobs.drain()
        (child,) = folder.glob("*/result=*")
        app.job(child.name.removeprefix("result=")).requeue()  # running the child again replaces its result
        jobs.drain()
        sweep(app)
        jobs.run(601)
        assert (job.state(), job.result()) == ("Succeeded", 2 * len(LARGE))
        jobs.advance(3 * 3600)
        sweep(app)
    assert files(folder) == []


def test_file_of_a_step_result_is_kept_until_its_job_restarts(app, jobs, folder):
    @app.task(durable=True)
    def flow():
        app.step(lambda: LARGE)()
        current_job.receive("again")
        current_job.restart()

    job = flow.enqueue()
    jobs.drain()
    first = files(folder)
    job.signal("again")
    jobs.drain()
    second = sorted({*files(folder)} - {*first})
    sweep(app)
    assert (sorted(files(folder)), job.steps()[0].value) == (second, LARGE)


def test_file_of_a_duplicate_job_is_removed_and_files_of_all_listed_jobs_stay(
    app, task, jobs, folder, monkeypatch
):
    monkeypatch.setattr(large_value_sweep, "PAGE_ROWS", 1)
    made = [task.using(unique=key).enqueue(LARGE) for key in "aabc"]
    sweep(app)
    assert len(files(folder)) == 3
    jobs.drain()
    assert app.results(made) == [LARGE * 2] * 4


def test_a_debounced_job_keeps_only_its_last_arguments(app, task, jobs, folder):
    made = [task.using(unique="key", debounce=5).enqueue(LARGE + end) for end in (b"1", b"2")]
    sweep(app)
    assert len(files(folder)) == 1
    jobs.run(6)
    assert app.results(made) == [(LARGE + b"2") * 2] * 2


def test_cleanup_does_not_remove_the_files_of_another_cluster_in_the_same_folder(task, jobs, folder):
    task.enqueue(LARGE)
    other = App("large", large_values=folder)
    with other.testing():
        sweep(other)
    assert len(files(folder)) == 1


def test_restored_cluster_reads_but_never_removes_files_from_before_the_restore(
    app, task, jobs, folder, monkeypatch
):
    job = task.enqueue(LARGE)
    former = files(folder)
    monkeypatch.setattr(JobStore, "epoch", property(lambda _: 1), raising=False)
    jobs.drain()
    assert job.result() == LARGE * 2
    jobs.advance(3 * 3600)
    sweep(app)
    assert files(folder) == former


@pytest.mark.parametrize("keeps_name", [False, True], ids=["this version", "as 0.3.0"])
def test_each_restored_cluster_writes_large_values_to_its_own_directory(
    app, task, folder, tmp_path, monkeypatch, keeps_name
):
    if keeps_name:
        monkeypatch.setattr("quorker_core.member.restore.LARGE_VALUES_KEY", "another key")
    made = []
    for number in range(3):
        with app.node(tmp_path / f"n{number}", profile="fast", workers=0):
            made.append(task.enqueue(LARGE).id)
            for job_id in made:
                stored = app.gateway().request_blocking(QueryRequest("job_details", {"job_id": job_id}))
                assert LARGE in folders.load(stored["args"]).data
        restore(tmp_path / f"n{number}", tmp_path / f"n{number + 1}")
    assert len([*folder.iterdir()]) == 3


def test_large_values_can_be_stored_at_a_url_and_are_written_outside_the_event_loop(folder, monkeypatch):
    app, threads, write = App("large", large_values=f"memory://{folder}"), [], folders.write
    monkeypatch.setattr(folders, "write", lambda *args: threads.append(threading.get_ident()) or write(*args))
    task = app.task(double)
    with app.testing() as jobs:
        job = asyncio.run(task.aenqueue(LARGE))
        jobs.drain()
        assert job.result() == LARGE * 2
        jobs.advance(400 * 86_400)
        sweep(app)
    assert threads[0] != threading.get_ident()
    assert folders.paths_below(app.large_values, "") == []


def test_a_folder_that_cannot_be_written_is_reported(task, jobs, folder):
    folder.touch()
    with pytest.raises(NotApplied, match="could not be written"):
        task.enqueue(LARGE)
    job = task.enqueue(LARGE[:50_000])
    with pytest.raises(JobFailed, match="did its work"):  # noqa: PT012
        jobs.drain()
        job.result()


def test_damaged_and_missing_files_are_reported(task, jobs, folder):
    job = task.enqueue(LARGE[:50_000])
    jobs.drain()
    (path,) = files(folder)
    path.write_bytes(path.read_bytes()[:-1] + b"y")
    with pytest.raises(BadPayload, match="damaged"):
        job.result()
    path.unlink()
    with pytest.raises(BadPayload, match="missing"):
        job.result()


def test_large_value_is_displayed_as_its_size_and_cannot_be_edited(app, task, jobs):
    job = task.enqueue(LARGE)
    with pytest.raises(Rejected, match="large value"):
        run_sync(app, "", edit_job("ann", job.id, ["x"], None))
    jobs.drain()
    row = run_sync(app, "", find_job(job.id))
    assert json_fields(row)["args"][0].startswith("<100,008 bytes in ")
    assert json_fields(row)["result"].startswith("<200,005 bytes in ")


def test_invalid_large_values_and_invalid_folder_settings_are_refused(app, task):
    with pytest.raises(BadPayload, match="recurring job"):
        app.recurring("* * * * *", args=[LARGE])(task)
    with pytest.raises(BadPayload, match="even a large value"):
        task.call(bytes(folders.LARGE_BYTES_MAX))
    with pytest.raises(InvalidInput, match="absolute path"):
        App("large", large_values="values")
    with pytest.raises(InvalidInput, match="10 minutes"):
        App("large", large_values_grace=1)
    assert reference_in(Reference("../outside", 1, "0" * 64).encode()) is None
