"""Places orders with Django."""

import django
from django.conf import settings
from django.core.management import call_command
from django.db import Error, connection, transaction
from jobs import app, fulfil, with_traps

from quorker.contrib.django.outbox import Outbox

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "shop"}},
    INSTALLED_APPS=["quorker.contrib.django.outbox"],
)
outbox = Outbox(app)
django.setup()

from quorker.contrib.django.outbox.table import Table  # The models must be loaded.

Table.delete = with_traps("django", Table.delete)


def create_table():
    call_command("migrate", verbosity=0)


def place(order, commits):
    try:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("insert into orders values (%s)", [order])
            outbox.add(fulfil, order)
            transaction.set_rollback(not commits)
    except Error as error:
        connection.close()
        raise ConnectionError from error
