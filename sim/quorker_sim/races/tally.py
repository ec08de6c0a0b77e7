"""Counts what the runs of a search have tried and found. A tally can go to another process."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorker_sim.harness.summary import harmless
from quorker_sim.races.accept import accepting, entry_for
from quorker_sim.races.comparison import Differences
from quorker_sim.races.plan import Origin
from quorker_sim.simulation.saved_races import Topic
from quorker_sim.stories.words import shortened

NAMES_MAX: Final = 8


class ReportLine(NamedTuple):
    """Holds one line of a report's story. All its texts are safe to print."""

    who: str
    text: str
    code: str = ""  # the line of the application
    is_fault: bool = False


class Finding(NamedTuple):
    topic: Topic
    cause: tuple[Origin, ...]  # the disturbed step, and the statements that have failed
    how: str
    answers: list[str]
    nearest: str  # "" if no serial outcome is compared
    differences: Differences
    errors: list[str]
    story: list[ReportLine]


class Alone(NamedTuple):
    """Describes what a call does when nothing else runs."""

    call: str
    requests: list[str]  # with their statuses
    changes: list[str]  # the tables

    def __str__(self) -> str:
        requests = self.requests
        if len(requests) > NAMES_MAX:  # The last status matters most.
            requests = [shortened(requests[:-1], NAMES_MAX - 1), requests[-1]]
        changes = shortened(self.changes, NAMES_MAX) or "nothing"
        return harmless(
            f"{self.call} alone: {', '.join(requests) or 'no HTTP request seen'}; changes {changes}"
        )


@dataclass(slots=True)
class Tally:
    alone: dict[str, Alone] = field(default_factory=dict[str, Alone])
    with_error_status: set[str] = field(default_factory=set[str])  # the calls that get one even alone
    tried: list[Topic] = field(default_factory=list[Topic])
    unfinished: list[Topic] = field(default_factory=list[Topic])  # tried, until the time ran out
    skipped: list[Topic] = field(default_factory=list[Topic])  # without a conflict, or without a commit
    findings: list[Finding] = field(default_factory=list[Finding])
    unrepeated: list[str] = field(default_factory=list[str])  # the suspects that a fresh start has cleared
    suspected: int = 0  # the topics with a suspect
    error: Exception | None = None  # the first that has stopped a run
    trials: int = 0
    struck: Counter[str] = field(default_factory=Counter[str])  # the disturbances, by kind
    losers: Counter[str] = field(default_factory=Counter[str])  # by call and status
    accepted: set[str] = field(default_factory=set[str])  # the entries of `accept` that have matched
    varying: set[str] = field(default_factory=set[str])  # the columns with ids, times and tokens
    with_background: set[str] = field(default_factory=set[str])  # the calls that commit after their answer
    loops: set[str] = field(default_factory=set[str])  # the lines whose reads were not all held
    servers: set[str] = field(default_factory=set[str])  # the hosts that run the first statement of a call
    skipped_handlers: set[str] = field(default_factory=set[str])
    warnings: dict[str, str] = field(default_factory=dict[str, str])  # by their kind
    missing: dict[str, str] = field(default_factory=dict[str, str])  # what was not tested, by its kind
    early_answers: dict[str, Finding] = field(default_factory=dict[str, Finding])  # by call
    idle: set[str] = field(default_factory=set[str])  # the calls that do nothing, or fail, even alone

    @property
    def done(self) -> int:
        return len(self.tried) + len(self.skipped)

    def alone_words(self, names: Iterable[str]) -> str:
        return ". ".join(str(self.alone[name]) for name in dict.fromkeys(names))

    def is_accepted(self, accept: tuple[str, ...], place: str, topic: Topic = ()) -> bool:
        entries = accepting(accept, topic, place)
        self.accepted.update(entries)
        return bool(entries)

    def lack(self, accept: tuple[str, ...], place: str, text: str, topic: Topic = ()) -> None:
        """Record something that was not tested, unless the user accepts that."""
        if not self.is_accepted(accept, place, topic):
            entry = entry_for(topic, place) if topic else place
            self.missing.setdefault(entry, f"{text}. If that is intended, add {entry!r} to `accept`")

    def add(self, other: Tally) -> None:
        self.alone |= other.alone
        self.with_error_status |= other.with_error_status
        self.tried += other.tried
        self.unfinished += other.unfinished
        self.skipped += other.skipped
        self.findings += other.findings
        self.unrepeated += other.unrepeated
        self.suspected += other.suspected
        self.error = self.error or other.error
        self.trials += other.trials
        self.struck += other.struck
        self.losers += other.losers
        self.accepted |= other.accepted
        self.varying |= other.varying
        self.with_background |= other.with_background
        self.loops |= other.loops
        self.servers |= other.servers
        self.skipped_handlers |= other.skipped_handlers
        self.warnings |= other.warnings
        self.missing |= other.missing
        self.early_answers |= other.early_answers
        self.idle |= other.idle
