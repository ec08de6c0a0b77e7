"""An end of a session that members or clients name too soon is rejected."""

import pytest

from quorker_sim.oracles.true_answers import ReportedEnds
from quorker_sim.world.violation import Violation

LIVES = r"^told ends are true: n2 reports that session 9 has ended \(expired\), but it is still open"


def test_oracle_rejects_reporting_a_session_as_ended_while_it_is_still_open() -> None:
    ends = ReportedEnds()
    ends.on_ended(8, 20)
    with pytest.raises(Violation, match=LIVES):
        ends.on_reported("n2", 9, "expired")


def test_session_end_that_is_reported_before_it_happens_is_rejected() -> None:
    ends = ReportedEnds()
    with pytest.raises(Violation, match=LIVES):
        ends.on_reported("n2", 9, "expired")
    ends.on_ended(9, 20)
    ends.on_reported("n2", 9, "expired")


def test_session_end_may_be_reported_late_and_repeatedly() -> None:
    ends = ReportedEnds()
    ends.on_ended(9, 20)
    for who in ("n1", "n2", "c1"):
        ends.on_reported(who, 9, "expired")
    assert ends.told == 3
