"""`enqueue_on_commit` takes tasks, calls and chains, and enqueues those of a commit together."""

from contextlib import nullcontext

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from quorker import InvalidInput, JobNotFound
from quorker.contrib.sqlalchemy import enqueue_on_commit
from quorker.testing.memory_gateway import MemoryGateway


@pytest.fixture
def session():
    engine = create_engine("sqlite://")
    with Session(engine) as session:
        yield session
    engine.dispose()


@pytest.fixture
def echo(app):
    @app.task
    def echo(value):
        return value

    return echo


def test_chain_is_enqueued_by_the_commit_and_not_after_a_rollback(quorker, session, echo):
    enqueue_on_commit(session, echo.call("lost").then(echo.call("lost too")))
    session.rollback()
    enqueue_on_commit(session, echo.call(1).then(echo.call(2)))
    assert quorker.jobs() == []
    session.commit()
    assert [(job.args, job.state) for job in quorker.jobs()] == [((1,), "Enqueued"), ((2,), "Awaiting")]


def test_enqueue_on_commit_refuses_invalid_calls_before_the_commit(quorker, session, echo):
    with pytest.raises(InvalidInput, match="has its arguments already"):
        enqueue_on_commit(session, echo.call(1), 2)
    with pytest.raises(InvalidInput, match="is not a task"):
        enqueue_on_commit(session, echo.function, 2)
    chain = echo.call(0)
    for number in range(1000):
        chain = chain.then(echo.call(number))
    with pytest.raises(InvalidInput, match="a chain can have at most"):
        enqueue_on_commit(session, chain)
    session.commit()
    assert quorker.jobs() == []


@pytest.mark.parametrize("joins", [False, True], ids=["session", "connection"])
def test_jobs_of_a_commit_share_a_request_and_fail_one_by_one(quorker, echo, monkeypatch, joins):
    sizes = []
    send = MemoryGateway.request_blocking

    def request_blocking(gateway, request):
        sizes.append(len(request.command.jobs))
        return send(gateway, request)

    def commit(*calls):
        with engine.connect() as connection, connection.begin() if joins else nullcontext():
            session = Session(connection)
            for call in calls:
                enqueue_on_commit(session, call)
            session.commit()

    monkeypatch.setattr(MemoryGateway, "request_blocking", request_blocking)
    engine = create_engine("sqlite://")
    commit(echo.call(1), echo.call(2))
    assert sizes == [2]
    with pytest.raises(JobNotFound, match=r"not stored: echo\(3\)$"):
        commit(echo.using(after="0000000000ZZZ").call(3), echo.call(4))
    engine.dispose()
    assert [job.args[0] for job in quorker.jobs()] == [1, 2, 4]
