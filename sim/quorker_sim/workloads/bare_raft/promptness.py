"""Checks that one Raft member acts at once, and not without a reason.

Elections happen when they are needed, and only then (§5.2, §3.10, §9.6).

* A healthy voter campaigns after one to two election timeouts of silence, or when it is asked to.
* A candidate gets every vote that it may have, and gives up exactly when it cannot win.
* A leader sends heartbeats once in each interval, and stays while a majority answers.
* A transfer begins at once, and has a whole election timeout.

A leader replicates its log without delay, as the messages that it gets and sends show.

* A follower that has acknowledged all that it was sent gets each further entry at once.
* An append is as full as its limit allows.
* An entry is committed with the answer that completes a majority.

A member does what it is asked to do, or gives a true reason why it cannot.

* A proposal is appended as it is, forwarded, or dropped for a reason that holds.
* A membership change gives each node that it names the requested role.
"""

from collections.abc import Container, Sequence
from typing import Final

from quorker_core.raft import messages as m
from quorker_core.raft.confchange import ChangeKind, ConfigChange, Transition, decode_change
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Accepted, Dropped, DropReason, Effect, Send
from quorker_core.raft.log import ENTRY_OVERHEAD_BYTES
from quorker_core.raft.messages import CONFIG_KINDS, NOBODY, NORMAL, ConfState, EntryKind, Message, NodeId
from quorker_core.raft.roles import Candidate, Follower, Leader, PreCandidate
from quorker_sim.cluster.stories.words import format_change, format_configuration, format_record
from quorker_sim.oracles.raft_checks import has_quorum
from quorker_sim.world.violation import Violation


class Watched(Raft):
    """Adds read-only helpers for the checks to a Raft member, without changing its behavior."""

    def __str__(self) -> str:
        return f"n{self.node_id}, in term {self.term},"

    def said[M](self, kind: type[M], to: NodeId) -> list[M]:
        """Return the messages of one kind for a peer since the last drain."""
        sends = [each for each in (*self.effects, *self.lane.held) if type(each) is Send and each.to == to]
        return [each.message for each in sends if isinstance(each.message, kind)]

    def is_quorum(self, nodes: Container[NodeId]) -> bool:
        return has_quorum(self.conf_state, lambda voter: voter in nodes)

    def has_change_to(self, index: int) -> bool:
        """Return whether the log has an unapplied membership change up to `index`."""
        return any(each.kind in CONFIG_KINDS for each in self.log.entries(self.applied_index + 1, index + 1))


# ---------------------------------------------------------------------- elections

ELECTIONS: Final = "elections only when needed"
FROM_LEADER: Final = frozenset({m.AppendEntries, m.Heartbeat, m.InstallSnapshot})


class WatchedElections(Watched):
    """Checks the timers, votes and leadership transfers of one member."""

    def __init__(self, config: RaftConfig, durable: DurableState, now: int = 0) -> None:
        super().__init__(config, durable, now)
        self._quiet_since = self._beat_at = self._transfer_at = now
        self._answered_at: dict[NodeId, int] = {}

    def _require(self, holds: object, otherwise: str) -> None:
        if not holds and not self.is_silent:
            raise Violation(ELECTIONS, f"{self} {otherwise}", term=self.term)

    @property
    def _is_fit(self) -> bool:
        return self.is_voter and not (self.disk_stalled or self.rejoining or self.installing)

    # ------------------------------------------------------------------ timers

    def become_candidate(self) -> None:
        # A member whose disk stalls during its pre-vote may still campaign. That is harmless,
        # because it cannot win until its own vote is durable.
        has_just_stalled = self.disk_stalled and isinstance(self.acting_as, PreCandidate)
        self._require(self._is_fit or has_just_stalled, "campaigns although it cannot lead")
        self._quiet_since = self.now
        super().become_candidate()

    def become_leader(self) -> Leader:
        self._beat_at = self.now
        self._answered_at = {}
        return super().become_leader()

    def tick(self, now: int) -> None:
        before = self.acting_as
        timeout = self.config.election_timeout
        if isinstance(before, Leader):
            self._tick_leader(now, before)
            return
        quiet_ms = now - self._quiet_since
        super().tick(now)
        if self.acting_as is not before:
            self._quiet_since = now
            self._require(
                self._is_fit and quiet_ms >= timeout,
                f"campaigns after {quiet_ms} ms of silence, before its election timeout or while it cannot lead",
            )
            asks_first = self.config.pre_vote and not self.is_quorum({self.node_id})
            self._require(isinstance(self.acting_as, PreCandidate) == asks_first, "ignores `pre_vote`")
        self._check_deadline(now + 2 * timeout if self._is_fit else None)

    def _tick_leader(self, now: int, leader: Leader) -> None:
        config = self.config
        target = leader.transfer_to
        effects = len(self.effects)
        super().tick(now)
        since = now - config.election_timeout
        if self.acting_as is not leader:
            counted = [peer for peer in self.peers if not self.progress[peer].rejoin]
            heard = {self.node_id, *(peer for peer in counted if self._answered_at.get(peer, since) > since)}
            self._require(config.check_quorum and not self.is_quorum(heard), "steps down without need")
            return
        if target != NOBODY:
            is_over = self._transfer_at <= since
            self._require(
                is_over == (leader.transfer_to == NOBODY),
                "does not end a leadership transfer after exactly one timeout",
            )
        is_due = now - self._beat_at >= config.heartbeat_interval
        heartbeats = len(self.peers) if is_due else 0
        self._require(len(self.effects) - effects == heartbeats, "sends heartbeats too early or too late")
        if is_due:
            self._beat_at = now
        latest = self._beat_at + config.heartbeat_interval
        if config.check_quorum or leader.transfer_to != NOBODY:
            latest = min(latest, self.timer_base + config.election_timeout)
        self._check_deadline(latest if self.peers else None)

    def _check_deadline(self, latest: int | None) -> None:
        """Check that the member neither sleeps beyond `latest`, nor wakes up with nothing to do."""
        deadline = self.next_deadline()
        is_right = deadline is None if latest is None else self.now < (deadline or 0) <= latest
        self._require(is_right, "sets its timer wrongly")

    # ------------------------------------------------------------------ messages

    def step(self, message: Message) -> None:
        if message.term < self.term:
            super().step(message)
            self._check_stale(message)
        elif type(message) in FROM_LEADER:
            self._quiet_since = self.now
            super().step(message)
        elif type(message) is m.AppendResponse or type(message) is m.HeartbeatResponse:
            known = self.progress.get(message.sender)
            if known and known.session == message.session:
                self._answered_at[message.sender] = self.now
            super().step(message)
        elif type(message) is m.RequestVote:
            self._step_request(message)
        elif type(message) is m.VoteResponse and message.sender in self.progress:
            self._step_vote(message)
        else:
            self._step_transfer(message)

    def _check_stale(self, message: Message) -> None:
        """Check that this member answers a leader or candidate of an earlier term, which so learns
        the current term."""
        config = self.config
        if isinstance(message, m.AppendEntries | m.Heartbeat) and (config.pre_vote or config.check_quorum):
            self._require(
                self.said(m.AppendResponse, message.sender), "does not tell a deposed leader the new term"
            )
        elif isinstance(message, m.RequestVote) and message.pre_vote == config.pre_vote:
            self._require(
                self.said(m.VoteResponse, message.sender), "does not tell a stale candidate the new term"
            )

    def _step_request(self, request: m.RequestVote) -> None:
        config = self.config
        candidate = request.sender
        is_later = request.term > self.term
        has_leader = self.leader != NOBODY and self.now - self.timer_base < config.election_timeout
        is_loyal = is_later and config.check_quorum and has_leader and not request.transfer
        is_free = is_later or self.voted_for == candidate or self.voted_for == self.leader == NOBODY
        is_current = (request.last_term, request.last_index) >= (self.log.last_term, self.last_index)
        earlier = self.said(m.VoteResponse, candidate)
        super().step(request)
        # The candidate already has an answer in this batch of inputs, so the answers cannot be told
        # apart.
        if earlier:
            return
        answers = self.said(m.VoteResponse, candidate)
        wanted = [] if is_loyal else [is_free and is_current and not self.rejoining]
        self._require(
            [each.granted for each in answers] == wanted, f"answers the vote request of n{candidate} wrongly"
        )
        if wanted == [False]:
            self._require(
                answers[0].commit_index == self.commit_index,
                "refuses a vote without sending its commit index",
            )
        elif wanted and not request.pre_vote:
            self._quiet_since = self.now

    def _step_vote(self, vote: m.VoteResponse) -> None:
        before = self.acting_as
        term = self.term
        super().step(vote)
        if self.leader != self.node_id and self.log.term_at(vote.commit_index) == vote.commit_term:
            self._require(self.commit_index >= vote.commit_index, "ignores the commit index of a voter")
        if isinstance(before, Candidate | PreCandidate) and self.term == term:
            can_win = self.is_quorum([each for each in self.progress if before.votes.get(each, True)])
            if isinstance(self.acting_as, Follower):
                self._require(
                    not can_win or self.has_change_to(self.commit_index),
                    "gives up an election that it can still win",
                )
            else:
                self._require(can_win, "continues a lost campaign")

    # ------------------------------------------------------------------ transfers

    def _step_transfer(self, message: Message) -> None:
        before = self.acting_as
        target = self._target
        super().step(message)
        if type(message) is m.ForwardTransfer and self.acting_as is before:
            self._check_transfer(message.target, target)
        elif type(message) is m.TimeoutNow and isinstance(before, Follower) and self._is_fit:
            campaigns = isinstance(self.acting_as, Candidate)
            self._require(campaigns != self.has_change_to(self.commit_index), "mishandles `TimeoutNow`")

    @property
    def _target(self) -> NodeId:
        return self.acting_as.transfer_to if isinstance(self.acting_as, Leader) else NOBODY

    def transfer(self, to: NodeId) -> None:
        target = self._target
        super().transfer(to)
        self._check_transfer(to, target)

    def _check_transfer(self, to: NodeId, previous: NodeId) -> None:
        if self.leader != self.node_id:
            self._require(
                not self.leader or self.said(m.ForwardTransfer, self.leader),
                "does not forward a leadership transfer",
            )
        elif to == self.node_id:
            self._require(self._target == NOBODY, "does not cancel its transfer")
        elif to not in self.configuration.voters or self.progress[to].rejoin:
            self._require(self._target == previous, f"hands over to n{to}, which has no vote")
        elif to != previous:
            self._transfer_at = self.now
            is_behind = self.progress[to].match_index < self.last_index
            has_begun = self._target == to and (is_behind or self.said(m.TimeoutNow, to))
            self._require(has_begun, f"does not hand over to n{to}")


# ---------------------------------------------------------------------- replication

REPLICATION: Final = "replication keeps pace"


class WatchedReplication(Watched):
    """Checks the appends of one member while it leads."""

    def __init__(self, config: RaftConfig, durable: DurableState, now: int = 0) -> None:
        super().__init__(config, durable, now)
        self._sent: dict[NodeId, int] = {}  # the last index of the newest append to each peer
        # This has the items of `_sent` for the peers that have acknowledged their newest append.
        self._idle: dict[NodeId, int] = {}

    def _wrong(self, peer: NodeId, what: str) -> Violation:
        return Violation(REPLICATION, f"{self} {what} n{peer}", entry=self.last_index, who=f"n{peer}")

    def _match_of(self, peer: NodeId) -> int:
        is_follower = self.leader == self.node_id and peer in self.progress
        return self.progress[peer].match_index if is_follower else 0

    def step(self, message: Message) -> None:
        peer = message.sender
        before = self._match_of(message.sender)
        super().step(message)
        index = self._match_of(peer)
        if index < before or (type(message) is m.AppendResponse and message.rejected):
            self._idle.pop(peer, None)
        elif index > before:
            if index >= self._sent.get(peer, 0):
                self._idle[peer] = index
            self._check_commit(peer, index)

    def _check_commit(self, peer: NodeId, index: int) -> None:
        having = [node for node, its in self.progress.items() if its.match_index >= index and not its.rejoin]
        if index > self.commit_index and self.log.term_at(index) == self.term and self.is_quorum(having):
            raise self._wrong(peer, f"does not commit entry {index} after the answer of")

    def peer_unreachable(self, peer: NodeId) -> None:
        self._idle.pop(peer, None)
        super().peer_unreachable(peer)

    def drain(self) -> tuple[Effect, ...]:
        effects = super().drain()
        for effect in effects:
            if type(effect) is Send and type(effect.message) is m.AppendEntries and effect.message.entries:
                self._on_append(effect.message)
        self._idle = {peer: index for peer, index in self._idle.items() if self._match_of(peer) == index}
        for peer, index in self._idle.items():
            if self.log.first_index <= index + 1 <= self.log.last_index:
                raise self._wrong(peer, "holds back entries for")
        return effects

    def _on_append(self, append: m.AppendEntries) -> None:
        entries = append.entries
        self._sent[append.to] = entries[-1].index
        self._idle.pop(append.to, None)
        if self.leader != self.node_id:
            return
        room = self.config.max_append_bytes - sum(len(entry.data) + ENTRY_OVERHEAD_BYTES for entry in entries)
        following = self.log.entry(entries[-1].index + 1)
        if (room < 0 and entries[1:]) or (following and len(following.data) + ENTRY_OVERHEAD_BYTES <= room):
            raise self._wrong(append.to, f"leaves {room} bytes free in an append to")


# ---------------------------------------------------------------------- requests

REQUESTS: Final = "requests are served"


class WatchedRequests(Watched):
    """Checks the proposals and membership changes of one member."""

    def propose(self, items: Sequence[bytes], context: int, kind: EntryKind = NORMAL) -> None:
        obstacles = self._obstacles()
        count = len(self.effects)
        super().propose(items, context, kind)
        outcome = self.effects[count:]
        if outcome and type(outcome[-1]) is Dropped:
            unapplied = [each.data for each in self.log.entries(self.applied_index + 1, self.last_index + 1)]
            if any(unapplied) and sum(map(len, (*unapplied, *items))) > self.config.max_uncommitted_bytes:
                obstacles.append(DropReason.TOO_MUCH_UNCOMMITTED)
        self._check_outcome(outcome, obstacles)

    def propose_config(self, change: ConfigChange, context: int) -> None:
        obstacles = self._obstacles()
        count = len(self.effects)
        leader = self.acting_as
        if isinstance(leader, Leader):
            is_pending = leader.pending_config_index > self.applied_index
            if is_pending or bool(self.conf_state.voters_outgoing) != _is_leaving(change):
                obstacles.append(DropReason.CONFIG_PENDING)
        super().propose_config(change, context)
        match self.effects[count:]:
            case [Dropped(reason=DropReason.TOO_MUCH_UNCOMMITTED)]:
                pass  # `propose` checks this limit.
            case [Accepted(index=index)] if not obstacles:
                (entry,) = self.log.entries(index, index + 1)
                if entry.kind is NORMAL or decode_change(entry.data, entry.kind) != change:
                    raise Violation(
                        REQUESTS,
                        f"{self} appends entry {index}, which does not hold the request to {format_change(change)}",
                        entry=index,
                    )
            case outcome:
                self._check_outcome(outcome, obstacles)

    def _obstacles(self) -> list[DropReason]:
        leader = self.acting_as
        if self.is_silent:
            return [DropReason.DISK_FAILED]
        if isinstance(leader, Leader):
            return [] if leader.transfer_to == NOBODY else [DropReason.TRANSFERRING]
        if self.leader == NOBODY:
            return [DropReason.NO_LEADER]
        return [DropReason.NOT_LEADER] if self.config.disable_proposal_forwarding else []

    def _check_outcome(self, outcome: list[Effect], obstacles: list[DropReason]) -> None:
        match outcome:
            case [Accepted() | Send(message=m.ForwardProposal())] if not obstacles:
                pass
            case [Dropped(reason=reason)] if reason in obstacles:
                pass
            case _:
                raise Violation(
                    REQUESTS,
                    f"{self} answers a proposal with {format_record(outcome or None)}, "
                    f"but should {f'refuse it ({format_record(obstacles)})' if obstacles else 'accept or forward it'}",
                    term=self.term,
                )

    def applied(self, index: int) -> None:
        entries = self.log.entries(self.config_index + 1, index + 1)
        members = self.conf_state
        last_index = self.log.last_index
        super().applied(index)
        for entry in entries:
            if entry.kind in CONFIG_KINDS and not self.is_silent:
                members = _requested(members, decode_change(entry.data, entry.kind))
        if members is not self.conf_state and members != self.conf_state:
            raise Violation(
                REQUESTS,
                f"{self} has {format_configuration(self.conf_state)} after entry {index}, but the request was for {format_configuration(members)}",
                entry=index,
            )
        if self.log.last_index != last_index and not members.auto_leave:
            raise Violation(REQUESTS, f"{self} appends an entry that nobody requested", entry=self.last_index)


def _is_leaving(change: ConfigChange) -> bool:
    return not change.changes and change.transition is Transition.AUTO


def _requested(old: ConfState, change: ConfigChange) -> ConfState:
    """Return the members after a change, or the old members if the change is impossible (§4.3)."""
    roles = dict.fromkeys((*old.learners, *old.learners_next), ChangeKind.ADD_LEARNER)
    roles |= dict.fromkeys(old.voters, ChangeKind.ADD_VOTER)
    roles |= {step.node_id: step.kind for step in change.changes if step.kind is not ChangeKind.UPDATE}
    voters = tuple(sorted(node for node in roles if node and roles[node] is ChangeKind.ADD_VOTER))
    learners = sorted(node for node in roles if node and roles[node] is ChangeKind.ADD_LEARNER)
    if not voters or bool(old.voters_outgoing) != _is_leaving(change):
        return old
    outgoing = old.voters if change.changes[1:] or change.transition is not Transition.AUTO else ()
    return ConfState(
        voters=voters,
        voters_outgoing=outgoing,
        learners=tuple(node for node in learners if node not in outgoing),
        learners_next=tuple(node for node in learners if node in outgoing),
        auto_leave=bool(outgoing) and change.transition is not Transition.EXPLICIT,
    )


class WatchedRaft(WatchedElections, WatchedReplication, WatchedRequests):
    """Behaves as `Raft`, but raises a violation if it acts too late or without a reason."""
