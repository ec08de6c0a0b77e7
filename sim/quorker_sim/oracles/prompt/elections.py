"""Checks that elections happen when they are needed, and only then (§5.2, §3.10, §9.6).

* A healthy voter campaigns after one to two election timeouts of silence, or when it is asked to.
* A candidate gets every vote that it may have, and gives up exactly when it cannot win.
* A leader sends heartbeats once in each interval, and stays while a majority answers.
* A transfer begins at once, and has a whole election timeout.
"""

from __future__ import annotations

from typing import Final

from quorker_core.raft import messages as m
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.messages import NOBODY, Message, NodeId
from quorker_core.raft.roles import Candidate, Follower, Leader, PreCandidate
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.prompt.watched import Watched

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
            raise Violation(ELECTIONS, f"{self} {otherwise}")

    @property
    def _is_fit(self) -> bool:
        return self.is_voter and not (self.disk_stalled or self.rejoining or self.installing)

    # ------------------------------------------------------------------ timers

    def become_candidate(self) -> None:
        # A disk can stall during a pre-vote. That is harmless: its own vote must be durable.
        has_just_stalled = self.disk_stalled and isinstance(self.acting_as, PreCandidate)
        self._require(self._is_fit or has_just_stalled, "campaigns although it cannot lead")
        self._quiet_since = self.now
        super().become_candidate()

    def become_leader(self) -> Leader:
        self._beat_at, self._answered_at = self.now, {}
        return super().become_leader()

    def tick(self, now: int) -> None:
        before, timeout = self.acting_as, self.config.election_timeout
        if isinstance(before, Leader):
            self._tick_leader(now, before)
            return
        quiet_ms = now - self._quiet_since
        super().tick(now)
        if self.acting_as is not before:
            self._quiet_since = now
            self._require(self._is_fit and quiet_ms >= timeout, f"campaigns after {quiet_ms} ms of silence")
            asks_first = self.config.pre_vote and not self.is_quorum({self.node_id})
            self._require(isinstance(self.acting_as, PreCandidate) == asks_first, "ignores `pre_vote`")
        self._check_deadline(now + 2 * timeout if self._is_fit else None)

    def _tick_leader(self, now: int, leader: Leader) -> None:
        config, target, effects = self.config, leader.transfer_to, len(self.effects)
        super().tick(now)
        since = now - config.election_timeout
        if self.acting_as is not leader:
            counted = [peer for peer in self.peers if not self.progress[peer].rejoin]
            heard = {self.node_id, *(peer for peer in counted if self._answered_at.get(peer, since) > since)}
            self._require(config.check_quorum and not self.is_quorum(heard), "steps down without need")
            return
        if target != NOBODY:
            is_over = self._transfer_at <= since
            self._require(is_over == (leader.transfer_to == NOBODY), "does not give a transfer one timeout")
        is_due = now - self._beat_at >= config.heartbeat_interval
        self._require(len(self.effects) - effects == is_due * len(self.peers), "sends heartbeats off time")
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
        """Check that a leader or candidate of an earlier term is told of ours."""
        config = self.config
        if isinstance(message, m.AppendEntries | m.Heartbeat) and (config.pre_vote or config.check_quorum):
            self._require(self.said(m.AppendResponse, message.sender), "does not tell a deposed leader")
        elif isinstance(message, m.RequestVote) and message.pre_vote == config.pre_vote:
            self._require(self.said(m.VoteResponse, message.sender), "does not tell a stale candidate")

    def _step_request(self, request: m.RequestVote) -> None:
        config, candidate, is_later = self.config, request.sender, request.term > self.term
        has_leader = self.leader != NOBODY and self.now - self.timer_base < config.election_timeout
        is_loyal = is_later and config.check_quorum and has_leader and not request.transfer
        is_free = is_later or self.voted_for == candidate or self.voted_for == self.leader == NOBODY
        is_current = (request.last_term, request.last_index) >= (self.log.last_term, self.last_index)
        earlier = self.said(m.VoteResponse, candidate)
        super().step(request)
        if earlier:  # In a batch of inputs, an answer may belong to another request.
            return
        answers = self.said(m.VoteResponse, candidate)
        wanted = [] if is_loyal else [is_free and is_current and not self.rejoining]
        self._require([each.granted for each in answers] == wanted, f"answers n{candidate} wrongly")
        if wanted == [False]:
            self._require(answers[0].commit_index == self.commit_index, "rejects without its commit index")
        elif wanted and not request.pre_vote:
            self._quiet_since = self.now

    def _step_vote(self, vote: m.VoteResponse) -> None:
        before, term = self.acting_as, self.term
        super().step(vote)
        if self.leader != self.node_id and self.log.term_at(vote.commit_index) == vote.commit_term:
            self._require(self.commit_index >= vote.commit_index, "ignores the commit index of a voter")
        if isinstance(before, Candidate | PreCandidate) and self.term == term:
            can_win = self.is_quorum([each for each in self.progress if before.votes.get(each, True)])
            if isinstance(self.acting_as, Follower):
                self._require(not can_win or self.has_change_to(self.commit_index), "gives up too early")
            else:
                self._require(can_win, "continues a lost campaign")

    # ------------------------------------------------------------------ transfers

    def _step_transfer(self, message: Message) -> None:
        before, target = self.acting_as, self._target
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
            self._require(not self.leader or self.said(m.ForwardTransfer, self.leader), "drops a transfer")
        elif to == self.node_id:
            self._require(self._target == NOBODY, "does not cancel its transfer")
        elif to not in self.configuration.voters or self.progress[to].rejoin:
            self._require(self._target == previous, f"hands over to n{to}, which has no vote")
        elif to != previous:
            self._transfer_at = self.now
            is_behind = self.progress[to].match_index < self.last_index
            has_begun = self._target == to and (is_behind or self.said(m.TimeoutNow, to))
            self._require(has_begun, f"does not hand over to n{to}")
