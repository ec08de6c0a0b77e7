"""What happened in a simulated run, in the words of the user's code."""

from __future__ import annotations

import sys
import sysconfig
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import quorker
from quorker.testing.faults.plan import short

LINES_MAX: Final = 20
_LIBRARIES: Final = {sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")}
_OWN: Final = str(Path(quorker.__file__).parent)
_NOT_OF_USERS: Final = (_OWN, *_LIBRARIES, "<")


Kind: TypeAlias = Literal["start", "call", "enqueue", "request", "clock", "fault", "end"]


class Who(NamedTuple):
    """Identifies an attempt or a web request. `job` is the job's id, or "" for a request, and
    `attempt` counts all that have started."""

    process: str
    job: str
    attempt: int


@dataclass(slots=True)
class Event:
    """One line of a story. `place` is the line of user code that caused it, or ""."""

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
        told = f"{self.ms / 1000:9.3f} s  {self.who.process:<9} {mark}{self.text}"
        return f"{told:<70}  {self.place}".rstrip()


class Story:
    """The events of one run, oldest first. `now_ms` reads its clock."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self.events: list[Event] = []
        self._now_ms = now_ms

    def tell(self, who: Who, kind: Kind, text: str, place: str = "") -> Event:
        event = Event(self._now_ms(), who, kind, text, place)
        self.events.append(event)
        return event

    def __str__(self) -> str:
        """Return at most a screen: the first events, those around each fault, and the last ones."""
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
    """Return whether user code calls quorker, without a library in between."""
    frame = _caller_outside((_OWN,))
    return frame is not None and not frame.f_code.co_filename.startswith(_NOT_OF_USERS)


def user_line() -> str:
    """Return the line of user code that led to this call, such as `shop.py:15`, or "" if there is
    none."""
    frame = _caller_outside(_NOT_OF_USERS)
    return "" if frame is None else f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}"


def _caller_outside(folders: tuple[str, ...]) -> FrameType | None:
    python: Any = sys  # the function is documented, despite its name
    frame: FrameType | None = python._getframe(1)
    while frame is not None and frame.f_code.co_filename.startswith(folders):
        frame = frame.f_back
    return frame
