"""A worker of Celery or Dramatiq keeps its messages while a task holds the GIL, and loses them when
it is dead or frozen."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest
from dramatiq import Message

from quorker.contrib.broker.client import client_of, read_urls
from quorker.contrib.dramatiq import QuorkerBroker
from quorker_core.errors import InvalidInput
from quorker_core.jobs.queries.rows import JobPage

LEASE_SECONDS = 5
SECONDS = 120
CELERY = ("celery", "-A", "lease_tasks", "worker", "--without-mingle", "--without-gossip", "--concurrency=2")
DRAMATIQ = ("dramatiq", "lease_tasks", "--processes=1", "--threads=2")


def wait_until(condition):
    deadline = time.monotonic() + SECONDS
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return found


@pytest.fixture
def start(url):
    def end(worker):
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()

    def start(*words):
        environment = os.environ | {"SHOP_URL": f"{url}?lease={LEASE_SECONDS}s"}
        command = [sys.executable, "-m", *words]
        worker = subprocess.Popen(command, cwd=Path(__file__).parent, env=environment, start_new_session=True)
        stack.callback(end, worker)
        return worker

    with ExitStack() as stack:
        yield start


def connected_keeper(worker):
    for process in psutil.Process(worker.pid).children(recursive=True):
        with suppress(psutil.Error):
            if "keeper_process" in " ".join(process.cmdline()) and process.net_connections():
                return process
    return None


def jobs_of(url, task, queues):
    page = client_of(read_urls([url])).query("jobs_by_task", "linearizable", task=task, count=20)
    return [(row.state, row.deliveries) for row in JobPage.of(page).rows if row.queue in queues]


@pytest.mark.slow
def test_task_that_keeps_the_gil_runs_once_and_so_do_its_neighbours(app, url, start, tmp_path):
    workers = [start(*CELERY, f"--pool={pool}", f"--queues={pool}") for pool in ("solo", "threads")]
    workers.append(start(*DRAMATIQ))
    for worker in workers:
        wait_until(lambda: connected_keeper(worker))  # noqa: B023
    queues, broker = ("solo", "threads", "actors"), QuorkerBroker(url)

    def send(queue, task, *args):
        args = (str(tmp_path / queue), *args)
        if queue == "actors":
            broker.enqueue(Message(queue, task, args, {}, {}))
        else:
            app.send_task(task, args, queue=queue, task_id=f"{task}-{queue}")

    for queue in queues[1:]:
        send(queue, "accompany")
        wait_until((tmp_path / queue).exists)
    for queue in queues:
        send(queue, "solve", LEASE_SECONDS + 2)
    send("solo", "accompany")  # This one waits in the blocked worker.

    def ended():
        jobs = jobs_of(url, "solve", queues) + jobs_of(url, "accompany", queues)
        return all(state == "Succeeded" or deliveries > 1 for state, deliveries in jobs) and jobs

    assert wait_until(ended) == [("Succeeded", 1)] * 6
    for queue in queues:
        assert sorted((tmp_path / queue).read_text().split()) == ["accompany", "solve", "solved"]
    assert [app.AsyncResult(f"solve-{queue}").state for queue in queues[:2]] == ["SUCCESS"] * 2


@pytest.mark.slow
def test_frozen_worker_and_dead_worker_lose_their_messages(app, url, start, tmp_path):
    """The signals reach only the workers, not their keepers. A killed keeper is replaced."""
    queues = ("frozen", "dead")
    frozen, dead = [start(*CELERY, "--pool=solo", f"--queues={queue}") for queue in queues]
    first = wait_until(lambda: connected_keeper(dead))
    first.kill()
    wait_until(lambda: connected_keeper(frozen) and connected_keeper(dead) not in (None, first))
    keeper = connected_keeper(dead)
    for queue in queues:
        app.send_task("solve", (str(tmp_path / queue), 3600), queue=queue)
        wait_until((tmp_path / queue).exists)
    frozen.send_signal(signal.SIGSTOP)
    dead.kill()
    wait_until(lambda: jobs_of(url, "solve", queues) == [("Enqueued", 1)] * 2)
    wait_until(lambda: not keeper.is_running() or keeper.status() == psutil.STATUS_ZOMBIE)


def test_url_sets_the_lease(monkeypatch):
    monkeypatch.setenv("QUORKER_ADDRESS", "127.0.0.1:7701")
    assert read_urls(["quorker://127.0.0.1:7701?lease=2m"]).lease == 120
    assert read_urls(["quorker://?lease=30"]) == read_urls(["quorker://127.0.0.1:7701?lease=30s"])


@pytest.mark.parametrize("lease", ["", "0", "1s", "2d", "soon"])
def test_lease_that_cannot_work_is_refused(lease):
    with pytest.raises(InvalidInput, match=r"lease is .*: give"):
        read_urls([f"quorker://127.0.0.1:7701?lease={lease}"])
