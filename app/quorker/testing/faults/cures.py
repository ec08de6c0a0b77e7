"""Suggests the usual fix for the failure that a story shows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from quorker.testing.faults.story import Event

UNIQUE: Final = "enqueue it with a key, which makes one job: using(unique=..., unique_for=...)."
RAISE: Final = "do not hide the error, or enqueue again with a unique key."
COMMIT: Final = "enqueue after the commit."
FENCE: Final = "pass the fence of the lock or of current_job, and refuse smaller ones."
ORDER: Final = "change the data in one atomic step, or let one job wait for the other: job.then(...)."
KEY: Final = "a key that is the same in each attempt, such as current_job.id."
RETRY: Final = "let the error fail the job, which is tried again: the call may have worked."
CLOCK: Final = "measure with time.monotonic(), and let delays and expiry times of jobs decide what is due."
REPEAT: Final = "make each step safe to repeat, and mark the work as done last."


def usual_cure(events: Sequence[Event]) -> str:
    """Return the most specific advice that fits these events."""
    last = [event for event in events if event.kind == "fault"][-1]
    if "clock" in last.text:
        return CLOCK
    repeats = list(repeated(events))
    if any(event.kind == "enqueue" for event in repeats):
        return UNIQUE
    if not last.who.job:
        return RAISE if "enqueue" in last.text and "is lost" in last.text else COMMIT
    if any(late(events)):
        return FENCE
    if last.text.startswith("is slow"):
        return ORDER
    if repeats:
        return KEY
    return RETRY if "is lost" in last.text else REPEAT


def is_write(event: Event) -> bool:
    """Return whether a call looks like a write. A call that returns a value is taken for a read."""
    return event.kind == "enqueue" or (event.kind == "call" and " -> " not in event.text)


def repeated(events: Sequence[Event]) -> Iterator[Event]:
    """Yield the events that repeat what the same job or request has done before."""
    seen: set[tuple[str, str]] = set()
    for event in filter(is_write, events):
        if (event.who.job, event.text) in seen:
            yield event
        seen.add((event.who.job, event.text))


def late(events: Sequence[Event]) -> Iterator[Event]:
    """Yield the events of attempts that continue after a newer attempt of the same job has
    started."""
    newest: dict[str, int] = {}
    for event in events:
        if is_write(event) and event.who.attempt < newest.get(event.who.job, 0):
            yield event
        newest[event.who.job] = max(event.who.attempt, newest.get(event.who.job, 0))
