"""Detects members whose states differ after the same entries, by comparing digests.

A member publishes its digest with a command in the log, which is called a claim. All members
therefore receive the same claims in the same order. Each member compares them with its own digests,
and the result is not replicated.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from quorker_core.jobs.commands.outcome import DigestClaim
from quorker_core.raft.messages import NodeId
from quorker_core.raft.quorum import JointVoters, is_quorum

REMEMBERED: Final = 512  # how many recent digests are kept; digests of older entries are not compared
DISPUTES_MAX: Final = 16  # how many log indexes with differing digests are remembered


@dataclass(frozen=True, slots=True)
class Contradicted:
    """Warns that the states of members differ at `index`. `claims` has the (node, digest) pairs
    that are known so far."""

    index: int
    claims: tuple[tuple[NodeId, bytes], ...]

    def __str__(self) -> str:
        digests = ", ".join(f"node {node} has {digest.hex()}" for node, digest in self.claims)
        return f"members differ in their state at index {self.index}: {digests}"


@dataclass(frozen=True, slots=True)
class Diverged:
    """Tells this member to stop, because a majority has the digest `theirs` at `index` instead of
    `own`. `theirs` is empty if no majority can agree on any digest."""

    index: int
    own: bytes
    theirs: bytes

    def __str__(self) -> str:
        others = f"a majority has {self.theirs.hex()}" if self.theirs else "no majority agrees on any"
        return f"the state of this member at index {self.index} has digest {self.own.hex()}, but {others}"


@dataclass(slots=True)
class ClaimResult:
    """Says how this member reacts to a published digest. `report` is its own digest, if it must
    publish that too."""

    alarm: Contradicted | None = None
    verdict: Diverged | None = None
    report: DigestClaim | None = None


@dataclass(slots=True)
class DivergenceDetector:
    """Remembers this member's recent digests, and compares them with the digests that members
    publish in the log."""

    node_id: NodeId
    _own: OrderedDict[int, bytes] = field(default_factory=OrderedDict[int, bytes])
    _claims: dict[int, dict[NodeId, bytes]] = field(default_factory=dict[int, dict[NodeId, bytes]])
    _alarmed_index: int = 0

    def remember(self, index: int, digest: bytes) -> None:
        """Store this member's digest after `index`. Indexes must rise."""
        own = self._own
        own[index] = digest
        if len(own) > REMEMBERED:
            own.popitem(last=False)  # in a plain dict, finding the oldest key gets slow after many removals

    def begin_anew(self, index: int, digest: bytes) -> None:
        """Forget this member's digests and those that others have published, because a snapshot has
        replaced the state."""
        self._own = OrderedDict({index: digest})
        self._claims = {}

    def hear(self, claim: DigestClaim, voters: JointVoters) -> ClaimResult:
        claims = self._claims_about(claim.at)
        claims[claim.node] = claim.digest
        own = self._own.get(claim.at)
        reaction = ClaimResult()
        if len({*claims.values(), own or claim.digest}) == 1:
            return reaction
        reaction.alarm = self._alarm(claim.at, own)
        if own is None:
            return reaction
        if self.node_id not in claims:
            reaction.report = DigestClaim(claim.at, self.node_id, own)
        reaction.verdict = _judge(claim.at, own, claims, voters)
        return reaction

    def _alarm(self, index: int, own: bytes | None) -> Contradicted | None:
        """Return an alarm about differing digests, or None if this or a later index has caused an
        alarm."""
        if index <= self._alarmed_index:
            return None
        self._alarmed_index = index
        known = self._claims[index] if own is None else {**self._claims[index], self.node_id: own}
        return Contradicted(index, tuple(sorted(known.items())))

    def _claims_about(self, index: int) -> dict[NodeId, bytes]:
        claims = self._claims.setdefault(index, {})
        if len(self._claims) > DISPUTES_MAX:
            del self._claims[next(iter(self._claims))]
        return claims


def _judge(index: int, own: bytes, claims: dict[NodeId, bytes], voters: JointVoters) -> Diverged | None:
    """Compare the digests of the members, and return the divergence if this member must stop. A
    member that differs from a majority stops. If no majority is possible, all stop."""
    for digest in dict.fromkeys(claims.values()):
        if is_quorum(voters, [node for node, claimed in claims.items() if claimed == digest]):
            return None if digest == own else Diverged(index, own, digest)
    undecided = [node for node in voters.ids() if node not in claims]
    return None if undecided else Diverged(index, own, b"")
