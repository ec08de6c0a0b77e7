"""Records proposals and reads of bare Raft members as the calls of a caller inside the member.

Such a caller does not retry. A proposal is acknowledged when the process that took it applies it.
"""

from collections.abc import Hashable, Iterable
from functools import partial

from quorker_core.raft.effects import Apply, Dropped, ReadFailed, ReadReady
from quorker_sim.cluster.cases.operations import Op, OpKind, ProposeOp
from quorker_sim.stories.calls import FAILED, OK, CallRecord
from quorker_sim.stories.story import Story
from quorker_sim.workloads.bare_raft.node import Answer, SimNode
from quorker_sim.world.phrases import counted


class RaftCalls:
    """Adds the proposals and reads of a case to its story."""

    def __init__(self, story: Story, nodes: Iterable[SimNode]) -> None:
        self._story = story
        # By member, incarnation, and the context of the call or the name of its last entry.
        self._open: dict[tuple[int, int, Hashable], CallRecord] = {}
        for node in nodes:
            node.on_answer = partial(self._on_answer, node)

    def begin(self, op: Op, node: SimNode | None, context: int, last_entry: bytes) -> None:
        """Record an operation that `node` is about to get."""
        is_read = op.kind is OpKind.READ
        request = counted(op.count, "entry", "entries") if isinstance(op, ProposeOp) else "read index"
        call = self._story.call(f"n{node.id if node else 0}", op.kind, request)
        if node is None:
            call.end(call.called_ns, FAILED, "no leader")
        elif node.raft is None or node.paused:
            call.end(call.called_ns, FAILED, f"the member is {'frozen' if node.raft else 'down'}")
        else:
            self._open[node.id, node.incarnation, context] = call
            if not is_read:
                self._open[node.id, node.incarnation, last_entry] = call

    def _on_answer(self, node: SimNode, answer: Answer) -> None:
        match answer:
            case Dropped() | ReadFailed():
                self._end(node, answer.context, FAILED, answer.reason.value)
            case ReadReady():
                self._end(node, answer.context, OK, f"index {answer.index}")
            case Apply():
                for entry in answer.entries:
                    self._end(node, entry.data[:8], OK, f"index {entry.index}")

    def _end(self, node: SimNode, key: Hashable, outcome: str, result: str) -> None:
        if call := self._open.pop((node.id, node.incarnation, key), None):
            call.end(self._story.now(), outcome, result)
