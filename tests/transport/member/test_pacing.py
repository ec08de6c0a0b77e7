"""A burst of queries is spread over several turns of the event loop."""

import pytest
import trio

from quorker_transport.member.pacing import QUERY_SLICE_MS, QueryTurns


class Turns(trio.abc.Instrument):
    count = 0

    def after_io_wait(self, timeout):
        self.count += 1


@pytest.mark.trio
async def test_queries_that_arrive_together_take_little_more_than_a_slice_of_each_turn(monkeypatch):
    now_ms, turns, spent_ms, queries = [1], Turns(), {}, QueryTurns()
    monkeypatch.setattr("quorker_transport.member.pacing.monotonic_ms", lambda: now_ms[0])
    trio.lowlevel.add_instrument(turns)

    async def query():
        await queries.wait({})
        now_ms[0] += 1
        spent_ms[turns.count] = spent_ms.get(turns.count, 0) + 1

    await queries.wait({})
    async with trio.open_nursery() as nursery:
        for _ in range(200):
            nursery.start_soon(query)
    assert sum(spent_ms.values()) == 200
    assert max(spent_ms.values()) == QUERY_SLICE_MS
