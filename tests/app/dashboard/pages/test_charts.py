"""The scale of charts."""

import pytest

from quorker.admin.activity import Interval, Series
from quorker.dashboard.pages.charts import LIVE, Chart


@pytest.mark.parametrize(("jobs", "top"), [(0, 2), (2, 2), (3, 4), (9, 10), (99, 100), (1175, 2000)])
def test_axis_ends_at_a_round_number(jobs, top):
    assert Chart(LIVE, Series([Interval(0, jobs, 0)])).top == top


def test_failure_bars_use_the_same_scale_as_success_bars_but_have_a_minimum_height():
    chart = Chart(LIVE, Series([Interval(0, 1900, 100)]))
    assert [chart.height(jobs) for jobs in (1900, 100, 1, 0)] == [114, 6, 1.5, 0]
