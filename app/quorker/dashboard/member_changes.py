"""Adding and removing members, and choosing the leader: what each step does to the quorum."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from quorker.dashboard.paging import whole_number
from quorker.dashboard.quorum import Quorum, quorum_of
from quorker_core.errors import InvalidInput
from quorker_core.member.changes import Action, MemberChange
from quorker_transport.connection import Status
from quorker_transport.member.membership import check_change

STEPS: Final = {"add": Action.ADD, "remove": Action.REMOVE, "lead": Action.LEAD}
"""The changes that the dashboard offers, by their names in addresses."""


@dataclass(frozen=True, slots=True)
class Preview:
    """`refusal`: why the leader would refuse it, or "". `note`: what to know before."""

    name: str
    node: int
    after: Quorum
    note: str = ""
    refusal: str = ""


def preview(seen: Status, name: str, node: int) -> Preview:
    """What would happen. Raises `InvalidInput` for a member that cannot be."""
    check_change(MemberChange(STEPS[name], node, "127.0.0.1:1"))
    now = quorum_of(seen)
    if name == "add":
        after = Quorum((*now.voters, node), {*now.up, node})
        note = "It gets all data first, then a vote."
        if after.spare == now.spare:
            note += f" No gain: {len(after.voters)} members survive as many losses as {len(now.voters)}."
        return Preview(name, node, after, note)
    if node not in (*seen.members, *seen.learners):
        raise InvalidInput(f"there is no member {node}: the members are {', '.join(map(str, seen.members))}")
    if name == "lead":
        is_fit = node in now.voters and node in now.up
        return Preview(
            name, node, now, refusal="" if is_fit else "The leader cannot reach it, or it has no vote."
        )
    after = Quorum([voter for voter in now.voters if voter != node], now.up)
    if not after.voters or (node in now.voters and after.spare < 0):
        return Preview(name, node, after, refusal="The other members could not reach a majority.")
    note = "Any loss would stop the cluster." if not after.spare else ""
    return Preview(name, node, after, note)


def comparison(seen: Status) -> list[tuple[str, Quorum]]:
    """What more members would gain."""
    now, free = quorum_of(seen), next_id(seen)
    more = [Quorum((*now.voters, *new), {*now.up, *new}) for new in ((free,), (free, free + 1))]
    return list(zip(("Now", "One more", "Two more"), (now, *more), strict=True))


def next_id(seen: Status) -> int:
    """Perhaps one that was removed, which the leader refuses."""
    return max(node for node, _ in seen.addresses) + 1


def read_node(text: str) -> int:
    """The id of a member. Raises `InvalidInput`."""
    node = whole_number(text, 9)
    if node is None:
        raise InvalidInput(f"{text!r} is no id of a member: give a number such as 4")
    return node
