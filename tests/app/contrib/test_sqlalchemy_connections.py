"""`enqueue_on_commit` in an SQLAlchemy session that has joined the transaction of a connection."""

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from quorker import NotConnected
from quorker.contrib.sqlalchemy import enqueue_on_commit

all_modes = pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint", "rollback_only"])


@pytest.fixture
def send(app):
    @app.task
    def send(order): ...

    return send


@pytest.fixture
def engine(tmp_path):
    """SQLite with real savepoints and foreign keys, which its driver does not have by default."""
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db", connect_args={"isolation_level": None})
    event.listen(engine, "connect", lambda driver, _: driver.execute("pragma foreign_keys = on"))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("begin"))
    with engine.begin() as connection:
        connection.execute(text("create table orders (id integer primary key)"))
        connection.execute(text("create table items (id references orders deferrable initially deferred)"))
    yield engine
    engine.dispose()


@pytest.fixture
def connection(engine):
    with engine.connect() as connection:
        yield connection


@pytest.fixture
def order(send):
    def order(session, number):
        enqueue_on_commit(session, send, number)
        session.execute(text("insert into orders values (:id)"), {"id": number})

    return order


def jobs_of(quorker):
    return [job.args[0] for job in quorker.jobs()]


def orders_of(engine):
    with engine.connect() as connection:
        return connection.scalars(text("select id from orders order by id")).all()


def test_job_gets_the_arguments_as_they_were_at_the_call(engine, send, quorker):
    chunk = [1, 2]
    with Session(engine) as session, session.begin():
        enqueue_on_commit(session, send, chunk)
        chunk.clear()
    assert jobs_of(quorker) == [[1, 2]]


@all_modes
@pytest.mark.parametrize("session_ends", ["commit", "rollback", "close"])
@pytest.mark.parametrize("connection_ends", ["commit", "rollback"])
def test_job_is_enqueued_if_and_only_if_its_database_row_is_committed(
    engine, connection, order, quorker, mode, session_ends, connection_ends
):
    connection.begin()
    with Session(connection, join_transaction_mode=mode) as session:
        order(session, 1)
        getattr(session, session_ends)()
    assert jobs_of(quorker) == []
    getattr(connection, connection_ends)()
    with connection.begin():
        pass  # a later transaction does not enqueue the job of an earlier one
    assert jobs_of(quorker) == orders_of(engine)
    if session_ends == connection_ends == "commit":
        assert jobs_of(quorker) == [1]


@all_modes
def test_savepoints_of_the_session_and_the_connection_decide_whether_the_job_is_enqueued(
    engine, connection, order, quorker, mode
):
    with connection.begin():
        for number, end in ((1, "rollback"), (3, "commit"), (5, "rollback")):
            outer = connection.begin_nested()
            with Session(connection, join_transaction_mode=mode) as session, session.begin():
                order(session, number)
                inner = session.begin_nested()
                order(session, number + 1)
                inner.rollback()
            getattr(outer, end)()
    assert jobs_of(quorker) == orders_of(engine) == [3]


def test_failed_commit_enqueues_nothing(connection, order, quorker):
    connection.begin()
    with Session(connection) as session, session.begin():
        order(session, 1)
        session.execute(text("insert into items values (404)"))
    with pytest.raises(IntegrityError):
        connection.commit()
    connection.rollback()
    assert jobs_of(quorker) == []


@pytest.mark.parametrize("has_joined", [True, False])
def test_connection_and_session_still_work_after_the_enqueue_failed(
    app, engine, connection, order, has_joined
):
    if has_joined:
        connection.begin()
    with Session(connection) as session:
        session.execute(text("select 1"))
        order(session, 1)
        if has_joined:
            session.commit()
        with pytest.raises(NotConnected):
            (connection if has_joined else session).commit()
        with app.testing() as quorker:
            order(session, 2)
            session.commit()
            assert (jobs_of(quorker), orders_of(engine)) == ([2], [1, 2])
