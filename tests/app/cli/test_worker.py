"""`quorker worker`: a process that runs jobs for a cluster, and stores nothing."""

import signal
import subprocess

import pytest

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import until

TASKS = """
import os
import time
from pathlib import Path

import trio
from quorker import App

app = App("shop", runs_in="trio")

def note(what: str) -> None:
    with Path("notes").open("a") as file:
        file.write(f"{what} {os.getpid()}\\n")

@app.on_worker_start
def begin() -> None: note("worker starts")

@app.on_worker_stop
async def end() -> None: note("worker stops")

@app.on_process_start
def open_pool() -> None:
    first = not Path("opened").exists()
    Path("opened").touch()
    if first:
        raise ConnectionError("the database starts")
    note("process starts")

@app.on_process_stop
def close_pool() -> None: note("process stops")

@app.task
def pid() -> int:
    return os.getpid()

@app.task
async def wait_for(file: str) -> str:
    print("started", flush=True)
    while not await trio.Path(file).exists():
        await trio.sleep(0.01)
    return "done"
"""


@pytest.fixture
def run(tmp_path):
    """Starts a quorker command in a directory with shop.py."""
    started = []
    (tmp_path / "shop.py").write_text(TASKS)

    def start(*arguments):
        process = subprocess.Popen(
            [*COMMAND, *arguments, "--stop-at-eof"],
            cwd=tmp_path,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        started.append(process)
        return process

    yield start
    for process in started:
        process.kill()
        process.communicate()


@pytest.fixture
def app():
    app = App("shop")

    @app.task
    def pid() -> int: ...

    @app.task
    async def wait_for(file: str) -> str: ...

    return app


@pytest.mark.slow
def test_worker_waits_for_the_cluster_and_releases_unfinished_jobs_at_exit(run, app, tmp_path):
    (address,) = free_addresses(1)
    worker = run("worker", "shop:app", "--address", f"{address},127.0.0.1:1", "--shutdown-timeout", "0")
    assert "connection refused" in worker.stderr.readline()
    assert any("waiting for the cluster: " in line and "start one with" in line for line in worker.stderr)
    member = run("node", "--cluster", "shop", "--listen", address)
    assert member.stdout.readline().endswith("no slots (Ctrl-C stops)\n")
    assert worker.stdout.readline().startswith(f"the worker is up: cluster shop at {address}, 127.0.0.1:1, ")
    with app.connect(address):
        job = app.tasks["wait_for"].enqueue("the end")
        assert worker.stdout.readline() == "started\n"
        worker.send_signal(signal.SIGTERM)
        assert worker.stdout.readline() == "the worker stops on SIGTERM\n"
        assert worker.wait(60) == EXIT_OK
        assert job.state() == "Enqueued"
        run("worker", "shop:app", "--address", address)
        (tmp_path / "the end").touch()
        assert job.result() == "done"


@pytest.mark.slow
def test_hooks_run_when_workers_and_their_processes_start_and_stop(run, app, tmp_path):
    member = run("node", "--cluster", "shop", "--listen", "127.0.0.1:0")
    address = member.stdout.readline().split(", ")[1]
    worker = run("worker", "shop:app", "--address", address, "--max-jobs-per-process", "1")
    with app.connect(address):
        jobs = [app.tasks["pid"].enqueue() for _ in range(2)]
        first, second = (job.result() for job in jobs)
        assert first != second  # each process is replaced after a job
    worker.terminate()
    assert worker.wait(60) == EXIT_OK
    notes = until(lambda: (tmp_path / "notes").read_text().splitlines(), "notes")
    expected = [f"worker {what} {worker.pid}" for what in ("starts", "stops")]
    expected += [f"process {what} {pid}" for what in ("starts", "stops") for pid in (first, second)]
    assert sorted(notes) == sorted(expected)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "code", "said"),
    [
        (["--cluster", "other"], EXIT_REFUSED, "here: cluster 'other'"),
        (["--max-jobs-per-process", "0"], EXIT_USAGE, "max_jobs_per_process is 0: give at least 1"),
    ],
)
def test_worker_exits_on_errors_that_waiting_cannot_fix(run, options, code, said):
    member = run("node", "--cluster", "shop", "--listen", "127.0.0.1:0")
    address = member.stdout.readline().split(", ")[1]
    worker = run("worker", "shop:app", "--address", address, *options)
    assert worker.wait(60) == code
    assert said in worker.stderr.read()


@pytest.mark.slow
def test_app_without_tasks_causes_a_warning_only_in_processes_that_run_jobs(run, tmp_path):
    (tmp_path / "empty.py").write_text("from quorker import App\n\napp = App('shop')\n")
    quiet = run("node", "empty:app", "--workers", "0", "--listen", "127.0.0.1:0")
    address = quiet.stdout.readline().split(", ")[1]
    worker = run("worker", "empty:app", "--address", address)
    assert "empty:app has no tasks, so its jobs will wait" in worker.stderr.readline()
    quiet.terminate()
    assert "has no tasks" not in quiet.communicate(timeout=60)[1]


@pytest.mark.slow
def test_member_without_an_app_needs_the_name_of_its_cluster(run):
    member = run("node")
    assert member.wait(60) == EXIT_USAGE
    assert "--cluster NAME" in member.stderr.read()
