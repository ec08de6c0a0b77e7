"""Makes the one plan that `quorker doctor` prints if a member has no leader or no vote.

A member knows only its own log and connections, so it cannot say which log is the newest, or
whether waiting can help. The plan is made from the answers of all members. Its steps are ordered by
harm: those that can be undone come first, and a restore, which can lose jobs, comes last.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.member.restore import PLACEHOLDER_INDEX
from quorker_core.raft.messages import DataLoss
from quorker_transport.connection import Status
from quorker_transport.member.votes import Votes, count_votes

CHECK_AGAIN: Final = "Wait a few seconds, and run `quorker doctor` again."
_LOST_VOTES: Final = DataLoss.HARD_STATE.name.lower()


@dataclass(frozen=True, slots=True)
class MemberState:
    """Describes a member for the plan. `address` is where it answered, or should have. A member
    `is_waiting` if its process runs, but has not opened its directory because it waits for the
    others."""

    node: int
    address: str
    status: Status | None = None
    is_waiting: bool = False


@dataclass(frozen=True, slots=True)
class Plan:
    """Holds sentences that describe the situation, and the steps to take in their order."""

    facts: tuple[str, ...]
    steps: tuple[str, ...]


def make_plan(voters: Collection[int], members: Sequence[MemberState]) -> Plan | None:
    """Return the plan, or None if every member that runs has a leader and its vote."""
    statuses = {each.node: each.status for each in members if each.status is not None}
    is_waiting = any(each.is_waiting for each in members)
    if not is_waiting and all(each.leader and not each.rejoining for each in statuses.values()):
        return None
    votes, newest = count_votes(voters, statuses.values()), _with_newest_log(statuses.values())
    leader = max(
        (each for each in statuses.values() if each.leader), key=lambda each: each.term, default=None
    )
    if leader is not None:
        situation = f"Member {leader.leader} leads, so the cluster works."
        repairs = [*_rejoin_obstacles(members), *_cut_off(statuses, leader.leader)]
    elif votes.is_majority:
        situation = f"There is no leader, although {votes}."
        repairs = [*_broken_links(statuses, votes)]
    else:
        situation = f"There is no leader, because only {votes}."
        repairs = [*_bring_back(members, votes), *_restore(members, votes, newest)]
    facts = (
        situation,
        *(_describe(each, is_newest=newest is not None and each.status is newest) for each in members),
        "Waiting alone will not help." if repairs else "Waiting should help.",
    )
    return Plan(facts, tuple(repairs) or (f"Stop no member. {CHECK_AGAIN}",))


def _with_newest_log(statuses: Iterable[Status]) -> Status | None:
    """Return the member that would win an election (§5.4.1), or None if no member has data. Members
    before 0.5.0 do not report the term of their last entry, so what they have committed decides."""
    holders = [each for each in statuses if each.last_index > PLACEHOLDER_INDEX]
    if all(each.last_term for each in holders):
        return max(holders, key=lambda each: (each.last_term, each.last_index), default=None)
    return max(holders, key=lambda each: (each.commit_index, each.last_index))


def _describe(member: MemberState, *, is_newest: bool) -> str:
    status, name = member.status, f"Member {member.node} at {member.address or 'an unknown address'}"
    if status is None:
        waits = "has not opened its data directory, and waits for the other members"
        return f"{name} {waits if member.is_waiting else 'does not answer'}."
    log = f"a log up to index {status.last_index:,}" if status.last_index > PLACEHOLDER_INDEX else "no data"
    newest = ", the newest of those that answer" if is_newest else ""
    awaited = [*([] if status.leader else ["a leader"]), *(f"member {node}" for node in _awaited_by(status))]
    waits = f" It waits for {' and '.join(awaited)}." if awaited else ""
    return f"{name} has {log}{newest}.{' It rejoins, and has no vote.' if status.rejoining else ''}{waits}"


def _awaited_by(status: Status) -> list[int]:
    """Return the unreachable members that must answer before this member votes again."""
    return [node for node, _ in status.unreachable] if status.rejoining == _LOST_VOTES else []


def _named(nodes: Collection[int]) -> str:
    return f"member{'s' if len(nodes) > 1 else ''} {', '.join(map(str, sorted(nodes)))}"


# With a leader ----------------------------------------------------------------------------------


def _rejoin_obstacles(members: Sequence[MemberState]) -> Iterator[str]:
    if awaited := {node for each in members if each.status for node in _awaited_by(each.status)}:
        yield (
            f"Start {_named(awaited)}, or repair the network, because a member that has lost its votes must "
            "hear from all others. If the data of such a member is lost, start it on an empty directory "
            "with --members and --rejoin."
        )


def _cut_off(statuses: Mapping[int, Status], leader: int) -> Iterator[str]:
    missed = dict(statuses[leader].unreachable) if leader in statuses else {}
    if nodes := [
        node
        for node, each in statuses.items()
        if not each.leader and (node in missed or leader in dict(each.unreachable))
    ]:
        yield f"Repair the network between member {leader} and {_named(nodes)}. Restore nothing."


# Without a leader -------------------------------------------------------------------------------


def _broken_links(statuses: Mapping[int, Status], votes: Votes) -> Iterator[str]:
    for node in votes.present:
        if missed := [peer for peer, _ in statuses[node].unreachable if peer in votes.present]:
            yield f"Repair the network from member {node} to {_named(missed)}. Restore nothing."


def _bring_back(members: Sequence[MemberState], votes: Votes) -> Iterator[str]:
    missing = [each for each in members if each.node in votes.voters and each.status is None]
    if down := [each.node for each in missing if not each.is_waiting]:
        yield f"Start {_named(down)} on the same data as before, without --rejoin, or repair the network."
    if waiting := [each.node for each in missing if each.is_waiting]:
        yield (
            f"If the data of {_named(waiting)} still exists, for example on a volume that is not mounted, "
            "restart on that data, without --rejoin."
        )


def _restore(members: Sequence[MemberState], votes: Votes, newest: Status | None) -> Iterator[str]:
    rejoining = [
        each for each in members if each.node in votes.voters and each.status and each.status.rejoining
    ]
    if len(votes.voters) - len(rejoining) >= votes.needed:
        yield (
            f"Stop here if {votes.needed} members can run on their data. The next steps create a new cluster, "
            "which lacks the jobs that only the missing members have stored."
        )
    if newest is None:
        yield "Find your newest backup, which is FILE below, because no member that answers has data."
    else:
        address = shlex.quote(next(each.address for each in members if each.status is newest))
        yield f"Save the newest log with `quorker backup FILE --stale --address {address}`."
    yield "Stop all members. Keep their directories, but never start them again."
    yield "Run `quorker restore FILE NEW_DIRECTORY`, and start one member with `--data NEW_DIRECTORY`."
    yield "Start each further member on an empty directory with --join, and add it with `quorker member add ID=HOST:PORT`."
