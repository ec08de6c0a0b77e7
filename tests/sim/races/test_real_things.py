"""The calls of `Races` touch only the real files that `allow_real` names."""

import sqlite3
from contextlib import closing

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.world.violation import Violation
from tests.sim.races.direct import found, like_safely

pytestmark = pytest.mark.slow


def test_connection_from_before_the_search_needs_allow_real(tmp_path):
    def like_and_note():
        db.execute("insert into note values (1)")
        like_safely()

    with closing(sqlite3.connect(tmp_path / "real.db", isolation_level=None, check_same_thread=False)) as db:
        db.execute("create table note (id)")
        with pytest.raises((InvalidInput, Violation), match="would use the real database"):
            found(like_and_note)
        assert not db.execute("select * from note").fetchall()
        assert found(like_and_note, allow_real=[tmp_path / "real.db"]) == set()
        assert db.execute("select * from note").fetchall()
