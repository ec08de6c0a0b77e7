"""Turns the error that ends a run into a violation, and into the end of its story."""

import gc
import signal
import traceback
from collections.abc import Callable, Container, Generator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from quorker_sim.cases.case import Case
from quorker_sim.stories.events import RUN
from quorker_sim.stories.foreign_text import actor_in, recognized
from quorker_sim.stories.storage_lines import known_jobs, name_in_full
from quorker_sim.stories.story import Story
from quorker_sim.world.text import Tag, values_in
from quorker_sim.world.violation import Misfit, Reference, Violation, hints_of, violation_of


def consequences_in(case: Case, violation: Violation | None) -> list[str]:
    """Return the sentences that follow a violation: those about its guarantee, and its hints."""
    if violation is None:
        return []
    return [*case.subject.consequences_of(violation.oracle), *hints_of(violation)]


def violation_in(run: Callable[[], None]) -> Violation | None:
    """Call `run`, and return the violation that ends it, if any."""
    with collection_paused():
        try:
            run()
        except Exception as error:  # noqa: BLE001  # The core never raises, whatever its input.
            raise_callers_error(error)
            return violation_of(error)
    return None


def raise_callers_error(error: BaseException) -> None:
    """Raise an error that says nothing about the run: a warning that the caller has made an error,
    a case that does not fit its code, or an error that a signal handler has raised. trio and simpy
    may have wrapped the last."""
    if isinstance(error, Warning | Misfit):
        raise error
    numbers = range(1, signal.NSIG)  # On Windows, `signal.Signals` also has 0, which `getsignal` refuses.
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in numbers]
    errors = [error]
    seen = set[int]()
    while errors:
        seen.add(id(each := errors.pop()))
        if any(frame.f_code in handlers for frame, _ in traceback.walk_tb(each.__traceback__)):
            raise each
        wrapped = *getattr(each, "exceptions", ()), each.__cause__
        errors += [inner for inner in wrapped if inner is not None and id(inner) not in seen]


def traceback_of(violation: Violation | None) -> str:
    """Return the traceback of the error behind a violation, or ""."""
    cause = None if violation is None else violation.__cause__
    return "" if cause is None else "".join(traceback.format_exception(cause))


class Breach(NamedTuple):
    """Holds a violation in the terms of its story."""

    names: frozenset[Reference]
    detail: str
    lanes: list[str]
    blames: str


def breach_in(story: Story, violation: Violation) -> Breach:
    names = violation.subjects | story.chosen_names() | known_jobs(story.events)
    detail = recognized(violation.detail, names)
    # The process that acts when a check fails is often not the one at fault. It is only if its own
    # code has raised.
    has_raised = violation.__cause__ is not None and story.is_member_acting()
    is_acting = violation.oracle == "exception" or has_raised
    blames = violation.blames or actor_in(detail) or ("" if is_acting else RUN)
    return Breach(names, detail, [*map(str, values_in(detail, Tag.LANE))], blames)


def end_story(story: Story, violation: Violation, consequences: Sequence[str] = ()) -> None:
    """Record a violation of a user's code, with the sentences that follow it."""
    _, detail, lanes, blames = breach_in(story, violation)
    story.violation(violation.oracle, detail, lanes, blames, consequences="\n".join(consequences))
    name_in_full(story.events)


def missed_in(case: Case, begun: Container[int | None], noted: Container[str]) -> tuple[int, ...]:
    """Return the positions of the faults that found no target, or whose kind takes effect later and
    never did."""
    plan = enumerate(case.plan)
    return tuple(at for at, fault in plan if at not in begun or f"fault {fault.kind}" not in noted)


@contextmanager
def collection_paused() -> Generator[None]:
    """Pauses garbage collection, which costs a sixth of a short run."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()
