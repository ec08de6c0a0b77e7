"""Checks the membership changes that operators request, and turns them into log entries.

A table in the job store holds the members' addresses and which learners will get a vote. The entry
that changes the configuration also writes its row, so each member has both or neither. Before the
first change there is no table: members use the addresses given at their start.
"""

# Clients import this module, and start sooner without the job store.
__lazy_modules__ = ["quorker_core.jobs.capacity", "quorker_core.jobs.store"]

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from quorker_core.errors import Rejected
from quorker_core.jobs.capacity import ADDRESSES_KEY
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.catalogue import SetRangeInHash, encode
from quorker_core.jobs.store import JobStore
from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange, Configuration
from quorker_core.raft.messages import NodeId

CAUGHT_UP_ENTRIES: Final = 500  # a learner gets its vote once it lacks at most this many entries
MEMBER_ID_MAX: Final = 2**32 - 1
_MEMBER_ID: Final = re.compile("[1-9][0-9]{0,9}")
_VOTER = "voter"
_LEARNER = "learner"
_REMOVED = "removed"


class Action(IntEnum):
    """The kinds of membership change. Their numbers are part of the protocol."""

    ADD = 1
    PROMOTE = 2
    REMOVE = 3
    UPDATE = 4  # change the member's address
    LEAD = 5  # make the member the leader


@dataclass(frozen=True, slots=True)
class MemberChange:
    """Describes a requested change of one member. `stays_learner` applies to ADD. With `force`, a
    member is removed even if no majority is left."""

    action: Action
    node_id: NodeId
    address: str = ""
    stays_learner: bool = False
    force: bool = False


@dataclass(frozen=True, slots=True)
class MemberEntry:
    """Describes one member in the member table. `votes` is true for a voter, and for a learner that
    gets a vote once it has caught up."""

    address: str
    votes: bool


@dataclass(frozen=True, slots=True)
class MemberTable:
    """Lists the members of the cluster, and the ids of removed members, which are never reused."""

    places: Mapping[NodeId, MemberEntry] = field(default_factory=dict[NodeId, MemberEntry])
    removed: frozenset[NodeId] = frozenset()


@dataclass(frozen=True, slots=True)
class ClusterView:
    """Holds what the leader needs to know to check a membership change.

    `addresses` includes members that the member table lacks. `connected` has the leader and the
    members that it can reach. `lacks` says, for each follower, how many entries the follower is not
    known to hold.
    """

    configuration: Configuration
    table: MemberTable
    addresses: Mapping[NodeId, str]
    connected: Collection[NodeId]
    lacks: Mapping[NodeId, int]

    @property
    def voters(self) -> tuple[NodeId, ...]:
        return self.configuration.voters.incoming

    def named(self) -> str:
        return ", ".join(map(str, self.configuration.members()))


@dataclass(frozen=True, slots=True)
class MemberPlan:
    """Holds a Raft configuration change, and the commands that update the member table with it."""

    change: ConfigChange
    group: bytes


def is_member_id(text: str) -> bool:
    """Return whether the name of a row in the member table is a valid member id in its standard
    spelling. Any client can write rows, so a name may be too large a number, or another spelling of
    a real id."""
    return _MEMBER_ID.fullmatch(text) is not None and int(text) <= MEMBER_ID_MAX


def table_in(store: JobStore) -> MemberTable:
    """Return the member table that is in the store, without malformed rows."""
    places = dict[NodeId, MemberEntry]()
    removed = set[NodeId]()
    for name, value in (store.collections.hashes.entries(ADDRESSES_KEY) or {}).items():
        role, _, address = (value or "").partition(" ")
        if is_member_id(name) and role == _REMOVED:
            removed.add(int(name))
        elif is_member_id(name) and address and role in (_VOTER, _LEARNER):
            places[int(name)] = MemberEntry(address, role == _VOTER)
    return MemberTable(places, frozenset(removed))


def record_voters(store: JobStore, addresses: Mapping[NodeId, str]) -> None:
    """Write the member table into the first state of a restored cluster. Members that start without
    a list of members learn each other's addresses only from there."""
    rows = {str(node): f"{_VOTER} {address}" for node, address in sorted(addresses.items())}
    store.collections.hashes.merge(ADDRESSES_KEY, rows)


def plan(view: ClusterView, asked: MemberChange) -> MemberPlan:
    """Return how to make the requested change. Raises `Rejected` with the reason if it cannot be
    made."""
    match asked.action:
        case Action.ADD:
            return _add(view, asked)
        case Action.PROMOTE:
            return _promote(view, asked)
        case Action.REMOVE:
            return _remove(view, asked)
        case Action.UPDATE:
            return _update(view, asked)
        case Action.LEAD:
            raise AssertionError("a leader hands over without an entry in the log")


def check_successor(view: ClusterView, node: NodeId) -> None:
    """Raise `Rejected` with the reason if member `node` cannot take over from the leader."""
    _check_member(view, node)
    if node not in view.voters:
        raise Rejected("no_vote", f"node {node} has no vote, so it cannot lead: promote it first")
    if node not in view.connected:
        raise Rejected(
            "not_connected", f"the leader cannot reach node {node}: restart it, or choose another one"
        )


def awaiting_vote(learners: Iterable[NodeId], places: Mapping[NodeId, MemberEntry]) -> tuple[NodeId, ...]:
    """Return the learners that get a vote once they have caught up; see `due_promotion`."""
    return tuple(node for node in learners if node in places and places[node].votes)


def due_promotion(view: ClusterView) -> MemberPlan | None:
    """Return the plan to promote a learner that has caught up, or None. A learner is not promoted
    if the reachable voters would then not be a majority."""
    for node in awaiting_vote(view.configuration.learners, view.table.places):
        is_ready = node in view.connected and view.lacks.get(node, CAUGHT_UP_ENTRIES + 1) <= CAUGHT_UP_ENTRIES
        if is_ready and _has_majority(view, (*view.voters, node)):
            return _planned(view, ChangeKind.ADD_VOTER, node, view.table.places[node])
    return None


def _add(view: ClusterView, asked: MemberChange) -> MemberPlan:
    node = asked.node_id
    if node in view.configuration.members():
        where = view.addresses.get(node, "an unknown address")
        raise Rejected("member_exists", f"node {node} is already a member, at {where}")
    if node in view.table.removed:
        used = {*view.table.removed, *view.configuration.members()}
        free = max({1, *(each + 1 for each in used if each < MEMBER_ID_MAX)} - used)
        raise Rejected(
            "id_was_used",
            f"node {node} was removed, and ids are never reused: give the new member another one, such as {free}",
        )
    _check_free(view, asked)
    return _planned(view, ChangeKind.ADD_LEARNER, node, MemberEntry(asked.address, not asked.stays_learner))


def _promote(view: ClusterView, asked: MemberChange) -> MemberPlan:
    node = asked.node_id
    _check_member(view, node)
    if node in view.voters:
        raise Rejected("votes_already", f"node {node} already has a vote")
    return _planned(view, ChangeKind.UPDATE, node, MemberEntry(_address_of(view, node), votes=True))


def _remove(view: ClusterView, asked: MemberChange) -> MemberPlan:
    node = asked.node_id
    _check_member(view, node)
    left = [voter for voter in view.voters if voter != node]
    if not left:
        raise Rejected(
            "last_voter",
            f"node {node} is the only voter: add another one before you remove it",
        )
    if node in view.voters and not asked.force and not _has_majority(view, left):
        gone = ", ".join(str(voter) for voter in left if voter not in view.connected)
        raise Rejected(
            "no_majority_left",
            f"without node {node} the voters are {_listed(left)}, and {gone} cannot be reached, so no majority "
            "is left: restart or remove it first, or force the change",
        )
    return _planned(view, ChangeKind.REMOVE, node, None)


def _update(view: ClusterView, asked: MemberChange) -> MemberPlan:
    node = asked.node_id
    _check_member(view, node)
    _check_free(view, asked)
    place = view.table.places.get(node)
    votes = node in view.voters if place is None else place.votes
    return _planned(view, ChangeKind.UPDATE, node, MemberEntry(asked.address, votes))


def _check_member(view: ClusterView, node: NodeId) -> None:
    if node not in view.configuration.members():
        raise Rejected("unknown_member", f"node {node} is not among the members {view.named()}")


def _check_free(view: ClusterView, asked: MemberChange) -> None:
    for node in view.configuration.members():
        if node != asked.node_id and view.addresses.get(node) == asked.address:
            raise Rejected("address_taken", f"node {node} already has the address {asked.address}")


def _address_of(view: ClusterView, node: NodeId) -> str:
    """Return a member's address. Raises `Rejected` if it is unknown, because new members could not
    reach that member."""
    address = view.addresses.get(node, "")
    if not address:
        raise Rejected(
            "address_unknown",
            f"the address of node {node} is unknown: set it with `quorker member update {node}=HOST:PORT`",
        )
    return address


def _has_majority(view: ClusterView, voters: Collection[NodeId]) -> bool:
    return sum(voter in view.connected for voter in voters) > len(voters) // 2


def _planned(view: ClusterView, kind: ChangeKind, node: NodeId, place: MemberEntry | None) -> MemberPlan:
    """Return the plan for a membership change of `node`. `place` is its new row in the member
    table, or None if it is removed. The plan also adds rows for the members that the table
    lacks."""
    rows: dict[NodeId, MemberEntry | None] = {node: place}
    for member in view.configuration.members():
        if member not in view.table.places and member not in rows:
            rows[member] = MemberEntry(_address_of(view, member), member in view.voters)
    return MemberPlan(ConfigChange((ChangeStep(kind, node),)), rows_group(rows))


def rows_group(rows: Mapping[NodeId, MemberEntry | None]) -> bytes:
    """Return the commands that write rows of the member table. None marks a member as removed."""
    fields = tuple((str(node), _row(place)) for node, place in sorted(rows.items()))
    return encode_group(0, 0, [(0, encode(SetRangeInHash(ADDRESSES_KEY, fields)))])


def _row(place: MemberEntry | None) -> str:
    if place is None:
        return _REMOVED
    return f"{_VOTER if place.votes else _LEARNER} {place.address}"


def _listed(nodes: Iterable[NodeId]) -> str:
    return ", ".join(map(str, nodes))
