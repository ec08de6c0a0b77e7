"""Holds what the nodes of a run share: time, network, trace and traps."""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_words import POINTS, FaultStart
from quorker_sim.cases.faults import Point, Trap
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import Subject
from quorker_sim.sans_io.links import Network
from quorker_sim.sans_io.recording import MessageWords, RecordingKernel, RecordingNetwork
from quorker_sim.stories.ending import missed_in
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import Callback, SimKernel
from quorker_sim.world.text import fill, member
from quorker_sim.world.violation import Violation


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


class Node(Protocol):
    """Describes a simulated machine, as far as all faults need it."""

    id: int
    clock: NodeClock
    paused: bool

    def start(self) -> None: ...

    def crash(self, restart_after_ns: int | None, /) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...


class World[S: Subject]:
    """Holds what all nodes of a run share, and counts the rare situations that the run reaches.
    `deliver` gets each message that arrives."""

    def __init__(
        self, case: Case[S], trace: Trace, deliver: Callable[[Callback], None], words: MessageWords
    ) -> None:
        self.case: Final = case
        self.subject: Final = case.subject
        self.trace = trace
        if trace.story is None:
            self.kernel = SimKernel()
            self.network = Network(self.kernel, case.seed, case.network, deliver)
        else:
            self.kernel = RecordingKernel(trace.story)
            self.network = RecordingNetwork(trace.story, self.kernel, case.seed, case.network, deliver, words)
        self.traps = Traps(case.traps, trace.story)
        self.calm = False  # true once all faults have ended
        self.sometimes: dict[str, int] = {}  # counts the calls of `note`
        self.begun = set[int | None]()  # the positions of the faults that found a target

    def run_ns(self) -> int:
        return self.kernel.now

    def note(self, what: str) -> None:
        """Records a rare situation, for coverage."""
        self.sometimes[what] = self.sometimes.get(what, 0) + 1
        if self.trace.story is not None:
            self.trace.story.mark(what)

    def report(self, violation: Violation | None, committed: int = 0) -> RunReport:
        return RunReport(
            case=self.case,
            digest=self.trace.digest(),
            violation=violation,
            events=self.trace.events,
            true_ns=self.kernel.now,
            committed=committed,
            sometimes=dict(sorted(self.sometimes.items())),
            missed=missed_in(self.case, self.begun, self.sometimes),
        )
