"""`quorker worker` under the signals of real hosts, and as a batch process."""

import os
import signal
import socket
import subprocess
from urllib.request import urlopen

import pytest

from quorker import App
from quorker.contrib.per_process_connection import PerProcessConnection
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_OK, ConfigurationError
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import until

TASKS = """
import os, subprocess, time
from quorker import NO_RETRY, App, current_job

app = App("shop")

def convert():
    program = subprocess.Popen(["sleep", "600"])
    with open(current_job.task, "w") as file:
        print(os.getpid(), program.pid, file=file)
    if program.wait() and current_job.task == "in_process":
        raise RuntimeError("the program failed")
    while not current_job.is_shutting_down:
        time.sleep(0.01)
    raise subprocess.CalledProcessError(program.returncode, "sleep")

app.task(name="in_process", retry=NO_RETRY)(convert)
app.task(name="in_thread", retry=NO_RETRY, runs_in="thread")(convert)

@app.task(runs_in="thread")
def wait_for(file):
    print("started", flush=True)
    while not os.path.exists(file):
        time.sleep(0.01)

@app.task(runs_in="thread")
def count_down(number):
    if number:
        count_down.enqueue(number - 1)
"""


@pytest.fixture
def app():
    """Return an app with the same task names as the worker has."""
    app = App("shop")
    for name in ("in_process", "in_thread", "wait_for", "count_down"):
        app.task(name=name)(lambda *args: None)
    return app


@pytest.fixture
def start_worker(app, tmp_path):
    (tmp_path / "shop.py").write_text(TASKS)
    started = []

    def start(*options, on_hang_up=signal.SIG_DFL):
        before = signal.signal(signal.SIGHUP, on_hang_up)
        command = [*COMMAND, "worker", "shop:app", "--address", node.address, *options]
        started.append(subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True))
        signal.signal(signal.SIGHUP, before)
        return started[-1]

    with app.node(tmp_path / "data", listen="127.0.0.1:0", workers=0) as node:
        yield start
        for process in started:
            process.kill()
            process.communicate()


def read_until(process, line):
    assert f"{line}\n" in process.stdout


@pytest.mark.slow
def test_sighup_stops_the_worker_after_its_jobs_however_often_it_comes(app, start_worker, tmp_path):
    worker = start_worker("--shutdown-timeout", "60")
    assert "is up" in worker.stdout.readline()  # An earlier job could print into this line.
    job = app.tasks["wait_for"].enqueue("the end")
    read_until(worker, "started")
    worker.send_signal(signal.SIGHUP)
    read_until(worker, "the worker stops on SIGHUP")
    worker.send_signal(signal.SIGHUP)
    worker.send_signal(signal.SIGTERM)
    (tmp_path / "the end").touch()
    assert (worker.wait(60), job.state()) == (EXIT_OK, "Succeeded")


@pytest.mark.slow
def test_sighup_stays_ignored_under_nohup(app, start_worker):
    worker = start_worker(on_hang_up=signal.SIG_IGN)
    app.tasks["count_down"].enqueue(0).result(60)
    worker.send_signal(signal.SIGHUP)
    app.tasks["count_down"].enqueue(0).result(60)
    worker.terminate()
    read_until(worker, "the worker stops on SIGTERM")


@pytest.mark.slow
def test_sigterm_to_all_worker_processes_does_not_count_as_a_failed_attempt(app, start_worker, tmp_path):
    worker, names = start_worker("--shutdown-timeout", "60"), ("in_process", "in_thread")
    jobs = [app.tasks[name].enqueue() for name in names]
    processes = set()
    for file in (tmp_path / name for name in names):
        processes |= set(until(lambda file=file: file.exists() and file.read_text().split(), "the program"))
    for process in sorted(map(int, processes)):
        os.kill(process, signal.SIGTERM)
    assert worker.wait(60) == EXIT_OK
    for job in jobs:
        assert job.state() in ("Enqueued", "Scheduled")
        assert app.monitoring.job(job.id).summary.failures == 0


@pytest.mark.slow
def test_worker_exits_when_its_queues_are_empty(app, start_worker):
    count_down = app.tasks["count_down"]
    count_down.enqueue(20)
    app.queues.pause("paused")
    left = [
        count_down.using(**how).enqueue(0)
        for how in ({"delay": 3600}, {"queue": "paused"}, {"queue": "other"})
    ]
    worker = start_worker("--exit-when-empty", "--queues", "default,paused")
    read_until(worker, "the worker stops because its queues are empty")
    assert worker.wait(60) == EXIT_OK
    assert [job.state() for job in left] == ["Scheduled", "Enqueued", "Enqueued"]
    assert len(app.monitoring.jobs(state="Succeeded").items) == 21


@pytest.mark.slow
def test_web_server_process_serves_metrics_once_the_port_becomes_free(app, tmp_path, caplog):
    (http,) = free_addresses(1)
    host, port = http.split(":")
    web = App("shop")
    with app.node(tmp_path, workers=0) as node:
        opener = PerProcessConnection(web, connection=web.connect(node.address, http=http))
        with socket.create_server((host, int(port))):  # stands for another process of the server
            with pytest.raises(ConfigurationError, match="another process listens there"):
                web.connect(node.address, http=http).__enter__()
            opener.open()
            assert web.queues.pause("mail")
        assert "shows no metrics until that one exits" in caplog.text
        until(lambda: is_ready(http), "the port is taken over")
        opener.close()


def is_ready(address):
    try:
        with urlopen(f"http://{address}/readyz", timeout=60) as page:
            return page.status == 200
    except OSError:
        return False
