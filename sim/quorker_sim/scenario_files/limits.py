"""Defines the limits that no type expresses and that every case has, each with its own message.

Only cases that users supply are checked. A test shows that generated cases also obey the limits.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, SupportsIndex

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import SEED_MAX, Case, Timed
from quorker_sim.cases.devices import FASTEST_PPM
from quorker_sim.cases.fault_rules import why_idle
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import DURATION_MAX_NS, Fault, FaultKind, Trap
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.cases.units import FRACTION, duration_text
from quorker_sim.scenario_files.case_codec import slots_of

ONLY_OF_HOSTS: Final = "{}: only a simulation of Hosts has this setting; leave it out"


def checked_seed(seed: SupportsIndex, where: str) -> int:
    """Return the seed if it is in range. Otherwise raise `InvalidInput` with a message that starts
    with `where`."""
    number = seed.__index__() if hasattr(seed, "__index__") and not isinstance(seed, bool) else -1
    if not 0 <= number <= SEED_MAX:
        raise InvalidInput(f"{where} {seed!r}: must be a whole number from 0 to {SEED_MAX}")
    return number


def refuse(problems: Iterable[str], where: str) -> None:
    """Raise `InvalidInput` for the first of these problems, each of which begins with its key."""
    for problem in problems:
        raise InvalidInput(f"{where}.{problem}")


def out_of_range(record: Any) -> Iterator[str]:
    """Yield a message for each number of the record that is outside its range."""
    for slot in slots_of(record.__class__):
        if slot.range is None:
            continue
        value = getattr(record, slot.attribute)
        (low, high) = slot.range
        if not low <= value <= high:
            write = slot.unit.write
            yield f"{slot.key}: {write(value)} must be from {write(low)} to {write(high)}"


def of_each[T](key: str, items: Iterable[T], check: Callable[[T], Iterator[str]]) -> Iterator[str]:
    """Yield the problems of the items in the list `key`."""
    for number, item in enumerate(items):
        yield from (f"{key}[{number}].{each}" for each in check(item))


def of_clocks(case: Case) -> Iterator[str]:
    if case.clocks and len(case.clocks) < len(case.nodes):
        yield f"clocks: {len(case.clocks)} clocks for {len(case.nodes)} nodes; give each one, or none"


def numbers_of_fault(fault: Fault, case: Case) -> Iterator[str]:
    if fault.at_ns < 0 or fault.for_ns < 0:
        yield "at: it and `for` must not be negative"
    if fault.node not in case.nodes:
        yield f"node: {fault.node} must be one of the nodes 1 to {len(case.nodes)}"
    if fault.kind is FaultKind.DISK_SLOW and fault.amount < 1:
        yield f"amount: {fault.amount} must be how many times slower, at least 1"
    if fault.amount < 0 <= rule_of(fault.kind).bounds[0]:
        yield f"amount: {fault.amount} must not be negative"
    if fault.waits and fault.for_ns > DURATION_MAX_NS:
        asked, most = map(duration_text, (fault.for_ns, DURATION_MAX_NS))
        yield f"for: {asked} is too long for a fault at a step; give at most {most}"
    yield from out_of_range(fault)
    yield from too_late(fault, case.chaos_ns, case, "strike")


def of_fault(fault: Fault, case: Case) -> Iterator[str]:
    """Yield the problems of a fault in a file without `[cluster]`."""
    yield from numbers_of_fault(fault, case)
    is_drift = rule_of(fault.kind).unit is FRACTION and fault.kind is not FaultKind.WALL_SLEW
    if is_drift and abs(fault.amount) > FASTEST_PPM:
        yield f"amount: must be within {FASTEST_PPM / 1e6} of 0, and is {fault.amount / 1e6}"
    if fault.group:
        yield "group: only a file with [cluster] has groups; name a node"
    if fault.app:
        yield "app: only a file with [cluster] has versions of an App; leave it out"
    yield from why_idle(fault, case)


def of_trap(trap: Trap) -> Iterator[str]:
    if trap.nth < 1:
        yield f"nth: {trap.nth} must be at least 1"
    if trap.for_ns < 0:
        yield "for: must not be negative"


def of_custom_step(step: CustomStep, case: Case) -> Iterator[str]:
    if step.at_ns < 0:
        yield f"at: {duration_text(step.at_ns)} must not be negative"
    yield from too_late(step, case.chaos_ns, case, "begin")
    yield from out_of_range(step)
    if step.client > case.subject.clients:
        yield f"client: {step.client} must be one of the clients 1 to {case.subject.clients}"


def too_late(item: Timed, latest_ns: int, case: Case, verb: str) -> Iterator[str]:
    if item.at_ns > latest_ns:
        chaos = duration_text(case.chaos_ns)
        at = duration_text(item.at_ns)
        yield f"at: {at} is after the chaos of {chaos}; {verb} earlier, or make `chaos` longer"
