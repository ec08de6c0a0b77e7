"""Drives three Raft members with trio, and follows the four rules of `quorker_core.raft.effects`.

A channel stands for the network, and a sleep for the disk. The production driver does the same
with sockets and files, and also batches, paces and takes snapshots.
"""

import math

import trio

from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Apply, Fatal, Persist, Role, RoleChanged, Send
from quorker_core.raft.messages import ConfState, SnapshotMeta

MEMBERS = (1, 2, 3)
EMPTY_DISK = DurableState(snapshot=SnapshotMeta(conf_state=ConfState(MEMBERS)))


async def write_to_disk(effect):
    await trio.sleep(0.002)


async def perform(effect, member, network, applied):
    """Perform one effect. This function does not get the core, so it cannot break rule 4."""
    match effect:
        case Send():  # Rule 2: a message that promises nothing may leave at once.
            await network[effect.to].send(effect.message)
        case Persist():  # Rule 1: votes and acknowledgements wait for the disk.
            await write_to_disk(effect)
            for send in effect.then:
                await network[send.to].send(send.message)
        case Apply():  # Rule 3: every member applies the same entries in order.
            for entry in effect.entries:
                if entry.data:  # A new leader's first entry is empty.
                    print(f"member {member} applies entry {entry.index}: {entry.data}")
                    applied.set()
        case Fatal():
            raise RuntimeError(f"{effect.invariant}: {effect.detail}")


def report(effect, raft):
    """Rule 4: the driver calls the core only after it has performed the effect."""
    match effect:
        case Persist():
            raft.persisted(effect.seq)
        case Apply():
            raft.applied(effect.entries[-1].index)
        case RoleChanged(role=Role.LEADER):
            print(f"member {raft.node_id} leads term {effect.term}")
            raft.propose([b"hello"], context=1)


async def drive(member, inbox, network, applied):
    raft = Raft(RaftConfig(member, election_timeout=150, heartbeat_interval=30, seed=member), EMPTY_DISK)
    started = trio.current_time()
    while True:
        with trio.move_on_after(0.01):
            raft.step(await inbox.receive())
        raft.tick(round((trio.current_time() - started) * 1000))
        while effects := raft.drain():
            for effect in effects:
                await perform(effect, member, network, applied)
                report(effect, raft)


async def main():
    network = {}
    applied = {member: trio.Event() for member in MEMBERS}
    async with trio.open_nursery() as nursery:
        for member in MEMBERS:
            network[member], inbox = trio.open_memory_channel(math.inf)
            nursery.start_soon(drive, member, inbox, network, applied[member])
        for event in applied.values():
            await event.wait()
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main)
