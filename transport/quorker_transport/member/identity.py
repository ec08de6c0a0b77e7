"""Records each member's data directory in the replicated state.

Each member writes its directory's id and incarnation when its session opens. Members compare these
when they connect, to detect a wiped, copied or restored directory. The file REJOINED has the
identities of the members that this one has admitted as rejoining, because its log may not have them
yet at its next start.
"""

import itertools
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from quorker_core.disk.identity import Identity
from quorker_core.jobs.capacity import MEMBERS_KEY
from quorker_core.jobs.commands import catalogue as commands
from quorker_core.jobs.commands.batch import BadEntry, decode_entry, decode_group, decode_numbered
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import SetRangeInHash
from quorker_core.jobs.store import JobStore
from quorker_core.member.membership_changes import is_member_id
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import Entry, NodeId
from quorker_core.wire.handshake import PeerIdentity, Reason, Refusal
from quorker_core.wire.roster import Roster
from quorker_transport.loggers import get_logger
from quorker_transport.network.address_book import read_hints, replace_hints

log = get_logger("quorker.transport.node")

REJOINED: Final = "REJOINED"
_REJOINED_LINE: Final = re.compile(
    r"^([0-9]{1,18}) ([0-9a-f]{32}) ([0-9]{1,18}) ((?:[0-9a-f]{2})+)$", re.MULTILINE
)
_MARK: Final = MEMBERS_KEY.encode()
_NOT_LEFT_BEHIND: Final = re.compile("its directory was replaced|its data directory was restored")
_REJOIN: Final = (
    "if it was wiped or restored, start this member once with --members and --rejoin (in code, rejoin=True), "
    "which waits until the others are a majority. If its volume is only not mounted, mount it and start as "
    "usual. With --rejoin-if-empty, a member on an empty directory rejoins by itself"
)
_IF_PUT_BACK: Final = 'If this copy has replaced the original, follow "A replaced disk or a lost identity" in docs/operate/members.md'
_VALUE: Final = re.compile("([0-9a-f]{32}):([0-9]{1,18})")  # strict, because any client can write this value


def announcement(identity: Identity) -> SetRangeInHash:
    """Return the command that records the id and incarnation of this member's data directory."""
    value = f"{identity.dir_uuid.hex()}:{identity.incarnation}"
    return SetRangeInHash(MEMBERS_KEY, ((str(identity.node_id), value),))


def announced(cluster_id: bytes, store: JobStore) -> dict[NodeId, PeerIdentity]:
    """Return the identity of each member's data directory, as recorded in the store."""
    fields = store.collections.hashes.entries(MEMBERS_KEY) or {}
    return {party.node_id: party for party in _parties(cluster_id, fields.items())}


def last_announced(cluster_id: bytes, replica: Replica) -> dict[NodeId, PeerIdentity]:
    """Return the identity of each member's data directory, also from uncommitted log entries.

    After a start, a member does not know which entries are committed. Until it does, it must refuse
    any peer whose directory differs from the one in its log, so that the peer cannot vote.
    """
    found = announced(cluster_id, replica.store)
    held = replica.raft.log
    for entry in held.entries(max(held.first_index, replica.store_index + 1), held.last_index + 1):
        if _MARK in entry.data:
            found |= {party.node_id: party for party in _announced_in(cluster_id, entry)}
    return found


def _announced_in(cluster_id: bytes, entry: Entry) -> Iterator[PeerIdentity]:
    try:
        groups = [decode_group(packed).commands for packed in decode_entry(entry.data).groups]
        for _, wire in itertools.chain.from_iterable(map(decode_numbered, groups)):
            command = commands.decode(wire) if _is_hash_write(wire) else None
            if isinstance(command, SetRangeInHash) and command.key == MEMBERS_KEY:
                yield from _parties(cluster_id, command.fields)
    except BadEntry, BadCommand:
        return  # an invalid entry has no effect


def _is_hash_write(wire: object) -> bool:
    match wire:
        case [SetRangeInHash.OP, *_]:  # pyright: ignore[reportUnknownVariableType]  # the element type is unknown
            return True
        case _:
            return False


def _parties(cluster_id: bytes, fields: Iterable[tuple[str, str | None]]) -> Iterator[PeerIdentity]:
    for name, value in fields:
        match = _VALUE.fullmatch(value or "")
        if match and is_member_id(name):
            yield PeerIdentity(cluster_id, int(name), bytes.fromhex(match[1]), int(match[2]))


def seed_roster(roster: Roster, store: JobStore) -> None:
    """Give the roster the recorded identities of the other members."""
    for party in announced(roster.local.cluster_id, store).values():
        if party.node_id != roster.local.node_id:
            roster.remember(party)


def read_rejoined(data_dir: Path, cluster_id: bytes) -> dict[NodeId, PeerIdentity]:
    """Return the identities that `save_rejoined` has saved. Ignores malformed lines."""
    lines = _REJOINED_LINE.findall(read_hints(data_dir / REJOINED).decode(errors="replace"))
    return {
        int(node): PeerIdentity(
            cluster_id, int(node), bytes.fromhex(directory), int(incarnation), bytes.fromhex(instance)
        )
        for node, directory, incarnation, instance in lines
    }


def save_rejoined(data_dir: Path, parties: Iterable[PeerIdentity]) -> None:
    """Save identities for the next start. An error is only logged."""
    lines = (
        f"{each.node_id} {each.dir_uuid.hex()} {each.incarnation} {each.instance.hex()}\n" for each in parties
    )
    try:
        replace_hints(data_dir / REJOINED, "".join(lines).encode())
    except OSError as error:
        log.warning("the rejoining members could not be saved in %s: %s", data_dir / REJOINED, error)


def with_advice(refusal: Refusal) -> Refusal:
    """Return the refusal with advice to rejoin, if the directory was wiped or restored. A copied
    directory gets no such advice, because the original member may still run."""
    if refusal.reason is Reason.WRONG_NODE:
        return replace(refusal, detail=f"{refusal.detail}. If the members have new addresses, pass --moved")
    if refusal.detail.endswith("its data directory was copied"):
        return replace(refusal, detail=f"{refusal.detail}. {_IF_PUT_BACK}")
    if not _NOT_LEFT_BEHIND.search(refusal.detail):
        return refusal
    return replace(refusal, detail=f"{refusal.detail}: {_REJOIN}")


class Refusals:
    """Decides when refusals by other members stop this node."""

    def __init__(self, node_id: NodeId, others: int) -> None:
        self._node_id = node_id
        self._others = others
        self._by_peer: dict[NodeId, Refusal] = {}

    def on_refused(self, peer: NodeId, refusal: Refusal, has_leader: bool) -> Refusal | None:
        """Return the refusal that must stop this node, or None to keep trying. A node that knows a
        leader always keeps trying.

        A duplicate or rolled-back directory stops this node at once. Other refusals stop it once
        the members that have not refused it are no longer a majority. A member of an incompatible
        version only counts as unreachable, so that a forgotten one cannot stop this node.
        """
        if has_leader or refusal.reason is Reason.VERSION:
            return None
        about_us = re.search(rf"\bnode {self._node_id}\b", refusal.detail)
        if refusal.reason in (Reason.DUPLICATE_NODE, Reason.ROLLED_BACK):
            return refusal if about_us else None
        self._by_peer[peer] = refusal
        left = 1 + self._others - len(self._by_peer)
        return refusal if left <= (1 + self._others) // 2 else None

    def on_up(self, peer: NodeId) -> None:
        self._by_peer.pop(peer, None)
