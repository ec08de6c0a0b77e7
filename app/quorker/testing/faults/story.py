"""Describes a simulated run in the words of the user's code, and suggests the usual fix."""

import inspect
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Final, Literal, NamedTuple, TypeAlias

from quorker.isolation.error_rule import LIBRARIES
from quorker.testing.faults.plan import short

LINES_MAX: Final = 20
_OWN: Final = (str(Path(__file__).parents[2]),)
_NOT_OF_USERS: Final = (*_OWN, *LIBRARIES, "<")


Kind: TypeAlias = Literal["start", "call", "enqueue", "request", "clock", "fault", "end"]


class Who(NamedTuple):
    """Identifies an attempt or a web request. `job` is the job's id, or "" for a request. `attempt`
    is the number of events before its start, so a later attempt has a higher number."""

    process: str
    job: str
    attempt: int


@dataclass(slots=True)
class StoryLine:
    """Holds one line of a simulated run's report. `place` is the line of user code that caused the
    event, or ""."""

    ms: int
    who: Who
    kind: Kind
    text: str
    place: str = ""

    def returned(self, value: object) -> None:
        if value is not None:
            self.text += f" -> {short(value)}"

    def __str__(self) -> str:
        mark = {"fault": "X ", "start": "", "end": ""}.get(self.kind, "  ")
        text = f"{self.ms / 1000:9.3f} s  {self.who.process:<9} {mark}{self.text}"
        return f"{text:<70}  {self.place}".rstrip()


class RunStory:
    """The events of one run, oldest first. `now_ms` returns the run's simulated time."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self.events: list[StoryLine] = []
        self._now_ms = now_ms

    def record(self, who: Who, kind: Kind, text: str, place: str = "") -> StoryLine:
        event = StoryLine(self._now_ms(), who, kind, text, place)
        self.events.append(event)
        return event

    def __str__(self) -> str:
        """Format about one screen of events: the first events, the events around each fault, and
        the last events."""
        count = len(self.events)
        struck = [number for number, event in enumerate(self.events) if event.kind == "fault"]
        wanted = [*struck, *(near for fault in struck for near in (fault - 1, fault - 2, fault + 1))]
        wanted += [
            number for pair in zip(range(count), reversed(range(count)), strict=True) for number in pair
        ]
        shown = sorted(list(dict.fromkeys(each for each in wanted if 0 <= each < count))[:LINES_MAX])
        lines: list[str] = []
        for before, number in zip([-1, *shown], shown, strict=False):
            if number > before + 1:
                lines.append(f"{'...':>11}  {number - before - 1} more")
            lines.append(str(self.events[number]))
        return "\n".join(lines)


def is_called_by_user() -> bool:
    """Return whether user code calls quorker, without a library in between. A constructor does not
    count, because that of a dataclass or a model calls the user's `default_factory`."""
    frame = _caller_outside(_OWN)
    if frame and frame.f_code.co_name == "__init__" and frame.f_code.co_filename.startswith(_NOT_OF_USERS):
        frame = frame.f_back
    return frame is not None and not frame.f_code.co_filename.startswith(_NOT_OF_USERS)


def user_line() -> str:
    """Return the line of user code that led to this call, such as `shop.py:15`, or "" if there is
    none."""
    frame = _caller_outside(_NOT_OF_USERS)
    if frame is None:
        return ""
    file = Path(frame.f_code.co_filename)
    is_cell = file.parent.name.startswith("ipykernel_")  # Jupyter names each cell like a temporary file.
    return f"{'cell' if is_cell else file.name}:{frame.f_lineno}"


def _caller_outside(folders: tuple[str, ...]) -> FrameType | None:
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_filename.startswith(folders):
        frame = frame.f_back
    return frame


UNIQUE: Final = "enqueue it with a key, which makes one job: using(unique=..., unique_for=...)."
RAISE: Final = "do not hide the error, or enqueue again with a unique key."
COMMIT: Final = "enqueue after the commit, or use an Outbox if a crash in between must not lose the job."
FENCE: Final = "pass the fence of the lock or of current_job, and refuse smaller ones."
ORDER: Final = "change the data in one atomic step, or let one job wait for the other: job.then(...)."
KEY: Final = "a key that is the same in each attempt, such as current_job.id."
RETRY: Final = "let the error fail the job, which is tried again: the call may have worked."
CLOCK: Final = "measure with time.monotonic(), and let delays and expiry times of jobs decide what is due."
REPEAT: Final = "make each step safe to repeat, and mark the work as done last."


def usual_cure(events: Sequence[StoryLine]) -> str:
    """Return advice on how to fix the failure, as specific as the events of the run allow."""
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


def is_write(event: StoryLine) -> bool:
    """Return whether a call looks like a write. A call that returns a value is taken for a read."""
    return event.kind == "enqueue" or (event.kind == "call" and " -> " not in event.text)


def repeated(events: Sequence[StoryLine]) -> Iterator[StoryLine]:
    """Yield the events in which a job or web request repeats a write that it has made before."""
    seen: set[tuple[str, str]] = set()
    for event in filter(is_write, events):
        if (event.who.job, event.text) in seen:
            yield event
        seen.add((event.who.job, event.text))


def late(events: Sequence[StoryLine]) -> Iterator[StoryLine]:
    """Yield the events of attempts that continue after a newer attempt of the same job has
    started."""
    newest: dict[str, int] = {}
    for event in events:
        if is_write(event) and event.who.attempt < newest.get(event.who.job, 0):
            yield event
        newest[event.who.job] = max(event.who.attempt, newest.get(event.who.job, 0))
