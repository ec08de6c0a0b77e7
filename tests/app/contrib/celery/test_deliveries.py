"""A job shows the real outcome of its Celery task, and cancelling the job stops the task."""

import threading

import pytest
from celery.contrib.testing import worker as testing
from celery.exceptions import TaskRevokedError
from celery.worker import state

from quorker_core.jobs.commands.catalogue import DeleteJob, RequeueJob
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_jepsen_like.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("shared_worker")]
SECONDS = 120


def jobs_of(result):
    return result.backend.client.query("jobs_by_tag", tag=result.id, newest_first=False)["rows"]


def outcomes(result):
    """Wait until all jobs of a task have ended. Return each state, with its error or reason."""
    until(lambda: all(job["state"] in ENDED for job in jobs_of(result)), "its jobs have ended")
    ends = [result.backend.client.states_of(job["id"])[0] for job in jobs_of(result)]
    return [(end["name"], end["data"].get("error_type", end["reason"])) for end in ends]


def cancel_held(result):
    until(lambda: jobs_of(result)[0]["state"] == "Processing", "a worker holds it")
    result.backend.client.submit(DeleteJob(jobs_of(result)[0]["id"]))


@pytest.mark.parametrize("task", ["add", "add_late"])
def test_failed_task_is_a_failed_job_with_its_error(app, task):
    client = app.backend.client

    def failures():
        (row,) = client.query("jobs_by_tag", "linearizable", tag=sent.id)["rows"]
        history = client.query("job_details", job_id=row["id"])["history"]
        return row["id"], [dict(each["data"]) for each in history if each["name"] == "Failed"]

    sent = app.send_task(f"shop_tasks.{task}", (1, None))
    until(lambda: failures()[1], "its job has failed")
    job_id, (failure,) = failures()
    assert failure["error_type"] == "TypeError"
    assert "unsupported operand" in failure["message"]
    assert "shop_tasks.py" in failure["trace"].splitlines()[1]

    client.submit(RequeueJob(job_id))
    until(lambda: len(failures()[1]) == 2, "it has run again")
    assert "Succeeded" not in [each["name"] for each in client.states_of(job_id)]


@pytest.mark.parametrize(
    ("how", "options", "expected"),
    [
        ("retry", {}, [("Deleted", "retried as a new job with the same tag"), ("Succeeded", "")]),
        ("ignore", {}, [("Succeeded", "")]),
        ("reject", {}, [("Failed", "celery.exceptions.Reject")]),
        ("ignore", {"expires": 0}, [("Deleted", "expired")]),
        ("ignore", {"serializer": "pickle"}, [("Failed", "kombu.exceptions.ContentDisallowed")]),
    ],
)
def test_state_of_a_job_matches_the_outcome_of_its_celery_task(app, how, options, expected):
    assert outcomes(app.send_task("shop_tasks.end_by", (how,), **options)) == expected


def test_job_is_processing_while_its_task_runs(app, tmp_path):
    running = app.send_task("shop_tasks.hold", (str(tmp_path / "runs"),))
    until((tmp_path / "runs").exists)
    prefetched = [app.send_task("shop_tasks.tick") for _ in range(4)]
    until(lambda: {jobs_of(each)[0]["state"] for each in (running, *prefetched)} == {"Processing"})
    (tmp_path / "runs").unlink()
    assert outcomes(running) == [("Succeeded", "")]


def test_cancel_stops_running_and_prefetched_tasks(app, tmp_path):
    running = app.send_task("shop_tasks.hold", (str(tmp_path / "runs"),))
    until((tmp_path / "runs").exists)
    prefetched = app.send_task("shop_tasks.hold", (str(tmp_path / "never"),))
    until(lambda: prefetched.id in str(app.control.inspect(timeout=SECONDS, limit=1).reserved()))
    cancel_held(prefetched)
    cancel_held(running)
    for result in (running, prefetched):
        with pytest.raises(TaskRevokedError):
            result.get(SECONDS, disable_sync_subtasks=False)
    assert not (tmp_path / "never").exists()


def test_cancel_stops_a_task_that_waits_for_a_thread(app):
    proceed, runs = threading.Event(), []

    @app.task(shared=False)
    def note(name):
        runs.append(name)
        proceed.wait(SECONDS)

    def send(name):
        result = note.apply_async((name,), queue="threads")
        until(lambda: result.id in state.requests, "the worker has received it")
        return result

    with testing.start_worker(
        app, pool="threads", queues=["threads"], perform_ping_check=False, shutdown_timeout=SECONDS
    ):
        send("first")
        cancel_held(send("cancelled"))
        last = send("last")
        proceed.set()
        assert outcomes(last) == [("Succeeded", "")]
    assert runs == ["first", "last"]


def test_crashing_task_is_quarantined_and_blocks_no_other(app, store_limits):
    store_limits(max_lost_deliveries=2)
    crashing, innocent = app.send_task("shop_tasks.crash"), app.send_task("shop_tasks.tick")
    assert outcomes(innocent) == [("Succeeded", "")]
    assert outcomes(crashing) == [("Quarantined", "lost its worker process in 2 attempts")]


@pytest.mark.parametrize("countdown", [None, 2 * 24 * 3600])
def test_task_stays_revoked_even_if_no_worker_received_the_revocation_broadcast(app, monkeypatch, countdown):
    queue = f"unread-{countdown}"
    revoked = app.send_task("shop_tasks.tick", queue=queue, countdown=countdown)
    with monkeypatch.context() as patch:
        patch.setattr("quorker.contrib.celery.channel.broadcast", lambda *_: None)
        revoked.revoke()
    outcomes(app.send_task("shop_tasks.tick"))  # the worker listens to remote control by now
    app.control.add_consumer(queue)
    assert outcomes(revoked) == [("Deleted", "revoked")]
    assert revoked.state == "REVOKED"
