"""Provides what the oracles for one Raft member share."""

from __future__ import annotations

from collections.abc import Container
from typing import TypeVar

from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Send
from quorker_core.raft.messages import CONFIG_KINDS, NodeId
from quorker_sim.oracles.checks import has_quorum

M = TypeVar("M")


class Watched(Raft):
    """Adds views to a Raft member, and changes nothing."""

    def __str__(self) -> str:
        return f"n{self.node_id} in term {self.term} at {self.now} ms"

    def said(self, kind: type[M], to: NodeId) -> list[M]:
        """Return the messages of one kind for a peer since the last drain."""
        sends = [each for each in (*self.effects, *self.lane.held) if type(each) is Send and each.to == to]
        return [each.message for each in sends if isinstance(each.message, kind)]

    def is_quorum(self, nodes: Container[NodeId]) -> bool:
        return has_quorum(self.conf_state, lambda voter: voter in nodes)

    def has_change_to(self, index: int) -> bool:
        """Return whether the log has an unapplied membership change up to `index`."""
        return any(each.kind in CONFIG_KINDS for each in self.log.entries(self.applied_index + 1, index + 1))
