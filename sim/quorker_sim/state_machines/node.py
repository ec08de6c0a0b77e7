"""Implements a simulated member that runs a user's state machine."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import EntryApplied
from quorker_core.member.machine_store import MachineStore, store_type
from quorker_core.member.replica import submit_own
from quorker_core.member.state_machine import (
    ASKS_TIME,
    READ_QUERY,
    MachineCommand,
    StateMachine,
    SwitchCode,
    unpack_value,
)
from quorker_core.packing import Decoded
from quorker_core.raft.messages import NodeId
from quorker_sim.cluster.stories.words import format_machine_reply
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.network.connection import SimConnection
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.machine_journal import Journal, MachineCall
from quorker_sim.oracles.state_machine_rules import CheckedMachine, call_words
from quorker_sim.oracles.true_answers import SimQuery
from quorker_sim.stories.words import format_value
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.text import Tag, fill, tagged


@dataclass(frozen=True, slots=True)
class MachineQuery(SimQuery):
    """Carries the packed `query` of a client's read."""

    query: bytes
    asks_time: bool = False


class MachineNode(MemberNode):
    """Simulates a member with a state machine. `on_applied` is called with the member's id, the log
    index and its machine after it has applied entries."""

    def __init__(
        self,
        world: SimWorld,
        node_id: NodeId,
        clock: NodeClock,
        disk: SimDisk,
        journal: Journal,
        on_applied: Callable[[NodeId, int, StateMachine], None],
    ) -> None:
        super().__init__(world, node_id, clock, disk)
        self.installed = journal.deployed[-1]  # the class with which the next process starts
        self._journal = journal
        self._store_type = store_type(
            lambda: CheckedMachine(self._started_with, self._on_change, journal.on_error)
        )
        self._started_with = self.installed
        self._on_applied = on_applied

    @property
    def store(self) -> MachineStore:
        assert isinstance(self.replica.store, MachineStore)
        return self.replica.store

    @property
    def machine(self) -> StateMachine:
        """Return the instance of the running process."""
        return self.store.hosted.machine

    @property
    def saved_code_version(self) -> int | None:
        """Return the running version; None if the member is down, or a restart needs another."""
        is_saved = self.raft is not None and self.raft.snapshot.index >= self.store.snapshot_index
        return self.store.hosted.version if is_saved else None

    def make_store(self, chunks: Sequence[bytes]) -> JobStore:
        if chunks:
            return self._store_type.restore(chunks)
        store = self._store_type(level=NEWEST)
        (saved, version) = self._journal.first
        if version:
            store.hosted.load(saved, version)
        return store

    def start(self) -> None:
        self._started_with = self.installed
        super().start()

    def propose_switch(self, version: int) -> None:
        """Propose the next step to `version`."""
        step = min(self.store.hosted.steps_to(version), default=version)
        self._do(lambda: submit_own(self.replica, SwitchCode(step)))

    def _on_change(self, wire: Decoded, reply: Reply) -> None:
        story = self.world.trace.story
        store = self.store
        process = f"n{self.id}.{self.incarnation}"
        call = MachineCall(wire, store.lt, reply, self.world.kernel.now)
        self._journal.add_change(process, store.applied_index, call)
        if story is None or not story.is_first_to_apply(process, store.applied_index):
            return
        if wire[0] == MachineCommand.OP:
            request = tagged(Tag.REQUEST, format_value(unpack_value(wire[1])))
            story.decide(fill("applies {} -> {}", request, format_machine_reply(reply)))
        else:
            story.decide(f"applies {call_words(store.hosted.name, wire)}")

    def check_applied(self, effect: EntryApplied) -> None:
        # Of entries that were applied together, only the last one matches the machine's current
        # state.
        if effect.index == self.store.applied_index:
            self._on_applied(self.id, effect.index, self.machine)

    def answer(self, connection: SimConnection, query: SimQuery, floor: int) -> None:
        assert isinstance(query, MachineQuery)
        args = {"query": query.query, ASKS_TIME: query.asks_time}
        reply, index, _ = self.member.query(READ_QUERY, args, self.now_ms)
        self._journal.reads.append(MachineCall(query.query, self.store.lt, reply, self.world.kernel.now))
        self.world.oracles.on_read(self.id, index, floor)
        connection.to_client(connection.client.on_answer, query.number, index, reply)
