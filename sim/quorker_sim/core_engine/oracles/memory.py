"""Checks that members and clients keep their memory within limits.

A member with a job store is checked every sixteenth time that it becomes idle. The check covers all
bounded queues, their byte counts and the stored replies of sessions. After a snapshot, the log in
memory reaches back at most to the fifth newest snapshot and the `keep_entries` entries before it.
When all faults have ended and lost requests were sent again, at most 16 items may wait in each
queue. A client that sends faster than it is answered has no limit.
"""

# pyright: reportPrivateUsage=false
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from quorker_core.jobs.kernel import store
from quorker_core.member import divergence
from quorker_core.member.replica import Replica
from quorker_core.member.snapshot_plan import SNAPSHOTS_HELD_BACK
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import Entry
from quorker_core.raft.roles import Follower, Leader
from quorker_core.session import ClientSession
from quorker_sim.world.violation import Violation

AT_REST: Final = 16  # the most items of one kind that may wait in a healthy cluster


def weigh(node_id: int, replica: Replica, note: Callable[[str], None] = lambda _: None) -> None:
    """Check that the queues and stored replies of one member are within their limits."""
    config = replica.config
    raft = replica.raft
    groups = replica._groups
    held = sum(len(group.bytes) for group in replica._groups)
    if len(groups) >= config.pending_groups_max:
        note("leader's queue was full")
    _at_most(node_id, "groups that wait", len(groups), config.pending_groups_max + config.reserved_groups)
    _at_most(node_id, "bytes that wait", held, config.pending_bytes_max + config.reserved_bytes)
    _exactly(node_id, "bytes that wait, as they are counted", replica._groups_bytes, held)
    _at_most(node_id, "rounds under way", len(replica._rounds), config.rounds_in_flight_max)
    applied = [index for index in replica._round_index.values() if index <= raft.applied_index]
    _exactly(node_id, "places of what is applied", len(applied), 0)
    postponed_max = max(0, raft.commit_index - raft.applied_index)
    _at_most(node_id, "entries that wait to be applied", len(replica._postponed), postponed_max)
    _at_most(node_id, "digests", len(replica._agreement._own), divergence.REMEMBERED)
    _at_most(node_id, "disputes", len(replica._agreement._claims), divergence.DISPUTES_MAX)
    if isinstance(raft.acting_as, Leader):
        _weigh_leader(node_id, raft, raft.acting_as)
    else:
        _exactly(node_id, "groups of one that does not lead", len(groups), 0)
    for session in replica.store.sessions.values():
        _at_most(node_id, f"replies of session {session.id}", len(session.replies), store.WINDOW)


def _weigh_leader(node_id: int, raft: Raft, leader: Leader) -> None:
    for peer, known in raft.progress.items():
        _at_most(node_id, f"appends under way to n{peer}", len(known.inflight), known.inflight.max_messages)
    limit = raft.config.max_uncommitted_bytes
    tail = raft.log.entries(raft.applied_index + 1, raft.last_index + 1)
    _at_most(node_id, "bytes not committed, as they are counted", leader.uncommitted_bytes, _bytes(tail))
    own = [e for e in tail if e.index > raft.commit_index and e.term == raft.term]
    largest = max((len(entry.data) for entry in own), default=0)
    # A leader subtracts committed entries of earlier terms from its count of uncommitted bytes,
    # although it never added them. So its own uncommitted entries may reach twice the limit.
    _at_most(node_id, "bytes not committed", _bytes(own), 2 * limit + largest)


def _bytes(entries: Iterable[Entry]) -> int:
    return sum(len(entry.data) for entry in entries)


class LogShare:
    """Checks that a member trims its log in memory after each snapshot."""

    def __init__(self, keep_entries: int) -> None:
        self._keep_entries = keep_entries
        self._saved: deque[int] = deque(maxlen=SNAPSHOTS_HELD_BACK)

    def on_saved(self, node_id: int, index: int, first_index: int, last_index: int) -> None:
        """Check that the log was trimmed after a snapshot up to `index` became durable."""
        self._saved.append(index)
        kept_max = last_index - self._saved[0] + self._keep_entries
        _at_most(node_id, "entries behind its snapshots", last_index - first_index + 1, kept_max)


def has_backlog(replicas: Iterable[Replica], sessions: Iterable[ClientSession]) -> bool:
    """Return whether more waits at these members or clients than is allowed at rest."""
    counts = [count for replica in replicas for count in _waiting(replica).values()]
    return any(count > AT_REST for count in (*counts, *(each.unanswered for each in sessions)))


def _waiting(replica: Replica) -> dict[str, int]:
    raft = replica.raft
    acting = raft.acting_as
    waiting = {
        "groups that wait": len(replica._groups),
        "entries that wait to be applied": len(replica._postponed),
        "writes under way": len(raft.lane.in_flight),
        "messages that wait for a write": len(raft.lane.held),
        "reads": len(acting.forwarded_reads) if isinstance(acting, Follower) else 0,
    }
    if isinstance(acting, Leader):
        waiting["reads"] = len(acting.reads.waiting) + len(acting.queued_reads)
    return waiting


def weigh_at_rest(node_id: int, replica: Replica) -> None:
    """Check that a member's internal queues are nearly empty after the cluster has recovered."""
    for what, count in _waiting(replica).items():
        _at_most(node_id, f"{what} at rest", count, AT_REST)
    for session in replica.store.sessions.values():
        kept = [seq for seq in session.replies if seq < session.acked_below]
        _exactly(node_id, f"replies of session {session.id} that were acknowledged", len(kept), 0)


def weigh_client(client_id: int, session: ClientSession) -> None:
    """Check that an idle client waits for at most `AT_REST` replies, which allows for a renewal and
    the results of its jobs."""
    if session.unanswered > AT_REST:
        raise Violation(
            "bounded memory",
            f"c{client_id} waits for {session.unanswered} answers at rest, but should wait for at most {AT_REST}",
            session=session.session_id,
        )


def _at_most(node_id: int, what: str, count: int, limit: int) -> None:
    if count > limit:
        raise Violation(
            "bounded memory",
            f"n{node_id} holds {count} {what}, but may hold at most {limit}",
            who=f"n{node_id}",
        )


def _exactly(node_id: int, what: str, count: int, wanted: int) -> None:
    if count != wanted:
        raise Violation(
            "bounded memory",
            f"n{node_id} holds {count} {what}, but should hold {wanted}",
            who=f"n{node_id}",
        )
