"""Checks that a leader replicates its log without delay, and without needless messages.

* After each drain, a follower with room in its window has been sent every entry, in full appends.
* A follower that turns out to lack entries gets an append at once. After a probe or a snapshot, it
  gets nothing until it answers. Stale answers change nothing.
* An entry is committed as soon as a majority has it. An append without entries needs a reason.
"""

from __future__ import annotations

from typing import Final

from quorker_core.raft import messages as m
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.effects import Effect, Send
from quorker_core.raft.log import ENTRY_OVERHEAD_BYTES
from quorker_core.raft.messages import NOBODY, Message, NodeId
from quorker_core.raft.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from quorker_core.raft.roles import Leader
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.prompt.watched import Watched

REPLICATION: Final = "replication keeps pace"


def _position(known: Progress) -> tuple[object, ...]:
    return known.state, known.match_index, known.next_index, known.flight, known.paused


class WatchedReplication(Watched):
    """Checks the appends of one member while it leads."""

    def __init__(self, config: RaftConfig, durable: DurableState, now: int = 0) -> None:
        super().__init__(config, durable, now)
        self._lagging: set[NodeId] = set()  # peers that have earned an append since the last drain
        self._probed: set[tuple[NodeId, int]] = set()  # peers and sessions that must answer first
        self._told: dict[NodeId, int] = {}  # the commit index in the last message to each peer
        self._drained_index = 0
        self._announced: dict[NodeId, int] = {}  # the commit index that the driver wants each peer told
        self._was_changing = False

    def _wrong(self, peer: NodeId, what: str) -> Violation:
        return Violation(REPLICATION, f"{self} {what} n{peer}")

    # ------------------------------------------------------------------ news of followers

    def step(self, message: Message) -> None:
        is_leader = type(self.acting_as) is Leader and message.term == self.term
        if not is_leader or not (type(message) is m.AppendResponse or type(message) is m.HeartbeatResponse):
            self._was_changing |= type(message) is m.ForwardTransfer
            super().step(message)
        elif (known := self.progress.get(message.sender)) is None:
            super().step(message)
        elif message.session != known.session:
            self._step_stale(message, known)
        elif message.rejoin not in (0, known.rejoin):
            super().step(message)
            self._lagging.add(message.sender)
            if self.progress[message.sender].match_index:
                raise self._wrong(message.sender, "still counts the lost entries of")
        elif type(message) is m.AppendResponse:
            self._step_response(message, known)
        else:
            self._probed.discard((message.sender, known.session))
            if known.match_index < self.log.last_index or known.state is PROBE:
                self._lagging.add(message.sender)
            super().step(message)

    def _step_stale(self, message: Message, known: Progress) -> None:
        before, commit_index, rejoin = _position(known), self.commit_index, known.rejoin
        super().step(message)
        if known.rejoin != rejoin and self.commit_index > commit_index:
            return  # the answer ended a rejoin, and the new commit index is announced
        if _position(known) != before:
            raise self._wrong(message.sender, "acts on a stale answer of")

    def _step_response(self, response: m.AppendResponse, known: Progress) -> None:
        peer, index, is_probed = response.sender, response.index, known.state is PROBE
        is_news, is_current = index > known.match_index, response.flight == known.flight
        if response.rejected:
            is_awaited = index == known.next_index - 1 if is_probed else is_news
            is_news = is_awaited and is_current and known.state is not SNAPSHOT
        elif is_probed and is_current:
            is_news = index >= known.match_index
        if not is_news:
            self._step_stale(response, known)
            return
        self._probed.discard((peer, known.session))
        super().step(response)
        if response.rejected:
            self._lagging.add(peer)
            limit = max(known.match_index, min(response.hint_index, index - 1))
            if known.state is not PROBE or known.next_index - 1 > limit:
                raise self._wrong(peer, "does not follow the hint of")
        else:
            self._check_acknowledged(peer, known, index)

    def _check_acknowledged(self, peer: NodeId, known: Progress, index: int) -> None:
        log, leader = self.log, self.acting_as
        if known.match_index != index or (known.state is not REPLICATE and index + 1 >= log.first_index):
            raise self._wrong(peer, "does not pipeline its appends to")
        if index > self.commit_index and log.term_at(index) == self.term:
            progress = self.progress.items()
            if self.is_quorum(
                [node for node, its in progress if its.match_index >= index and not its.rejoin]
            ):
                raise self._wrong(peer, f"does not commit {index} after the answer of")
        is_successor = type(leader) is Leader and leader.transfer_to == peer and index == log.last_index
        if is_successor and not self.said(m.TimeoutNow, peer):
            raise self._wrong(peer, "does not finish its transfer to")

    def peer_unreachable(self, peer: NodeId) -> None:
        known = self.progress.get(peer) if self.leader == self.node_id else None
        wanted = known and _position(known)
        if known and known.state is REPLICATE:
            wanted = PROBE, known.match_index, known.match_index + 1, known.flight + 1, False
        super().peer_unreachable(peer)
        if known and _position(known) != wanted:
            raise self._wrong(peer, "does not resume after the last acknowledged entry of")

    def snapshot_status(self, peer: NodeId, ok: bool) -> None:
        known = self.progress.get(peer) if self.leader == self.node_id else None
        index = known.pending_snapshot if known else 0
        super().snapshot_status(peer, ok)
        if known and index:
            self._probed.add((peer, known.session))
            if known.state is not PROBE or known.next_index - 1 != max(known.match_index, index * ok):
                raise self._wrong(peer, "ignores the outcome of its snapshot for")

    def announce_commit(self, peer: NodeId) -> None:
        known = self.progress.get(peer)
        self._announced[peer] = min(self.commit_index, known.match_index if known else 0)
        super().announce_commit(peer)

    def transfer(self, to: NodeId) -> None:
        self._was_changing = True
        super().transfer(to)

    # ------------------------------------------------------------------ what the leader sends

    def drain(self) -> tuple[Effect, ...]:
        effects, leader = super().drain(), self.acting_as
        if type(leader) is Leader:
            for effect in effects:
                if type(effect) is Send:
                    self._check_sent(effect.message)
            for peer in self.peers:
                self._check_served(peer, self.progress[peer])
            self._drained_index = self.log.last_index
            self._was_changing = (
                leader.pending_config_index > self.applied_index or leader.transfer_to != NOBODY
            )
        else:
            self._was_changing = True
        self._lagging.clear()
        self._announced.clear()
        return effects

    def _check_sent(self, message: Message) -> None:
        peer = message.to
        if type(message) is m.Heartbeat:
            self._told[peer] = message.commit_index
        if type(message) is not m.AppendEntries:
            return
        if (peer, message.session) in self._probed:
            raise self._wrong(peer, "does not wait for the answer of")
        if message.entries:
            self._check_size(message)
            if self.progress[peer].state is PROBE:
                self._probed.add((peer, message.session))
        elif not self._needs_empty_append(peer):
            raise self._wrong(peer, "has no reason for an empty append to")
        self._told[peer] = message.commit_index
        self._lagging.discard(peer)

    def _needs_empty_append(self, peer: NodeId) -> bool:
        if peer in self._lagging or self._was_changing or self.log.last_index != self._drained_index:
            return True
        return peer in self._announced or not self.config.lazy_commit

    def _check_size(self, append: m.AppendEntries) -> None:
        entries, room = append.entries, self.config.max_append_bytes
        for entry in entries:
            room -= len(entry.data) + ENTRY_OVERHEAD_BYTES
        following = self.log.entry(entries[-1].index + 1)
        if (room < 0 and entries[1:]) or (following and len(following.data) + ENTRY_OVERHEAD_BYTES <= room):
            raise self._wrong(append.to, f"leaves {room} bytes free in an append to")

    def _check_served(self, peer: NodeId, known: Progress) -> None:
        if known.state is SNAPSHOT or known.next_index < self.log.first_index:
            return
        if peer in self._lagging and (peer, known.session) not in self._probed:
            raise self._wrong(peer, "sends nothing to the lagging")
        if known.state is not REPLICATE:
            return
        if known.next_index <= self.log.last_index and not known.inflight.is_full:
            raise self._wrong(peer, "holds back entries for")
        if peer in self._announced or not self.config.lazy_commit:
            owed = min(self._announced.get(peer, self.commit_index), known.match_index)
            if max(self._told.get(peer, 0), self.snapshot.index) < owed and not known.paused:
                raise self._wrong(peer, "holds back its commit index from")
