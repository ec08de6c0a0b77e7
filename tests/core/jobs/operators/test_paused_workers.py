"""A paused worker finishes its running jobs and takes no new ones. The pause goes by name."""

from typing import Any

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import (
    CloseSession,
    CompleteJob,
    FetchJobs,
    FetchNext,
    SetServerPaused,
    Subscribe,
    SuspendSessions,
)
from quorker_core.jobs.commands.new_job import NewJob
from tests.support.lone_store import LoneStore


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def pause_of(lone: LoneStore, session: int) -> Any:
    found: Any = lone.store.query("session", {"session": session})
    return found["pause"]


def test_paused_worker_finishes_its_jobs_and_takes_no_new_ones(lone: LoneStore) -> None:
    session = lone.worker(slots=2, name="node-1")
    first, _ = lone.enqueue(NewJob("a"), NewJob("b"))
    grant, _ = lone.take_grants()
    assert lone.do(SetServerPaused("node-1", True, "new kernel", "ann")) is True
    lone.enqueue(NewJob("c"))
    lone.do(CompleteJob(first, grant.token), session)
    assert lone.take_grants() == []
    assert pause_of(lone, session) == {"reason": "new kernel", "author": "ann", "since_wt": lone.wt}
    assert lone.do(SetServerPaused("node-1", False)) is True
    assert lone.take_grant().task == "c"
    assert pause_of(lone, session) is None
    assert lone.do(SetServerPaused("node-1", False)) is False


def test_other_workers_get_jobs_while_one_worker_is_paused(lone: LoneStore) -> None:
    lone.worker(name="node-1")
    other = lone.worker(name="node-2")
    lone.do(SetServerPaused("node-1", True))
    lone.enqueue()
    assert [notice.session for notice in lone.outcome.notices] == [other]


def test_paused_worker_cannot_pull_jobs(lone: LoneStore) -> None:
    session = lone.open("node-1")
    lone.do(SetServerPaused("node-1", True), session)
    lone.enqueue()
    assert lone.do(FetchJobs(("default",), 1), session) == ()
    assert lone.do(FetchNext(("default",)), session) is None


def test_pause_survives_a_restart_and_a_new_subscription(lone: LoneStore) -> None:
    session = lone.worker(name="node-1")
    lone.do(SetServerPaused("node-1", True, "one"))
    since = lone.wt
    lone.do(CloseSession(), session)
    lone.advance(100)
    session = lone.worker(name="node-1", slots=3)
    lone.do(Subscribe(("default",), 2), session)
    assert lone.do(SetServerPaused("node-1", True, "other", "bob")) is False
    assert pause_of(lone, session) == {"reason": "other", "author": "bob", "since_wt": since}
    lone.enqueue(NewJob("a"), NewJob("b"), NewJob("c"))
    assert lone.take_grants() == []
    lone.do(SetServerPaused("node-1", False))
    assert len(lone.take_grants()) == 2


def test_unknown_worker_cannot_be_paused(lone: LoneStore) -> None:
    with pytest.raises(Rejected, match="no server node-9 is connected"):
        lone.do(SetServerPaused("node-9", True))


def test_pauses_of_absent_workers_are_dropped_beyond_a_limit(
    lone: LoneStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorker_core.jobs.operators.control.PAUSES_MAX", 2)
    for name in ("a", "b", "c", "d"):
        session = lone.open(name)
        lone.do(SetServerPaused(name, True))
        if name != "a":
            lone.do(CloseSession(), session)
    assert list(lone.store.paused_workers) == ["a", "d"]


def test_suspended_session_keeps_its_job_and_takes_none_until_it_sends_a_command(lone: LoneStore) -> None:
    """A session is suspended when its connection is gone."""
    gone, idle = lone.worker(slots=2, name="node-1"), lone.open()
    first, _ = lone.enqueue(NewJob("a"), NewJob("b"))
    grant, _ = lone.take_grants()
    assert lone.do(SuspendSessions((gone, idle, 7))) == 1
    lone.enqueue(NewJob("c"))
    lone.do(SetServerPaused("node-1", True))
    lone.do(SetServerPaused("node-1", False))
    assert lone.take_grants() == []
    assert lone.state(first) == "Processing"
    lone.do(CompleteJob(first, grant.token), gone)
    assert [each.task for each in lone.take_grants()] == ["c"]


def test_format_level_3_does_not_suspend_sessions() -> None:
    lone = LoneStore(level=3)
    with pytest.raises(Rejected, match="bad_command"):
        lone.do(SuspendSessions((lone.worker(),)))
