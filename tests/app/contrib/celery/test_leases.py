"""A worker of Celery or Dramatiq keeps its messages while a task holds the GIL, and loses them when
it is dead or frozen, or has hung for too long."""

import fcntl
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import psutil
import pytest
from dramatiq import Message

from quorker.contrib.broker.client import client_of, read_urls
from quorker.contrib.broker.keeper_process import Pipes
from quorker.contrib.broker.messages import REJECTED, failed, requeued, with_token
from quorker.contrib.broker.reader import JobLease
from quorker.contrib.dramatiq import QuorkerBroker
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.catalogue import CompleteJob, JobGrant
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

    def start(*words, options="", stderr=None, **variables):
        environment = os.environ | variables | {"SHOP_URL": f"{url}?lease={LEASE_SECONDS}s{options}"}
        command = [sys.executable, "-m", *words]
        worker = subprocess.Popen(
            command, cwd=Path(__file__).parent, env=environment, stderr=stderr, start_new_session=True
        )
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


@pytest.mark.slow
def test_running_task_takes_the_new_lease_of_its_job_and_does_not_start_again(app, url, start, tmp_path):
    workers = [start(*CELERY, f"--pool={pool}", f"--queues={pool}") for pool in ("prefork", "threads")]
    workers.append(start(*DRAMATIQ))
    tasks = {"prefork": "accompany", "threads": "accompany_acknowledged", "actors": "accompany"}
    client = client_of(read_urls([url]))
    for queue, task in tasks.items():
        args = (str(tmp_path / queue),)
        if queue == "actors":
            QuorkerBroker(url).enqueue(Message(queue, task, args, {}, {}, message_id="same"))
        else:
            app.send_task(task, args, queue=queue, task_id="same")
    wait_until(lambda: all((tmp_path / queue).exists() for queue in tasks))

    def jobs():
        rows = JobPage.of(client.query("jobs_by_tag", "linearizable", tag="same", count=20)).rows
        return [(row.state, row.deliveries) for row in rows]

    for deliveries in (1, 2):
        for worker in workers:
            os.killpg(worker.pid, signal.SIGSTOP)
        wait_until(lambda: jobs() == [("Enqueued", deliveries)] * 3)  # noqa: B023
        for worker in workers:
            os.killpg(worker.pid, signal.SIGCONT)
        wait_until(lambda: all(count > deliveries for _, count in jobs()))  # noqa: B023
    # A retry of Celery has the same task id, but is another job.
    app.send_task("note", (str(tmp_path / "prefork"), "solved"), queue="prefork", task_id="same")
    app.send_task("note", (str(tmp_path / "threads"), "solved"), queue="threads")
    QuorkerBroker(url).enqueue(Message("actors", "note", (str(tmp_path / "actors"), "solved"), {}, {}))
    wait_until(lambda: all(state != "Processing" for state, _ in jobs()))
    assert sorted(jobs()) == [("Succeeded", 1), *[("Succeeded", 3)] * 3]
    assert [(tmp_path / queue).read_text().split() for queue in tasks] == [["accompany", "solved"]] * 3


@pytest.mark.parametrize(
    ("changes", "new", "continues"),
    [
        ({}, {}, True),
        ({}, {"token": 1}, True),  # The cluster was restored.
        ({}, {"args": b"edited"}, False),
        ({"has_started": False}, {}, False),
        ({"lost_reason": "deleted"}, {}, False),
        ({"lost_reason": ""}, {}, True),  # The grant has overtaken the notice.
        ({"lost_reason": ""}, {"token": 1}, False),  # An outdated grant has arrived late.
    ],
)
def test_only_a_running_task_with_the_same_message_continues(changes, new, continues):
    grant = JobGrant(*[0] * len(JobGrant._fields))._replace(job_id="7", token=5, args=b"message")
    lease = JobLease(grant, None, **{"has_started": True, "lost_reason": "session expired", **changes})
    assert lease.can_continue_with(grant._replace(**{"token": 9, **new})) == continues


def test_every_outcome_can_be_reported_under_a_new_lease():
    old = JobGrant(*[0] * len(JobGrant._fields))._replace(job_id="7", token=5, queue="default")
    for outcome in (requeued, partial(failed, failure=REJECTED), lambda grant: CompleteJob("7", grant.token)):
        assert with_token(outcome(old), 9) == outcome(old._replace(token=9))


@pytest.mark.slow
def test_hung_worker_gets_no_tasks_until_it_recovers_and_loses_its_own_after_the_timeout(
    app, url, start, tmp_path
):
    """Each worker has its own queue. Python prints a line whenever it starts."""
    (tmp_path / "sitecustomize.py").write_text("print('agent loaded', flush=True)")
    tasks = {"patient": "hang", "actors": "hang", "offline": "disconnect"}
    patient, bounded = ("patient",), ("actors", "offline")
    workers, client, broker = [], client_of(read_urls([url])), QuorkerBroker(url)
    for queue in tasks:
        words = DRAMATIQ if queue == "actors" else (*CELERY, "--pool=threads", f"--queues={queue}")
        options = f"&hang_timeout={LEASE_SECONDS}s" if queue in bounded else ""
        with (tmp_path / queue).open("a") as log:
            workers.append(start(*words, options=options, stderr=log, PYTHONPATH=str(tmp_path)))
    wait_until(lambda: all(map(connected_keeper, workers)))

    def send(queue, task, *args):
        if queue == "actors":
            broker.enqueue(Message(queue, task, args, {}, {}))
        else:
            app.send_task(task, args, queue=queue)

    def have_logged(queues, text):
        return all(text in (tmp_path / queue).read_text() for queue in queues)

    def reported():
        return [each for each in client.query("findings") if each["code"] == "worker_hung"]

    def notes():
        return Counter(jobs_of(url, "note", tasks)) - of_other_tests

    of_other_tests = Counter(jobs_of(url, "note", tasks))
    with (tmp_path / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for queue, task in tasks.items():
            send(queue, task, lock.name)
        wait_until(lambda: have_logged(tasks, "It gets no new tasks"))
        for queue in tasks:
            send(queue, "note", str(tmp_path / "notes"), queue)
        wait_until(
            lambda: jobs_of(url, "hang", bounded) == jobs_of(url, "disconnect", bounded) == [("Enqueued", 1)]
        )
        wait_until(lambda: have_logged(bounded, "has reached its hang_timeout") and len(reported()) == 1)
        assert jobs_of(url, "hang", patient) == [("Processing", 1)]
        assert notes() == {("Enqueued", 0): 3}
        client.purge("offline", ["Enqueued"])  # Its task must not break the connections again.
        send("offline", "note", str(tmp_path / "notes"), "offline")
    wait_until(lambda: notes()["Succeeded", 1] == 3)
    wait_until(lambda: jobs_of(url, "hang", patient) == [("Succeeded", 1)])
    wait_until(lambda: have_logged(patient, "responds again") and not reported())


def test_worker_reads_the_last_renewal_and_all_cancellations_however_long_it_was_blocked():
    reading, writing = os.pipe()
    with open(reading), open(writing):
        pipes = Pipes(reading, writing, unread=reading)
        pipes.send("cancel", 1, "deleted")
        pipes.send("cancel", 2, "deleted")
        for sent_ms in range(10_000):
            pipes.send("renewed", 7, sent_ms)
        reports = pipes.receive()
    assert [each for each in reports if each[0] == "renewed"][-1] == ["renewed", 7, 9999]
    assert [each[1] for each in reports if each[0] == "cancel"] == [1, 2]


def test_url_sets_the_hang_timeout(monkeypatch):
    monkeypatch.setenv("QUORKER_ADDRESS", "127.0.0.1:7701")
    for address in ("", "127.0.0.1:7701"):
        assert read_urls([f"quorker://{address}?hang_timeout=10m"]).hang_timeout == 600


@pytest.mark.parametrize("value", ["", "0", "-1", "never"])
def test_hang_timeout_that_cannot_work_is_refused(value):
    with pytest.raises(InvalidInput, match=r"hang_timeout is .*: give"):
        read_urls([f"quorker://127.0.0.1:7701?hang_timeout={value}"])


@pytest.mark.slow
def test_brokers_do_not_import_the_watchdog_which_windows_cannot_load():
    code = (
        "import sys, quorker.contrib.celery.transport, quorker.contrib.dramatiq.broker; print(*sys.modules)"
    )
    assert "quorker.worker.watchdog" not in subprocess.check_output([sys.executable, "-c", code], text=True)


def test_url_sets_the_lease(monkeypatch):
    monkeypatch.setenv("QUORKER_ADDRESS", "127.0.0.1:7701")
    assert read_urls(["quorker://127.0.0.1:7701?lease=2m"]).lease == 120
    assert read_urls(["quorker://127.0.0.1:7701"]).lease == read_urls(["quorker://"]).lease == 60
    assert read_urls(["quorker://?lease=30"]) == read_urls(["quorker://127.0.0.1:7701?lease=30s"])


@pytest.mark.parametrize("lease", ["", "0", "1s", "2d", "soon"])
def test_lease_that_cannot_work_is_refused(lease):
    with pytest.raises(InvalidInput, match=r"lease is .*: give"):
        read_urls([f"quorker://127.0.0.1:7701?lease={lease}"])
