"""A deadline that waits in the shared timer cancels its own block, on time, and no other block."""

import math
import random
from contextlib import closing

import pytest
import trio

from quorker.worker.timeouts import ReusedScope, SharedTimer

pytestmark = pytest.mark.trio


@pytest.mark.parametrize("seed", range(5))
async def test_each_block_ends_with_its_work_or_at_its_own_timeout(autojump_clock, nursery, seed):
    timer, draw = SharedTimer(nursery), random.Random(seed)

    async def block(scope):
        work, timeout = draw.randrange(20) + 0.5, draw.choice([1, 2, 5, 15, 600, math.inf])
        began = trio.current_time()
        with scope:
            if timeout < math.inf:
                scope.cancel_after(timeout, runs_user_code=draw.random() < 0.2)
            await trio.sleep(work)
        assert trio.current_time() - began == min(work, timeout)

    async def runner():
        with closing(ReusedScope(timer)) as scope:
            for _ in range(20):
                await block(scope)
                await trio.sleep(draw.choice([0, 30]))

    async with trio.open_nursery() as runners:
        for _ in range(1 + 3 * seed):
            runners.start_soon(runner)
    assert trio.lowlevel.current_statistics().seconds_to_next_deadline == math.inf


async def test_blocks_that_end_in_time_give_trio_no_deadline(autojump_clock, nursery, monkeypatch):
    timer, armed = SharedTimer(nursery), []
    monkeypatch.setattr(ReusedScope, "cancel_at", lambda _, deadline: armed.append(deadline))
    with closing(ReusedScope(timer)) as scope:
        for _ in range(10):
            with scope:
                scope.cancel_after(2, runs_user_code=False)
                await trio.sleep(1)
    assert armed == []


@pytest.mark.parametrize("left_open", [{"deadline": 1}, {"shield": True}])
async def test_scope_that_a_block_leaves_open_does_not_reach_the_next(
    autojump_clock, nursery, caplog, left_open
):
    with closing(ReusedScope(SharedTimer(nursery))) as scope:
        scope.task_name = "careless"
        with scope:
            trio.CancelScope(**left_open).__enter__()
        with scope:
            scope.cancel_after(3, runs_user_code=True)
            await trio.sleep(5)
    assert trio.current_time() == 3
    assert caplog.text.count("careless has left a cancel scope of trio open") == 1
