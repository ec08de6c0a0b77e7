"""The relay's connections in a Django project on PostgreSQL. test_outbox.py runs these tests.
Django fails if a connection remains when it drops the test database."""

import sys
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import django
import psycopg
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.test import TransactionTestCase

from quorker import App
from quorker.contrib.django.outbox import Outbox

DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "shop"}
POOL = {"min_size": 2, "timeout": 10}
settings.configure(
    DATABASES={"default": DATABASE | {"OPTIONS": {"pool": sys.argv[1] == "pool" and POOL}}},
    INSTALLED_APPS=["quorker.contrib.django.outbox"],
)
django.setup()
app = App("shop")
outbox = Outbox(app)


@app.task
def query():
    connection.cursor().execute("select 1")


class Login(psycopg.Connection):
    @classmethod
    def connect(cls, *args, **named):
        return super().connect(*args, **named | {"user": "shop"})


def read_as_a_relay():
    with outbox.open_table() as table:
        return table.read(1, ())


class ConnectionTests(TransactionTestCase):
    def test_sync_test_relays_more_often_than_the_pool_has_connections(self):
        with app.testing() as quorker:
            for _ in range(4):
                outbox.add(query)
                quorker.drain()
            assert [job.state for job in quorker.jobs()] == ["Succeeded"] * 4

    async def test_async_test_leaves_no_connection_open(self):
        with app.testing() as quorker:
            await sync_to_async(outbox.add)(query)
            await quorker.adrain()
            assert [job.state for job in quorker.jobs()] == ["Succeeded"]

    def test_relay_uses_a_pool_that_supplies_the_login(self):
        connection.close()
        connection.close_pool()
        for login in ({"connection_class": Login}, {"conninfo": "user=shop"}):
            changed = patch.dict(connection.settings_dict, USER="", OPTIONS={"pool": POOL | login})
            with changed, ThreadPoolExecutor() as threads:
                assert threads.submit(read_as_a_relay).result() == []
                connection.close_pool()


call_command("test", "__main__")
