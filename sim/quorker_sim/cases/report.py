"""Defines the result of a run."""

from dataclasses import dataclass, field

from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.world.violation import Violation


@dataclass(frozen=True, slots=True)
class Lesson:
    """Holds a breach that a file with `[cluster]` has asked for, and that does not fail its run."""

    violation: Violation
    at_ns: int | None  # None if only the final checks have found it
    because: str
    unchecked: str  # what the run could not check afterwards, or ""


@dataclass(frozen=True, slots=True)
class RunReport:
    """Holds the result of a run. Equal cases have equal digests in every process."""

    case: Case
    digest: str
    violation: Violation | None
    events: int
    true_ns: int
    committed: int
    sometimes: dict[str, int] = field(default_factory=dict[str, int])
    setup_ns: int = 0  # when the setup of a `Simulation` ended; the times of its case count from then
    missed: tuple[int, ...] = ()  # the positions in `case.plan` of the faults that had no effect
    simpler_plan: tuple[Fault, ...] | None = None  # for shrinking: a plan that strikes at the same steps
    fails_early: bool = False  # whether a `Simulation` has failed before its first request and fault
    hosts_drew: bool = False  # whether the code of a `Host` has drawn random numbers
    # What a written scenario asks of the parts of its `Simulation`, and whether they did it.
    demands: dict[str, bool] = field(default_factory=dict[str, bool])
    # The guarantees that the run could not check, each with the reason.
    unchecked: dict[str, str] = field(default_factory=dict[str, str])
    contents: int = 0  # a checksum of the messages of `Hosts`; the order of a set may change it
    lessons: tuple[Lesson, ...] = ()


def breach_words(report: RunReport) -> str:
    """Return the words that complete "this run"."""
    subject = report.case.subject
    if (violation := report.violation) is None:
        labels = dict.fromkeys(subject.breach_label(each.violation.oracle) for each in report.lessons)
        return f"{' and '.join(labels)}, as expected" if labels else "keeps every guarantee"
    return f"{subject.breach_label(violation.oracle)}: {violation.detail}"


def is_own_failure(report: RunReport) -> bool:
    """Return whether quorker's own code has failed, and not a user's simulation."""
    return report.violation is not None and not isinstance(report.case.subject, UsersSimulation)
