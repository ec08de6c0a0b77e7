from contextlib import ExitStack, closing
from itertools import count

import pytest

from quorker_transport.history.sqlite import SqliteDatabase


@pytest.fixture
def new_database(tmp_path):
    """Return a function that opens an empty database. All of them are closed after the test."""
    numbers = count()
    with ExitStack() as opened:
        yield lambda: opened.enter_context(closing(SqliteDatabase(tmp_path / f"history-{next(numbers)}")))
