"""Notes rare situations in elections, for campaign coverage. It judges nothing."""

from collections.abc import Callable, Container
from dataclasses import dataclass, field

from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Role
from quorker_core.raft.messages import ConfState, NodeId

CAMPAIGNING = (Role.CANDIDATE, Role.PRE_CANDIDATE)


@dataclass(slots=True)
class Elections:
    """Reports rare situations in elections to `note`, for coverage. `led` has the terms that have
    or had a leader."""

    led: Container[int]
    note: Callable[[str], None]
    _candidates: dict[int, int] = field(default_factory=dict[int, int])
    _roles: dict[NodeId, tuple[Role, int]] = field(default_factory=dict[NodeId, tuple[Role, int]])

    def on_role(self, node_id: NodeId, role: Role, term: int, raft: Raft, *, is_stalled: bool) -> None:
        """Note a change of role. `is_stalled` is true if a leader stepped down because its disk
        stalled, and not because it lost its quorum."""
        before, term_before = self._roles.get(node_id, (Role.FOLLOWER, 0))
        self._roles[node_id] = (role, term)
        if role is Role.CANDIDATE:
            self._candidates[term] = self._candidates.get(term, 0) + 1
        if before is Role.CANDIDATE and role in CAMPAIGNING:
            self._on_fruitless(term_before)
        elif before is Role.LEADER and role is not Role.LEADER:
            is_voter = _is_voter(node_id, raft.conf_state)
            if is_stalled:
                self.note("leader gave way with a stalled disk")
            self._on_deposed(raft, of_itself=term == term_before and is_voter and not is_stalled)

    def on_config(self, node_id: NodeId, conf_state: ConfState) -> None:
        """Note a new configuration. A removed leader applies its removal before it steps down."""
        role, _ = self._roles.get(node_id, (Role.FOLLOWER, 0))
        if role is Role.LEADER and not _is_voter(node_id, conf_state):
            self.note("leader left the configuration")

    def on_crash(self, node_id: NodeId) -> None:
        self._roles.pop(node_id, None)

    def _on_fruitless(self, term: int) -> None:
        if self._candidates[term] > 1 and term not in self.led:
            self.note("vote split")

    def _on_deposed(self, raft: Raft, *, of_itself: bool) -> None:
        if raft.last_index > raft.commit_index:
            self.note("leader deposed with entries under way")
        if of_itself:
            self.note("leader stepped down without a quorum")


def _is_voter(node_id: NodeId, conf_state: ConfState) -> bool:
    return node_id in conf_state.voters or node_id in conf_state.voters_outgoing
