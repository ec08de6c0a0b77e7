"""The model scans its jobs, but not once for each of them."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from tests.support.documented_limits import counted_calls
from tests.support.store_and_model import Pair


def calls_for_the_next_start(finished, waiting, start):
    pair = Pair()
    pair.do(*map(c.DeleteJob, pair.jobs(finished)))
    first, second, *_ = pair.jobs(waiting, start=start)
    pair.worker(2)
    with counted_calls() as events:
        pair.complete(first)
    assert pair.store.jobs.state_of(second) == "Processing"
    return events["call"]


@pytest.mark.parametrize("ordered", ["continue", "hold"])
def test_work_for_a_start_grows_no_faster_than_the_line_of_its_key(ordered):
    start = c.StartOptions(key="account", ordered=ordered)
    assert calls_for_the_next_start(200, 200, start) < 10 * calls_for_the_next_start(20, 20, start)
