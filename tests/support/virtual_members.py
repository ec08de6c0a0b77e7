"""The members of `loopback_members.py`, reached in memory and in trio's virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random
from unittest.mock import patch

import trio
import trio.testing

from quorker_transport.machine import REAL, running_on
from quorker_transport.network.endpoint import Endpoint
from tests.support.loopback_members import Members


class Port(trio.abc.Listener):
    def __init__(self):
        self.arrive, self._arrived = trio.open_memory_channel(100)

    async def accept(self):
        return await self._arrived.receive()

    async def aclose(self):
        pass


class Network:
    """Port 1, 11 and 21 lead to member 1, and so on. A member in `frozen` accepts no connection,
    and refuses none. `stood_still_ms` moves the clock of the processes, but not their timers."""

    def __init__(self):
        self.frozen = set()
        self.stood_still_ms = 0
        self._ports = {}

    def monotonic_ns(self):
        return round(trio.current_time() * 1e9) + (1_000_000 + self.stood_still_ms) * 1_000_000

    def listen(self, port):
        self._ports[port] = Port()
        return [self._ports[port]]

    async def dial(self, port):
        if port % 10 in self.frozen:
            await trio.sleep_forever()
        ours, theirs = trio.testing.memory_stream_pair()
        await self._ports[port % 10].arrive.send(theirs)
        return ours


@asynccontextmanager
async def virtual_members(count=3, seed=0):
    """Yield the members and their network. The test needs the `autojump_clock`."""
    network, members = Network(), Members(count)
    machine = replace(REAL, monotonic_ns=network.monotonic_ns, devices=network, random=Random(seed))
    # Callbacks of `run_sync_soon` do not inherit the machine, but must read the same clock.
    same_clock = patch("quorker_transport.clock.this_machine", lambda: machine)
    with running_on(machine), same_clock, trio.fail_after(1000):
        async with trio.open_nursery() as nursery:
            for member in members.all:
                member.endpoint = Endpoint("127.0.0.1", member.node)
            await members.start(nursery)
            yield members, network
            nursery.cancel_scope.cancel()
