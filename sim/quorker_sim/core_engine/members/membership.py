"""Converts the membership operations of a case into Raft configuration changes."""

from collections.abc import Sequence
from typing import Final

from quorker_core.errors import Rejected
from quorker_core.member.membership_changes import (
    Action,
    ClusterView,
    MemberChange,
    MemberEntry,
    MemberPlan,
    plan,
    rows_group,
    table_in,
)
from quorker_core.member.replica import Replica
from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange, Transition
from quorker_core.raft.messages import EntryKind, NodeId
from quorker_sim.cluster.cases.operations import Op, OpKind, SwapOp
from quorker_sim.world.phrases import format_members
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

CHANGES: Final = {
    OpKind.ADD_VOTER: ChangeKind.ADD_VOTER,
    OpKind.ADD_LEARNER: ChangeKind.ADD_LEARNER,
    OpKind.ADD_MEMBER: ChangeKind.ADD_LEARNER,
    OpKind.REMOVE: ChangeKind.REMOVE,
    OpKind.SWAP: ChangeKind.ADD_VOTER,
}


def change_of(op: Op) -> ConfigChange:
    """Return the membership change that an operation requests from the leader."""
    leaving = (ChangeStep(ChangeKind.REMOVE, op.replaces),) if isinstance(op, SwapOp) else ()
    return ConfigChange((ChangeStep(CHANGES[op.kind], op.node), *leaving))


def drawn_change(draw: Stream, nodes: Sequence[NodeId]) -> ConfigChange:
    """Return any change that can be proposed, whether or not the configuration allows it. A step
    for node 0 does nothing."""
    context = draw.choice((b"", b"context"))
    if not draw.below(4):
        return ConfigChange(context=context)  # leaves a joint configuration
    steps = tuple(
        ChangeStep(draw.choice(tuple(ChangeKind)), draw.choice((0, *nodes))) for _ in range(draw.below(4))
    )
    if steps and not draw.below(4):
        return ConfigChange(steps[:1], context=context, entry_kind=EntryKind.CONFIG)
    return ConfigChange(steps, draw.choice(tuple(Transition)), context)


def address_of(node: NodeId) -> str:
    return f"n{node}:7701"


def planned(op: Op, view: ClusterView) -> MemberPlan | None:
    """Return the membership change that the leader proposes for `op`, or None if the leader
    refuses. Only `add-member` goes through all checks that an operator's request gets."""
    change = change_of(op)
    if op.kind is not OpKind.ADD_MEMBER:
        return MemberPlan(change, rows_of(change))
    try:
        return plan(view, MemberChange(Action.ADD, op.node, address_of(op.node)))
    except Rejected:
        return None


def rows_of(change: ConfigChange) -> bytes:
    """Return the encoded rows of the address table for this membership change."""
    return rows_group(
        {
            step.node_id: None
            if step.kind is ChangeKind.REMOVE
            else MemberEntry(address_of(step.node_id), votes=step.kind is ChangeKind.ADD_VOTER)
            for step in change.changes
        }
    )


def check_addresses(replica: Replica) -> None:
    """Raise a violation if the address table and the Raft configuration disagree. Founding members
    need no row until a change names them."""
    members = {*replica.raft.configuration.members()}
    table = table_in(replica.store)
    wrong = members & table.removed | {*table.places} - members
    if wrong and not replica.is_changing_members:
        found = f"the members are {format_members(sorted(members))}, it has addresses of {format_members(sorted(table.places))}, "
        found += f"and it lists {format_members(sorted(table.removed))} as removed"
        raise Violation(
            "a member and its address are one",
            f"n{replica.node_id} has a wrong address record of {format_members(sorted(wrong))}: {found}",
            who=[f"n{node}" for node in wrong],
        )
