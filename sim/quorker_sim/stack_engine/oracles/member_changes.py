"""Judges the answers to an operator's changes of the members, by the log."""

from collections.abc import Iterator
from typing import Final

from quorker_core.member.membership_changes import Action, MemberChange, table_in
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.stack_engine.stack import Stack, address_of
from quorker_sim.world.text import fill, member
from quorker_sim.world.violation import Violation

AS_ASKED: Final = "members change as asked"
UNUSED: Final = 99  # an id that no member has
DEPEND_ON_FAULTS: Final = (
    "change_under_way", "cannot_hand_over", "history_not_copied", "no_majority_left", "not_connected", "store_full",
)  # fmt: skip


def _ids(stack: Stack) -> list[int]:
    return [name.number for name in stack.members]


def voters_asked_for(stack: Stack) -> list[int]:
    places = table_in(stack.log.store).places
    return [node for node in _ids(stack) if node not in places or places[node].votes]


def impossible_changes(stack: Stack) -> Iterator[MemberChange]:
    """Yield changes that must be refused."""
    members = _ids(stack)
    table = table_in(stack.log.store)
    address = table.places[members[0]].address if members[0] in table.places else address_of(members[0])
    yield MemberChange(Action.ADD, members[-1], address_of(UNUSED))
    yield MemberChange(Action.ADD, UNUSED, address)
    yield from (MemberChange(action, UNUSED) for action in (Action.REMOVE, Action.PROMOTE, Action.LEAD))
    yield from (MemberChange(Action.ADD, node, address_of(node)) for node in 2 * sorted(table.removed))
    yield from (MemberChange(Action.UPDATE, node, address) for node in members[1:2])
    voters = voters_asked_for(stack)
    yield from (MemberChange(Action.LEAD, node) for node in 2 * members if node not in voters)
    if len(voters) == 1:
        yield from 2 * [MemberChange(Action.REMOVE, voters[0])]


def is_made(stack: Stack, change: MemberChange) -> bool:
    """Return whether the committed log shows that this membership change has happened."""
    table = table_in(stack.log.store)
    node = change.node_id
    place = table.places.get(node)
    if change.action is Action.REMOVE:
        return node in table.removed and place is None
    if change.action is Action.LEAD:
        return stack.log.has_led(node)
    has_address = place is not None and change.address in ("", place.address)
    return (
        place is not None
        and has_address
        and (change.action is Action.UPDATE or place.votes != change.stays_learner)
    )


def change_words(change: MemberChange) -> str:
    return fill("the request to {} {}", change.action.name.lower(), member(change.node_id))


def check_refusal(stack: Stack, change: MemberChange, reason: str) -> None:
    """Check that the reason for refusing a membership change is true. An earlier try of the same
    change may have made it true."""
    node = change.node_id
    members = _ids(stack)
    voters = voters_asked_for(stack)
    leader = stack.leader
    is_true = {
        "member_exists": node in members,
        "id_was_used": node in table_in(stack.log.store).removed,
        "unknown_member": node not in members,
        "votes_already": node in voters,
        "last_voter": voters == [node] or leader is None or len(leader.replica.raft.conf_state.voters) == 1,
    }.get(reason, reason in DEPEND_ON_FAULTS)
    if not is_true:
        problem = (
            f"{change_words(change)} is refused as `{reason}`, but the members are {format_record(members)}"
        )
        raise Violation(AS_ASKED, problem, who=f"n{node}")
