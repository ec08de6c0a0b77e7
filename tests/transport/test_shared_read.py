"""Callers share a read that begins after their calls, also when it fails or is cancelled."""

import math
from itertools import count

import pytest
import trio

from quorker_core.errors import NotApplied
from quorker_transport.shared_read import SharedRead

pytestmark = pytest.mark.trio


@pytest.mark.parametrize(
    ("cancel_at", "failing", "expected"),
    [
        (math.inf, 0, {0: 1, 1: 2, 2: 2, 3: 2}),
        (math.inf, 2, {0: 1, 1: "failed", 2: "failed", 3: "failed"}),
        (5, 0, {0: 1, 2: 2, 3: 2}),
        (15, 0, {0: 1, 2: 3, 3: 3}),
    ],
    ids=["answered", "failed", "cancelled before its read", "cancelled during its read"],
)
async def test_callers_that_arrive_during_a_read_share_the_next_one(
    autojump_clock, cancel_at, failing, expected
):
    shared, numbers, got = SharedRead(), count(1), {}

    async def read():
        number = next(numbers)
        await trio.sleep(10)
        if number == failing:
            raise NotApplied("no leader")
        return number

    async def call(second):
        with trio.move_on_after(cancel_at if second == 1 else math.inf):
            await trio.sleep(second)
            try:
                got[second] = await shared.get(read)
            except NotApplied:
                got[second] = "failed"

    async with trio.open_nursery() as nursery:
        for second in range(4):
            nursery.start_soon(call, second)
    assert got == expected
