"""Checks that members of different builds can apply what they get, and agree on their level."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from quorker_core.jobs.store import JobStore
from quorker_core.raft.messages import NodeId
from quorker_sim.oracles.checks import Violation


class Levels:
    """Checks the format levels of one run. `supports` is the highest level that a member's build
    can apply."""

    def __init__(self) -> None:
        self._states: dict[int, tuple[int, bytes]] = {}  # the format level and the digest at each index

    def on_read(self, node_id: NodeId, supports: int, level: int, what: str) -> None:
        """Check that a member supports the format level of the entries or the snapshot that it
        gets."""
        if level > supports:
            raise Violation(
                "builds apply what they get",
                f"n{node_id} supports level {supports} and gets {what} of {level}",
            )

    def on_raise(self, level: int, members: Iterable[NodeId], connected: Mapping[NodeId, int]) -> None:
        """Check that all `members`, including members about to join, support the format level that
        a leader proposes.

        `connected` has the highest level of each member that the leader is connected to.
        """
        older = [node for node in members if connected.get(node, 0) < level]
        if older:
            raise Violation(
                "raised when all support it", f"level {level} without {older}; known: {connected}"
            )

    def on_state(self, node_id: NodeId, store: JobStore) -> None:
        found = store.level, store.chain
        known = self._states.setdefault(store.applied_index, found)
        if found != known:
            text = f"n{node_id} is at level {found[0]} and not {known[0]}, or has another chain"
            raise Violation("replicas are equal [C5]", f"{text}, at {store.applied_index}")
