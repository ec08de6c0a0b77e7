"""Computes how many members may fail, now and after a change of the membership."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_transport.client.operator_requests import check_change
from quorker_transport.connection import Status

STEPS: Final = {"add": Action.ADD, "remove": Action.REMOVE, "lead": Action.LEAD}
"""Maps the name of each membership change in the dashboard's URLs to its action."""


@dataclass(frozen=True, slots=True)
class Quorum:
    """The voters of a cluster, and the members that are reachable (`up`)."""

    voters: Sequence[int]
    up: Collection[int]

    @property
    def needed(self) -> int:
        return len(self.voters) // 2 + 1

    @property
    def voters_up(self) -> Sequence[int]:
        return [voter for voter in self.voters if voter in self.up]

    @property
    def spare(self) -> int:
        """The number of voters that may still fail. It is negative if the majority is lost."""
        return len(self.voters_up) - self.needed

    @property
    def survives(self) -> str:
        if self.spare < 0:
            return "no majority"
        return "no loss" if not self.spare else f"{self.spare} loss{'es' if self.spare > 1 else ''}"


def quorum_of(seen: Status) -> Quorum:
    """Return the quorum as the member with this status sees it."""
    return Quorum(seen.members, {*seen.connected, seen.node_id})


def survives(status: Status) -> str:
    """Return in words how many more voters may fail before the cluster stops."""
    spare = quorum_of(status).spare
    if spare < 0:
        return "No majority: nothing is accepted"
    if status.leader == 0:
        return "No leader: nothing is accepted"
    if spare == 0:
        return "Survives no loss"
    return "Survives one more loss" if spare == 1 else f"Survives {spare} more losses"


@dataclass(frozen=True, slots=True)
class Preview:
    """The quorum after a change. If the leader would refuse the change, `refusal` says why."""

    name: str
    node: int
    after: Quorum
    note: str = ""
    refusal: str = ""


def preview(seen: Status, name: str, node: int) -> Preview:
    """Return what a change of the membership would do. Raises `InvalidInput` for a wrong id."""
    check_change(MemberChange(STEPS[name], node, "127.0.0.1:1"))
    now = quorum_of(seen)
    if now.spare < 0:
        return Preview(
            name, node, now, refusal="The members cannot be changed until a majority of them is up."
        )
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
    """Return the current quorum, and the quorums with one and two more members if members can
    be added."""
    now = quorum_of(seen)
    if now.spare < 0:
        return [("Now", now)]
    free = max(dict(seen.addresses)) + 1
    more = [Quorum((*now.voters, *new), {*now.up, *new}) for new in ((free,), (free, free + 1))]
    return list(zip(("Now", "One more", "Two more"), (now, *more), strict=True))
