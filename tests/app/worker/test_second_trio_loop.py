"""One job cannot take the second trio loop away from the others."""

import asyncio
from concurrent.futures import Future
from types import SimpleNamespace

import pytest
import trio

from quorker.client.gateway import wait_for
from quorker.worker.second_trio_loop import run_on_second_trio_loop
from quorker_jepsen_like.waiting import wait_until

pytestmark = pytest.mark.trio


def run(start):
    return run_on_second_trio_loop(SimpleNamespace(stop_reason=""), start)


async def token():
    await trio.lowlevel.checkpoint()
    return trio.lowlevel.current_trio_token()


async def test_request_from_a_nested_asyncio_loop_fails_only_its_job():
    async def culprit():
        asyncio.run(wait_for(answer))

    before, answer = await run(token), Future()
    with pytest.raises(RuntimeError, match="bad yield"):
        await run(culprit)
    answer.set_result(None)
    assert await run(token) is before


async def test_crashed_loop_ends_its_jobs_and_is_replaced(caplog):
    async def culprit():
        trio.lowlevel.current_trio_token().run_sync_soon(lambda: 1 / 0)
        await trio.sleep_forever()

    before = await run(token)
    with pytest.raises((RuntimeError, trio.Cancelled)):
        await run(culprit)
    await wait_until(lambda: "crashed its trio loop" in caplog.text, "the loop has ended")
    assert await run(token) is not before
