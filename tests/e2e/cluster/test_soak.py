"""The long run under everyday trouble, for a few seconds. `make soak` does it for half an hour."""

import secrets
import time

import pytest

from quorker_jepsen_like.soak import Gauges, grown, soak
from quorker_jepsen_like.troubled_member import WallClock, read_clock_from


@pytest.mark.slow
@pytest.mark.trio
async def test_steady_load_survives_deploys_and_wrong_clocks():
    verdict = await soak(5, 50, secrets.randbelow(2**32), print)
    assert verdict.is_good
    assert verdict.acknowledged > 50


@pytest.mark.parametrize(
    ("last", "found"),
    [
        (Gauges(100, 50, 3, 50), {}),
        (Gauges(130, 50, 3, 50), {"memory_mib": "100 to 130"}),
        (Gauges(100, 80, 9, 50), {"descriptors": "50 to 80", "threads": "3 to 9"}),
        (Gauges(100, 50, 3, 500), {"disk_mib": "50 to 500"}),
    ],
)
def test_resource_usage_that_keeps_growing_is_reported(last, found):
    began, steady = Gauges(10, 10, 1, 1), Gauges(100, 50, 3, 50)
    assert grown([began] * 5 + [steady] * 5 + [last] * 5) == found


def test_wall_clock_of_a_member_is_set_from_outside(tmp_path, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: 10**18)
    clock = WallClock(tmp_path / "clock")
    with open(clock.path, "rb") as file:
        read_clock_from(file.fileno())
        assert time.time_ns() == 10**18
        clock.set(-3600)
        assert time.time_ns() == 10**18 - 3600 * 10**9
