"""Implements one Raft member: a pure state machine from inputs to effects.

An input only appends to the list of effects. For each batch of inputs, the driver calls
`observe_time(now)`, passes in what arrived, calls `tick(now)`, drains the effects and performs them
as `effects` demands. There is no clock, randomness, I/O or re-entry, and no message of a peer
raises.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from quorker_core.raft import election, membership, proposals, reads, rejoin, replication, snapshots
from quorker_core.raft import messages as m
from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.effects import Dropped, DropReason, Effect, ReadFailed
from quorker_core.raft.log import entries_bytes
from quorker_core.raft.messages import NOBODY, NORMAL, EntryKind, Message, NodeId, SnapshotMeta
from quorker_core.raft.roles import Follower, Leader
from quorker_core.raft.state import RaftState

TERM_JUMP_MAX: Final = 1 << 20  # a message that skips more terms than this comes from a faulty peer
TERMLESS: Final = frozenset({m.ForwardProposal, m.ForwardRead, m.RejoinRequest, m.RejoinResponse})
RESPONSES: Final = frozenset({m.AppendResponse, m.HeartbeatResponse, m.VoteResponse, m.ReadResponse})
FROM_LEADER: Final = frozenset(election.FROM_LEADER)


class Raft(RaftState):
    """Implements one Raft member. Its methods are the inputs, and the attributes of `RaftState`
    show its state."""

    __slots__ = ()

    def __init__(self, config: RaftConfig, durable: DurableState, now: int = 0) -> None:
        super().__init__(config, durable, now)
        membership.apply_changes(self, self.applied_index)
        if not config.disable_config_validation:
            self.commit_to(membership.proven_commit(self.log))
        self.effects.clear()
        if flaw := durable.flaw():
            self.fatal("the disk holds what was promised", flaw)

    # What arrives

    def step(self, message: Message) -> None:
        """Handle a message from a peer. An invalid message is ignored and never raises."""
        sender = message.sender
        kind = type(message)
        if self.is_silent or message.to != self.node_id or sender in (self.node_id, NOBODY):
            return
        if kind in RESPONSES:
            if sender not in self.progress or (message.term != self.term and not self._admit_term(message)):
                return
        elif (message.term != self.term and not self._admit_term(message)) or (
            kind in FROM_LEADER and not election.heed_leader(self, sender)
        ):
            return
        HANDLERS[kind](self, message)

    def _admit_term(self, message: Message) -> bool:
        """Return whether a message of another term than ours is to be handled."""
        if not 0 <= message.term <= self.term + TERM_JUMP_MAX:
            return False
        if type(message) in TERMLESS:
            return True
        if message.term > self.term:
            return election.admit_higher_term(self, message)
        election.on_lower_term(self, message)
        return False

    def observe_time(self, now: int) -> None:
        """Set the time without firing timers, so that messages that have arrived can be handled
        first."""
        self.now = max(self.now, now)

    def tick(self, now: int) -> None:
        """Set the time, and fire the timers that are due. Any amount of time may have passed."""
        self.now = max(self.now, now)
        if not self.is_silent:
            election.tick(self)

    def next_deadline(self) -> int | None:
        """Return when `tick` must be called at the latest; None if nothing waits for time."""
        return election.next_deadline(self)

    # Requests of this member

    def propose(self, items: Sequence[bytes], context: int, kind: EntryKind = NORMAL) -> None:
        """Append one entry per item, or forward the items to the leader. An append yields
        `Accepted` with the last index, a refusal yields `Dropped`, and a forwarded proposal gets no
        answer."""
        if self.is_silent:
            self.effects.append(Dropped(context, DropReason.DISK_FAILED, NOBODY))
        else:
            proposals.propose(self, items, context, kind)

    def propose_config(self, change: ConfigChange, context: int) -> None:
        """Propose a configuration change. As with `propose`, `Accepted` or `Dropped` reports the
        outcome."""
        if self.is_silent:
            self.effects.append(Dropped(context, DropReason.DISK_FAILED, NOBODY))
        else:
            proposals.propose_config(self, change, context)

    def read(self, context: int) -> None:
        """Ask for the index of a linearizable read: ReadReady or ReadFailed follows."""
        if self.is_silent:
            self.effects.append(ReadFailed(context, DropReason.DISK_FAILED))
        else:
            reads.request(self, context)

    def announce_commit(self, peer: NodeId) -> None:
        """Send the commit index to `peer` without waiting for the next append. See
        `RaftConfig.lazy_commit`."""
        if isinstance(self.acting_as, Leader) and peer != self.node_id:
            replication.announce_commit(self, self.acting_as, peer)

    def transfer(self, to: NodeId) -> None:
        """Make `to` the leader. Proposals are dropped until it is, or for one election timeout."""
        if not self.is_silent:
            election.transfer(self, to)

    def campaign(self) -> None:
        """Stand for election."""
        if not self.is_silent:
            election.start(self)

    def forget_leader(self) -> None:
        """Forget a leader that the caller knows to be gone, so that this member can vote for
        another. This does nothing with lease reads."""
        if isinstance(self.acting_as, Follower) and not self.config.lease_reads:
            self.follow(self.acting_as, NOBODY)

    # What the disk and the state machine report

    def persisted(self, seq: int) -> None:
        """Report that every `Persist` up to `seq` is durable, and that its `then` effects were
        performed."""
        if self.is_silent:
            return
        if seq > self.lane.seq:
            self.fatal("the disk confirms what was written", f"confirmed {seq}, written {self.lane.seq}")
            return
        durable = self.lane.acknowledge(seq)
        if durable.snapshot is not None:
            snapshots.on_durable(self, durable.snapshot)
        if isinstance(self.acting_as, Leader):
            replication.count_own(self, self.acting_as)
        else:
            election.on_own_vote_durable(self)
        if not self.lane.in_flight:
            self.disk_stalled = False

    def persist_failed(self, seq: int, why: str) -> None:
        """Report that a write failed. The disk can no longer be trusted, so this member never
        leads, votes or answers again."""
        if not self.disk_failure:
            election.abdicate(self)
            self.become_follower(self.term, NOBODY)
            self.disk_failure = f"write {seq}: {why}"
            self.is_silent = True

    def disk_latency(self, oldest_unacknowledged: int) -> None:
        """Report the age of the oldest write in flight. A leader with a stalled disk steps down."""
        self.disk_stalled = oldest_unacknowledged > self.config.stall_timeout
        if self.disk_stalled and not self.is_silent and not self.decides_alone:
            election.abdicate(self)

    def applied(self, index: int) -> None:
        """Report that everything up to `index` is applied: configuration changes up to there take
        effect."""
        if self.is_silent:
            return
        if not self.applied_index <= index <= self.applying_index:
            offered = f"{self.applied_index}..{self.applying_index}"
            self.fatal("entries are applied in order", f"applied {index}, offered {offered}")
            return
        self._release_apply_budget(index)
        membership.on_applied(self, index)
        if self.installing is not None and index >= self.installing.index:
            self.installing = None

    def _release_apply_budget(self, index: int) -> None:
        if limit := self.config.max_committed_bytes_per_apply:
            done = self.log.entries(self.applied_index + 1, index + 1)
            self.applying_bytes = max(0, self.applying_bytes - entries_bytes(done))
            self.applying_paused = self.applying_bytes >= limit

    def snapshot_made(self, meta: SnapshotMeta, keep_from: int) -> None:
        """Report that a snapshot is durable: drop log entries before `keep_from` that it covers."""
        if not self.is_silent:
            snapshots.made(self, meta, keep_from)

    def trim(self, keep_from: int) -> None:
        """Drop applied entries before `keep_from` from memory, although no snapshot covers them.
        `wants_snapshot` becomes true if a follower later needs such a snapshot."""
        if not self.is_silent and self.first_index < keep_from <= self.applied_index + 1:
            self.log.compact(keep_from)
            self.trimmed_index = keep_from - 1

    @property
    def applied_meta(self) -> SnapshotMeta | None:
        """Return the metadata for a snapshot of the state machine as of the last `applied`.

        None while a received snapshot is being installed: the present state is about to be
        replaced.
        """
        term = self.log.term_at(self.applied_index)
        if term is None or self.installing is not None:
            return None
        return SnapshotMeta(self.applied_index, term, self.conf_state)

    def peer_unreachable(self, peer: NodeId) -> None:
        """Report that a message to `peer` was probably lost."""
        if isinstance(self.acting_as, Leader):
            replication.on_unreachable(self, peer)

    def snapshot_status(self, peer: NodeId, ok: bool) -> None:
        """Report whether the snapshot that was offered to `peer` has arrived there."""
        snapshots.on_status(self, peer, ok)

    # Effects for the driver

    @property
    def needs_drain(self) -> bool:
        """Return whether the driver may need to call `drain`. The result is False only for a leader
        that has nothing to send or apply."""
        leader = self.acting_as
        is_settled = type(leader) is Leader and not leader.appends_due and not leader.reads.is_due
        return not is_settled or bool(self.effects) or self.commit_index > self.applying_index

    def drain(self) -> tuple[Effect, ...]:
        """Return the effects of all inputs since the last call, in the order in which to perform
        them."""
        if not self.is_silent:  # messages go first, so that peers work while our disk writes
            leader = self.acting_as
            if type(leader) is Leader and (leader.appends_due or leader.reads.is_due):
                replication.flush(self, leader)
            if self.rejoining is not None:
                rejoin.finish_if_due(self, self.rejoining)
            seq = self.lane.seq
            self.write_changes()
            # Other members wait for a new write, so with `lazy_commit` applying is left to the next
            # drain.
            is_urgent = self.config.lazy_commit and self.lane.seq != seq
            if self.commit_index > self.applying_index and not is_urgent:
                replication.flush_applies(self)
        effects = self.effects
        if not effects:
            return ()
        self.effects = []
        return tuple(effects)

    def set_randomized_election_timeout(self, timeout: int) -> None:
        """Fix the election timeout until the next change of role. For tests."""
        self.randomized_election_timeout = timeout


def _on_transfer(raft: RaftState, message: m.ForwardTransfer) -> None:
    election.transfer(raft, message.target)


def _on_timeout_now(raft: RaftState, _message: m.TimeoutNow) -> None:
    election.on_timeout_now(raft)


HANDLERS: Final[dict[type, Callable[[RaftState, Any], None]]] = {
    m.AppendEntries: replication.on_append_entries,
    m.AppendResponse: replication.on_response,
    m.Heartbeat: replication.on_heartbeat,
    m.HeartbeatResponse: replication.on_response,
    m.RequestVote: election.on_request_vote,
    m.VoteResponse: election.on_vote_response,
    m.InstallSnapshot: snapshots.on_install_snapshot,
    m.TimeoutNow: _on_timeout_now,
    m.ForwardTransfer: _on_transfer,
    m.ForwardProposal: proposals.on_forward_proposal,
    m.ForwardRead: reads.on_forward_read,
    m.ReadResponse: reads.on_read_response,
    m.RejoinRequest: rejoin.on_request,
    m.RejoinResponse: rejoin.on_response,
}
