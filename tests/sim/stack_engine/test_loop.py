"""The clock of the stack engine advances only when nothing is left to run."""

import pytest
import trio

from quorker_sim.stack_engine.loop import JumpingClock


@pytest.mark.parametrize("idempotent", [False, True])
def test_callbacks_of_run_sync_soon_run_before_the_clock_jumps(idempotent):
    clock, events = JumpingClock(), []
    clock.before_jump.append(lambda until: events.append(("jump", until)))

    def call_back(more):
        events.append(("callback", trio.current_time()))
        if more:
            trio.lowlevel.current_trio_token().run_sync_soon(call_back, more - 1, idempotent=idempotent)

    async def main():
        await trio.sleep(1)
        call_back(2)
        await trio.sleep(1)

    trio.run(main, clock=clock)
    assert events == [("jump", 1), *[("callback", 1)] * 3, ("jump", 2)]
