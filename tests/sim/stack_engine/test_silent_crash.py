"""After a `silent-crash`, a peer hears nothing until it sends to the restarted computer."""

import pytest
import trio
from trio.testing import MockClock

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.trace import Trace
from quorker_sim.world.process_ids import client_id, member_id


async def hears(socket):
    with trio.move_on_after(60):
        return await socket.receive()
    return "nothing"


@pytest.mark.parametrize("sends_during_outage", [False, True])
def test_peer_gets_a_reset_only_for_what_it_sends(sends_during_outage):
    world, server = (
        StackWorld(Case(JobsOnStack()), Trace(), MockClock(autojump_threshold=0)),
        Computer(member_id(1)),
    )

    async def main():
        first, client = Process(world, server), Process(world, Computer(client_id(1)))
        first.listen(1)
        socket = await client.dial(1)
        await socket.send_all(b"before")
        await trio.sleep(1)
        server.is_silent = True
        first.kill()
        with trio.move_on_after(60) as dialling:
            await client.dial(1)
        assert dialling.cancelled_caught
        if sends_during_outage:
            await socket.send_all(b"during")
        assert await hears(socket) == "nothing"
        Process(world, server)
        assert await hears(socket) == (b"" if sends_during_outage else "nothing")
        await socket.send_all(b"after")
        assert await hears(socket) == b""

    with world.scratch_directory():
        trio.run(main, clock=world.clock)


def test_closed_port_resets_waiting_connections_and_refuses_new_ones():
    world = StackWorld(Case(JobsOnStack()), Trace(), MockClock(autojump_threshold=0))

    async def main():
        (port,), client = (
            Process(world, Computer(member_id(1))).listen(1),
            Process(world, Computer(client_id(1))),
        )
        waiting = await client.dial(1)
        await port.aclose()
        assert await hears(waiting) == b""
        with pytest.raises(ConnectionRefusedError):
            await client.dial(1)

    with world.scratch_directory():
        trio.run(main, clock=world.clock)
