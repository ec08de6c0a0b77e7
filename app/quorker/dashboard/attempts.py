"""The history of a job as steps: its attempts, and where it was between them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from quorker.admin.rows import HistoryRow
from quorker.values.failure import error_line
from quorker_core.jobs.tables.lifecycle import DELETED, FAILED, PROCESSING, QUARANTINED, SUCCEEDED

ENDINGS: Final = (SUCCEEDED, FAILED, DELETED, QUARANTINED)
"""They are told with the attempt that ended so."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryStep:
    """`attempt`: its number, 0 for a time without a worker. `lasted_ms`: None if it goes on."""

    state: str
    at_wt: int
    lasted_ms: int | None
    attempt: int = 0
    worker: str = ""
    about: str = ""
    trace: str = ""


def steps_of(history: Sequence[HistoryRow], deliveries: int) -> list[HistoryStep]:
    """Newest first, like `history`. `deliveries`: how many attempts there were, also forgotten
    ones."""
    steps: list[HistoryStep] = []
    attempt = deliveries
    for place, entry in enumerate(history):
        after = history[place - 1] if place else None
        before = history[place + 1].name if place + 1 < len(history) else ""
        lasted_ms = None if after is None else max(0, after.at_wt - entry.at_wt)
        if entry.name == PROCESSING:
            steps.append(_attempt(entry, after, attempt, lasted_ms))
            attempt -= 1
        elif before != PROCESSING or entry.name not in ENDINGS:
            about = entry.reason
            steps.append(HistoryStep(state=entry.name, at_wt=entry.at_wt, lasted_ms=lasted_ms, about=about))
    return steps


def _attempt(entry: HistoryRow, after: HistoryRow | None, number: int, lasted_ms: int | None) -> HistoryStep:
    ending = after if after is not None and after.name in ENDINGS else None
    data: Mapping[str, Any] = ending.data if ending else {}
    is_error = bool(data.get("error_type"))
    return HistoryStep(
        state=ending.name if ending else PROCESSING,
        at_wt=entry.at_wt,
        lasted_ms=lasted_ms,
        attempt=number,
        worker=entry.data.get("worker", ""),
        about=error_line(data["error_type"], data.get("message", ""))
        if is_error
        else (after or entry).reason,
        trace=data.get("trace", ""),
    )
