"""The sequence diagram shows the sessions of a database side by side."""

import pytest

from tests.sim.programs.databases.support import connect, run_on_db
from tests.support.postgres import needs_postgres


@needs_postgres
@pytest.mark.slow
def test_each_session_has_its_own_line_with_its_statements():
    def take_turns():
        with connect() as first, connect() as second:
            for number, each in enumerate((first, second, first)):
                each.execute(f"UPDATE t SET n = {number}")
        raise AssertionError("done")

    axes = run_on_db(take_turns).plot_explanation().figure.axes[0]
    places = {each.get_text(): each.xy for each in axes.texts}
    marks = {line.get_ydata()[0]: line.get_xdata()[0] for line in axes.lines}
    drawn = [(text.partition(" UPDATE")[0], marks[y]) for text, (_, y) in places.items() if " UPDATE" in text]
    assert drawn[0] == drawn[2] != drawn[1]
    assert all(places[session][0] == x for session, x in drawn)
