"""Holds what all processes of a run share: true time, the state of the links, and the verdict."""

from collections import Counter
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, Protocol

import trio

from quorker_sim.cases.case import Case
from quorker_sim.cases.overlapping_faults import Overlaps
from quorker_sim.cluster.cases.deployments.faults import Link
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.stack_engine.lessons import Lessons
from quorker_sim.stack_engine.run_settings import OF_PRODUCTION, RunSettings
from quorker_sim.stories.events import NOTHING, EventData, EventKind
from quorker_sim.stories.trace import Trace
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation, violation_of
from quorker_transport.machine import Devices

SECRET: Final = b"the secret of every simulated cluster"
IN_MEMORY: Final = "/dev/shm"  # SQLite does not wait for a disk there


class Frozen(Devices, Protocol):
    """Describes a process whose tasks must not run."""

    name: ProcessId
    is_syncing: bool

    def resume(self) -> None: ...


class StackWorld:
    """Holds what all computers of a run share: true time, the network, the trace and the
    verdict."""

    def __init__(
        self, case: Case[OnStack], trace: Trace, clock: trio.abc.Clock, settings: RunSettings = OF_PRODUCTION
    ) -> None:
        self.case = case
        self.settings = settings
        self.subject = case.subject
        self.trace = trace
        self.clock = clock
        self.seconds = clock.current_time
        self.nursery: trio.Nursery
        self.scratch: Path
        self.listeners: dict[int, trio.abc.Listener[trio.abc.Stream]] = {}  # by port
        self.cuts = Counter[Link]()  # for each direction, the number of faults that block it
        self.delays: dict[Link, tuple[float, float]] = {}  # seconds for each packet and each byte
        self.losses: dict[Link, list[float]] = {}  # the share of packets that each fault loses
        self.before_sync: list[Callable[[Any], None]] = []  # Each gets the member's process.
        self.slow_readers = Counter[str]()  # the computers whose threads deliver their results late
        self.frozen: set[Frozen] = set()
        self.struck: set[ProcessId] = set()  # the computers that faults have harmed
        self.begun: set[int | None] = set()  # the positions of the faults that found a target
        self.overlaps = Overlaps(case.subject.overlapping)
        self.events_max = case.events_max  # a `Simulation` renews this budget as time passes
        self.sometimes = Counter[str]()
        self.unchecked: dict[str, str] = {}
        self.violation: Violation | None = None
        self.lessons = Lessons(settings.without)
        self.is_calm = self.is_over = False
        self.origin_ns = 0  # the end of a simulation's setup, or of a deployment's start
        self.hidden_ns: float = 0  # The times of a deployment's story begin at its origin.
        self.ended_ns = 0
        self.course = trio.CancelScope()  # cancels the phases of the run

    @contextmanager
    def scratch_directory(self) -> Generator[None]:
        """Provide `scratch`, a real directory for the files of SQLite."""
        parent = IN_MEMORY if Path(IN_MEMORY).is_dir() else None
        with TemporaryDirectory(prefix="quorker-sim-", dir=parent) as directory:
            self.scratch = Path(directory)
            yield

    def now_ns(self) -> int:
        return round(self.seconds() * SECOND)

    def run_ns(self) -> int:
        """Return the time of the run, which stands still while dead processes unwind after it."""
        return self.ended_ns if self.is_over else self.told_ns(self.now_ns())

    def told_ns(self, true_ns: int) -> int:
        """Return the time that stories and messages give for an instant."""
        return int(max(0, true_ns - self.hidden_ns))

    def note(self, what: str) -> None:
        """Record a rare situation, for coverage."""
        self.sometimes[what] += 1
        if self.trace.story is not None:
            self.trace.story.mark(what)

    def leave_unchecked(self, what: str, because: str) -> None:
        """Make the verdict name something that this run cannot check, or a guarantee whose premise
        does not hold. It prints "{what}, because {because}." Only the first reason for each `what`
        is kept, and it may have tagged names.

            world.leave_unchecked("T3 (holders never overlap)", "a worker has a slow clock")
        """
        self.unchecked.setdefault(what, because)

    def tell(
        self, lane: str, kind: EventKind, what: str | EventData, cause: int = NOTHING, **details: Any
    ) -> int:
        """Add an event to the run's story (its list of events) if one is recorded, and return the
        event's number."""
        story = self.trace.story
        return NOTHING if story is None or self.is_over else story.add(lane, kind, what, (cause,), **details)

    def fail(self, error: BaseException) -> None:
        """End the run with this error. Raising it could let the code under test catch it."""
        if self.is_over:
            return
        found = violation_of(error)
        if self.lessons.explain(found, None if self.is_calm else found.at_ns or self.run_ns()):
            if self.is_calm and self.lessons.have_lost_the_model:
                self.end()
            return
        self.violation = self.violation or found
        if not self.settings.keeps_going or self.is_calm or found.oracle in ("event budget", "liveness"):
            self.end()

    def end(self) -> None:
        self.ended_ns = self.run_ns()
        self.is_over = True
        if self.trace.story is not None and not self.settings.runs_users_code:
            facts_of(self.trace.story).is_cut_off = self.violation is not None
        self.course.cancel()
