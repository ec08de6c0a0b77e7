"""Proposes smaller variants of a case, and measures how small a case is.

The parts of a case are named by their fields, whether the world or the subject has them.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import fields, replace
from typing import Any, Final, NamedTuple, cast

from quorker_sim.cases.case import OF_WORLD, Case, with_custom
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.fault_table import OF_NO_MEMBER
from quorker_sim.cases.fault_words import network_flaws
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target, Trap
from quorker_sim.cases.subjects import SimulationOfHosts, UsersSimulation
from quorker_sim.world.units import MS

type Candidates[T] = Iterator[tuple[T, str]]
"""Yields smaller variants of a case or of one of its parts, each with a description."""
STRIDE: Final = 2  # Shrinking tries durations that grow by a factor of 2 ** STRIDE.
SHIFTS: Final = (16, 8, 4, 2, 1)
"""To shrink a number, it is shifted right by each of these bit counts, the smallest result
first."""
MEASURED: Final = ("_ns", "_ms", "_ppm")
"""Settings with these suffixes are times or probabilities. The shrinker also tries values between
such a setting and its default."""


class Size(NamedTuple):
    """Holds the measures of a case that shrinking reduces, the most important first.

    `calm_ns`, the length of the recovery phase, is not among them, because every run breaks a
    guarantee if it has no time to recover.
    """

    faults: int
    requests: int
    nodes: int
    clients: int
    unusual_settings: int
    durations: int
    steps: int
    amounts: int
    distance_of_settings: int
    chaos_ns: int
    odd_times: int = 0


class Setting(NamedTuple):
    """Names a setting in the record `section`, or in the subject itself if that is empty."""

    section: str
    name: str
    default: Any

    def value_in(self, case: Case) -> Any:
        return getattr(part_of(case, self.section), self.name) if self.section else part_of(case, self.name)

    def set_to(self, value: object, case: Case) -> Case:
        if not self.section:
            return with_part(case, self.name, value)
        return with_part(case, self.section, replace(part_of(case, self.section), **{self.name: value}))


def has_part(case: Case, name: str) -> bool:
    return name in OF_WORLD or name in vars(case.subject)


def part_of(case: Case, name: str) -> Any:
    return getattr(case if name in OF_WORLD else case.subject, name)


def with_part(case: Case, name: str, value: Any) -> Case:
    if name in OF_WORLD:
        return replace(case, **{name: value})
    return case.with_subject(replace(cast("Any", case.subject), **{name: value}))


class Reductions:
    """Knows the parts of the world and of `Hosts`. A subclass adds those of other subjects."""

    lists: tuple[str, ...] = ("plan", "traps", "custom")
    sections: tuple[str, ...] = ("network",)
    switches: tuple[tuple[str, object], ...] = (("monotonic_restarts", False),)
    counts: tuple[str, ...] = ()
    """These settings are lowered by `with_fewer_clients`, and never reset to their defaults."""

    is_slow = False
    """Whether a run can take seconds, so that shrinking begins with a few large steps."""

    def reseeds(self, asked: int) -> int:
        """Return with how many other seeds a candidate is tried."""
        return asked

    def smaller_items(self, case: Case) -> dict[str, Callable[[Any], Candidates[object]]]:
        """Return, for lists of the case, the function that yields smaller variants of one item."""
        return {"plan": _smaller_fault, "traps": _smaller_trap, "clocks": _smaller_clock}

    def with_fewer_nodes(self, case: Case) -> Candidates[Case]:
        """Yield cases with fewer nodes, the fewest first. A `Simulation` decides its own number."""
        yield from ()

    def with_fewer_clients(self, case: Case) -> Candidates[Case]:
        """Yield cases with fewer clients, the fewest first."""
        subject = case.of(SimulationOfHosts).subject
        for count in range(1, subject.clients):
            fewer = case.with_subject(replace(subject, client_count=count))
            yield with_clients_up_to(count, fewer), f"{count} clients"

    def until(self, end_ns: int, case: Case) -> Case:
        """Return the case without the faults and requests that come later."""
        if end_ns >= case.chaos_ns:
            return case
        plan = tuple(fault for fault in case.plan if fault.at_ns <= end_ns)
        chaos_ns = min(case.chaos_ns, (end_ns // MS + 1) * MS)
        return replace(case, subject=case.subject.until(end_ns), plan=plan, chaos_ns=chaos_ns)

    def with_less_chaos(self, case: Case) -> Candidates[Case]:
        """Yield cases whose chaos phase ends earlier, or in which everything takes half the
        time."""
        last_ns = max(start_times(case), default=0) // MS * MS + MS
        yield replace(case, chaos_ns=last_ns), f"a chaos of {last_ns // MS} ms"
        hastened = replace(retimed(case, lambda ns: ns // 2), chaos_ns=case.chaos_ns // 2)
        if hastened.chaos_ns >= MS:
            yield hastened, "everything in half the time"

    def unusual_settings(self, case: Case) -> list[Setting]:
        """Return every setting that is not at its default."""
        sections = (name for name in self.sections if has_part(case, name))
        settings = [
            Setting(section, each.name, each.default)
            for section in sections
            for each in fields(part_of(case, section))
            if each.name not in self.counts
        ]
        settings += [Setting("", name, off) for name, off in self.switches if has_part(case, name)]
        return [each for each in settings if each.value_in(case) != each.default]

    def size_of(self, case: Case) -> Size:
        settings = self.unusual_settings(case)
        measured = (each for each in settings if each.name.endswith(MEASURED))
        distances = [each.value_in(case) - each.default for each in measured]
        distances += [error for clock in case.clocks for error in (clock.rate_ppm, clock.wall_offset_ms)]
        return Size(
            faults=len(case.plan) + len(case.traps),
            requests=len(case.subject.request_times()),
            nodes=case.subject.node_count,
            clients=case.subject.clients,
            unusual_settings=len(settings) + sum(clock != ClockKnobs() for clock in case.clocks),
            durations=sum(_weight(each.for_ns) for each in _planned(case)),
            steps=sum(trap.nth for trap in case.traps) + sum(fault.nth - 1 for fault in case.plan),
            amounts=sum(abs(fault.amount).bit_length() for fault in case.plan),
            distance_of_settings=sum(abs(each).bit_length() for each in distances),
            chaos_ns=case.chaos_ns,
        )

    def describe(self, case: Case) -> str:
        """Return one line with the case's faults, its traps and the number of its requests."""
        return line_about(case, operations=0)


def _planned(case: Case) -> list[Fault | Trap]:
    return [*case.plan, *case.traps]


def line_about(case: Case, operations: int) -> str:
    words = [*map(_description, _planned(case))]
    steps = list[str]()
    if isinstance(case.subject, UsersSimulation):
        words += network_flaws(case.network)
        counts = Counter(step.name for step in case.subject.custom)
        steps = [f"{count} of {name}" for name, count in counts.items()]
    if operations or not steps:
        words.append(f"{operations} {'operation' if operations == 1 else 'operations'}")
    return ", ".join([*words, *steps])


def with_clients_up_to(count: int, case: Case) -> Case:
    """Let the last client take over the faults and requests of those with higher numbers."""
    case = replace(
        case,
        clocks=case.clocks[: len(case.nodes) + count],
        plan=tuple(replace(fault, client=min(fault.client, count)) for fault in case.plan),
    )
    if not isinstance(case.subject, UsersSimulation):
        return case
    steps = (replace(step, client=min(step.client, count)) for step in case.subject.custom)
    return with_custom(case.of(UsersSimulation), steps)


def start_times(case: Case) -> list[int]:
    return [*(fault.at_ns for fault in case.plan), *case.subject.request_times()]


def retimed(case: Case, new_time: Callable[[int], int]) -> Case:
    plan = tuple(replace(fault, at_ns=new_time(fault.at_ns)) for fault in case.plan)
    return replace(case, subject=case.subject.retimed(new_time), plan=plan)


def milder(case: Case, setting: Setting) -> Candidates[Case]:
    """Yield cases in which this setting is nearer to its default, if it is a time or a chance."""
    if isinstance(setting.default, int) and setting.name.endswith(MEASURED):
        for distance in _towards_zero(setting.value_in(case) - setting.default):
            if distance:
                value = setting.default + distance
                yield setting.set_to(value, case), f"{setting.section}.{setting.name} = {value}"


def _weight(ns: int) -> int:
    """Return how much a duration adds to the size of a case. Shorter times and powers of two add
    less."""
    ms = ns // MS
    weight = 2 * ms.bit_length()
    return weight + 1 if ms & (ms - 1) > 0 else weight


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


def _smaller_clock(clock: ClockKnobs) -> Candidates[ClockKnobs]:
    yield ClockKnobs(), "a true clock"
    for rate_ppm in _towards_zero(clock.rate_ppm):
        yield replace(clock, rate_ppm=rate_ppm), f"a clock that is wrong by {rate_ppm} ppm"
    for offset_ms in _towards_zero(clock.wall_offset_ms):
        yield replace(clock, wall_offset_ms=offset_ms), f"a wall clock that is wrong by {offset_ms} ms"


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
