"""Explores the states of a cluster breadth first, and checks Raft's safety in each of them."""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from quorker_core.raft.messages import Entry, NodeId
from quorker_sim.campaigns.exhaustive.members import Action, ExploredMember, MemberStates, Summary
from quorker_sim.cluster.stories.words import format_message

STATES_MAX: Final = 2_000_000


@dataclass(frozen=True, slots=True)
class Scope:
    """Describes the size of the cluster, and how many elections, proposals and crashes a run
    may have.

    With `instant_writes`, each write is durable before the member's next input, which leaves far
    fewer orders to try.
    """

    members: int = 3
    elections: int = 1
    proposals: int = 1
    crashes: int = 1
    instant_writes: bool = False


@dataclass(frozen=True, slots=True)
class SearchResult:
    """Holds the outcome of a search. If there is a `violation`, `steps` is a shortest way to it."""

    states: int
    is_complete: bool
    violation: str = ""
    steps: tuple[str, ...] = ()


class ClusterState(NamedTuple):
    """Holds the state of each member, how many elections, proposals and crashes may still happen,
    and what the checks must remember.

    `leaders` has each term's leader. `committed` has every entry that any member has committed,
    with the term in which that first happened.
    """

    members: tuple[int, ...]
    elections: int
    proposals: int
    crashes: int
    leaders: frozenset[tuple[int, NodeId]] = frozenset()
    committed: tuple[tuple[Entry, int], ...] = ()


class Visit(NamedTuple):
    """Holds a state with its messages in flight, and the step that led there from `previous`."""

    state: ClusterState
    in_flight: frozenset[int]
    previous: Visit | None
    node_id: NodeId
    action: Action


def search(scope: Scope, states_max: int = STATES_MAX) -> SearchResult:
    """Check all states within the scope. Stop at the first violation, or after `states_max`."""
    known = MemberStates(instant_writes=scope.instant_writes)
    voters = tuple(range(1, scope.members + 1))
    members = tuple(known.number_of(ExploredMember(node_id, voters)) for node_id in voters)
    start = ClusterState(members, scope.elections, scope.proposals, scope.crashes)
    # Nothing happens before the first election. All members are alike, so member 1 may start it.
    waiting = deque([_follow(known, Visit(start, frozenset(), None, 0, 0), 1, "campaign")])
    seen: dict[ClusterState, list[frozenset[int]]] = {}
    states = 0
    while waiting and states < states_max:
        visit = waiting.popleft()
        states += 1
        if violation := _violation_in(visit.state, [known.summaries[each] for each in visit.state.members]):
            return SearchResult(states, False, violation, _steps_to(known, visit))
        for node_id, action in _possible_steps(known, visit):
            after = _follow(known, visit, node_id, action)
            # Skip a state that was already seen with these messages in flight, and perhaps more.
            # Any message may be lost, so the earlier visit covers this one.
            networks = seen.setdefault(after.state, [])
            if not any(map(after.in_flight.issubset, networks)):
                networks.append(after.in_flight)
                waiting.append(after)
    return SearchResult(states, is_complete=not waiting)


def _possible_steps(known: MemberStates, visit: Visit) -> Iterator[tuple[NodeId, Action]]:
    state = visit.state
    for number in sorted(visit.in_flight):
        yield known.messages[number].to, number
    for node_id, number in enumerate(state.members, start=1):
        member = known.summaries[number]
        if state.elections and not member.is_leader:
            yield node_id, "campaign"
        if state.proposals and member.is_leader:
            yield node_id, b"%d" % state.proposals
        if member.is_writing:
            yield node_id, "write"
        if state.crashes:
            yield node_id, "crash"


def _follow(known: MemberStates, visit: Visit, node_id: NodeId, action: Action) -> Visit:
    """Return where the cluster is after one member has taken one step."""
    state = visit.state
    number, sent = known.step(state.members[node_id - 1], action)
    member = known.summaries[number]
    newly_committed = member.committed[len(state.committed) :]
    after = ClusterState(
        members=(*state.members[: node_id - 1], number, *state.members[node_id:]),
        elections=state.elections - 1 if action == "campaign" else state.elections,
        proposals=state.proposals - 1 if isinstance(action, bytes) else state.proposals,
        crashes=state.crashes - 1 if action == "crash" else state.crashes,
        leaders=state.leaders | {(member.term, node_id)} if member.is_leader else state.leaders,
        committed=state.committed + tuple((entry, member.term) for entry in newly_committed),
    )
    return Visit(after, visit.in_flight.difference([action]) | sent, visit, node_id, action)


def _violation_in(state: ClusterState, members: list[Summary]) -> str:
    """Return the first safety property that does not hold, or ""."""
    if len(dict(state.leaders)) < len(state.leaders):
        return "election safety: one term has had two leaders"
    for entry, _ in state.committed:
        if 2 * sum(entry in member.durable for member in members) <= len(members):
            return f"durability: the committed entry {entry.index} is not on a majority of the disks"
    for node_id, member in enumerate(members, start=1):
        if member.problem:
            return f"invariant of n{node_id}: {member.problem}"
        if any(own != entry for own, (entry, _) in zip(member.committed, state.committed, strict=False)):
            return f"state machine safety: n{node_id} has committed other entries than the rest"
        earlier = (entry for entry, term in state.committed if term < member.term)
        if member.is_leader and any(entry not in member.log for entry in earlier):
            return f"leader completeness: n{node_id} leads without a committed entry"
    return ""


def _steps_to(known: MemberStates, visit: Visit) -> tuple[str, ...]:
    steps: list[str] = []
    while visit.previous is not None:
        steps.append(f"n{visit.node_id} {_describe(known, visit.action)}")
        visit = visit.previous
    return tuple(reversed(steps))


def _describe(known: MemberStates, action: Action) -> str:
    match action:
        case "campaign":
            return "starts an election"
        case "write":
            return "finishes its oldest write"
        case "crash":
            return "crashes and restarts"
        case bytes():
            return "proposes an entry"
        case int():
            message = known.messages[action]
            return f"receives from n{message.sender}: {format_message(message)}"
