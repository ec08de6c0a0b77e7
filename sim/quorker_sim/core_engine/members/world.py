"""Holds what the nodes of a run share: time, network, oracles, trace and traps."""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import Case, Point, Trap
from quorker_sim.cases.fault_words import POINTS, FaultStart
from quorker_sim.cluster.cases.subjects import OnCore
from quorker_sim.sans_io.links import Network
from quorker_sim.oracles.election_situations import Elections
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import SimKernel
from quorker_sim.core_engine.network.message_keys import kind_of
from quorker_sim.world.text import fill, member


class Traps:
    """Tracks the traps, which are crashes planned for particular steps. Each fires once, and
    `armed` has those that have not fired yet."""

    def __init__(self, planned: Iterable[Trap], story: Story | None) -> None:
        self.armed: dict[Point, list[Trap]] = {}
        self.reached = Counter[Point]()
        self._story = story
        for trap in planned:
            self.armed.setdefault(trap.point, []).append(trap)

    def reach(self, point: Point, node: int) -> Trap | None:
        """Count a node's visit to this crash point, and return the trap that fires, or None."""
        self.reached[point] += 1
        waiting = self.armed.get(point, [])
        trap = next((each for each in waiting if each.nth == self.reached[point]), None)
        if trap is None:
            return None
        waiting.remove(trap)
        if self._story is not None:
            start = FaultStart(point, fill("{} is killed {}", member(node), POINTS[point]))
            self._story.begin(NEMESIS, EventKind.FAULT, start, fault="trap", node=node, for_ns=trap.for_ns)
        return trap


@dataclass(slots=True)
class SimWorld:
    """Holds what all nodes of a run share, and counts the rare situations that the run reaches."""

    case: Case[OnCore]
    kernel: SimKernel
    trace: Trace
    network: Network
    oracles: Oracles
    traps: Traps
    subject: OnCore = field(init=False)
    elections: Elections = field(init=False)
    calm: bool = False  # true once all faults have ended
    running: set[NodeId] = field(default_factory=set[NodeId])  # the members that are not down
    on_ended: list[Callable[[NodeId], None]] = field(default_factory=list[Callable[[NodeId], None]])
    sometimes: dict[str, int] = field(default_factory=dict[str, int])  # counts the calls of `note`
    # The positions of the faults that found a target.
    begun: set[int | None] = field(default_factory=set[int | None])

    def __post_init__(self) -> None:
        self.subject = self.case.subject
        self.elections = Elections(self.oracles.leaders, self.note)
        self.oracles.note = self.note
        self.network.on_duplicated = self._note_duplicate

    def _note_duplicate(self, name: int) -> None:
        self.note(f"duplicate of {kind_of(name)}")

    def run_ns(self) -> int:
        return self.kernel.now

    def note(self, what: str) -> None:
        """Records a rare situation, for coverage."""
        self.sometimes[what] = self.sometimes.get(what, 0) + 1
        if self.trace.story is not None:
            self.trace.story.mark(what)

    def note_installed(self) -> None:
        """Record that a member installed its leader's snapshot."""
        self.note("snapshot installed")
        if self.network.is_cut:
            self.note("snapshot installed during a partition")
