"""Counts the votes that a cluster has left, from the statuses of the members that answer."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from quorker_core.raft.messages import NodeId
from quorker_transport.connection import Status


class Votes(NamedTuple):
    """Holds the `voters` of a cluster, and those among them that are running and can vote."""

    voters: tuple[NodeId, ...]
    present: tuple[NodeId, ...]

    @property
    def needed(self) -> int:
        return len(self.voters) // 2 + 1

    @property
    def is_majority(self) -> bool:
        return len(self.present) >= self.needed

    def __str__(self) -> str:
        named = f" ({', '.join(map(str, self.present))})" if self.present else ""
        return (
            f"{len(self.present)} of {len(self.voters)} members can vote{named}, and {self.needed} are needed"
        )


def count_votes(voters: Collection[NodeId], statuses: Iterable[Status]) -> Votes:
    """Count the voters that have sent a status. A member that rejoins has no vote."""
    able = {each.node_id for each in statuses if not each.rejoining and not each.faulted}
    return Votes(tuple(voters), tuple(sorted(able.intersection(voters))))
