"""Performs operations on bare Raft members: proposals, reads and membership changes.

Each payload starts with its own number, so that oracles can tell which proposal a log entry came
from.
"""

from collections.abc import Mapping
from typing import Final

from simpy.events import ProcessGenerator

from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import by_time
from quorker_sim.cluster.cases.operations import DrawnOp, Op, OpKind, ProposeOp, SwapOp
from quorker_sim.cluster.stories.words import format_change
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.core_engine.members.membership import change_of, drawn_change
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.stories.events import NO_TRAIT, EventKind, Note, Trait
from quorker_sim.stories.trace import What
from quorker_sim.workloads.bare_raft.calls import RaftCalls
from quorker_sim.workloads.bare_raft.node import SimNode
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import fill

MARK: Final = b"op"  # every payload begins with this, and no configuration entry does
SIZES: Final = (8, 8, 20, 100, 400)  # bytes of a payload


def _name_of(payload: int) -> bytes:
    return MARK + payload.to_bytes(6, "big")


class RaftWorkload:
    """Performs the operations of a case as a simpy process, and tracks what happens to each
    proposed payload."""

    def __init__(self, world: SimWorld, nodes: Mapping[NodeId, SimNode]) -> None:
        self._world = world
        self._nodes = nodes
        self._sizes = Stream(world.case.seed, "sizes")
        self._contexts = 0
        self._payloads = 0
        self._proposed: dict[int, tuple[NodeId, list[bytes]]] = {}
        self._calls = None if world.trace.story is None else RaftCalls(world.trace.story, nodes.values())
        for node in nodes.values():
            node.on_dropped = self._on_dropped

    def start(self) -> None:
        self._world.kernel.process(self._perform_all())

    def _perform_all(self) -> ProcessGenerator:
        """Perform each operation at its time. All are scheduled at the start, so that each runs
        before other events of the same instant."""
        planned = [(self._world.kernel.until(op.at_ns), op) for op in by_time(self._world.subject.ops)]
        for moment, op in planned:
            yield moment
            self._perform(op)

    def propose(self, node: SimNode, count: int = 1) -> bytes | None:
        """Propose entries through `node`. Return the name of the last, or None if it is down."""
        items = [self._payload() for _ in range(count)]
        names = [item[:8] for item in items]
        self._contexts += 1
        self._proposed[self._contexts] = (node.id, names)
        self._note(OpKind.PROPOSE, node.id, count)
        self._narrate(node.id, f"is asked to propose {count}, proposal {self._contexts}")
        return names[-1] if node.propose(items, self._contexts) else None

    def read(self, node: SimNode) -> int:
        """Request a linearizable read through `node`. Return its context."""
        self._contexts += 1
        self._note(OpKind.READ, node.id, self._contexts)
        self._narrate(node.id, f"is asked for read {self._contexts}", Trait.READ)
        node.read(self._contexts)
        return self._contexts

    def _perform(self, op: Op) -> None:
        node = self._nodes[op.node] if op.node else leader_of(self._nodes)
        if self._calls is not None and op.kind in (OpKind.PROPOSE, OpKind.READ):
            count = op.count if isinstance(op, ProposeOp) else 1
            self._calls.begin(op, node, self._contexts + 1, _name_of(self._payloads + count))
        if node is None:
            return
        if isinstance(op, ProposeOp):
            self.propose(node, op.count)
        elif op.kind is OpKind.READ:
            self.read(node)
        elif isinstance(op, DrawnOp):
            self._change(op, node, drawn_change(Stream(op.draw, "change"), self._world.case.nodes))
        elif (leader := leader_of(self._nodes)) is not None:  # `op.node` is the subject of the change
            self._change(op, leader, change_of(op))

    def _change(self, op: Op, node: SimNode, change: ConfigChange) -> None:
        self._contexts += 1
        self._note(op.kind, op.node, op.replaces if isinstance(op, SwapOp) else 1)
        self._narrate(
            node.id,
            fill("is asked to {}", format_change(change)),
            Trait.MEMBERSHIP if change.changes else NO_TRAIT,
        )
        node.propose_config(change, self._contexts)

    def _payload(self) -> bytes:
        self._payloads += 1
        return _name_of(self._payloads).ljust(self._sizes.choice(SIZES), b".")

    def _on_dropped(self, context: int) -> None:
        node_id, names = self._proposed.pop(context, (0, []))
        for name in names:
            self._world.oracles.refused[name] = f"which n{node_id} had refused"

    def _narrate(self, node_id: NodeId, text: str, traits: Trait = NO_TRAIT) -> None:
        if self._world.trace.story is not None:
            self._world.trace.story.enter(
                f"n{node_id}", EventKind.OPERATION, Note(text, Trait.PLANNED | traits)
            )

    def _note(self, kind: OpKind, node_id: NodeId, amount: int) -> None:
        self._world.trace.record(self._world.kernel.now, What.OPERATION, node_id, len(kind), amount)
