"""Makes a failing case smaller while it breaks the same promise.

Each step changes the case in one way and keeps the change if the run still fails alike. A smaller
case draws other random numbers, so a candidate that passes is retried with a few seeds; this makes
plans a third shorter. Faults, operations and nodes are removed first. What remains becomes shorter,
earlier and milder.

A run of a user's application can take seconds. Its case therefore begins with a few large steps,
each of which saves many small ones if it succeeds.
"""

# A simulation of `Hosts` does not load quorker's cluster.
__lazy_modules__ = ["quorker_sim.cluster.reductions"]

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import SimulationOfHosts, UsersSimulation
from quorker_sim.cluster.reductions import reductions_of_cluster
from quorker_sim.scenario_files.formats import is_meaningful
from quorker_sim.search.large_steps import all_at_once, last_requests, single_pauses
from quorker_sim.search.reductions import Reductions, Size, has_part, milder, part_of, with_part
from quorker_sim.world.randomness import key
from quorker_sim.world.stuck import Hang

Run: TypeAlias = Callable[[Case], RunReport]

RESEEDS: Final = 4
# A small simplification changes few random draws, so it is retried with only this many other seeds.
FINE_RESEEDS: Final = 1
RUNS_MAX: Final = 800
# One in this many of the shrinker's runs is reserved for making the remaining faults shorter,
# earlier and milder.
REFINED: Final = 4
EVENTS_FACTOR: Final = 3  # a candidate may have this many times the events of the first run
EVENTS_MIN: Final = 2_000
BUDGET_ORACLE: Final = "event budget"


class NothingToShrink(ValueError):
    """Raised if the case to shrink breaks no guarantee."""


class Interrupted(KeyboardInterrupt):
    """Shrinking was interrupted by Ctrl-C. `found` is the smallest case so far."""

    def __init__(self, found: Shrunk) -> None:
        super().__init__(found)
        self.found = found


@dataclass(frozen=True, slots=True)
class ShrinkStep:
    """Records one change that made the case smaller, and the number of runs up to that change."""

    what: str
    runs: int
    size: Size


@dataclass(frozen=True, slots=True)
class Shrunk:
    """Holds the smallest case found, with its run and the steps that led there."""

    case: Case
    report: RunReport
    runs: int
    steps: tuple[ShrinkStep, ...] = ()
    has_stopped: bool = False  # whether it was stopped while it had more to try

    @property
    def faults(self) -> int:
        """Return the number of faults and traps (planned crashes) that are left in the case."""
        return len(self.case.plan) + len(self.case.traps)


def shrink(
    case: Case,
    run: Run,
    *,
    runs_max: int = RUNS_MAX,
    reseeds: int = RESEEDS,
    on_step: Callable[[ShrinkStep], None] | None = None,
    report: RunReport | None = None,
    is_allowed: Callable[[Case], bool] = lambda _: True,
    is_stopped: Callable[[], bool] = lambda: False,
) -> Shrunk:
    """Return the smallest case found within `runs_max` runs that breaks the same guarantee as
    `case`.

    `report` saves the first run, and only candidates that `is_allowed` accepts are tried. Shrinking
    ends early if `is_stopped` returns true, or a run hangs.

    Raises NothingToShrink if `case` breaks none, and Interrupted on Ctrl-C.
    """
    ways = reductions_of(case)
    shrinker = _Shrinker(case, ways, run, runs_max, ways.reseeds(reseeds), on_step, is_allowed, is_stopped)
    return shrinker.run(report or run(case))


def reductions_of(case: Case) -> Reductions:
    subject = case.subject
    return Reductions() if isinstance(subject, SimulationOfHosts) else reductions_of_cluster(subject)


def describe(case: Case) -> str:
    """Return one line with the case's faults, its traps and the number of its requests."""
    return reductions_of(case).describe(case)


@dataclass
class _Shrinker:
    case: Case
    ways: Reductions
    run_one: Run
    runs_max: int
    reseeds: int
    on_step: Callable[[ShrinkStep], None] | None
    is_allowed: Callable[[Case], bool]
    is_stopped: Callable[[], bool]
    has_stopped: bool = False
    runs: int = 1
    runs_until: int = 0
    steps: list[ShrinkStep] = field(default_factory=list[ShrinkStep])
    tried: set[Case] = field(default_factory=set[Case])

    def run(self, report: RunReport) -> Shrunk:
        self.report = report
        self.has_stopped = isinstance(report.violation, Hang)
        if self.report.violation is None:
            raise NothingToShrink(f"the case of seed {self.case.seed} breaks no guarantee")
        self.oracle = self.report.violation.oracle
        if self.oracle != BUDGET_ORACLE:
            self._events_max = max(EVENTS_FACTOR * self.report.events, EVENTS_MIN)
        else:
            self._events_max = self.case.events_max
        try:
            if self.ways.is_slow:
                self.runs_until = self.runs_max
                self._take_large_steps()
            self._settles(self._leave_out_all, self.runs_max - self.runs_max // REFINED)
            while self._settles(self._refine, self.runs_max):
                self._settles(self._leave_out_all, self.runs_max)
        except KeyboardInterrupt:
            raise Interrupted(self._found()) from None
        return self._found()

    def _found(self) -> Shrunk:
        """Return the smallest case so far. It is taken from the report, so that the two agree even
        after Ctrl-C."""
        return Shrunk(self.report.case, self.report, self.runs, tuple(self.steps), self.has_stopped)

    def _settles(self, by: Callable[[], None], runs_until: int) -> bool:
        """Call `by` until the case stops shrinking or `runs_until` runs are used. Return whether
        the case became smaller."""
        first = self.ways.size_of(self.case)
        before: Size | None = None
        self.runs_until = runs_until
        while before != self.ways.size_of(self.case) and self.runs < self.runs_until:
            before = self.ways.size_of(self.case)
            by()
        return self.ways.size_of(self.case) < first

    def _take_large_steps(self) -> None:
        if self.case.plan or self.case.traps:
            self._try(replace(self.case, plan=(), traps=(), clocks=()), "no faults", self.reseeds)
        self._first_of(single_pauses(self.report), 0)
        self._first_of(last_requests(self._cut_short().of(UsersSimulation)), 0)

    def _leave_out_all(self) -> None:
        self._try(self._cut_short(), "ends after the violation", self.reseeds)
        for name in self.ways.lists:
            if (plan := self.report.simpler_plan) is not None:
                self._try(replace(self.case, plan=plan), "steps count from their request", 0)
            if has_part(self.case, name):
                self._shorten(name)
        if self.ways.is_slow:
            self._first_of(all_at_once(self.case, self.ways.unusual_settings(self.case)), 0)
        self._first_of(self.ways.with_fewer_nodes(self.case), self.reseeds)
        self._first_of(self.ways.with_fewer_clients(self.case), self.reseeds)
        self._try(replace(self.case, clocks=()), "true clocks", self.reseeds)
        for setting in self.ways.unusual_settings(self.case):
            what = f"{setting.section or 'case'}.{setting.name} = {setting.default}"
            self._try(setting.set_to(setting.default, self.case), what, self.reseeds)

    def _refine(self) -> None:
        """Make the remaining parts of the case shorter, earlier and milder."""
        reseeds = min(FINE_RESEEDS, self.reseeds)
        for name, smaller_items in self.ways.smaller_items(self.case).items():
            for position, item in enumerate(part_of(self.case, name)):
                cases = ((self._with_item(name, position, each), what) for each, what in smaller_items(item))
                self._first_of(cases, reseeds)
        for setting in self.ways.unusual_settings(self.case):
            self._first_of(milder(self.case, setting), reseeds)
        for smaller, what in self.ways.with_less_chaos(self.case):
            self._try(smaller, what, reseeds)

    def _with_item(self, name: str, position: int, item: object) -> Case:
        items: tuple[object, ...] = part_of(self.case, name)
        return with_part(self.case, name, (*items[:position], item, *items[position + 1 :]))

    # ------------------------------------------------------------------ trying

    # ------------------------------------------------------------------ trying

    def _run(self, case: Case) -> RunReport:
        self.runs += 1
        report = self.run_one(case)
        self.has_stopped = isinstance(report.violation, Hang)
        return report

    def _must_stop(self) -> bool:
        self.has_stopped = self.has_stopped or self.is_stopped()
        return self.has_stopped

    def _first_of(self, candidates: Iterable[tuple[Case, str]], reseeds: int) -> None:
        any(self._try(candidate, what, reseeds) for candidate, what in candidates)

    def _try(self, candidate: Case, what: str, reseeds: int) -> bool:
        """Keep the candidate and return True if it is smaller and the same oracle rejects it, with
        its own seed or one of `reseeds` other seeds."""
        if (
            self.has_stopped
            or self.ways.size_of(candidate) >= self.ways.size_of(self.case)
            or not self.is_allowed(candidate)
        ):
            return False
        candidate = replace(candidate, events_max=self._events_max)
        if candidate in self.tried:
            return False
        if not is_meaningful(candidate) and is_meaningful(self.case):
            return False  # the result must be a valid scenario file
        for attempt in range(reseeds + 1):
            if self.runs >= self.runs_until:
                return False
            if self._must_stop():
                return False
            seed = candidate.seed if not attempt else key(candidate.seed, "shrink", attempt) >> 16
            report = self._run(replace(candidate, seed=seed))
            if (
                report.violation is not None
                and report.violation.oracle == self.oracle
                and not isinstance(report.violation, Hang)
            ):
                self._take(report, what)
                return True
        self.tried.add(candidate)
        return False

    def _take(self, report: RunReport, what: str) -> None:
        self.case = report.case
        self.report = report
        self.steps.append(ShrinkStep(what, self.runs, self.ways.size_of(self.case)))
        if self.on_step is not None:
            self.on_step(self.steps[-1])

    def _shorten(self, name: str) -> None:
        """Delta debugging: removes the largest possible parts of a list, down to single items."""
        part = len(part_of(self.case, name))
        while part > 0:
            if not self._leave_out(name, part):
                part //= 2

    def _leave_out(self, name: str, part: int) -> bool:
        """Remove `part` consecutive items that the failure does not need from the list `name`.
        Return whether any were removed."""
        items: tuple[object, ...] = part_of(self.case, name)
        for start in reversed(range(0, len(items), part)):
            rest = items[:start] + items[start + part :]
            what = f"{len(items) - len(rest)} of {len(items)} in {name} left out"
            is_idle = name == "custom" and not rest and self.ways.is_slow  # That seldom fails.
            if self._try(with_part(self.case, name, rest), what, 0 if is_idle else self.reseeds):
                return True
        return False

    def _cut_short(self) -> Case:
        """Return the case without the faults and operations that come after the violation."""
        return self.ways.until(self.report.true_ns - self.report.setup_ns, self.case)
