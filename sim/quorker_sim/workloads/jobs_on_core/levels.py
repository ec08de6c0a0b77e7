"""Checks that members of different builds can apply what they get, and agree on their level and
on the cluster's identity."""

from collections.abc import Iterable, Mapping

from quorker_core.jobs.kernel.state import IDENTITY_BYTES
from quorker_core.jobs.store import JobStore
from quorker_core.member.restore import clock_position
from quorker_core.raft.messages import NodeId
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.phrases import format_members
from quorker_sim.world.violation import Violation


class Levels:
    """Checks the format levels of one run. `supports` is the highest level that a member's build
    can apply."""

    def __init__(self) -> None:
        self._states: dict[int, tuple[int, bytes]] = {}  # the format level and the digest at each index
        self._identity = ""
        self._of_new_cluster: set[str] = set()  # the identities that were proposed at the first level

    def on_read(self, node_id: NodeId, supports: int, level: int, what: str) -> None:
        """Check that a member supports the format level of the entries or the snapshot that it
        gets."""
        if level > supports:
            raise Violation(
                "builds apply what they get",
                f"n{node_id} gets {what} of format level {level}, but supports only level {supports}",
                who=f"n{node_id}",
            )

    def on_raise(self, level: int, members: Iterable[NodeId], connected: Mapping[NodeId, int]) -> None:
        """Check that all `members`, including members about to join, support the format level that
        a leader proposes.

        `connected` has the highest level of each member that the leader is connected to.
        """
        older = [node for node in members if connected.get(node, 0) < level]
        if older:
            raise Violation(
                "raised when all support it",
                f"the leader raises the format level to {level}, but does not know that {format_members(older)} can read it",
                who=[f"n{node}" for node in older],
            )

    def on_commands(self, node_id: NodeId, index: int, level: int, serves_from: int) -> None:
        """Check an entry with commands that a leader appends while its store is at this `level`."""
        if level < serves_from:
            raise Violation(
                "no command at an old level",
                f"n{node_id} appends commands at format level {level}, although it must first raise the level to {serves_from}",
                who=f"n{node_id}",
                entry=index,
            )

    def on_founding(self, founding: bytes) -> None:
        """Record the identity that a leader proposes for a cluster that was never upgraded."""
        self._of_new_cluster.add(founding[:IDENTITY_BYTES].hex())

    def on_state(self, node_id: NodeId, store: JobStore) -> None:
        found = store.level, store.chain
        known = self._states.setdefault(store.applied_index, found)
        if found != known:
            what = "other results" if found[0] == known[0] else "another level"
            text = f"n{node_id} has {what} than the others after entry {store.applied_index}"
            raise Violation("replicas are equal [C5]", text, entry=store.applied_index)
        if store.at_level.has_identity:
            self._check_identity(node_id, store)

    def _check_identity(self, node_id: NodeId, store: JobStore) -> None:
        self._identity = self._identity or store.identity
        if not store.identity or store.identity != self._identity:
            raise Violation(
                "one identity",
                f"n{node_id} has {store.identity or 'nothing'} as the cluster's identity, "
                f"but should have {self._identity or 'one'}",
                entry=store.applied_index,
            )
        # An earlier cluster of this name may have made any token up to the start of the run.
        if store.identity in self._of_new_cluster and store.position < clock_position(EPOCH_MS).number:
            raise Violation(
                "tokens grow [C6]",
                f"n{node_id} would repeat the ids of an earlier cluster",
                entry=store.applied_index,
            )
