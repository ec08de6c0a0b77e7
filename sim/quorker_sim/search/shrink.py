"""Makes a failing case smaller while it breaks the same promise.

Each step changes the case in one way and keeps the change if the run still fails alike. A smaller
case draws other random numbers, so a candidate that passes is retried with a few seeds; this makes
plans a third shorter. Faults, operations and nodes are removed first. What remains becomes shorter,
earlier and milder.

A run of a user's application can take seconds. Its case therefore begins with a few large steps,
each of which saves many small ones if it succeeds.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, TypeAlias, TypeVar

from quorker_sim.cases.case import (
    OF_MEMBERSHIP,
    Case,
    ClockKnobs,
    CustomStep,
    Fault,
    FaultKind,
    JobsKnobs,
    NetworkKnobs,
    Op,
    RunReport,
    Step,
    Target,
    Trap,
)
from quorker_sim.cases.fault_table import OF_NO_MEMBER
from quorker_sim.cases.fault_words import network_troubles
from quorker_sim.scenario_files.limits import is_meaningful
from quorker_sim.world.randomness import key
from quorker_sim.world.stuck import Hang
from quorker_sim.world.units import MS

T = TypeVar("T")
Candidates: TypeAlias = Iterator[tuple[T, str]]
"""Yields smaller variants of a case or of one of its parts, each with a description."""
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
LISTS: Final = ("plan", "traps", "ops", "custom", "moves")
SECTIONS: Final = ("raft", "network", "disk", "machine", "jobs", "sizes", "store", "deployment")
LAST_REQUESTS: Final = (1, 2, 4)
SUSPECTED_PAUSES: Final = 3
STRIDE: Final = 2  # Shrinking tries durations that grow by a factor of 2 ** STRIDE.
SHIFTS: Final = (16, 8, 4, 2, 1)
"""To shrink a number, it is shifted right by each of these bit counts, the smallest result
first."""
FLAGS: Final = {
    "dead_in_calm": 0,
    "thorough": False,
    "steady": False,
    "restores": False,
    "prompt": False,
    "monotonic_restarts": False,
    "loses_commits": False,
    "election_ms": 0,
}
COUNTED: Final = ("clients", "colocated")
"""These job store settings count clients, so the shrinker lowers them instead of resetting them to
their defaults."""
MEASURED: Final = ("_ns", "_ms", "_ppm")
"""Settings with these suffixes are times or probabilities. The shrinker also tries values between
such a setting and its default."""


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
    size: tuple[int, ...]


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
        return len(self.case.plan) + len(self.case.subject.traps)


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
    # Each move of a store has its own random numbers, so another seed would only lose the failure.
    return _Shrinker(
        case, run, runs_max, reseeds if case.subject.has_cluster else 0, on_step, is_allowed, is_stopped
    ).run(report or run(case))


@dataclass
class _Shrinker:
    case: Case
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
            if _has_slow_runs(self.case):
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
        first = size_of(self.case)
        before: tuple[int, ...] | None = None
        self.runs_until = runs_until
        while before != size_of(self.case) and self.runs < self.runs_until:
            before = size_of(self.case)
            by()
        return size_of(self.case) < first

    def _take_large_steps(self) -> None:
        if self.case.plan or self.case.subject.traps:
            self._try(self.case.changed(plan=(), traps=(), clocks=()), "no faults", self.reseeds)
        self._first_of(_single_pauses(self.report), 0)
        self._first_of(_last_requests(self._cut_short()), 0)

    def _leave_out_all(self) -> None:
        self._try(self._cut_short(), "ends after the violation", self.reseeds)
        for name in LISTS:
            if (plan := self.report.simpler_plan) is not None:
                self._try(replace(self.case, plan=plan), "steps count from their request", 0)
            self._shorten(name)
        if _has_slow_runs(self.case):
            self._first_of(_all_at_once(self.case), 0)
        self._first_of(_fewer_nodes(self.case), self.reseeds)
        self._first_of(_fewer_clients(self.case), self.reseeds)
        self._try(replace(self.case, clocks=()), "true clocks", self.reseeds)
        for section, name, plain in _unusual_knobs(self.case):
            what = f"{section or 'case'}.{name} = {plain}"
            self._try(_with_knob(self.case, section, name, plain), what, self.reseeds)

    def _refine(self) -> None:
        """Make the remaining parts of the case shorter, earlier and milder."""
        reseeds = min(FINE_RESEEDS, self.reseeds)
        for name, ways in ITEMS.items():
            for position, item in enumerate(self.case.value_of(name)):
                self._first_of(
                    ((_put(self.case, name, position, smaller), what) for smaller, what in ways(item)),
                    reseeds,
                )
        for knob in _unusual_knobs(self.case):
            self._first_of(_milder(self.case, *knob), reseeds)
        if self.case.subject.has_cluster:
            for smaller, what in _less_chaos(self.case):
                self._try(smaller, what, reseeds)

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
        if self.has_stopped or size_of(candidate) >= size_of(self.case) or not self.is_allowed(candidate):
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
        self.steps.append(ShrinkStep(what, self.runs, size_of(self.case)))
        if self.on_step is not None:
            self.on_step(self.steps[-1])

    def _shorten(self, name: str) -> None:
        """Delta debugging: removes the largest possible parts of a list, down to single items."""
        part = len(self.case.value_of(name))
        while part > 0:
            if not self._leave_out(name, part):
                part //= 2

    def _leave_out(self, name: str, part: int) -> bool:
        """Remove `part` consecutive items that the failure does not need from the list `name`.
        Return whether any were removed."""
        items: tuple[object, ...] = self.case.value_of(name)
        for start in reversed(range(0, len(items), part)):
            rest = items[:start] + items[start + part :]
            what = f"{len(items) - len(rest)} of {len(items)} in {name} left out"
            is_idle = name == "custom" and not rest and _has_slow_runs(self.case)  # That seldom fails.
            if self._try(self.case.changed(**{name: rest}), what, 0 if is_idle else self.reseeds):
                return True
        return False

    def _cut_short(self) -> Case:
        """Return the case without the faults and operations that come after the violation."""
        end = self.report.true_ns - self.report.setup_ns
        if end >= self.case.chaos_ns or not self.case.subject.has_cluster:
            return self.case
        return self.case.changed(
            plan=tuple(fault for fault in self.case.plan if fault.at_ns <= end),
            ops=tuple(op for op in self.case.subject.ops if op.at_ns <= end),
            custom=tuple(step for step in self.case.subject.custom if step.at_ns <= end),
            chaos_ns=min(self.case.chaos_ns, (end // MS + 1) * MS),
        )


# ---------------------------------------------------------------------- how small a case is


def size_of(case: Case) -> tuple[int, ...]:
    """Return the measures of a case that shrinking reduces, the most important first.

    `calm_ns`, the length of the recovery phase, is not among them, because every run breaks a
    guarantee if it has no time to recover.
    """
    subject = case.subject
    knobs = _unusual_knobs(case)
    measured = [
        abs(_knob(case, section, name) - plain).bit_length()
        for section, name, plain in knobs
        if name.endswith(MEASURED)
    ]
    wrong = [
        abs(clock.rate_ppm).bit_length() + abs(clock.wall_offset_ms).bit_length() for clock in case.clocks
    ]
    return (
        len(case.plan) + len(subject.traps),
        len(subject.ops) + len(subject.custom) + len(subject.moves),
        subject.voters + subject.spares,
        subject.clients + subject.colocated,
        len(knobs) + sum(clock != ClockKnobs() for clock in case.clocks),
        sum(_weight(each.for_ns) for each in case.plan) + sum(_weight(each.for_ns) for each in subject.traps),
        sum(trap.nth for trap in subject.traps) + sum(fault.nth - 1 for fault in case.plan),
        sum(abs(fault.amount).bit_length() for fault in case.plan)
        + sum(op != _with_defaults(op) for op in subject.ops),
        sum(measured) + sum(wrong),
        case.chaos_ns,
        sum(op.at_ns % MS > 0 for op in subject.ops),
    )


def _weight(ns: int) -> int:
    """Return how much a duration adds to the size of a case. Shorter times and powers of two add
    less."""
    ms = ns // MS
    weight = 2 * ms.bit_length()
    return weight + 1 if ms & (ms - 1) > 0 else weight


def _with_defaults(op: Op) -> Op:
    """Return the operation with default options. The choice of a voter to remove is kept."""
    return Op(op.at_ns, op.kind, op.node, replaces=op.replaces)


def _unusual_knobs(case: Case) -> list[tuple[str, str, Any]]:
    """Return the section, name and default of every knob that is not at its default."""
    found: list[tuple[str, str, Any]] = []
    for section in SECTIONS:
        if (knobs := case.value_of(section)) is None:
            continue
        found += [
            (section, each.name, each.default)
            for each in fields(knobs)
            if each.name not in COUNTED and getattr(knobs, each.name) != each.default
        ]
    if _has_slow_runs(case) and case.network.median_ns < NetworkKnobs().median_ns:
        # On the slower default network, a timeout could take the place of the bug.
        found = [knob for knob in found if knob[:2] != ("network", "median_ns")]
    return found + [("", name, plain) for name, plain in FLAGS.items() if case.value_of(name)]


# ---------------------------------------------------------------------- smaller items


def _earlier(nth: int) -> list[int]:
    return [*(1 << bits for bits in range((nth - 1).bit_length())), nth - 1] if nth > 1 else []


def _smaller_fault(fault: Fault) -> Candidates[Fault]:
    for for_ns, lasts in _shorter(fault.for_ns):
        yield replace(fault, for_ns=for_ns), f"a {fault.kind} of {lasts}"
    for amount in _towards_zero(fault.amount):
        yield replace(fault, amount=amount), f"a {fault.kind} of amount {amount}"
    for nth in _earlier(fault.nth):
        yield replace(fault, nth=nth), f"a {fault.kind} at step {nth}"


def _smaller_trap(trap: Trap) -> Candidates[Trap]:
    """Yield variants of the trap (a planned crash) that strike earlier or restart their member
    sooner."""
    for nth in _earlier(trap.nth):
        yield replace(trap, nth=nth), f"a trap at {trap.point} number {nth}"
    for for_ns, lasts in _shorter(trap.for_ns):
        yield replace(trap, for_ns=for_ns), f"a crash at {trap.point} of {lasts}"


def _smaller_op(op: Op) -> Candidates[Op]:
    """Yield the operation with default options, and at a whole millisecond."""
    yield _with_defaults(op), f"a plain {op.kind}"
    yield replace(op, at_ns=op.at_ns - op.at_ns % MS), f"{op.kind} at {op.at_ns // MS} ms"


def _smaller_clock(clock: ClockKnobs) -> Candidates[ClockKnobs]:
    yield ClockKnobs(), "a true clock"
    for rate_ppm in _towards_zero(clock.rate_ppm):
        yield replace(clock, rate_ppm=rate_ppm), f"a clock that is wrong by {rate_ppm} ppm"
    for offset_ms in _towards_zero(clock.wall_offset_ms):
        yield replace(clock, wall_offset_ms=offset_ms), f"a wall clock that is wrong by {offset_ms} ms"


ITEMS: Final[dict[str, Callable[..., Candidates[object]]]] = {
    "plan": _smaller_fault,
    "traps": _smaller_trap,
    "ops": _smaller_op,
    "clocks": _smaller_clock,
}
"""Maps each list of a case to the function that yields smaller variants of one item."""


def _shorter(for_ns: int) -> Candidates[int]:
    """Yield shorter durations that are powers of two in milliseconds, the shortest first."""
    shifts = [shift for shift in range(0, 64, STRIDE) if MS << shift < for_ns]
    if shifts and MS << shifts[-1] + 1 < for_ns:
        shifts.append(shifts[-1] + 1)
    for shift in shifts:
        yield MS << shift, f"{1 << shift} ms"


def _towards_zero(number: int) -> Iterator[int]:
    if number:
        yield 0
    for shift in SHIFTS:
        if abs(number) >> shift:
            yield (abs(number) >> shift) * (1 if number > 0 else -1)


# ---------------------------------------------------------------------- smaller cases


def _has_slow_runs(case: Case) -> bool:
    return case.subject.has_users_code and case.subject.has_production_code


def _single_pauses(report: RunReport) -> Candidates[Case]:
    """Yield the case with only one of the thread pauses that end nearest to the violation. Another
    pause may have delayed its thread, so it is also tried from the request before."""
    case = report.case
    end_ns = report.true_ns - report.setup_ns
    pauses = [fault for fault in report.simpler_plan or () if fault.kind is FaultKind.THREAD_PAUSE]
    pauses.sort(key=lambda each: abs(each.at_ns + each.for_ns - end_ns))
    for pause in pauses[:SUSPECTED_PAUSES]:
        before = [step.at_ns for step in case.subject.custom if step.at_ns < pause.at_ns]
        for at_ns in (pause.at_ns, *before[-1:]):
            yield replace(case, plan=(replace(pause, at_ns=at_ns),)), "only one thread-pause"


def _last_requests(case: Case) -> Candidates[Case]:
    """Yield cases with only the last few requests, the fewest first."""
    for count in LAST_REQUESTS:
        if count <= len(case.subject.custom) // 2:
            yield case.changed(custom=case.subject.custom[-count:]), f"only the last {count} of the requests"


def _all_at_once(case: Case) -> Candidates[Case]:
    """Yield the case without its idle time at both ends, first with the default settings too."""
    starts = [each.at_ns for each in _timed(case)]
    ends = [fault.at_ns + fault.for_ns for fault in case.plan]
    first_ns = min(starts, default=0)
    last_ns = max([0, *starts, *ends])
    chaos_ns = max(MS, min(case.chaos_ns - first_ns, (last_ns - first_ns) // MS * MS + MS))
    plain = short = replace(_retimed(case, lambda ns: ns - first_ns), chaos_ns=chaos_ns)
    for knob in _unusual_knobs(case):
        plain = _with_knob(plain, *knob)
    yield replace(plain, clocks=()), "no idle time, and default settings"
    yield short, "no idle time"


def _timed(case: Case) -> list[Fault | Op | CustomStep]:
    return [*case.plan, *case.subject.ops, *case.subject.custom]


def _retimed(case: Case, new_time: Callable[[int], int]) -> Case:
    return case.changed(
        plan=tuple(replace(fault, at_ns=new_time(fault.at_ns)) for fault in case.plan),
        ops=tuple(replace(op, at_ns=new_time(op.at_ns)) for op in case.subject.ops),
        custom=tuple(replace(step, at_ns=new_time(step.at_ns)) for step in case.subject.custom),
    )


def _milder(case: Case, section: str, name: str, default: object) -> Candidates[Case]:
    """Yield cases in which this knob is nearer to its default, if it is a time or a probability."""
    if isinstance(default, int) and name.endswith(MEASURED):
        for distance in _towards_zero(_knob(case, section, name) - default):
            if distance:
                value = default + distance
                yield _with_knob(case, section, name, value), f"{section}.{name} = {value}"


def _fewer_nodes(case: Case) -> Candidates[Case]:
    """Yield cases with fewer members, the fewest first. A `Simulation` decides its own number."""
    for voters in range(case.subject.voters if case.subject.has_users_code else 1, case.subject.voters + 1):
        for spares in range(case.subject.spares + 1):
            if (voters, spares) != (case.subject.voters, case.subject.spares):
                yield _resized(case, voters, spares), f"{voters} voters and {spares} spares"


def _resized(case: Case, voters: int, spares: int) -> Case:
    nodes = voters + spares
    jobs = case.subject.jobs
    if jobs is not None:
        jobs = replace(jobs, colocated=min(jobs.colocated, voters))
    return case.changed(
        voters=voters,
        spares=spares,
        clocks=case.clocks[:nodes] + case.clocks[len(case.nodes) :] if case.clocks else (),
        plan=tuple(replace(fault, node=min(fault.node, nodes)) for fault in case.plan),
        ops=tuple(_within(case.subject.ops, nodes, is_of_member=True, jobs=jobs)),
        dead_in_calm=case.value_of("dead_in_calm") and min(case.value_of("dead_in_calm"), (voters - 1) // 2),
        jobs=jobs,
    )


def _fewer_clients(case: Case) -> Candidates[Case]:
    """Yield cases with fewer clients, the fewest first, and with fewer clients inside members."""
    jobs = case.subject.jobs
    if jobs is None:
        return
    for clients in range(1, jobs.clients + 1):
        for colocated in range(min(jobs.colocated, clients) + 1):
            fewer = replace(jobs, clients=clients, colocated=colocated)
            smaller = case.changed(
                jobs=fewer,
                clocks=case.clocks[: len(case.nodes) + clients],
                ops=tuple(_within(case.subject.ops, clients, is_of_member=False, jobs=fewer)),
                plan=tuple(replace(fault, client=min(fault.client, clients)) for fault in case.plan),
                custom=tuple(replace(step, client=min(step.client, clients)) for step in case.subject.custom),
            )
            yield smaller, f"{clients} clients, {colocated} of them in members"


def _within(ops: Iterable[Op], count: int, *, is_of_member: bool, jobs: JobsKnobs | None) -> Iterator[Op]:
    """Yield the operations for a case with only `count` members or clients. Member or client number
    `count` takes over the operations of those with higher numbers."""
    for op in ops:
        asks_member = jobs is None or op.kind in OF_MEMBERSHIP
        yield replace(op, node=min(op.node, count)) if asks_member == is_of_member else op


def _less_chaos(case: Case) -> Candidates[Case]:
    """Yield cases whose chaos phase ends earlier, or in which everything takes half the time."""
    last_ns = max((each.at_ns for each in _timed(case)), default=0) // MS * MS + MS
    yield replace(case, chaos_ns=last_ns), f"a chaos of {last_ns // MS} ms"
    hastened = replace(_retimed(case, lambda ns: ns // 2), chaos_ns=case.chaos_ns // 2)
    if hastened.chaos_ns >= MS:
        yield hastened, "everything in half the time"


def _knob(case: Case, section: str, name: str) -> Any:
    return getattr(case.value_of(section), name) if section else case.value_of(name)


def _with_knob(case: Case, section: str, name: str, value: object) -> Case:
    if not section:
        return case.changed(**{name: value})
    return case.changed(**{section: replace(case.value_of(section), **{name: value})})


def _put(case: Case, name: str, place: int, item: object) -> Case:
    """Return the case with one item of the list `name` replaced."""
    items: tuple[object, ...] = case.value_of(name)
    return case.changed(**{name: (*items[:place], item, *items[place + 1 :])})


def describe(case: Case) -> str:
    """Return one line with the case's faults, its traps and the number of its operations."""
    if store := case.value_of("store"):
        moves = "move" if len(case.subject.moves) == 1 else "moves"
        return f"{len(case.subject.moves)} {moves} of a store at level {store.level}"
    counts = Counter(step.name for step in case.subject.custom)
    steps = [f"{count} of {name}" for name, count in counts.items()]
    network = network_troubles(case.network) if case.subject.has_users_code else []
    noun = "operation" if len(case.subject.ops) == 1 else "operations"
    operations = [f"{len(case.subject.ops)} {noun}"] if case.subject.ops or not steps else []
    return ", ".join(
        [*map(_description, case.plan), *map(_description, case.subject.traps), *network, *operations, *steps]
    )


def _description(what: Fault | Trap) -> str:
    lasts = f"for {what.for_ns / MS:g} ms"
    if isinstance(what, Trap):
        return f"a crash at {what.point} number {what.nth} {lasts}"
    whom = what.host or (what.target if what.target != "any" else f"n{what.node}")
    name = what.kind if what.kind in OF_NO_MEMBER else f"{what.kind} of {whom}"
    name = f"{what.kind} of c{what.client}" if what.client else name
    name = f"{what.kind} of the holder" if what.target is Target.HOLDER else name
    if what.waits:
        step = {Step.NONE: "message" if what.kind is FaultKind.HOLD else "step", Step.ANY: "step"}.get(
            what.step, what.step
        )
        name = what.kind if what.target is Target.ALL else name
        return f"{name} at {step} {what.nth} after {what.at_ns / MS:g} ms {lasts}"
    return f"{name} at {what.at_ns / MS:g} ms {lasts}"
