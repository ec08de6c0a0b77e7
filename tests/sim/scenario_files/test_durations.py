"""A scenario reads durations as a task does."""

import pytest

from quorker.values.checks import parse_duration
from quorker_core.durations import UNIT_NS
from quorker_sim.cases.units import BadValue, duration_ns


@pytest.mark.parametrize("text", ["1m30s", "1h 5 min", "1,500ms", *(f"25.0 {unit}" for unit in UNIT_NS)])
def test_duration_of_a_task_is_read_alike_with_any_sign(text):
    ns = round(parse_duration(text) * 1e9)
    assert [duration_ns(sign + text) for sign in ("", "+", "-")] == [ns, ns, -ns]


@pytest.mark.parametrize(
    "text", ["1m30m", "30s1m", "5", "+", "1m-3s", "1,5s", "9" * 5000 + "s"], ids=lambda text: text[:9]
)
def test_slip_is_refused(text):
    with pytest.raises(BadValue, match="is not a duration"):
        duration_ns(text)
