"""Notices members that are connected but do not answer, such as a frozen process.

Their connections time out much later. The status and the shutdown use this, but Raft does not.
"""

from typing import Final

from quorker_core.raft.core import Raft
from quorker_core.raft.messages import NOBODY, NodeId

SILENT_MS: Final = 3_000
STEP_MS_MAX: Final = 1_250  # a longer time between ticks means that this process was paused, not its peers


class Silence:
    """Tracks how long each peer has been silent. Set `heard_ms` when a message arrives, and call
    `tick` once a second."""

    def __init__(self, raft: Raft) -> None:
        self.heard_ms: dict[NodeId, int] = {}  # when each peer was heard from since the last tick
        self._silent_ms: dict[NodeId, int] = {}
        self._raft = raft
        self._ticked_ms = raft.now

    def tick(self, now_ms: int) -> None:
        """Add the elapsed time to the silence of each peer from which a message is expected.
        Followers send each other nothing while there is a leader."""
        raft = self._raft
        step_ms = min(STEP_MS_MAX, now_ms - self._ticked_ms)
        self._ticked_ms = now_ms
        if raft.leader == raft.node_id:
            expected = raft.peers
        elif raft.leader != NOBODY:
            expected = (raft.leader,)
        else:
            # During an election, only a member that asks for votes can expect messages.
            campaigns = raft.node_id in raft.conf_state.voters and raft.rejoining is None
            expected = raft.conf_state.voters if campaigns else ()
        silent_ms = {peer: self._silent_ms.get(peer, 0) + step_ms for peer in expected}
        heard = {peer: min(step_ms, now_ms - at_ms) for peer, at_ms in self.heard_ms.items()}
        self._silent_ms = silent_ms | heard
        self.heard_ms = {}

    def describe(self, peer: NodeId) -> str:
        """Return how long the peer has been silent, or "" if that is not unusual."""
        silent_ms = 0 if peer in self.heard_ms else self._silent_ms.get(peer, 0)
        is_silent = silent_ms >= max(SILENT_MS, 3 * self._raft.config.election_timeout)
        return f"connected, but silent for {silent_ms // 1000} s" if is_silent else ""
