"""What the pool does if a process is killed or cannot start, in virtual time."""

import math
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from quorker.worker.pool import ChildPool
from tests.app.worker.test_children import no_requests
from tests.app.worker.test_grace_deadlines import CALL, HangingChild

pytestmark = pytest.mark.trio


def pool_of(nursery, start, watchdog=None):
    pool = ChildPool(1, watchdog or Mock(), Mock(jobs=None), lambda: None, None, 0, 0)
    pool.nursery, pool.starter = nursery, Mock(start=start)
    pool._clock = Mock(monotonic=trio.current_time)
    return pool


async def test_watchdog_forgets_a_process_before_its_id_can_be_reused(autojump_clock, nursery):
    child, calls = HangingChild(), Mock(kill=AsyncMock())
    child.kill = calls.kill
    pool = pool_of(nursery, AsyncMock(return_value=child), calls)
    with trio.move_on_after(1):
        await pool.run(CALL, no_requests, Mock())
    assert calls.mock_calls[-2:] == [("unwatch", (child.group,), {}), ("kill", (), {})]


async def test_process_that_cannot_start_after_its_job_has_left_harms_no_later_job(autojump_clock, nursery):
    async def fail_slowly(_):
        await trio.sleep(2)
        raise OSError("no memory")

    pool = pool_of(nursery, fail_slowly)
    with trio.move_on_after(1):
        await pool.run(CALL, no_requests, Mock())
    await trio.sleep(5)
    pool.starter.start = AsyncMock(return_value=(child := HangingChild()))
    assert await pool._take(math.inf) is child


async def test_job_that_is_cancelled_as_its_process_fails_to_start_ends_as_cancelled(nursery):
    async def fail(_):
        await trio.testing.wait_all_tasks_blocked()
        job.cancel()
        raise OSError("no memory")

    with trio.CancelScope() as job:
        await pool_of(nursery, fail).run(CALL, no_requests, Mock())
    assert job.cancelled_caught
