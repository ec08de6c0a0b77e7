"""Implements a simulated member that runs a user's state machine."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import EntryApplied
from quorker_core.member.machine_store import MachineStore, store_type
from quorker_core.member.state_machine import READ_QUERY, StateMachine, unpack_value
from quorker_core.raft.messages import NodeId
from quorker_sim.disks.disk import SimDisk
from quorker_sim.members.member_node import MemberNode
from quorker_sim.members.world import SimWorld
from quorker_sim.network.connection import SimConnection, SimQuery
from quorker_sim.oracles.machines import CheckedMachine
from quorker_sim.stories.words import machine_reply_words, value_words
from quorker_sim.world.clock import NodeClock


@dataclass(frozen=True, slots=True)
class MachineQuery(SimQuery):
    """Carries the packed `query` of a client's read."""

    query: bytes


class MachineNode(MemberNode):
    """Simulates a member with a state machine. `on_applied` is called with the member's id, the log
    index and its machine after it has applied entries."""

    def __init__(
        self,
        world: SimWorld,
        node_id: NodeId,
        clock: NodeClock,
        disk: SimDisk,
        machine: type[StateMachine],
        on_applied: Callable[[NodeId, int, StateMachine], None],
    ) -> None:
        super().__init__(world, node_id, clock, disk)
        self._store_type = store_type(partial(CheckedMachine, machine, self._narrate_command))
        self._on_applied = on_applied

    @property
    def store(self) -> MachineStore:
        assert isinstance(self.replica.store, MachineStore)
        return self.replica.store

    @property
    def machine(self) -> StateMachine:
        """Return the instance of the running process."""
        return self.store.hosted.machine

    def make_store(self, chunks: Sequence[bytes]) -> JobStore:
        return self._store_type.restore(chunks) if chunks else self._store_type(level=NEWEST)

    def _narrate_command(self, command: bytes, reply: Reply) -> None:
        story = self.world.trace.story
        if story is not None and story.is_first_to_apply(
            f"n{self.id}.{self.incarnation}", self.store.applied_index
        ):
            story.decide(f"applies {value_words(unpack_value(command))} -> {machine_reply_words(reply)}")

    def check_applied(self, effect: EntryApplied) -> None:
        # Of entries that were applied together, only the last one matches the machine's current
        # state.
        if effect.index == self.store.applied_index:
            self._on_applied(self.id, effect.index, self.machine)

    def answer(self, connection: SimConnection, query: SimQuery, floor: int) -> None:
        assert isinstance(query, MachineQuery)
        reply, index, _ = self.member.query(READ_QUERY, {"query": query.query}, self.now_ms)
        self.world.oracles.on_read(self.id, index, floor)
        connection.to_client(connection.client.on_answer, query.number, index, reply)
