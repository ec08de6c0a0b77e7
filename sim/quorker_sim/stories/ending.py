"""Turns the error that ends a run into a violation, and into the end of its story."""

import gc
import signal
import traceback
from collections.abc import Callable, Container, Generator
from contextlib import contextmanager
from typing import Final

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_core.raft.core import Raft
from quorker_sim.cluster.cases.broken_guarantees import breach_label, verdict_lines
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.deployments.task_calls import AppRefused
from quorker_sim.cluster.cases.oracle_names import consequences_of
from quorker_sim.stories.events import RUN, is_process
from quorker_sim.stories.foreign_text import actor_in, recognized
from quorker_sim.stories.storage_lines import known_jobs, name_in_full
from quorker_sim.stories.story import Story
from quorker_sim.world.text import Tag, values_in
from quorker_sim.world.violation import About, Violation, hints_of, violation_of

OF_ANY_CODE: Final = ("exception", "liveness", "event budget")
"""In a `Simulation`, the user's own code can break these guarantees."""


def consequences_in(case: Case, violation: Violation | None) -> list[str]:
    """Return the sentences that follow a violation: those about quorker's guarantee, unless the
    user's code may be at fault, and its hints."""
    if violation is None:
        return []
    is_ours = not (case.subject.has_users_code and violation.oracle in OF_ANY_CODE)
    return [*(consequences_of(violation.oracle) if is_ours else ()), *hints_of(violation)]


def violation_in(run: Callable[[], None], case: Case, story: Story | None) -> Violation | None:
    """Call `run`, and return the violation that ends it, if any. It also ends the story."""
    violation = None
    with collection_paused():
        try:
            run()
        except Exception as error:  # noqa: BLE001  # The core never raises, whatever its input.
            raise_callers_error(error)
            violation = violation_of(error)
    if violation is not None and story is not None:
        end_story(story, violation, case)
    return violation


def raise_callers_error(error: BaseException) -> None:
    """Raise an error that says nothing about the run: a warning that the caller has made an error,
    a refusal of a scenario's App, or an error that a signal handler has raised. trio and simpy may
    have wrapped the last."""
    if isinstance(error, Warning | AppRefused):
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


def end_story(story: Story, violation: Violation, case: Case | None = None) -> None:
    """Record a violation, with its guarantee and with what a user would have lost."""
    names = violation.subjects | story.chosen_names() | known_jobs(story.events)
    oracle = violation.oracle
    detail = recognized(violation.detail, names)
    lanes = [*map(str, values_in(detail, Tag.LANE))]
    # The process that acts when a check fails is often not the one at fault. It is only if its own
    # code has raised.
    is_acting = oracle == "exception" or (violation.__cause__ is not None and story.is_member_acting())
    blames = violation.blames or actor_in(detail) or ("" if is_acting else RUN)
    if case is None or case.subject.has_users_code:
        consequences = "\n".join(consequences_in(case, violation) if case else ())
        story.violation(oracle, detail, lanes, blames, consequences=consequences)
        name_in_full(story.events)
    else:
        verdict, *more = verdict_lines(oracle, detail)
        end = story.violation(
            oracle,
            detail,
            lanes,
            blames,
            breach_label(oracle),
            verdict=recognized(verdict, names),
            consequences="\n".join(more),
        )
        if oracle == "exception":
            violation.about(**_worked_on(violation.__cause__)).about(
                who=filter(is_process, [story[end].lane])
            )
        story.subjects = violation.subjects


def _worked_on(error: BaseException | None) -> About:
    """Return the innermost member, entry and job in the frames that an error has passed."""
    about = About()
    for frame, _ in traceback.walk_tb(error.__traceback__ if error else None):
        for value in frame.f_locals.values():
            match value:
                case Raft(node_id=node):
                    about["who"] = f"n{node}"
                case JobStore(applied_index=index):
                    about["entry"] = index
                case Job(id=job_id):
                    about["job"] = job_id
                case _:
                    pass
    return about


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
