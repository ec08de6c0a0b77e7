"""`cancelled_at` cancels a call at each start and end of a wait, as the library itself could."""

import asyncio
from functools import partial

import pytest
import trio

from quorker_sim.stack_engine.cancellation import CallCancelled, cancelled_at


async def two_waits(library, start_soon, moment):
    """Return which events were set when the call ended, and how many waits it had completed."""
    events, seen, cancels = [library.Event(), library.Event()], [], []

    async def set_later(event):
        await library.sleep(0.001)
        event.set()

    async def call():
        for event in events:
            start_soon(set_later, event)
            await event.wait()
            seen.append(event)
        return "done"

    try:
        ended = await cancelled_at(moment, call, lambda _: cancels.append(moment))
    except CallCancelled:
        ended = "cancelled"
    result = ended, sum(event.is_set() for event in events), len(seen), len(cancels)
    await library.sleep(0)  # The caller itself is not cancelled.
    return result


async def on_trio(moment):
    async with trio.open_nursery() as nursery:
        return await two_waits(trio, nursery.start_soon, moment)


async def on_asyncio(moment):
    async with asyncio.TaskGroup() as group:
        return await two_waits(asyncio, lambda work, event: group.create_task(work(event)), moment)


@pytest.mark.parametrize("run", [partial(trio.run, on_trio), lambda moment: asyncio.run(on_asyncio(moment))])
def test_call_is_cancelled_at_the_start_and_at_the_end_of_each_wait(run):
    assert [run(moment) for moment in range(1, 6)] == [
        ("cancelled", 0, 0, 1),
        ("cancelled", 1, 0, 1),
        ("cancelled", 1, 1, 1),
        ("cancelled", 2, 1, 1),
        ("done", 2, 2, 0),
    ]


@pytest.mark.parametrize("moment", range(1, 6))
def test_trio_lock_that_was_handed_over_is_not_lost(moment):
    async def main():
        lock = trio.Lock()

        async def use():
            async with lock:
                await trio.sleep(0.001)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(use)
            await trio.lowlevel.checkpoint()
            with pytest.raises(CallCancelled):
                await cancelled_at(moment, partial(then_wait, use), id)
        assert not lock.locked()

    async def then_wait(work):
        await work()
        await trio.sleep_forever()

    trio.run(main)


def test_cancellation_by_somebody_else_passes_through():
    async def main():
        async with asyncio.timeout(0):
            await cancelled_at(5, asyncio.Event().wait, id)

    with pytest.raises(TimeoutError):
        asyncio.run(main())
