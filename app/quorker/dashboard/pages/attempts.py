"""Prepares the history of a job for its page: its attempts, and their tracebacks."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Final

from quorker.values.failure import error_line
from quorker_core.jobs.queries.rows import StateRow
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, PROCESSING, QUARANTINED, STATES, SUCCEEDED

FRAME: Final = re.compile(r'^  File "(.*?)", line \d+', re.MULTILINE)
LIBRARY: Final = re.compile(r"[/\\](site-packages|dist-packages|python3\.\d+)[/\\]|^<frozen ")


ENDINGS: Final = (SUCCEEDED, FAILED, DELETED, QUARANTINED)
"""These states are shown as a part of the attempt that they ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryStep:
    """An attempt of a job, or the time between attempts, for which `attempt` is 0. `lasted_ms` is
    None if the step has not ended."""

    state: str
    at_wt: int
    lasted_ms: int | None
    attempt: int = 0
    worker: str = ""
    about: str = ""
    trace: str = ""


def steps_of(history: Sequence[StateRow], deliveries: int) -> list[HistoryStep]:
    """Return the steps of a job, the newest first. `deliveries` counts all attempts, including
    those that the history no longer has."""
    steps: list[HistoryStep] = []
    # The storage API sets the state Processing without counting a delivery.
    attempt = max(deliveries, sum(each.name == PROCESSING for each in history))
    for index, entry in enumerate(history):
        # Other records, such as "Acknowledged" of the Celery broker, do not end an attempt.
        after = next((each for each in reversed(history[:index]) if each.name in STATES), None)
        before = next((each.name for each in history[index + 1 :] if each.name in STATES), "")
        lasted_ms = None if after is None else max(0, after.at_wt - entry.at_wt)
        if entry.name == PROCESSING:
            steps.append(_attempt(entry, after, attempt, lasted_ms))
            attempt -= 1
        elif before != PROCESSING or entry.name not in ENDINGS:
            about = entry.reason
            steps.append(HistoryStep(state=entry.name, at_wt=entry.at_wt, lasted_ms=lasted_ms, about=about))
    return steps


def _attempt(entry: StateRow, after: StateRow | None, number: int, lasted_ms: int | None) -> HistoryStep:
    ending = after if after is not None and after.name in ENDINGS else None
    data = {name: str(value or "") for name, value in ending.data.items()} if ending else {}
    is_error = bool(data.get("error_type"))
    return HistoryStep(
        state=ending.name if ending else PROCESSING,
        at_wt=entry.at_wt,
        lasted_ms=lasted_ms,
        attempt=number,
        worker=str(entry.data.get("worker") or ""),
        about=error_line(data["error_type"], data.get("message", ""))
        if is_error
        else (after or entry).reason,
        trace=data.get("trace", ""),
    )


@dataclass(frozen=True, slots=True)
class Part:
    """Holds a part of a traceback. If `frames` is above 0, the part has that many library frames
    and can be folded. Otherwise it is always shown."""

    text: str
    frames: int = 0


def parts_of(trace: str) -> Sequence[Part]:
    """Split a traceback so that the frames of libraries can be folded. Nothing is folded if no
    frame belongs to the user's own code."""
    sections = [(section, _is_library(section)) for section in _sections(trace)]
    if not any(FRAME.match(section) and not is_library for section, is_library in sections):
        return [Part(trace)]
    groups = [
        (is_library, [section for section, _ in group])
        for is_library, group in groupby(sections, itemgetter(1))
    ]
    return [Part("".join(group), len(group) if is_library else 0) for is_library, group in groups]


def _is_library(section: str) -> bool:
    found = FRAME.match(section)
    return found is not None and LIBRARY.search(found[1]) is not None


def _sections(trace: str) -> list[str]:
    """Split a traceback into frames with their code, and the text between the frames."""
    sections: list[str] = []
    for line in trace.splitlines(keepends=True):
        goes_on = line.startswith("    ") and sections and FRAME.match(sections[-1])
        if goes_on or (sections and not FRAME.match(line) and not FRAME.match(sections[-1])):
            sections[-1] += line
        else:
            sections.append(line)
    return sections
