"""Holds what the nodes of a run share: time, network, oracles, trace and traps."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import Case
from quorker_sim.members.traps import Traps
from quorker_sim.network.links import Network
from quorker_sim.oracles.checks import Oracles
from quorker_sim.oracles.elections import Elections
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import Kernel
from quorker_sim.world.naming import kind_of


@dataclass(slots=True)
class World:
    case: Case
    kernel: Kernel
    trace: Trace
    network: Network
    oracles: Oracles
    traps: Traps
    elections: Elections = field(init=False)
    calm: bool = False  # true once all faults have ended
    running: set[NodeId] = field(default_factory=set[NodeId])  # the members that are not down
    on_ended: list[Callable[[NodeId], None]] = field(default_factory=list[Callable[[NodeId], None]])
    sometimes: dict[str, int] = field(default_factory=dict[str, int])  # counts the calls of `note`

    def __post_init__(self) -> None:
        self.elections = Elections(self.oracles.leaders, self.note)
        self.oracles.note = self.note
        self.network.on_duplicated = self._note_duplicate

    def _note_duplicate(self, name: int) -> None:
        self.note(f"duplicate of {kind_of(name)}")

    def now_ns(self) -> int:
        return self.kernel.now

    def note(self, what: str) -> None:
        """Records a rare situation, for coverage."""
        self.sometimes[what] = self.sometimes.get(what, 0) + 1

    def note_installed(self) -> None:
        """Record that a member installed its leader's snapshot."""
        self.note("snapshot installed")
        if self.network.is_cut:
            self.note("snapshot installed during a partition")
