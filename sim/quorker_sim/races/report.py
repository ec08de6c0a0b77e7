"""Puts the findings of one cause into text, and into data for JSON."""

from collections.abc import Iterator, Sequence
from typing import Final

from quorker_sim.races.plan import title_of
from quorker_sim.races.tally import Finding

DIFFERENCES_MAX: Final = 8


def report_lines(findings: Sequence[Finding], accept: list[str]) -> Iterator[str]:
    first, *others = findings
    yield f"{title_of(first.topic)}: {first.how}"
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
    yield f"  if harmless: accept={accept!r}"


def _difference_lines(finding: Finding) -> Iterator[str]:
    yield from (f"    {words}" for words in [*finding.differences.values()][:DIFFERENCES_MAX])
    if (more := len(finding.differences) - DIFFERENCES_MAX) > 0:
        yield f"    and {more} more"


def document_of(finding: Finding) -> dict[str, object]:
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
