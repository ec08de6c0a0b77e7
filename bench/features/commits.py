"""Transactions with `size` calls, which wait for the commit."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, partial

import django
import sqlalchemy
from django.conf import settings
from django.db import transaction
from sqlalchemy.orm import Session

from features.interfaces import Timed, member
from features.tasks import app, plain
from quorker import JobHandle
from quorker.contrib.sqlalchemy import enqueue_on_commit


def send_mail(number: int) -> None: ...


@cache
def django_task() -> Callable[[int], object]:
    """Set up Django, and return the `enqueue` of a task of `django.tasks`."""
    backend = {"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": {"app": "features.tasks:app"}}
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(DATABASES={"default": database}, TASKS={"default": backend})
    django.setup()
    from django.tasks import task

    return task(send_mail).enqueue


def atomically[T](call: Callable[[T], object], items: Iterable[T]) -> None:
    with transaction.atomic():
        for item in items:
            call(item)


def in_django(size: int) -> Timed:
    def with_key(number: int) -> None:
        plain.using(unique=f"order {number}").enqueue(number)

    def batch_in_transaction() -> None:
        with transaction.atomic(), app.batch("import") as batch:
            for number in numbers:
                batch.add(plain.call(number))

    def replace(job: JobHandle[None]) -> None:
        job.cancel()
        plain.enqueue()

    numbers = range(size)
    enqueue_django_task = django_task()
    with member(), app.connect():
        yield "enqueue without a transaction", lambda: [*map(plain.enqueue, numbers)]
        yield "enqueue", partial(atomically, plain.enqueue, numbers)
        yield "enqueue of django.tasks", partial(atomically, enqueue_django_task, numbers)
        yield "enqueue with unique keys", partial(atomically, with_key, numbers)
        yield "enqueue in savepoints", partial(atomically, transaction.atomic(plain.enqueue), numbers)
        yield "app.batch", batch_in_transaction
        yield "job.cancel", partial(atomically, JobHandle.cancel, app.enqueue_many(map(plain.call, numbers)))
        yield (
            "job.cancel and enqueue",
            partial(atomically, replace, app.enqueue_many(map(plain.call, numbers))),
        )


def in_sqlalchemy(size: int) -> Timed:
    def enqueue(session: Session) -> None:
        enqueue_on_commit(session, plain, 1)

    def in_savepoint(session: Session) -> None:
        with session.begin_nested():
            enqueue(session)

    def half_rolled_back(session: Session) -> None:
        enqueue(session)
        with suppress(LookupError), session.begin_nested():
            enqueue(session)
            raise LookupError

    def commit(call: Callable[[Session], None], bind: sqlalchemy.Engine | sqlalchemy.Connection) -> None:
        with Session(bind) as session, session.begin():
            for _ in range(size):
                call(session)

    def commit_connection(call: Callable[[Session], None]) -> None:
        with engine.begin() as connection:
            commit(call, connection)

    engine = sqlalchemy.create_engine("sqlite://")
    calls = {"enqueue": enqueue, "savepoints": in_savepoint, "savepoints that roll back": half_rolled_back}
    with member(), app.connect():
        for name, call in calls.items():
            yield f"{name}, in a session", partial(commit, call, engine)
            yield f"{name}, in a connection's transaction", partial(commit_connection, call)
    engine.dispose()
