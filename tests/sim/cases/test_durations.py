"""A scenario reads durations as a task does."""

import pytest

from quorker.values.checks import SPELLINGS_MS, parse_duration
from quorker_sim.cases.units import BadValue, duration_ns


@pytest.mark.parametrize("text", ["1m30s", "1h 5 min", *(f"2.5 {unit}" for unit in SPELLINGS_MS)])
def test_duration_of_a_task_is_read_alike_with_any_sign(text):
    ns = round(parse_duration(text) * 1e9)
    assert [duration_ns(sign + text) for sign in ("", "+", "-")] == [ns, ns, -ns]


@pytest.mark.parametrize("text", ["1m30m", "30s1m", "5", "+", "1m-3s"])
def test_slip_is_refused(text):
    with pytest.raises(BadValue, match="is not a duration"):
        duration_ns(text)
