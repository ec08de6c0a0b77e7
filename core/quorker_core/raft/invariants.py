"""Checks the invariants of one member, in one state and between two consecutive states. It reports
violations, but does not stop the member.

The simulator and the tests call this after every step. The simulator itself checks the cluster.
"""

from collections.abc import Iterator
from typing import TypeAlias

from quorker_core.frozen import record
from quorker_core.raft import membership
from quorker_core.raft.effects import Role
from quorker_core.raft.log import entries_bytes, payload_bytes
from quorker_core.raft.messages import NOBODY, NORMAL, NodeId
from quorker_core.raft.progress import REPLICATE, SNAPSHOT
from quorker_core.raft.roles import Candidate, Leader
from quorker_core.raft.state import RaftState

Violations: TypeAlias = list[str]


@record
class MemberView:
    """Holds a copy of one member's state, which `check_step` compares with a later copy."""

    node_id: NodeId
    role: Role
    term: int
    voted_for: NodeId
    leader: NodeId
    commit_index: int
    applied_index: int
    first_index: int
    last_index: int
    last_term: int
    match_indexes: tuple[tuple[NodeId, int, int], ...]  # a leader's (peer, session, match_index)


def view(raft: RaftState) -> MemberView:
    """Return a copy of the member's current state, for `check_step`."""
    own = raft.node_id, raft.role, raft.term, raft.voted_for, raft.leader
    log = raft.commit_index, raft.applied_index, raft.first_index, raft.last_index, raft.log.last_term
    progress = sorted(raft.progress.items()) if isinstance(raft.acting_as, Leader) else ()
    return MemberView(
        *own, *log, tuple([(peer, known.session, known.match_index) for peer, known in progress])
    )


def check_state(raft: RaftState) -> Violations:
    """Return every invariant of one state that does not hold, in words. Walks only unapplied
    entries."""
    if raft.is_silent:
        return []
    return [
        *_indexes(raft),
        *_tail(raft),
        *_lane(raft),
        *_applying(raft),
        *_configuration(raft),
        *_leader(raft),
    ]


def _indexes(raft: RaftState) -> Iterator[str]:
    if not raft.applied_index <= raft.applying_index <= raft.commit_index <= raft.last_index:
        yield (
            f"applied {raft.applied_index} <= offered {raft.applying_index} <= committed {raft.commit_index}"
            f" <= last {raft.last_index} does not hold"
        )
    if not 0 <= raft.stable_index <= raft.last_index:
        yield f"stable {raft.stable_index} is not within the log, which ends at {raft.last_index}"
    if raft.first_index > raft.applied_index + 1 and raft.installing is None:
        yield f"entries before {raft.first_index} are gone, and only {raft.applied_index} are applied"
    if max(raft.snapshot.index, raft.trimmed_index) < raft.first_index - 1:
        yield f"a gap: snapshot to {raft.snapshot.index}, log from {raft.first_index}"
    if raft.applying_index > raft.stable_index and not raft.config.apply_unstable and raft.installing is None:
        yield f"offered {raft.applying_index} for applying, durable only to {raft.stable_index}"
    if raft.last_index >= raft.first_index and raft.log.last_term > raft.term:
        yield f"an entry of term {raft.log.last_term} in term {raft.term}"


def _tail(raft: RaftState) -> Iterator[str]:
    low = max(raft.first_index, raft.commit_index)
    previous = raft.log.term_at(low - 1) or 0
    for index, entry in enumerate(raft.log.entries(low, raft.last_index + 1), low):
        if entry.index != index:
            yield f"the entry at {index} says it is at {entry.index}"
        if entry.term < previous:
            yield f"terms fall from {previous} to {entry.term} at {index}"
        previous = entry.term


def _lane(raft: RaftState) -> Iterator[str]:
    lane = raft.lane
    promised = lane.stable
    for write in lane.in_flight:
        promised = max(promised, write.last_index)
    if promised > raft.last_index:
        yield f"writes in flight prove {promised}, the log ends at {raft.last_index}"
    if lane.next_unwritten > raft.last_index + 1:
        yield f"written to {lane.next_unwritten - 1}, the log ends at {raft.last_index}"
    if lane.stable >= lane.next_unwritten and raft.installing is None:
        yield f"stable {lane.stable}, yet written only to {lane.next_unwritten - 1}"


def _applying(raft: RaftState) -> Iterator[str]:
    """Yield a violation if `applying_bytes` differs from the size of the entries that were handed
    to the state machine and are not applied yet. Entries that a snapshot has replaced do not
    count."""
    offered = 0
    if raft.applying_index == raft.applied_index:
        if raft.applying_paused:
            yield "applying is paused, although every offered entry is applied"
    elif raft.config.max_committed_bytes_per_apply:
        offered = entries_bytes(raft.log.entries(raft.applied_index + 1, raft.applying_index + 1))
    if raft.applying_bytes != offered:
        yield f"counts {raft.applying_bytes} bytes as being applied, the offered entries have {offered}"


def _configuration(raft: RaftState) -> Iterator[str]:
    config = raft.configuration
    both = [learner for learner in config.learners if learner in config.voters]
    if both:
        yield f"{both} are voters and learners"
    if sorted(raft.progress) != list(config.members()):
        yield f"progress of {sorted(raft.progress)}, members {config.members()}"
    if not config.is_joint and (config.learners_next or config.auto_leave):
        yield "what belongs to a joint configuration remains after it"
    if raft.config_index > max(raft.commit_index, raft.applying_index):
        yield f"the configuration of {raft.config_index} is in effect, committed is {raft.commit_index}"


def _leader(raft: RaftState) -> Iterator[str]:
    leader = raft.acting_as
    if isinstance(leader, Candidate) and raft.voted_for != raft.node_id:
        yield f"a candidate voted for {raft.voted_for}"
    if raft.rejoining is not None and raft.role is not Role.FOLLOWER:
        yield f"a {raft.role.value} without a vote"
    if not isinstance(leader, Leader):
        return
    if raft.node_id not in raft.progress and raft.config.step_down_on_removal:
        yield "leads without being a member"
    if raft.voted_for != raft.node_id:
        yield f"leads a term in which it voted for {raft.voted_for}"
    yield from _pending_changes(raft, leader)
    yield from _in_flight(raft, leader)
    for peer, known in sorted(raft.progress.items()):
        if not 0 <= known.match_index < known.next_index:
            yield f"match {known.match_index} < next {known.next_index} does not hold for {peer}"
        if known.match_index > raft.last_index:
            yield f"{peer} matches to {known.match_index}, the log ends at {raft.last_index}"
        # Appends that were sent before the snapshot may have raised `match_index` beyond it.
        base = max(known.pending_snapshot, known.match_index)
        if known.state is SNAPSHOT and known.next_index != base + 1:
            yield f"{peer} waits for snapshot {known.pending_snapshot}, next is {known.next_index}"
    own = raft.progress.get(raft.node_id)
    if own is not None and own.match_index > raft.stable_index:
        yield f"counts itself to {own.match_index}, durable to {raft.stable_index}"


def _in_flight(raft: RaftState, leader: Leader) -> Iterator[str]:
    """Yield a violation if a leader's limits count entries that are no longer on their way.
    `uncommitted_bytes` may be too low, because entries from earlier leaders are subtracted from it
    but were never added."""
    if leader.uncommitted_bytes:
        unapplied = payload_bytes(raft.log.entries(raft.applied_index + 1, raft.last_index + 1))
        if not 0 < leader.uncommitted_bytes <= unapplied:
            yield f"counts {leader.uncommitted_bytes} bytes as uncommitted, {unapplied} are unapplied"
    for peer, known in raft.progress.items():
        is_awaited = known.state is REPLICATE and known.next_index > known.match_index + 1
        if bool(known.inflight) != is_awaited:
            yield f"{len(known.inflight)} appends in flight to {peer}, which matches to {known.match_index}"


def _pending_changes(raft: RaftState, leader: Leader) -> Iterator[str]:
    """Yield a violation if more than one configuration change of this term is unapplied."""
    unapplied = raft.log.entries(raft.config_index + 1, raft.last_index + 1)
    pending = [
        entry.index
        for entry in unapplied
        if entry.kind is not NORMAL and membership.decode(entry) is not None
    ]
    if len(pending) > 1 and not raft.config.disable_config_validation:
        yield f"configuration changes at {pending} are on their way at once"
    if pending and pending[-1] > leader.pending_config_index:
        yield f"a configuration change at {pending[-1]}, none assumed after {leader.pending_config_index}"


def check_step(before: MemberView, after: MemberView) -> Violations:
    """Return the invariants that are broken between two consecutive states of a member. The member
    must not have restarted in between."""
    return [*_monotone(before, after), *_promises(before, after), *_leading(before, after)]


def _monotone(before: MemberView, after: MemberView) -> Iterator[str]:
    if after.term < before.term:
        yield f"term falls from {before.term} to {after.term}"
    if after.commit_index < before.commit_index:
        yield f"commit_index falls from {before.commit_index} to {after.commit_index}"
    if after.applied_index < before.applied_index:
        yield f"applied_index falls from {before.applied_index} to {after.applied_index}"
    if after.first_index < before.first_index:
        yield f"first_index falls from {before.first_index} to {after.first_index}"
    if after.last_index < before.commit_index:
        yield f"committed to {before.commit_index}, and the log now ends at {after.last_index}"


def _promises(before: MemberView, after: MemberView) -> Iterator[str]:
    if before.term != after.term:
        return
    if before.voted_for not in (NOBODY, after.voted_for):
        yield f"voted for {before.voted_for} and {after.voted_for} in term {after.term}"
    if NOBODY != before.leader != after.leader != NOBODY:
        yield f"{before.leader} and {after.leader} lead term {after.term}"
    if before.role is Role.FOLLOWER and after.role is Role.LEADER and after.voted_for != after.node_id:
        yield f"elected, and voted for {after.voted_for}"


def _leading(before: MemberView, after: MemberView) -> Iterator[str]:
    """Yield a violation if a leader did anything but append to its log, or forgot what a follower
    acknowledged (§5.3)."""
    if not before.role is after.role is Role.LEADER or before.term != after.term:
        return
    if after.last_index < before.last_index:
        yield f"a leader cut its log from {before.last_index} to {after.last_index}"
    known = {(peer, session): match for peer, session, match in after.match_indexes}
    for peer, session, match in before.match_indexes:
        if known.get((peer, session), match) < match:
            yield f"the match of {peer} falls from {match} to {known[peer, session]}"
