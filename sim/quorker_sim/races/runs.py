"""Starts the programs for a search: once for many topics, and once more for each suspect."""

import re
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice, pairwise
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, UsersCase
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import Step
from quorker_sim.cases.fields import HOUR_NS
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.harness.base_classes import Oracle
from quorker_sim.harness.handles import SimulatedClient
from quorker_sim.harness.summary import harmless
from quorker_sim.programs.programs import ProgramRun, Programs
from quorker_sim.races.accept import entry_for
from quorker_sim.races.background import Script
from quorker_sim.races.explorer import Explorer, Suspect
from quorker_sim.races.plan import Plan
from quorker_sim.races.tally import Alone, Finding, Tally
from quorker_sim.races.trials import ChangedByRestart, FailsAlone, Habits
from quorker_sim.simulation.saved_races import Topic
from quorker_sim.simulation.simulation import Simulation
from quorker_sim.stories.events import Trait
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.units import US
from quorker_sim.world.violation import hints_of

SEARCH_SEED = 0
CONFIRMATION_SEED = 1
STARTS_MAX: Final = 12  # of one host in a run, because a crashed process keeps its memory until the end
STORY_LINES_MAX = 25
FIRST_ERRORS_MAX = 3
PRINTED_ERROR: Final = re.compile(r"[\w.]+(: |$)")  # the last line of a traceback
ATTEMPTS_MAX: Final = 2  # to confirm suspects that differ in the same places, for each kind of step


class Runs:
    """Adds the trials of some topics to `tally`. An error ends the search, and goes there too, so
    that the earlier suspects still get their reports."""

    def __init__(self, programs: Programs, plan: Plan, tally: Tally, on_progress: Callable[[], None]) -> None:
        self._programs = programs
        self._plan = plan
        self._tally = tally
        self._on_progress = on_progress
        self._habits = Habits()

    def search(self, topics: Sequence[Topic], is_over: Callable[[], bool], shown: Sequence[str]) -> None:
        """Print what the `shown` calls do alone. Then try the topics until `is_over`, but begin at
        least one."""
        left = deque(topics)
        suspects = list[Suspect]()
        stream = sys.stderr  # A run replaces stderr.

        def show(alone: Alone) -> None:
            if alone.call in shown:
                stream.write(f"{alone}\n")
                stream.flush()

        def explore(explorer: Explorer) -> Script[None]:
            new = [name for name in shown if name not in self._tally.alone]
            yield from explorer.prepare(chain(new, *left), show)
            while left:
                try:
                    yield from explorer.explore(left[0], suspects, is_over)
                except ChangedByRestart as error:
                    if not (self._habits.survives_restarts and len(left[0]) == 1):
                        raise
                    self._habits.survives_restarts = False
                    text = f"no further crashes were tried, because {error}"
                    self._tally.lack(self._plan.accept, "no crashes", text)
                    break  # A fresh start runs the setup again.
                left.popleft()
                self._on_progress()
                if is_over():
                    left.clear()
                if _is_worn(explorer.run):
                    break
            explorer.finish()

        while left and self._tally.error is None:
            self._run(explore, self._tally, SEARCH_SEED, Trace())
        self._confirm_all(suspects)

    def _confirm_all(self, suspects: Iterable[Suspect]) -> None:
        """Leave out each suspect that the `accept` lines of earlier findings cover."""
        covered = set[str]()
        failures = Counter[tuple[frozenset[str], Step]]()
        for suspect in sorted(dict.fromkeys(suspects), key=_rank):
            entries = frozenset(entry_for(suspect.topic, place) for place in suspect.places)
            kind = entries, suspect.disturbance.spot.step
            if entries <= covered or failures[kind] >= ATTEMPTS_MAX:
                continue
            if (finding := self._confirmed(suspect)) is None:
                failures[kind] += 1
                continue
            if not (found := {entry_for(suspect.topic, place) for place in finding.differences}) <= covered:
                self._tally.findings.append(finding)
            covered |= found
        self._tally.unrepeated += dict.fromkeys(min(each - covered) for each, _ in failures if each - covered)

    def _confirmed(self, suspect: Suspect) -> Finding | None:
        def confirm(explorer: Explorer) -> Script[None]:
            yield from explorer.prepare(suspect.topic)
            try:
                yield from explorer.confirm(suspect)
            except ChangedByRestart as error:
                raise InvalidInput(
                    f"cannot confirm {entry_for(suspect.topic, min(suspect.places))!r}: {error}"
                ) from None

        self._run(confirm, own := Tally(), CONFIRMATION_SEED, Trace(Story()))
        self._tally.trials += own.trials
        self._on_progress()
        return next(iter(own.findings), None)

    def _run(self, script: Callable[[Explorer], Script[None]], tally: Tally, seed: int, trace: Trace) -> None:
        error: Exception | None = self._simulation(script, tally).report(self._case(seed), trace).violation
        if error is None or self._tally.error is not None:
            return
        hints = hints_of(error)
        if isinstance(cause := error.__cause__, InvalidInput):
            error = InvalidInput(harmless(str(cause)))
            error.__cause__ = cause.__cause__
        if isinstance(cause, FailsAlone):
            error.add_note(self._story_of(cause.calls, seed))
        for hint in hints:
            error.add_note(hint)
        self._tally.error = error

    def _story_of(self, calls: Topic, seed: int) -> str:
        """Run the setup and these calls again, because a search records no story."""
        simulation = self._simulation(lambda explorer: explorer.prepare(calls), Tally())
        simulation.report(self._case(seed), Trace(story := Story()))
        lines = (
            self._programs.outline(story)
            .partition(f"breaks exception: {FailsAlone.__name__}")[0]
            .splitlines()
        )
        errors = [*islice(_errors_of(story), FIRST_ERRORS_MAX)]  # The end of the story may lack them.
        start = ["the first errors are:", *errors] if errors else []
        return "\n".join(map(harmless, [*start, "the story ends with:", *lines[-STORY_LINES_MAX:-1]]))

    def _simulation(self, script: Callable[[Explorer], Script[None]], tally: Tally) -> Simulation:
        plan = self._plan
        habits = self._habits

        class ExploringOracle(Oracle):
            def setup(self, client: SimulatedClient) -> Script[None]:
                run = self.cluster.stage
                assert isinstance(run, ProgramRun)
                yield from script(Explorer(run, plan, tally, habits))
                run.world.end()

        ExploringOracle.__name__ = "Races"  # The message of an error shows this name to the user.
        return Simulation(self._programs, ExploringOracle)

    def _case(self, seed: int) -> UsersCase:
        """Return a fast and healthy world. An App gets one member, which is mostly silent."""
        return Case(
            SimulationOnStack(
                voters=self._programs.case(seed, 1).subject.first_nodes,
                jobs=JobsKnobs(clients=2, colocated=0, ttl_ms=5_000),
                waits_for_servers=True,
            ),
            seed,
            calm_ns=24 * HOUR_NS,
            network=NetworkKnobs(latency="constant", median_ns=50 * US),
            disk=DiskKnobs(latency="constant", files=True),
        )


def _rank(suspect: Suspect) -> tuple[bool, int, bool]:
    """Races come first. A large difference may contain smaller ones with the same cause. A hold
    before a statement shows better than one before a commit which call has used an old value."""
    return len(suspect.topic) == 1, -len(suspect.places), suspect.disturbance.spot.step is Step.BEFORE_COMMIT


def _errors_of(story: Story) -> Iterator[str]:
    """Yield one line for each error that a program logs or prints, without its traceback."""
    for before, event in pairwise(story.events):
        are_printed = Trait.PRINTED in before.traits & event.traits
        ends_traceback = are_printed and before.words.startswith("  ") and PRINTED_ERROR.match(event.words)
        is_error = event.traits & (Trait.ERROR | Trait.STATEMENT) == Trait.ERROR
        if ends_traceback or (is_error and event.details.get("outlined")):  # Only grave logs are outlined.
            text = " ".join(line for line in event.text.splitlines() if line[:1].strip())
            yield f"  {event.lane} {text:.300}"


def _is_worn(run: ProgramRun) -> bool:
    starts = max(each.starts for each in run.stack.computers.values())
    return starts > STARTS_MAX or run.kernel.now > HOUR_NS
