"""Defines the report of one cause, as text, data, a picture and a file."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from quorker_sim.harness.summary import harmless
from quorker_sim.races.accept import entry_for
from quorker_sim.races.picture import draw_finding
from quorker_sim.races.plan import title_of
from quorker_sim.races.tally import Finding
from quorker_sim.simulation.saved_races import SavedRaces
from quorker_sim.stories.pictures.canvas import Picture

if TYPE_CHECKING:
    from quorker_sim.races.races import Races
    from quorker_sim.races.search import RaceSearch

DIFFERENCES_MAX: Final = 8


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

    def __init__(self, races: Races, findings: Sequence[Finding]) -> None:
        self._races = races
        self._findings = findings
        self._topics = tuple(dict.fromkeys(each.topic for each in findings))
        self.title = title_of(findings[0].topic)
        self.differences = findings[0].differences
        entries = (entry_for(each.topic, place) for each in findings for place in each.differences)
        self.accept = [*dict.fromkeys(entries)]

    def __repr__(self) -> str:
        return "\n".join(map(harmless, self._lines()))

    def _lines(self) -> Iterator[str]:
        first, *others = self._findings
        yield f"{self.title}: {first.how}"
        if first.nearest:
            yield f"  unlike the nearest serial outcome ({first.nearest}):"
        yield from _difference_lines(first)
        width = max(len(line.who) for line in first.story)
        for who, text, code, _ in first.story:
            yield f"  {who:{width}} | {text}" + (f"  ({code})" if code else "")
        yield f"  answers: {', '.join(first.answers)}"
        if first.errors:
            yield f"  errors: {', '.join(first.errors)}"
        for other in others:
            title = title_of(other.topic)
            is_same = other.cause == first.cause
            yield f"  with the same cause, {title}:" if is_same else f"  also {title}: {other.how}"
            yield from _difference_lines(other)
        yield f"  if harmless: accept={self.accept!r}"

    def as_dict(self) -> dict[str, object]:
        """Return the report as `quorker sim test --output json` prints it."""
        first, *others = map(_document_of, self._findings)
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


def _difference_lines(finding: Finding) -> Iterator[str]:
    yield from (f"    {words}" for words in [*finding.differences.values()][:DIFFERENCES_MAX])
    if (more := len(finding.differences) - DIFFERENCES_MAX) > 0:
        yield f"    and {more} more"


def _document_of(finding: Finding) -> dict[str, object]:
    return {
        "title": title_of(finding.topic),
        "calls": [*finding.topic],
        "how": finding.how,
        "answers": finding.answers,
        "nearest": finding.nearest,
        "differences": finding.differences,
        "errors": finding.errors,
        "story": [{"call": each.who, "text": each.text, "line": each.code} for each in finding.story],
    }
