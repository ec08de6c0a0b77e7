"""Checks that a leader replicates its log without delay, by the messages that it gets and sends.

* A follower that has acknowledged all that it was sent gets each further entry at once.
* An append is as full as its limit allows.
* An entry is committed with the answer that completes a majority.
"""

from __future__ import annotations

from typing import Final

from quorker_core.raft import messages as m
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.effects import Effect, Send
from quorker_core.raft.log import ENTRY_OVERHEAD_BYTES
from quorker_core.raft.messages import Message, NodeId
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.prompt.watched import Watched

REPLICATION: Final = "replication keeps pace"


class WatchedReplication(Watched):
    """Checks the appends of one member while it leads."""

    def __init__(self, config: RaftConfig, durable: DurableState, now: int = 0) -> None:
        super().__init__(config, durable, now)
        self._sent: dict[NodeId, int] = {}  # the last index of the newest append to each peer
        self._idle: dict[NodeId, int] = {}  # the same, of the peers that have acknowledged it

    def _wrong(self, peer: NodeId, what: str) -> Violation:
        return Violation(REPLICATION, f"{self} {what} n{peer}")

    def _match_of(self, peer: NodeId) -> int:
        is_follower = self.leader == self.node_id and peer in self.progress
        return self.progress[peer].match_index if is_follower else 0

    def step(self, message: Message) -> None:
        peer, before = message.sender, self._match_of(message.sender)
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
            raise self._wrong(peer, f"does not commit {index} after the answer of")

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
