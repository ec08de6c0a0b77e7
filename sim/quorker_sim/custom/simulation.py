"""Defines `Simulation`, which draws cases for a user's workloads, oracles and faults, runs them,
and shrinks a failure."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

from quorker_core.errors import InvalidInput
from quorker_core.member.machine_store import check_machine
from quorker_core.member.state_machine import StateMachine
from quorker_sim.campaign.shrink import describe, shrink
from quorker_sim.cases.case import (
    DRAW_MAX,
    NODES_MAX,
    Case,
    CustomStep,
    Fault,
    FaultKind,
    NetworkKnobs,
    RunReport,
    Target,
    by_time,
)
from quorker_sim.cases.expansion_faults import draw_fault
from quorker_sim.cases.fault_rules import rule_of, without_idle_faults
from quorker_sim.cases.limits import check_case, check_fault, checked_seed
from quorker_sim.cases.replay import PREFIX, case_of, replay_line, token_of
from quorker_sim.cases.scenario import Scenario, load, save
from quorker_sim.cases.simulation_files import import_variable, reference_to
from quorker_sim.custom.director import Part, named
from quorker_sim.custom.handles import ClientCall, SimulatedCluster, fault_kind
from quorker_sim.custom.on_machine import MachineRun, machine_case
from quorker_sim.custom.other_process import repeat_elsewhere
from quorker_sim.custom.parts import CustomFault, Workload
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.machine_journal import Journal
from quorker_sim.pictures.methods import Pictures
from quorker_sim.runs.cluster import report_of, report_of_real
from quorker_sim.stories.diagram import page_of
from quorker_sim.stories.explain import EVENTS_MAX, explain, outline
from quorker_sim.stories.story import RUN, EventKind, Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import MS, SECOND
from quorker_sim.world.randomness import Stream

if TYPE_CHECKING:
    from hypothesis.strategies import SearchStrategy

    from quorker import App

SEEDS: Final = 100
SHRINK_RUNS: Final = 150
FAULTS_MAX: Final = 8
K = FaultKind
AIMED: Final = (K.CRASH, K.ISOLATE, K.DEAF, K.PAUSE, K.POWER_CUT, K.LINE_STALL, K.CLIENT_CRASH)
UNNAMED: Final = "unnamed"  # the name of a simulation that is not a variable in a file


class Simulation:
    """Tests a state machine or an App on a simulated cluster.

    `target` is a subclass of `StateMachine`, or an `App`. Each of the `parts` is a `Workload`, an
    `Oracle`, a `CustomFault`, or a generator function that takes the cluster and runs as a simpy
    process. Pass a class, or an instance that each run copies. `faults` names the built-in faults
    that seeds may draw. By default they draw all kinds, and also a bad network and crashes at
    particular steps. `wait_seconds` is the simulated time that requests get after the faults have
    ended; raise it if a workload waits for a long lease. Raises `InvalidInput`.
    """

    def __init__(
        self,
        target: type[StateMachine] | App,
        *parts: Part,
        members: int = 3,
        faults: Iterable[str] | None = None,
        wait_seconds: int | None = None,
    ) -> None:
        if isinstance(target, type) or not hasattr(target, "task_queues"):
            check_machine(target)
        if type(members) is not int or not 1 <= members <= NODES_MAX:
            raise InvalidInput(f"members is {members!r}: it must be from 1 to {NODES_MAX}")
        if isinstance(faults, str):
            raise InvalidInput(f"faults is the text {faults!r}: pass a list, such as [{faults!r}]")
        if wait_seconds is not None and (type(wait_seconds) is not int or wait_seconds < 1):
            raise InvalidInput(f"wait_seconds is {wait_seconds!r}: it must be a whole number from 1")
        if not parts:
            raise InvalidInput("this simulation tests nothing: pass a Workload after the machine or App")
        self._target, self._parts, self._members = target, named(parts), members
        self._faults = None if faults is None else tuple(map(fault_kind, faults))
        self._wait_ns = (wait_seconds or 0) * SECOND
        self._globals = sys._getframe(1).f_globals  # pyright: ignore[reportPrivateUsage]

    # ------------------------------------------------------------------ cases

    def case(self, seed: int) -> Case:
        """Return the settings, faults and requests that a seed draws."""
        seed = checked_seed(seed, "seed")
        if isinstance(self._target, type):
            case = machine_case(seed, self._members)
        else:
            from quorker_sim.custom.on_app import app_case  # imported late, because importing it is slow

            case = app_case(seed, self._members)
        if self._wait_ns > case.calm_ns:
            factor = 1 + self._wait_ns // case.calm_ns
            case = replace(case, calm_ns=self._wait_ns, events_max=factor * case.events_max)
        case = replace(case, custom=by_time(self._draw_steps(case)), simulation=self._reference())
        return self._with_aimed_faults(case if self._faults is None else self._with_chosen_faults(case))

    def cases(self) -> SearchStrategy[Case]:
        """Return a Hypothesis strategy for cases, which shrinks to few faults and requests."""
        from quorker_sim.cases.strategies import custom_cases  # Hypothesis is optional

        return custom_cases(self.case(0), self._counts(), self._faults)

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

    def _with_chosen_faults(self, case: Case) -> Case:
        """Return the case with a healthy network, true clocks, and faults of the chosen kinds."""
        draw, kinds = Stream(case.seed, "chosen faults"), self._faults or ()
        count = draw.between(1, FAULTS_MAX) if kinds else 0
        case = replace(
            case,
            traps=(),
            ops=(),
            spares=0,
            clocks=(),
            network=NetworkKnobs(latency=case.network.latency, median_ns=case.network.median_ns),
            disk=replace(
                case.disk, files=case.disk.files or any(rule_of(each).of == "files" for each in kinds)
            ),
        )
        plan = by_time(draw_fault(draw, case, kinds) for _ in range(count))
        case = without_idle_faults(replace(case, plan=plan))
        for fault in case.plan:
            check_fault(fault, case, "faults")
        return case

    def _with_aimed_faults(self, case: Case) -> Case:
        """Add up to two faults that strike the leader while a request is under way. Faults at
        random times seldom hit a request."""
        draw, plan = Stream(case.seed, "aimed faults"), [*case.plan]
        kinds = [kind for kind in AIMED if self._faults is None or kind in self._faults]
        for step in draw.sample(case.custom, draw.below(3)) if kinds else ():
            at_ns = min(case.chaos_ns, step.at_ns + draw.below(4 * case.network.median_ns))
            plan.append(Fault(at_ns, draw.choice(kinds), draw.between(100, 1_500) * MS, Target.LEADER))
        return without_idle_faults(replace(case, plan=by_time(plan)))

    def _reference(self) -> str:
        """Return how the command line finds this simulation."""
        names = [name for name, value in self._globals.items() if value is self]
        file = self._globals.get("__file__")
        return reference_to(Path(file), names[0]) if names and file else UNNAMED

    # ------------------------------------------------------------------ runs

    def run(self, what: int | Case | str | Path = 0) -> SimulationRun:
        """Run a seed, a case, a replay token or a scenario file once. A violation is stored in the
        returned run, and is not raised."""
        if isinstance(what, str) and what.startswith(PREFIX):
            case = case_of(what)[0]
        elif isinstance(what, str | Path):
            case = load(what).case
        else:
            case = what if isinstance(what, Case) else self.case(what)
        case = replace(case, simulation=self._reference())
        check_case(case, "case")
        report, cluster = self._run(case, Trace())
        return SimulationRun(self, report, cluster.history, cluster.journal, cluster.undecided)

    def report(self, case: Case, trace: Trace) -> RunReport:
        """Run a case and return its report. `run_case` calls this method for a case that names a
        simulation."""
        return self._run(case, trace)[0]

    def _run(self, case: Case, trace: Trace) -> tuple[RunReport, SimulatedCluster]:
        if isinstance(self._target, type):
            cluster = MachineRun(case, trace, self._target, self._parts)
            return report_of(cluster), cluster.director.cluster
        from quorker_sim.custom.on_app import AppRun  # imported late, because importing it is slow

        real = AppRun(case, trace, self._target, self._parts)
        return report_of_real(real), real.director.cluster

    def search(self, seeds: int | Iterable[int] = SEEDS) -> Search:
        """Run seeds until one breaks a guarantee. `seeds` lists them, or is the number of seeds to
        try from 0 on."""
        search = Search()
        for seed in range(seeds) if isinstance(seeds, int) else seeds:
            search.add(self.run(seed))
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

    def add(self, run: SimulationRun) -> None:
        self.runs += 1
        self.faults += sum(count for what, count in run.report.sometimes.items() if what.startswith("fault "))
        self.calls.update("ok" if call.ok else "failed" if call.failed else "unknown" for call in run.history)
        self.failure = run if run.violation is not None else None
        self.undecided += bool(run.undecided)
        if run.journal is not None and run.journal.saved and len(self._journals) < SEEDS:
            self._journals[run.case.seed] = run.journal

    def repeat_in_other_processes(self) -> None:
        """Apply the commands of a state machine's runs in processes with other hash seeds. Raises a
        `Violation` if a result or the state differs."""
        repeat_elsewhere(self._journals)

    def require_success(self) -> None:
        if not self.calls["ok"]:
            raise InvalidInput(f"nothing was tested, because no call succeeded ({self}): check the requests")

    def __str__(self) -> str:
        outcomes = ", ".join(f"{self.calls[each]} {each}" for each in ("ok", "failed", "unknown"))
        undecided = f"; Linearizable is undecided in {self.undecided} runs" if self.undecided else ""
        return f"{self.runs} runs, {self.faults} faults, {self.calls.total()} calls ({outcomes}){undecided}"


class SimulationRun(Pictures):
    """Holds one finished run of a `Simulation`."""

    history: list[ClientCall]
    """All calls of the clients."""

    def __init__(
        self,
        simulation: Simulation,
        report: RunReport,
        history: list[ClientCall],
        journal: Journal | None = None,
        undecided: int = 0,
    ) -> None:
        self.journal, self.undecided = journal, undecided
        self._simulation, self.report, self.history = simulation, report, history

    def __repr__(self) -> str:
        verdict = f"breaks {self.violation}" if self.violation else "keeps every guarantee"
        return f"<run of seed {self.case.seed}: {verdict}>"

    @property
    def title(self) -> str:
        return f"seed {self.case.seed}"

    @property
    def case(self) -> Case:
        """Return the settings, faults and requests, which decide the run."""
        return self.report.case

    @property
    def violation(self) -> Violation | None:
        """Return the broken guarantee, with its `oracle` and its `detail`, or None."""
        return self.report.violation

    @property
    def replay(self) -> str:
        """Return the command or the call that repeats this run."""
        is_named = self.case.simulation != UNNAMED
        return replay_line(self.case) if is_named else f"simulation.run({token_of(self.case)!r})"

    def check(self) -> SimulationRun:
        """Return this run if it passed. Otherwise raise its `Violation`, with the story."""
        __tracebackhide__ = True
        if self.violation is None:
            return self
        self.violation.__notes__ = [f"\n{describe(self.case)}:\n{self.outline()}\n", f"Again: {self.replay}"]
        raise self.violation.with_traceback(None)

    def shrink(self, runs: int = SHRINK_RUNS) -> SimulationRun:
        """Return the smallest run that breaks the same guarantee, after at most `runs` tries."""
        case = self.case

        def run_alike(candidate: Case) -> RunReport:
            """Run a smaller case, but skip it if it changes the number of voters or the heartbeat
            interval. Faster heartbeats would clutter the report."""
            if (candidate.voters, candidate.raft.heartbeat_ms) != (case.voters, case.raft.heartbeat_ms):
                return RunReport(candidate, "", None, 0, 0, 0)
            return self._simulation.report(candidate, Trace())

        smallest = shrink(case, run_alike, runs_max=runs, reseeds=1).case
        return self._simulation.run(replace(smallest, events_max=case.events_max))

    @cached_property
    def story(self) -> Story:
        """Return all events with their causes. The first access runs the case again."""
        story = Story()
        if self._simulation.report(self.case, Trace(story)).digest != self.report.digest:
            text = "this differs from the first run: use no real clock, `random` or state from earlier runs"
            story.add(RUN, EventKind.OPERATION, text)
        return story

    def outline(self) -> str:
        """Return the short story of the run: faults, leaders, calls and applied commands."""
        return "\n".join(outline(self.story))

    def explain(self, limit: int = EVENTS_MAX) -> str:
        """Return the events that led to the violation, with messages and disk writes."""
        return "\n".join(explain(self.story, limit=limit))

    def save_timeline(self, path: str | Path) -> None:
        """Write the run as a space-time diagram into an HTML file."""
        page = page_of(self.story, self.title, str(self.violation or "keeps every guarantee"))
        Path(path).write_text(page, encoding="utf-8")

    def save_scenario(self, path: str | Path) -> None:
        """Write the case as a scenario file that expects the run to pass."""
        found = f"This case broke {self.violation}" if self.violation else ""
        save(Scenario(Path(path).stem, self.case, found), Path(path))
