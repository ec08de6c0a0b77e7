"""Notices members that are connected but do not answer, such as a frozen process.

Their connections time out much later. Only the status uses this; Raft has its own timers.
"""

from __future__ import annotations

from typing import Final

from quorker_core.raft.core import Raft
from quorker_core.raft.messages import NOBODY, NodeId

SILENT_MS: Final = 3_000
STEP_MS_MAX: Final = 250  # a pause of this process does not count against the others


class Silence:
    """Tracks how long each peer has been silent. `by_peer` has the milliseconds since its last
    message; set a peer to 0 when a message arrives."""

    def __init__(self, raft: Raft) -> None:
        self.by_peer: dict[NodeId, int] = {}
        self._raft = raft
        self._ticked_ms = raft.now

    def tick(self, now_ms: int) -> None:
        """Count the time for the peers that should send something. Followers send each other
        nothing while there is a leader."""
        raft = self._raft
        step_ms, self._ticked_ms = min(STEP_MS_MAX, now_ms - self._ticked_ms), now_ms
        if raft.leader == raft.node_id:
            expected = raft.peers
        elif raft.leader != NOBODY:
            expected = (raft.leader,)
        else:  # nobody requests the vote of a learner
            expected = raft.conf_state.voters if raft.node_id in raft.conf_state.voters else ()
        self.by_peer = {peer: self.by_peer.get(peer, 0) + step_ms for peer in expected}

    def describe(self, peer: NodeId) -> str:
        """Return how long the peer has been silent, or "" if that is not unusual."""
        silent_ms = self.by_peer.get(peer, 0)
        is_silent = silent_ms >= max(SILENT_MS, 3 * self._raft.config.election_timeout)
        return f"connected, but silent for {silent_ms // 1000} s" if is_silent else ""
