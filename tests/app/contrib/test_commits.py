"""`enqueue_on_commit` takes a call or a chain in place of a task and its arguments."""

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from quorker import InvalidInput
from quorker.contrib.sqlalchemy import enqueue_on_commit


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
