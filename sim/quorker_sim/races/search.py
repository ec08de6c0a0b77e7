"""Defines the result of a search for races: its reports, what it tried, and what it cannot see."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from textwrap import wrap
from typing import Final, Protocol

from quorker_core.errors import InvalidInput
from quorker_sim.harness.summary import WIDTH, count_lines, harmless
from quorker_sim.races.accept import entry_for
from quorker_sim.races.early_answers import EARLY_ANSWER
from quorker_sim.races.picture import draw_finding
from quorker_sim.races.plan import Plan, title_of
from quorker_sim.races.report import document_of, report_lines
from quorker_sim.races.tally import NAMES_MAX, Finding, Tally
from quorker_sim.simulation.saved_races import SavedRaces, Topic
from quorker_sim.stories.pictures.canvas import Picture
from quorker_sim.stories.words import shortened
from quorker_sim.world.phrases import counted
from quorker_sim.world.violation import Violation

SERIAL: Final = "each outcome has a serial order"
UNSEEN: Final = (
    "states that the setup does not create",
    "three calls at once",
    "races within one statement",
    "bugs that serial runs have too",
    "the bodies of responses",
    "effects outside PostgreSQL, such as mails and keys of Redis",
)


class Searcher(Protocol):
    """Describes the `Races` that has made a search, and can repeat a part of it."""

    plan: Plan

    @property
    def reference(self) -> str: ...

    def search_topics(self, chosen: Sequence[Topic] | None) -> RaceSearch: ...


class RaceReport:
    """Describes an outcome that no serial order gives, or an answer that comes before its commit.
    `print` shows the whole report. Other pairs that go wrong at the same statement, and in the same
    tables or statuses, belong to it too. So do all interruptions of one call."""

    title: str
    """The calls, such as "redeem & redeem" or "buy interrupted"."""
    differences: dict[str, str]
    """A sentence for each table, column or status that differs from the nearest serial outcome."""
    accept: list[str]
    """The entries for the `accept` of `Races` that declare this report harmless."""

    def __init__(self, races: Searcher, findings: Sequence[Finding]) -> None:
        self._races = races
        self._findings = findings
        self._topics = tuple(dict.fromkeys(each.topic for each in findings))
        self.title = title_of(findings[0].topic)
        self.differences = findings[0].differences
        entries = (entry_for(each.topic, place) for each in findings for place in each.differences)
        self.accept = [*dict.fromkeys(entries)]

    def __repr__(self) -> str:
        return "\n".join(map(harmless, report_lines(self._findings, self.accept)))

    def as_dict(self) -> dict[str, object]:
        """Return the report as `quorker sim test --output json` prints it."""
        first, *others = map(document_of, self._findings)
        return {**first, "same_cause": others, "accept": self.accept}

    def replay(self) -> RaceSearch:
        """Start the programs anew, and try only the calls of this report."""
        return self._races.search_topics(self._topics)

    def save(self, path: str | Path) -> None:
        """Write a file for `Races.check_regression` and `quorker sim replay`."""
        SavedRaces(self._topics, self._races.reference).write(Path(path))

    def plot(self) -> Picture:
        """Draw the statements of the calls side by side. This needs matplotlib."""
        picture = Picture(self.title)
        draw_finding(picture.figure, self.title, self._findings[0])
        return picture


class RaceSearch:
    """Holds the result of `Races.search`. `print` shows the reports, and what was tried."""

    reports: list[RaceReport]
    """The outcomes that no serial order gives, grouped by their cause."""
    trials: int
    """How often calls were made from the state of the setup, including the serial runs."""
    tried: list[str]
    """The titles of the pairs and of the interrupted calls that were tried."""
    skipped: list[str]
    """The pairs without conflicting statements, and the calls without a commit to interrupt."""
    not_reached: list[str]
    """The pairs and the calls that the search has not begun, or not finished."""
    not_repeated: list[str]
    """The differences that did not come again after a fresh start, and so got no report."""
    missing: list[str]
    """What the search has not tested, each with its remedy. Without a report, the verdict is "not
    tested" unless this list is empty."""
    warnings: list[str]
    """Other remarks, such as an entry of `accept` that matches nothing."""

    def __init__(self, races: Searcher, topics: Sequence[Topic], tally: Tally, *, is_whole: bool) -> None:
        self._races = races
        self._tally = tally
        self._findings = sorted(tally.findings, key=lambda each: topics.index(each.topic))
        self._findings += self._early_answers(topics, is_whole=is_whole)
        self._alone = [tally.alone[name] for name in races.plan.calls if name in tally.alone]
        self.reports = [RaceReport(races, findings) for findings in _by_cause(self._findings)]
        self.trials = tally.trials
        self.not_repeated = tally.unrepeated
        self.tried, self.skipped = (
            [title_of(t) for t in topics if t in each] for each in (tally.tried, tally.skipped)
        )
        finished = {*tally.tried, *tally.skipped} - {*tally.unfinished}
        self.not_reached = [title_of(each) for each in topics if each not in finished]
        self._left = [f"the rest of {each}" if each in self.tried else each for each in self.not_reached]
        if is_whole and not self.not_reached:
            self._doubt_conflicts()
        self.missing = [*map(harmless, [*tally.missing.values(), *self._unfinished()])]
        signs = [text for kind, text in tally.warnings.items() if kind not in tally.missing]
        self.warnings = [*map(harmless, [*signs, *self._remarks(is_whole=is_whole)])]

    def _early_answers(self, topics: Sequence[Topic], *, is_whole: bool) -> Iterator[Finding]:
        """The replay of a saved pair is only about its race."""
        plan = self._races.plan
        for name in plan.calls:
            finding = self._tally.early_answers.get(name)
            if finding is None or not (is_whole or finding.topic in topics):
                continue
            if not self._tally.is_accepted(plan.accept, EARLY_ANSWER, finding.topic):
                yield finding

    def _doubt_conflicts(self) -> None:
        tally = self._tally
        plan = self._races.plan
        if not any(len(each) > 1 for each in tally.tried):
            text = "no two calls have conflicting statements before their answers: pass calls that write"
            tally.lack(plan.accept, "no conflict", text)
        for name in plan.calls:
            if name not in tally.idle and not any(name in each for each in tally.tried):
                text = f"{name} conflicts with no call: check its login and its data"
                tally.lack(plan.accept, f"{name} alone: no conflict", text)

    def _unfinished(self) -> Iterator[str]:
        if self.not_repeated:
            yield (
                f"these differences did not repeat after a fresh start: {shortened(self.not_repeated, NAMES_MAX)}. "
                "Look for random choices, state in memory, or work that outlasts `settle`. If they are harmless, "
                "add them to `accept`"
            )
        if self._tally.error is not None:
            yield f"the search stopped early, because {self._tally.error}"
        elif self.not_reached:
            yield f"the search ended before {shortened(self._left, NAMES_MAX)}: allow more time, or more jobs"

    def _remarks(self, *, is_whole: bool) -> Iterator[str]:
        if self.not_reached:
            return
        if is_whole:
            for entry in (each for each in self._races.plan.accept if each not in self._tally.accepted):
                yield f"accept has {entry!r}, which matches no difference: correct or remove it"
        else:
            for topic in self._tally.skipped:
                yield (
                    f"{title_of(topic)} has no conflicting statement or commit any more, so its replay tests "
                    f"nothing ({self._tally.alone_words(topic)})"
                )

    def __repr__(self) -> str:
        return "\n\n".join([*map(repr, self.reports), self.evidence()])

    @property
    def violation(self) -> Violation | None:
        """Return the error that `Races.check` raises, with the reports as its note, or None."""
        if not self.reports:
            return None
        titles = ", ".join(dict.fromkeys(report.title for report in self.reports))
        violation = Violation(SERIAL, f"{counted(len(self.reports), 'report')}, about {titles}")
        violation.add_note(f"\n{self}")
        return violation

    def evidence(self) -> str:
        """Return a few lines about what the search has tried, and what it cannot see."""
        tally = self._tally
        pairs = sum(len(each) > 1 for each in self._tally.tried)
        verdict = counted(len(self.reports), "report") if self.reports else "no report"
        calls = counted(len(tally.tried) - pairs, "interrupted call")
        lines = [f"{verdict} from {counted(self.trials, 'trial')} of {counted(pairs, 'pair')} and {calls}"]
        lines += [f"  {each}" for each in self._alone]
        lines += count_lines("faults", tally.struck, 1) + count_lines("refused cleanly", tally.losers, 2)
        for title, names in (
            ("skipped, without a conflict or a commit", self.skipped),
            ("not reached", self._left),
            ("not repeated", self.not_repeated),
            ("new values not compared, because they vary", sorted(tally.varying)),
            ("background work compared, but never held", sorted(tally.with_background)),
            ("loops of reads, held only at some repetitions", sorted(tally.loops)),
            ("log handlers that did not run", sorted(tally.skipped_handlers)),
        ):
            lines += _wrapped(f"{title} ({len(names)}): {shortened(names, NAMES_MAX)}") if names else ()
        if hosts := sorted(tally.servers):
            servers = f"one process{' each' if len(hosts) > 1 else ''} ({shortened(hosts, NAMES_MAX)})"
            lines += _wrapped(f"served by {servers}, so a lock in memory can hide a race between processes")
        lines += _wrapped(f"cannot see: {'; '.join(UNSEEN)}")
        return "\n".join([*lines, *(f"not tested: {each}" for each in self.missing)])

    def as_dict(self) -> dict[str, object]:
        """Return the result as `quorker sim test --output json` prints it."""
        return {
            "reports": [each.as_dict() for each in self.reports],
            "trials": self.trials,
            "alone": [each._asdict() for each in self._alone],
            "tried": self.tried,
            "skipped": self.skipped,
            "not_reached": self.not_reached,
            "not_repeated": self.not_repeated,
            "struck": dict(self._tally.struck),
            "refused": dict(self._tally.losers),
            "varying": sorted(self._tally.varying),
            "background": sorted(self._tally.with_background),
            "loops": sorted(self._tally.loops),
            "skipped_handlers": sorted(self._tally.skipped_handlers),
            "served_by": sorted(self._tally.servers),
            "cannot_see": [*UNSEEN],
            "not_tested": self.missing,
            "warnings": self.warnings,
        }

    def save(self, path: str | Path, *, name: str = "") -> None:
        """Write all reports into one file, like `RaceReport.save`. pytest uses `name` to find the
        search that the file belongs to. Raises `InvalidInput` if there is no report."""
        if not self._findings:
            raise InvalidInput("this search has no report to save: look at its `reports` first")
        topics = tuple(dict.fromkeys(each.topic for each in self._findings))
        SavedRaces(topics, self._races.reference, name).write(Path(path))


def _by_cause(findings: Sequence[Finding]) -> list[list[Finding]]:
    """Group the findings that are related, directly or through others, and keep their order."""
    groups: list[list[int]] = []
    for number, finding in enumerate(findings):
        related = [each for each in groups if any(_are_related(finding, findings[at]) for at in each)]
        groups = [*(each for each in groups if each not in related), sorted(chain([number], *related))]
    return [[findings[at] for at in each] for each in sorted(groups)]


def _are_related(one: Finding, other: Finding) -> bool:
    """A shared status is no sign of one cause, but a shared column or number of rows is."""
    shares_rows = any("." in place for place in one.differences.keys() & other.differences)
    if one.topic == other.topic and (shares_rows or len(one.topic) == 1):
        return True
    ours, theirs = ({place.partition(".")[0] for place in each.differences} for each in (one, other))
    return (one.cause, ours) == (other.cause, theirs)


def _wrapped(text: str) -> Iterable[str]:
    return wrap(harmless(text), WIDTH, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)
