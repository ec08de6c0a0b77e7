"""Defines a finished run of a `Simulation`, which can be checked, repeated, shrunk and saved."""

import shlex
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property, partial
from itertools import zip_longest
from pathlib import Path
from typing import Final, Protocol

from quorker.isolation.not_tested import NotTested, require_assertions
from quorker_sim.cases.case import Case, UsersCase, with_reference
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.harness.handles import ClientCall, Repeatable
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.scenario_files.heading import Expect
from quorker_sim.scenario_files.replay_tokens import file_line, replay_line, token_of
from quorker_sim.scenario_files.scenario import save
from quorker_sim.search.failures import saved_scenario
from quorker_sim.search.shrink import NothingToShrink, describe, shrink
from quorker_sim.simulation.pytest_steering import STEERING
from quorker_sim.stories.calls import experience
from quorker_sim.stories.ending import consequences_in
from quorker_sim.stories.events import RUN, EventKind
from quorker_sim.stories.outline import full_outline
from quorker_sim.stories.pictures.methods import Pictures
from quorker_sim.stories.story import Story, line_of
from quorker_sim.stories.trace import Trace
from quorker_sim.world.violation import Violation
from quorker_sim.world.warning import warn

SHRINK_RUNS: Final = 150
SHRINK_SECONDS: Final = 60.0  # for the command and under pytest
DETERMINISTIC: Final = "runs are deterministic"
BEFORE_REQUESTS: Final = "it fails before the first request and the first fault"
SHRINK_LONGER: Final = (
    "Shrinking was stopped. For a shorter story, run the test with a higher limit, "
    "such as --quorker-shrink-time=10m."
)
NO_SUCCESS: Final = (
    "no call succeeded outside of `setup` and `check`: check the requests, and their `timeout_ms`"
)
UNDECIDED: Final = "Linearizable reached no verdict: pass `key`, or let fewer calls overlap"
UNNAMED: Final = "unnamed"  # the name of a simulation that is not a variable in a file


def unreliable_words(seed: int, difference: str) -> str:
    return (
        f"seed {seed} is not deterministic, so replays, stories and shrinking are unreliable; {difference}. "
        "To make this an error, pass require_determinism=True to the Simulation"
    )


class Source(Protocol):
    """Describes the `Simulation` that has made a run."""

    subject: SimulatedCode

    @property
    def reference(self) -> str: ...

    @property
    def printed_reference(self) -> str: ...

    def case(self, seed: int) -> UsersCase: ...

    def report(self, case: Case, trace: Trace) -> RunReport: ...

    def run_with_story(self, case: Case) -> SimulationRun: ...


class SimulationRun(Pictures):
    """Holds one finished run of a `Simulation`.

    The story of a program shows each message when it is sent. It also shows when the receiver reads
    the message, if the message was held, took 50 ms or more, or changed places with another one.
    """

    history: list[ClientCall]
    """All calls of the clients."""

    def __init__(
        self,
        simulation: Source,
        report: RunReport,
        history: list[ClientCall],
        journal: Repeatable | None = None,
        undecided: int = 0,
    ) -> None:
        self.journal = journal
        self.undecided = undecided
        self.missing: list[str] = []  # what this run has not tested, as far as it can tell alone
        self.require_tested: Callable[[], None] = lambda: None  # `Simulation.run` knows what to demand.
        self.is_repeated = False
        self.is_shrunk_in_part = False  # whether shrinking was stopped while it had more to try
        self.search_number = 0  # which search of a test has found this failure, from 1
        self.difference = ""  # how a repetition has differed from this run
        self._simulation = simulation
        self.report = report
        self.history = history

    def __repr__(self) -> str:
        verdict = f"breaks {self.violation}" if self.violation else "keeps every guarantee"
        if self.missing:
            verdict = "not tested"
        return f"<run of seed {self.case.seed}: {verdict}>"

    @property
    def title(self) -> str:
        return f"seed {self.case.seed}"

    @property
    def case(self) -> UsersCase:
        """Return the settings, faults and requests, which decide the run."""
        return self.report.case.of(UsersSimulation)

    @property
    def violation(self) -> Violation | None:
        """Return the broken guarantee, with its `oracle` and its `detail`, or None."""
        return self.report.violation

    @property
    def sometimes(self) -> dict[str, int]:
        """Return the rare situations that the run reached, with their counts."""
        return self.report.sometimes

    @property
    def needs_two_runs(self) -> bool:
        """Return whether the failure is that a second run of the same seed differs."""
        return self.violation is not None and self.violation.oracle == DETERMINISTIC

    @property
    def replay(self) -> str:
        """Return the command or the call that repeats this run."""
        seed = self.case.seed
        reference = self._simulation.printed_reference
        if self.needs_two_runs and self.case == self._simulation.case(seed):
            command = f"quorker sim test {shlex.quote(reference)} --first {seed} --seeds 1"
            return f"simulation.check([{seed}])" if reference == UNNAMED else command
        if reference == UNNAMED:
            return f"simulation.run({token_of(self.case)!r})"
        return replay_line(with_reference(self.case, reference))

    def check(self) -> SimulationRun:
        """Return this run if it passed. Otherwise raise its `Violation`, with the story.

        Raise `NotTested` if a written scenario misses one of its faults or oracles, or if a seed
        misses a fault that a background function injects. A drawn fault may miss. Under pytest, the
        examples of a Hypothesis test are judged together after the last one, like a search.
        """
        __tracebackhide__ = True
        if self.violation is None:
            require_assertions()
            self.require_tested()
            return self
        unreliable = [unreliable_words(self.case.seed, self.difference)] if self.difference else []
        outline = self._simulation.subject.outline(self.story, self._remedy_below())
        story = "\n".join([outline, *consequences_in(self.case, self.violation), *unreliable])
        heading = BEFORE_REQUESTS if self.report.fails_early else describe(self.case)
        self.violation.__notes__ = [f"\n{heading}:\n{story}\n", f"Again: {self.replay}"]
        if self.is_shrunk_in_part and STEERING.test:
            self.violation.add_note(SHRINK_LONGER)
        STEERING.raised = self
        if STEERING.examples is not None:
            STEERING.examples.failure = self  # The test may expect this failure.
        raise self.violation.with_traceback(None)

    def _remedy_below(self) -> str:
        """Say how to get all lines of the story, without repeating the long token of `replay`."""
        if self.needs_two_runs:
            return f"print simulation.run({token_of(self.case)!r}).outline(full=True)"
        if self._simulation.printed_reference == UNNAMED:
            return "add .outline(full=True) to the call below"
        return "add --full to the command `quorker sim replay` below"

    def repeated(self) -> SimulationRun:
        """Run the case again. Return this run if both runs agree. Otherwise set `difference`, and
        return a run that reports it as a violation."""
        self.is_repeated = True
        simulation = self._simulation
        again = simulation.report(self.case, trace := Trace(Story() if self.violation else None))
        is_same = (again.digest, again.contents) == (self.report.digest, self.report.contents)
        if is_same and (again.violation is None) == (self.violation is None):
            if trace.story is not None:
                self.story = trace.story  # This saves a third run.
            return self
        stories = Story(), Story()
        for story in stories:
            broken = simulation.report(self.case, Trace(story)).violation
            if broken and self.violation and broken.oracle == self.violation.oracle:
                self.story = story  # A further run might not fail.
        # A program's banner may have an address or a process id, which changes nothing in the run.
        events = ([each for each in story.events if "banner" not in each.details] for story in stories)
        lines = zip_longest(*(map(line_of, each) for each in events), fillvalue="nothing")
        pairs = (
            f"one run has `{one.strip()}`, and the next `{other.strip()}`"
            for one, other in lines
            if one != other
        )
        detail = next(pairs, "two runs of one seed differ")
        advice = "look for state that outlives a run, a set of objects, or a real clock"
        self.difference = f"{detail}: {advice}"
        first = f" (the first run broke {self.violation})" if self.violation else ""
        violation = Violation(DETERMINISTIC, f"{self.difference}{first}")
        return SimulationRun(simulation, replace(self.report, violation=violation), self.history)

    def shrink(
        self, runs: int = SHRINK_RUNS, *, is_stopped: Callable[[], bool] = lambda: False
    ) -> SimulationRun:
        """Return the smallest run that breaks the same guarantee, after at most `runs` tries, or
        as soon as `is_stopped` returns true."""
        case = self.case
        has_stopped = False
        if self.needs_two_runs:
            return self
        if self.violation is not None and is_stopped():
            self.is_shrunk_in_part = True
            return self
        try:
            found = shrink(
                case,
                lambda each: self._simulation.report(each, Trace()),
                runs_max=runs,
                reseeds=1,
                report=self.report if self.is_repeated and not self.difference else None,
                is_allowed=partial(self._simulation.subject.may_shrink, case),
                is_stopped=is_stopped,
            )
            smallest = found.case
            has_stopped = found.has_stopped
        except NothingToShrink:
            if self.violation is None:
                raise
            smallest = case  # The failure is not deterministic, and must not get lost.
        smallest = replace(smallest, events_max=case.events_max)
        run = self if smallest == case else self._simulation.run_with_story(smallest)
        run = self if run.violation is None else run
        run.difference = self.difference
        run.search_number = self.search_number
        run.is_shrunk_in_part = has_stopped
        return run

    @cached_property
    def story(self) -> Story:
        """Return all events with their causes. The first access runs the case again."""
        story = Story()
        if self._simulation.report(self.case, Trace(story)).digest != self.report.digest:
            text = "this differs from the first run: use no real clock, `random` or state from earlier runs"
            story.add(RUN, EventKind.OPERATION, text)
            if self.violation is None:
                warn(f"the story and the tables come from a second run, and {text}")
        return story

    def outline(self, *, full: bool = False, saved_as: str | Path | None = None) -> str:
        """Return the short story of the run: faults, leaders, calls, statements and commands.

        Args:
            full: Whether to include the lines that the short story leaves out, such as polls.
            saved_as: The file of `save_scenario`. If lines are left out, the story then ends with
                the command that prints all lines from that file.
        """
        if full:
            return "\n".join(full_outline(self.story))
        remedy = "call outline(full=True)"
        if saved_as is not None:
            remedy = f"run: {file_line(saved_as)} --full"
        return self._simulation.subject.outline(self.story, remedy)

    def tell(self) -> str:
        """Return the outline of the run, what its clients experienced, and the verdict."""
        verdict = f"This run breaks {self.violation}" if self.violation else "Every guarantee held."
        if self.missing:
            verdict = str(NotTested(*self.missing))
        return "\n".join([self.outline(), "", *experience(self.story.calls), verdict])

    def save_scenario(self, path: str | Path, *, name: str = "") -> None:
        """Write the case as a scenario file that expects the run to pass. The file of a failure
        records its version and the digest of its execution. The scenario's `name` is that of the
        file by default."""
        case = with_reference(self.case, self._simulation.reference)  # The directory may have changed.
        save(saved_scenario(replace(self.report, case=case), name or Path(path).stem, Expect()), Path(path))
