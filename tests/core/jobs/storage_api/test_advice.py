"""No blocker and no finding advises a quorker worker for a job of the storage API."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.member.store_health import LATE_MS, store_findings
from tests.support.lone_store import LoneStore

DAY_MS = 24 * 3600 * 1000


@pytest.fixture(params=["", "Enqueued"])
def lone(request):
    """Return a store whose job "own" names the queue "default", and waits in "images"."""
    lone = LoneStore()
    lone.do(c.CreateJob("own", "resize", b"", "default", (), DAY_MS))
    if request.param:
        lone.do(c.SetJobState("own", request.param, "", ()))
    lone.do(c.AddToQueue("images", "own"))
    return lone


def start_worker(lone):
    ((_, session),) = lone.group(0, 0, [(10**6, c.OpenSession("worker", DAY_MS))])
    lone.do(c.Subscribe(("images",), 1, tasks=("other",)), session)
    return session


def remedies(lone):
    return {each.code: each.remedy for each in store_findings(lone.store, lone.store.wt)}


def codes(lone):
    return [row["code"] for row in lone.store.query("job_blockers", {"job_id": "own"})]


def test_queue_without_a_program_needs_that_program(lone):
    assert codes(lone) == ["storage_api"]
    assert "storage API, and not a quorker worker" in remedies(lone)["queue_without_worker"]
    lone.do(c.FetchNext(("images",)))
    assert remedies(lone) == {}


def test_paused_worker_is_not_to_be_resumed(lone):
    lone.do(c.SetQueuePaused("images", True, "", ""))
    start_worker(lone)
    lone.do(c.SetServerPaused("worker", True, "", ""))
    lone.do(c.SetQueuePaused("images", False, "", ""))
    assert codes(lone) == ["storage_api"]
    assert "not a quorker worker" in remedies(lone)["queue_without_worker"]


def test_late_queue_needs_more_copies_of_the_program(lone):
    lone.advance(LATE_MS + 60_000)
    lone.do(c.AnnounceServer("program", 1, ("images",)))
    assert "more copies of that program" in remedies(lone)["queue_late"]


@pytest.mark.parametrize("lone", ["Enqueued"], indirect=True)
def test_job_returns_to_its_program_when_the_worker_leaves_its_queue(lone):
    session = start_worker(lone)
    assert lone.state("own") == "Scheduled"
    assert codes(lone) == ["storage_api"]
    (finding,) = store_findings(lone.store, lone.store.wt)
    assert finding.summary == "no worker of queue 'images' has the task 'resize'"
    assert finding.remedy.startswith("restart the quorker workers without this queue")
    lone.do(c.Subscribe(("default",), 1, tasks=("other",)), session)
    lone.advance(60_000)
    lone.maintain()
    assert lone.do(c.FetchNext(("images",)))[:2] == ("own", "images")
    assert remedies(lone) == {}


def test_queue_of_tasks_still_needs_a_worker(lone):
    lone.do(c.FetchNext(("images",)))
    lone.enqueue(c.NewJob("send", queue="mail"))
    assert remedies(lone) == {"queue_without_worker": "start a worker with `--queues mail`"}
