"""Jobs that are enqueued when the user's own database transaction commits."""

import subprocess
import sys

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from quorker import BadPayload, BlockingCall, Filter, InvalidInput, NotConnected
from quorker.contrib.sqlalchemy import enqueue_on_commit
from tests.support.documented_limits import counted_calls

DJANGO = """
import django
from django.conf import settings

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": {"app": "shop:app"}}},
)
django.setup()
from django.db import transaction
from shop import app, send, sent, welcome
from quorker import BadPayload
from quorker.contrib.django import enqueue_on_commit

with app.testing() as quorker:
    for task in (send, welcome):  # a task of the app, and a Django task
        with transaction.atomic():
            enqueue_on_commit(task, 1)
            quorker.drain()
            assert sent == []
        try:
            with transaction.atomic():
                enqueue_on_commit(task, 2)
                raise KeyError
        except KeyError:
            pass
        enqueue_on_commit(task, number=3)
        quorker.drain()
        assert sent == [1, 3], sent
        sent.clear()
        with transaction.atomic():
            try:
                enqueue_on_commit(task, object())
            except BadPayload:
                pass
            else:
                raise AssertionError("an object was taken as an argument")
"""
SHOP = """
from quorker import App

app, sent = App("shop"), []


@app.task
def send(number: int) -> None:
    sent.append(number)


from django.tasks import task


@task
def welcome(number: int) -> None:
    sent.append(number)
"""


@pytest.mark.slow
def test_job_is_enqueued_only_if_the_django_transaction_commits(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    subprocess.run([sys.executable, "-c", DJANGO], cwd=tmp_path, check=True)


@pytest.fixture
def send(app):
    @app.task
    async def send(number: int) -> None: ...

    return send


class AsyncSession:
    """Stands in for SQLAlchemy's `AsyncSession`, which needs another package."""


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    yield engine
    engine.dispose()


@pytest.fixture
def session(engine):
    with Session(engine) as session:
        yield session


def enqueued(quorker):
    return [job.args[0] for job in quorker.jobs()]


def test_commit_enqueues_the_job_and_rollback_drops_it(send, session, quorker):
    enqueue_on_commit(session, send, 1)
    session.execute(text("select 1"))
    assert enqueued(quorker) == []
    session.commit()
    assert enqueued(quorker) == [1]
    enqueue_on_commit(session, send, 2)
    session.rollback()
    enqueue_on_commit(session, send, 3)
    session.close()
    enqueue_on_commit(session, send, 4)
    session.commit()
    session.commit()
    assert enqueued(quorker) == [1, 4]


def test_rolled_back_savepoint_drops_only_its_own_jobs(send, session, quorker):
    enqueue_on_commit(session, send, 1)
    with session.begin_nested():
        enqueue_on_commit(session, send, 2)
        with session.begin_nested():
            enqueue_on_commit(session, send, 3)
    assert enqueued(quorker) == []
    savepoint = session.begin_nested()
    with session.begin_nested():
        enqueue_on_commit(session, send, 4)
    savepoint.rollback()
    session.commit()
    assert enqueued(quorker) == [1, 2, 3]


def test_work_of_a_rolled_back_savepoint_does_not_grow_with_the_earlier_jobs(send, session, quorker):
    def calls_of_a_rollback_after(jobs):
        for number in range(jobs):
            enqueue_on_commit(session, send, number)
        savepoint = session.begin_nested()
        enqueue_on_commit(session, send, -1)
        with counted_calls() as events:
            savepoint.rollback()
        return events["call"]

    few = calls_of_a_rollback_after(1)
    assert calls_of_a_rollback_after(100) < 1.5 * few
    session.commit()
    assert sorted(enqueued(quorker)) == [0, *range(100)]


def test_scoped_session_is_accepted_and_an_async_session_is_refused(engine, send, quorker):
    scoped = scoped_session(sessionmaker(engine))
    enqueue_on_commit(scoped, send, 1)
    scoped.commit()
    assert enqueued(quorker) == [1]
    with pytest.raises(InvalidInput, match="AsyncSession commits in async code: await task"):
        enqueue_on_commit(AsyncSession(), send, 2)


def test_wrong_arguments_are_refused_before_the_commit(send, session):
    with pytest.raises(BadPayload):
        enqueue_on_commit(session, send, object())


def test_enqueue_failure_after_the_commit_is_reported(app, send, session):
    """The data is stored, the caller learns that the job is not, and the session still works."""
    session.execute(text("create table orders (id integer)"))
    enqueue_on_commit(session, send, 1)
    session.execute(text("insert into orders values (1)"))
    with pytest.raises(NotConnected):
        session.commit()
    with app.testing() as quorker:
        enqueue_on_commit(session, send, 2)
        assert session.scalars(text("select id from orders")).all() == [1]
        session.commit()
        assert enqueued(quorker) == [2]


def test_database_connection_is_released_before_the_job_is_enqueued(app, engine, quorker):
    """A slow cluster must not use up the connections of the database."""
    used = []

    class CountConnections(Filter):
        def enqueuing(self, call):
            used.append(engine.pool.checkedout())

    @app.task(filters=[CountConnections()])
    async def send() -> None: ...

    with Session(engine) as session:
        session.execute(text("select 1"))
        assert engine.pool.checkedout() == 1
        enqueue_on_commit(session, send)
        session.commit()
    assert used == [0]


@pytest.mark.trio
async def test_enqueue_on_commit_with_a_sync_session_is_refused_in_async_code(send, session):
    with pytest.raises(BlockingCall, match=r"await send\.aenqueue"):
        enqueue_on_commit(session, send, 1)
