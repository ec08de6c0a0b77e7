"""The names in Django's SQL are the same in each run, and a run's copy of Django is freed."""

import gc

import pytest

from tests.sim.programs.databases.support import value_on_db
from tests.support.postgres import needs_postgres

PROGRAM = """
import os
import typing
import weakref
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.db import connection, connections, transaction

database = {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "NAME": "postgres", "USER": "postgres"}
settings.configure(DATABASES={"default": database})
django.setup()


def names():
    with transaction.atomic(), connection.chunked_cursor() as cursor:
        found = transaction.savepoint_create(), cursor.name
    connection.close()
    return found


def in_two_threads():
    with ThreadPoolExecutor(1) as pool:
        return names(), pool.submit(names).result(), str(pool.submit(connections["default"].commit).exception())


def leave_references():
    os.register_at_fork(before=lambda: None)
    typing.Optional[type(settings)]
    names()
    return weakref.ref(django)
"""


@needs_postgres
@pytest.mark.slow
def test_savepoints_and_cursors_are_named_by_the_number_of_their_thread(tmp_path, monkeypatch):
    (tmp_path / "django_names.py").write_text(PROGRAM)
    monkeypatch.syspath_prepend(tmp_path)
    first, second, of_shared_connection = value_on_db("django_names:in_two_threads")
    assert (first, second) == (("s1_x1", "_django_curs_1_sync_1"), ("s2_x1", "_django_curs_2_sync_1"))
    assert "can only be used in that same thread" in of_shared_connection


@needs_postgres
@pytest.mark.slow
def test_neither_psycopg_nor_python_keeps_the_django_of_an_earlier_run(tmp_path, monkeypatch):
    (tmp_path / "django_names.py").write_text(PROGRAM)
    monkeypatch.syspath_prepend(tmp_path)
    earlier, _ = (value_on_db("django_names:leave_references") for _ in range(2))
    gc.collect()
    assert earlier() is None
