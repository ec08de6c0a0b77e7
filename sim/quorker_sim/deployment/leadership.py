"""Checks what pre-vote and check-quorum achieve, in a deployment that lacks one of them.

The search checks both guarantees in its steady phase, which a deployment does not have.
"""

from typing import Final

from quorker_core.raft.messages import NOBODY
from quorker_core.raft.roles import Leader
from quorker_sim.cluster.cases.deployments.safeguards import STABLE_LEADER, SUCCESSION
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.world.process_ids import member_id
from quorker_sim.world.violation import Violation
from quorker_transport.member.node import Node

ELECTIONS_TO_STEP_DOWN: Final = 2  # A leader counts the members that it has heard once in each timeout.


class Leadership:
    """Follows the leader. Call `check` before each jump of the clock."""

    def __init__(self, stack: Stack) -> None:
        self._stack = stack
        self._world = stack.world
        self._election_seconds = stack.world.case.subject.election_timeout_ms / 1000
        self._leader: tuple[Node, int] | None = None  # with its term, at the last look
        self._state = ""
        self._since = 0.0

    def check(self, _: float) -> None:
        now = self._world.seconds()
        if self._leader is not None and not self._world.is_calm:
            self._judge(*self._leader, (now - self._since) / self._election_seconds)
        node = self._stack.leader
        leader = (node, node.replica.raft.term) if node else None
        state = self._state_of(node) if node else ""
        if (leader, state) != (self._leader, self._state):
            self._leader = leader
            self._state = state
            self._since = now

    def _state_of(self, leader: Node) -> str:
        """Return "healthy", "deaf" or "". A deaf leader reaches a majority of the others."""
        conditions = self._stack.conditions
        name = member_id(leader.node_id)
        role = leader.replica.raft.acting_as
        if not conditions.can_act(name) or not isinstance(role, Leader) or role.transfer_to != NOBODY:
            return ""
        if name in conditions.majority(self._election_seconds / 2):
            return "healthy"
        others = conditions.majority()
        is_heard = any(not self._world.cuts[name, other] for other in others)
        return "deaf" if is_heard and name not in others else ""

    def _judge(self, leader: Node, term: int, timeouts: float) -> None:
        name = member_id(leader.node_id)
        raft = leader.replica.raft
        if self._state == "healthy" and raft.term > term and timeouts > 1:
            problem = f"{name} hears of term {raft.term} and stops leading, although it is healthy and has a majority"
            self._world.fail(Violation(STABLE_LEADER, problem, who=name))
        elif self._state == "deaf" and leader.is_leader and timeouts > ELECTIONS_TO_STEP_DOWN + 1:
            problem = f"{name} hears no majority but still leads, and its heartbeats prevent an election"
            self._world.fail(Violation(SUCCESSION, problem, who=name))
