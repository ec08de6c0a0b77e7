"""Defines `Simulation`, which draws cases for a user's workloads, oracles and faults, runs them,
and shrinks a failure."""

from __future__ import annotations

import inspect
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from quorker_core.errors import InvalidInput
from quorker_core.member.state_machine import StateMachine
from quorker_sim.cases.case import (
    DRAW_MAX,
    NODES_MAX,
    Case,
    CustomStep,
    RunReport,
    by_time,
)
from quorker_sim.cases.course import warn_of_another_course
from quorker_sim.cases.limits import check_case, checked_seed
from quorker_sim.cases.replay import PREFIX, case_of
from quorker_sim.cases.scenario import load
from quorker_sim.cases.simulation_files import import_variable, reference_to
from quorker_sim.custom.director import Part, named
from quorker_sim.custom.handles import SimulatedCluster, fault_kind
from quorker_sim.custom.on_machine import MachineSubject
from quorker_sim.custom.other_process import repeat_elsewhere, rerun_elsewhere
from quorker_sim.custom.parts import CustomFault, Workload
from quorker_sim.custom.simulation_run import DETERMINISTIC, UNNAMED, SimulationRun
from quorker_sim.custom.subjects import Subject
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.machine_journal import Journal
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import MS, SECOND
from quorker_sim.world.randomness import Stream

if TYPE_CHECKING:
    from hypothesis.strategies import SearchStrategy

    from quorker import App

SEEDS: Final = 100
REPEATED_FIRST, REPEATED_EVERY = 3, 10  # which of the runs that pass a search repeats


class Simulation:
    """Tests a state machine, an App, ordinary programs or a sans-IO protocol under faults.

    `target` is a subclass of `StateMachine`, an `App`, `Programs` or `Hosts`. `members` is the size
    of the cluster, if there is one. Each of the `parts` is a `Workload`, an `Oracle`, a
    `CustomFault`, or a generator function that takes the cluster and runs as a simpy process. Pass
    a class, or an instance that each run copies. `faults` names the built-in faults that seeds may
    draw. By default they draw all kinds that suit the target, and also a bad network and crashes at
    particular steps. `wait_seconds` is the simulated time that requests get after the faults have
    ended; raise it if a workload waits for a long lease. Raises `InvalidInput`.
    """

    def __init__(
        self,
        target: type[StateMachine] | App | Subject,
        *parts: Part,
        members: int = 3,
        faults: Iterable[str] | None = None,
        wait_seconds: int | None = None,
    ) -> None:
        self.subject = _subject_of(target)
        if type(members) is not int or not 1 <= members <= NODES_MAX:
            raise InvalidInput(f"members is {members!r}: it must be from 1 to {NODES_MAX}")
        if isinstance(faults, str):
            raise InvalidInput(f"faults is the text {faults!r}: pass a list, such as [{faults!r}]")
        if wait_seconds is not None and (type(wait_seconds) is not int or wait_seconds < 1):
            raise InvalidInput(f"wait_seconds is {wait_seconds!r}: it must be a whole number from 1")
        if not parts:
            raise InvalidInput("this simulation tests nothing: pass a Workload after the code to test")
        self._parts, self._members = named(parts), members
        self._faults = None if faults is None else tuple(map(fault_kind, faults))
        self._wait_ns = (wait_seconds or 0) * SECOND
        self._globals = sys._getframe(1).f_globals  # pyright: ignore[reportPrivateUsage]

    # ------------------------------------------------------------------ cases

    def case(self, seed: int) -> Case:
        """Return the settings, faults and requests that a seed draws."""
        seed = checked_seed(seed, "seed")
        case = self.subject.case(seed, self._members)
        if self._wait_ns > case.calm_ns:
            factor = 1 + self._wait_ns // case.calm_ns
            case = replace(case, calm_ns=self._wait_ns, events_max=factor * case.events_max)
        case = replace(case, custom=by_time(self._draw_steps(case)), simulation=self._reference())
        return self.subject.with_faults(case, self._faults)

    def cases(self) -> SearchStrategy[Case]:
        """Return a Hypothesis strategy for cases, which shrinks to few faults and requests."""
        from quorker_sim.cases.strategies import custom_cases  # Hypothesis is optional

        kinds = self.subject.faults if self._faults is None else self._faults
        return custom_cases(self.case(0), self._counts(), None if kinds is None else tuple(kinds))

    def _counts(self) -> dict[str, int]:
        """Return, by name, how often a case may run each workload and each custom fault at most."""
        counts: dict[str, int] = {}
        for name, part in self._parts.items():
            kind = part if isinstance(part, type) else type(part)
            if issubclass(kind, Workload | CustomFault):
                counts[name] = getattr(part, "requests" if issubclass(kind, Workload) else "strikes")
        return counts

    def _draw_steps(self, case: Case) -> Iterator[CustomStep]:
        assert case.jobs is not None
        for name, most in self._counts().items():
            draw = Stream(case.seed, "custom", name)
            for _ in range(draw.between(most // 2, most)):
                at_ns = draw.between(case.chaos_ns // MS // 4, case.chaos_ns // MS - 1) * MS
                yield CustomStep(at_ns, name, draw.between(1, case.jobs.clients), draw.below(DRAW_MAX))

    def _reference(self) -> str:
        """Return how the command line finds this simulation."""
        names = [name for name, value in self._globals.items() if value is self]
        file = self._globals.get("__file__")
        return reference_to(Path(file), names[0]) if names and file else UNNAMED

    # ------------------------------------------------------------------ runs

    def run(self, what: int | Case | str | Path = 0) -> SimulationRun:
        """Run a seed, a case, a replay token or a scenario file once. A violation is stored in the
        returned run, and is not raised. A saved failure may warn with `CourseChanged`."""
        saved = None
        if isinstance(what, str) and what.startswith(PREFIX):
            case = case_of(what)[0]
        elif isinstance(what, str | Path):
            saved = load(what)
            case = saved.case
        else:
            case = what if isinstance(what, Case) else self.case(what)
        case = replace(case, simulation=self._reference())
        check_case(case, "case")
        report, cluster = self._run(case, Trace())
        if saved is not None:
            warn_of_another_course(saved, report)
        return SimulationRun(self, report, cluster.history, cluster.journal, cluster.undecided)

    def report(self, case: Case, trace: Trace) -> RunReport:
        """Run a case and return its report. `run_case` calls this method for a case that names a
        simulation."""
        return self._run(case, trace)[0]

    def _run(self, case: Case, trace: Trace) -> tuple[RunReport, SimulatedCluster]:
        for fault in case.plan:
            self.subject.require(fault)
        return self.subject.run(case, trace, self._parts)

    def search(self, seeds: int | Iterable[int] = SEEDS) -> Search:
        """Run seeds until one breaks a guarantee. `seeds` lists them, or is the number of seeds to
        try from 0 on."""
        search = Search()
        for seed in range(seeds) if isinstance(seeds, int) else seeds:
            run = self.run(seed)
            is_due = (
                run.violation is not None or search.runs < REPEATED_FIRST or not search.runs % REPEATED_EVERY
            )
            search.add(run.repeated() if is_due and self.subject.is_repeated else run)
            if search.failure is not None:
                break
        if not search.runs:
            raise InvalidInput(f"seeds is {seeds!r}: run at least 1")
        return search

    def check(self, seeds: int | Iterable[int] = SEEDS) -> Search:
        """Search like `search`. If a guarantee breaks, shrink the run, and raise its `Violation`
        with the story as a note. Raise `InvalidInput` if no call has ever succeeded."""
        __tracebackhide__ = True
        search = self.search(seeds)
        if search.failure is not None:
            search.failure.shrink().check()
        search.require_success()
        search.repeat_in_other_processes()
        return search


def _subject_of(target: Any) -> Subject:
    if isinstance(target, Subject):
        return target
    if isinstance(target, dict) or inspect.iscoroutinefunction(target):
        raise InvalidInput(f'the target is {target!r}: wrap programs, as in Programs({{"web": main}})')
    if isinstance(target, type) or not hasattr(target, "task_queues"):
        return MachineSubject(target)
    from quorker_sim.custom.on_app import AppSubject  # imported late, because importing it is slow

    return AppSubject(target)


def simulation_at(reference: str) -> Simulation:
    """Import the simulation that a reference names. Raises `InvalidInput`."""
    found = import_variable(reference)
    if not isinstance(found, Simulation):
        raise InvalidInput(f"simulation {reference!r} is {found!r}: it must be a quorker_sim.Simulation")
    return found


@dataclass(slots=True)
class Search:
    """Sums up the runs of a search. Its text is one line."""

    runs: int = 0
    """The number of runs."""
    faults: int = 0
    """The number of built-in faults that struck."""
    calls: Counter[str] = field(default_factory=Counter[str])
    """The number of calls by outcome: "ok", "failed" and "unknown"."""
    failure: SimulationRun | None = None
    """The run that broke a guarantee, if any."""
    undecided: int = 0
    """The number of runs in which `Linearizable` reached no verdict."""
    _journals: dict[int, Journal] = field(default_factory=dict[int, Journal], repr=False)
    _reports: list[RunReport] = field(default_factory=list[RunReport], repr=False)

    def add(self, run: SimulationRun) -> None:
        self.runs += 1
        self.faults += sum(count for what, count in run.report.sometimes.items() if what.startswith("fault "))
        self.calls.update("ok" if call.ok else "failed" if call.failed else "unknown" for call in run.history)
        self.failure = run if run.violation is not None else None
        self.undecided += bool(run.undecided)
        if run.journal is not None and run.journal.saved and len(self._journals) < SEEDS:
            self._journals[run.case.seed] = run.journal
        if run.is_repeated and len(self._reports) < REPEATED_FIRST and run.case.simulation != UNNAMED:
            self._reports.append(run.report)

    def repeat_in_other_processes(self) -> None:
        """Repeat some runs, or the commands of a state machine, in processes with other hash seeds.
        Raises a `Violation` if anything differs."""
        repeat_elsewhere(self._journals)
        if seed := rerun_elsewhere(self._reports):
            advice = "do not let hash() or the order of a set decide, or set PYTHONHASHSEED"
            raise Violation(DETERMINISTIC, f"{seed} takes another course in another process: {advice}")

    def require_success(self) -> None:
        if not self.calls["ok"]:
            raise InvalidInput(f"nothing was tested, because no call succeeded ({self}): check the requests")

    def __str__(self) -> str:
        outcomes = ", ".join(f"{self.calls[each]} {each}" for each in ("ok", "failed", "unknown"))
        undecided = f"; Linearizable is undecided in {self.undecided} runs" if self.undecided else ""
        return f"{self.runs} runs, {self.faults} faults, {self.calls.total()} calls ({outcomes}){undecided}"
