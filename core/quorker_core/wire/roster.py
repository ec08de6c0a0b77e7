"""Decides which members may connect, from the identities that this node has seen.

The last directory and incarnation of each member tell a restart from a mistake: a second process
with the same id, or a replaced, copied or restored directory. The handshake itself refuses a wrong
cluster or node.

Anyone with a copy of a directory can dial in, but only one process answers at the member's address,
and only that process gets messages and can vote. So an identity is remembered when it answers, and
a process that merely dials in never displaces it.

The log learns of a rejoined member's new directory only later. A node that restarts before its own
log has that entry would refuse the member, and could never get the entry if that member leads. So
each node also saves the identities that it has admitted as rejoining. A rejoin needs an answer from
every member, so all of them have saved the identity before the member votes again.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from typing import Final

from quorker_core.jobs.levels import LEVELS
from quorker_core.raft.messages import NodeId
from quorker_core.wire.handshake import Hello, PeerIdentity, Reason, Refusal
from quorker_core.wire.requests import DiallerRole

TWO_CLUSTERS: Final = "two clusters have this name"  # begins the detail of that refusal


def _ignore(*_: object) -> None:
    """Do nothing. This is the default of the callbacks."""


class Roster:
    """Holds the known members. While `members` is None, the membership is unknown, and a node with
    any id may connect."""

    def __init__(
        self, local: PeerIdentity, members: Iterable[NodeId] | None, on_alarm: Callable[[str], None] = _ignore
    ) -> None:
        """Create the roster. It calls `on_alarm(text)` for each mistake that an operator has to
        correct."""
        self.local = local
        self._members = None if members is None else sorted(members)
        self._removed: Collection[NodeId] = ()
        self._seen: dict[NodeId, PeerIdentity] = {}
        # The former identities of members that have rejoined as another process.
        self._replaced: dict[NodeId, PeerIdentity] = {}
        self._refused: dict[NodeId, str] = {}  # why a member was refused last
        self._on_alarm = on_alarm
        # Looks up a member's identity in the replicated state.
        self.recall: Callable[[NodeId], PeerIdentity | None] = _ignore
        # Returns the process that is connected at a member's address.
        self.answering: Callable[[NodeId], PeerIdentity | None] = _ignore
        # The identities that this node has admitted as rejoining, including before its last
        # restart.
        self.rejoined: dict[NodeId, PeerIdentity] = {}
        # This callback must save all the identities that it gets, for the next start.
        self.on_rejoined: Callable[[Iterable[PeerIdentity]], None] = _ignore
        # Called when a member that is ahead of this one connects, with its id, its address and the
        # log index at which it is known to be a member.
        self.on_change: Callable[[NodeId, str, int], None] = _ignore
        # Called with each refusal, however often the member dials.
        self.on_refusal: Callable[[Refusal], None] = _ignore
        self.as_of: Callable[[], int] = int  # the log index up to which the members are known

    @property
    def met(self) -> tuple[NodeId, ...]:
        """Return the members whose directory has been seen. With another one, they must rejoin."""
        return tuple(sorted(self._seen))

    def set_members(self, members: Iterable[NodeId], removed: Collection[NodeId] = ()) -> None:
        """Set the current members, and forget the identities of all other nodes."""
        self._members = sorted(members)
        self._removed = removed
        self._seen = {node: party for node, party in self._seen.items() if node in self._members}

    def remember(self, party: PeerIdentity) -> None:
        """Remember a member's identity from the replicated state, unless a later incarnation of
        that member has already been seen."""
        seen = self._seen.get(party.node_id)
        if seen is None or seen.incarnation < party.incarnation:
            self._seen[party.node_id] = party

    def admit(self, hello: Hello) -> Refusal | None:
        """Check an authenticated HELLO. Return a refusal, or None to admit the connection."""
        if hello.role is not DiallerRole.PEER:
            return None
        node = hello.party.node_id
        is_ahead = hello.member_since > self.as_of() and node != self.local.node_id
        if is_ahead and hello.party.can_share_log(self.local):
            self.on_change(node, hello.address, hello.member_since)
            if self._members is not None and node not in self._members:
                return None  # the peer joined the cluster while this node was down
        return self.admit_member(hello.party, has_dialled=True)

    def is_rival(self, party: PeerIdentity) -> bool:
        """Return whether another process of this member is still connected at its address. Then
        `party` is a copy, or has restarted and must wait until that connection has ended."""
        answering = self.answering(party.node_id)
        return answering is not None and answering.instance != party.instance and not party.rejoins

    def admit_member(self, party: PeerIdentity, *, has_dialled: bool = False) -> Refusal | None:
        """Check the identity of a member that has answered, or that `has_dialled` this node. Return
        a refusal, or None to admit it."""
        refusal = self._judge(party)
        if refusal is None:
            self._report_replaced(party)
            self._note_rejoining(party)
            if not has_dialled or party.rejoins or not self._knows(party.node_id):
                self._seen[party.node_id] = party
            self._refused.pop(party.node_id, None)
        elif refusal.reason not in (Reason.UNKNOWN_MEMBER, Reason.REMOVED_MEMBER):
            self.on_refusal(refusal)
            self._report_refused(party.node_id, refusal)
        return refusal

    def _knows(self, node: NodeId) -> bool:
        return node in self._seen or self.recall(node) is not None

    def _report_refused(self, node: NodeId, refusal: Refusal) -> None:
        """Raise an alarm about a refused member, unless the reason is the same as last time. A
        refused member keeps dialling."""
        if self._refused.get(node) != refusal.detail:
            self._refused[node] = refusal.detail
            self._on_alarm(f"node {node} was refused: {refusal.reason.value}: {refusal.detail}")

    def _report_replaced(self, party: PeerIdentity) -> None:
        """Report that a rejoining member has replaced its former process, which is refused from
        then on."""
        seen = self._seen.get(party.node_id)
        if seen is None or not party.rejoins:
            return
        unlike = _compare(seen, party)
        if unlike is not None:
            self._replaced[party.node_id] = replace(seen, rejoins=False)
            self._on_alarm(f"node {party.node_id} rejoins and was accepted although {unlike.detail}")

    def _note_rejoining(self, party: PeerIdentity) -> None:
        if party.rejoins and self.rejoined.get(party.node_id) != party:
            self.rejoined[party.node_id] = party
            self.on_rejoined(self.rejoined.values())

    def _judge(self, party: PeerIdentity) -> Refusal | None:
        node = party.node_id
        if party.is_of_second_cluster(self.local):  # first, because its ids mean nothing here
            return _second_cluster(party, self.local)
        if node == self.local.node_id:
            return Refusal(
                Reason.DUPLICATE_NODE, f"this process is node {node} itself: give each member its own id"
            )
        is_member = self._members is None or node in self._members
        if not is_member and node in self._removed:
            why = f"node {node} was removed from this cluster; its members are {self._members}"
            return Refusal(Reason.REMOVED_MEMBER, why)
        if not party.can_share_log(self.local):
            return _other_level(party, self.local)
        if not is_member:
            return Refusal(Reason.UNKNOWN_MEMBER, f"node {node} is not among the members {self._members}")
        if replace(party, rejoins=False) == self._replaced.get(node):
            return Refusal(
                Reason.DUPLICATE_NODE, f"node {node} was replaced by another process, which rejoins"
            )
        seen = self._seen.get(node)
        if party.rejoins:
            return None
        if seen is None or not seen.instance:  # the peer never connected here, so ask the replicated state
            seen = self._expected(party, self.recall(node) or seen)
        return None if seen is None else _compare(seen, party)

    def _expected(self, party: PeerIdentity, recorded: PeerIdentity | None) -> PeerIdentity | None:
        """Return the identity that the connecting member `party` must match. That is normally
        `recorded`, from the log.

        If the member was admitted as rejoining with its current directory, the identity from that
        rejoin is used instead, provided that `recorded` names another directory or that the same
        process is connecting again.
        """
        rejoined = self.rejoined.get(party.node_id)
        if rejoined is None or recorded is None or rejoined.dir_uuid != party.dir_uuid:
            return recorded
        is_newer = rejoined.dir_uuid != recorded.dir_uuid or rejoined.instance == party.instance
        return rejoined if is_newer else recorded


def _second_cluster(party: PeerIdentity, local: PeerIdentity) -> Refusal:
    return Refusal(
        Reason.WRONG_CLUSTER,
        f"{TWO_CLUSTERS}: node {party.node_id} belongs to the one with identity {party.cluster_identity}, "
        f"node {local.node_id} to {local.cluster_identity}",
    )


def _other_level(party: PeerIdentity, local: PeerIdentity) -> Refusal:
    """Return the refusal for a member that would apply the log differently, or not at all."""
    older, newer = (party, local) if party.supports < local.state_machine else (local, party)
    known = LEVELS.get(newer.state_machine)
    install = f"quorker {known.since} or newer" if known else f"the version of node {newer.node_id}"
    return Refusal(
        Reason.STATE_MACHINE,
        f"the cluster is at level {newer.state_machine}, and node {older.node_id} supports level {older.supports}: "
        f"install {install} on node {older.node_id}. Its data is kept",
    )


def _compare(seen: PeerIdentity, party: PeerIdentity) -> Refusal | None:
    node = party.node_id
    if party.dir_uuid != seen.dir_uuid:
        return Refusal(
            Reason.DUPLICATE_NODE,
            f"node {node} was last seen with data directory {seen.dir_uuid.hex()}, this one is {party.dir_uuid.hex()}: "
            "two members share one id, or its directory was replaced",
        )
    if party.incarnation < seen.incarnation:
        return Refusal(
            Reason.ROLLED_BACK,
            f"node {node} was last seen in incarnation {seen.incarnation}, this one is {party.incarnation}: "
            "its data directory was restored from an older copy",
        )
    if party.incarnation == seen.incarnation and seen.instance and party.instance != seen.instance:
        return Refusal(
            Reason.DUPLICATE_NODE,
            f"two processes run as incarnation {party.incarnation} of node {node}: its data directory was copied",
        )
    return None
