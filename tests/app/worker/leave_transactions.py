"""Sync tasks that leave transactions open, in their worker process."""

from typing import Any

import django
from django.conf import settings
from django.db import connection, transaction
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()

engine = create_engine("sqlite://")
session, core = Session(engine), engine.connect()


def leave_open(how: str) -> None:
    if how == "session":
        session.execute(text("SELECT 1"))
    elif how == "connection":
        core.execute(text("SELECT 1"))
    elif how == "atomic":
        transaction.atomic().__enter__()
    else:
        transaction.set_autocommit(False)


def open_transactions() -> dict[str, Any]:
    return {
        "session": session.in_transaction(),
        "connection": core.in_transaction(),
        "atomic": connection.in_atomic_block,
        "autocommit": not transaction.get_autocommit(),
    }
