"""A replay returns steps with keys in the order in which they ended."""

import pytest
import trio
import trio.testing

from quorker.durable.key_order import KeyOrder
from quorker_core.jobs.steps.commands import StepRecord


def done(key, ended_wt, tries=1, paused_ms=0):
    times = {"started_wt": ended_wt - paused_ms - 3, "ran_ms": 3, "ended_wt": ended_wt}
    return StepRecord(f"send@{key}", state="done", tries=tries, **times)


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        pytest.param([done("a", 90), done("b", 10), done("c", 20)], "abc", id="clock set back"),
        pytest.param([done("a", 25, tries=2), done("b", 20), done("c", 30)], "bac", id="retry"),
        pytest.param([done("a", 90, paused_ms=80), done("b", 20)], "ba", id="requeue"),
        pytest.param([done("a", 90), done("b", 10, tries=2)], "ab", id="clock set back before a retry"),
    ],
)
def test_replayed_steps_return_in_the_order_in_which_they_originally_ended(records, expected):
    order, returned = KeyOrder(records, is_async=True), []

    async def call(place):
        order.queue(place)
        await order.wait_turn(place)
        returned.append(place[-1])

    async def body():
        async with trio.open_nursery() as nursery:
            for record in records:
                nursery.start_soon(call, record.place)

    trio.run(body)
    assert "".join(returned) == expected


def test_step_outcomes_are_written_one_at_a_time_even_if_a_waiting_writer_is_cancelled():
    order, events = KeyOrder([], is_async=True), []

    async def write(key, seconds, patience=60):
        with trio.move_on_after(patience):
            async with order.writing(key):
                events.append(f"send {key}")
                await trio.sleep(seconds)
                events.append(f"stored {key}")

    async def body():
        async with trio.open_nursery() as nursery:
            for arguments in ("slow", 10), ("loser", 1, 2), ("quick", 1):
                nursery.start_soon(write, *arguments)
                await trio.sleep(0.1)

    trio.run(body, clock=trio.testing.MockClock(autojump_threshold=0))
    assert events == ["send slow", "stored slow", "send quick", "stored quick"]
