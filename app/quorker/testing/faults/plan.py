"""Defines the faults, and the points of user code at which they can strike."""

import re
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple, TypeAlias

from quorker_core.errors import InvalidInput, Unknown

Subject: TypeAlias = Literal["call", "enqueue", "request", "clock"]
"""Says what user code does at a point where a fault can be injected: a call to an external service,
an enqueue, another request to the store, or a read of the wall clock."""
When: TypeAlias = Literal["at the start", "before", "after", "at the end"]
Plan: TypeAlias = Mapping[str, str]
"""A plan maps the name of a point in user code to the fault that is injected there."""

SLOW_SECONDS: Final = 1.0
LEASE_SECONDS: Final = 10.0
FROZEN_SECONDS: Final = 15.0  # This is longer than a lease, so a frozen worker loses its job.
LOST_PROCESS: Final = "loses its process"
"""This fault kills a worker process, so it applies only to sync tasks."""
OVERTAKEN: Final = "is overtaken by the test"
"""This fault interrupts user code to call the next function that the test has passed to
`World.at_any_time`."""
CLOCK_JUMPS: Final = {
    "has a clock that jumps an hour ahead": 3600_000,
    "has a clock that jumps an hour back": -3600_000,
}

_AROUND_CALLS: Final = {"before call", "after call"}
_AROUND_ENQUEUES: Final = {"before enqueue", "after enqueue"}
_AROUND_ALL: Final = {*_AROUND_CALLS, *_AROUND_ENQUEUES, "before request", "after request"}
FAULTS: Final[dict[str, set[str]]] = {
    OVERTAKEN: {"at the start", *_AROUND_ALL, "at the end"},
    "is slow": {"at the start", *_AROUND_ALL},
    "dies": {*_AROUND_ALL, "at the end"},
    "raises": {*_AROUND_CALLS, *_AROUND_ENQUEUES},
    "freezes": _AROUND_ALL,
    "shuts down": _AROUND_ALL,
    "is cut off": {"at the start", "before enqueue", "before request"},
    LOST_PROCESS: {*_AROUND_CALLS, *_AROUND_ENQUEUES},
    **{key: {"before clock"} for key in CLOCK_JUMPS},
}
"""Maps each fault to the kinds of points at which it can be injected. The simplest faults come
first."""


def fault_text(fault: str, when: When, what: str, subject: Subject | None) -> str:
    """Return the line that describes an injected fault in the failure report."""
    if fault == "raises":
        name = type(error_at(when, what, subject)).__name__
        lost = {"enqueue": ("request to", "reply to"), "call": ("call of", "answer of")}
        request, reply = lost[subject or "call"]
        message = reply if when == "after" else request
        return f"the {message} {what} is lost: {name}"
    seconds = {"is slow": SLOW_SECONDS, "freezes": FROZEN_SECONDS, "is cut off": FROZEN_SECONDS}.get(fault)
    lasting = "" if seconds is None else f" for {seconds:g} s"
    return f"{fault}{lasting} {when} {what}"


def error_at(when: When, what: str, subject: Subject | None) -> Exception:
    """Return the error of a call that had no effect, or whose reply was lost."""
    if subject == "enqueue":
        return Unknown(f"{what}: the cluster did not answer in time")
    if when == "before":
        return ConnectionError(f"{what}: not reached")
    return TimeoutError(f"{what}: no answer")


class FaultPoint(NamedTuple):
    """Describes a point in user code where a fault can be injected. Its `name` is unique in the
    run, and its `group` is the same for all iterations of a loop. `place` is the kind of point, as
    listed in the values of `FAULTS`."""

    name: str
    group: str
    place: str
    has_process: bool
    can_be_overtaken: bool = False

    def allows(self, fault: str) -> bool:
        """Return whether the fault can be injected at this point."""
        is_possible = {LOST_PROCESS: self.has_process, OVERTAKEN: self.can_be_overtaken}
        return self.place in FAULTS[fault] and is_possible.get(fault, True)


def to_replay(plan: Plan) -> str | list[str]:
    """Return the value of `replay=` that repeats the faults of this plan."""
    steps = [f"{point} | {fault}" for point, fault in plan.items()]
    return steps[0] if len(steps) == 1 else steps


def from_replay(replay: str | Sequence[str]) -> Plan:
    """Return the plan that a value of `replay=` describes. Raises `InvalidInput`."""
    plan: dict[str, str] = {}
    steps = [replay] if isinstance(replay, str) else replay
    for step in steps:
        point, _, fault = step.rpartition(" | ")
        if fault not in FAULTS:
            raise InvalidInput(
                f"replay has {step!r}: copy it from the report, which ends it with ' | dies' or such"
            )
        plan[point] = fault
    return plan


_CHANGING: Final = re.compile(
    r"\b(?P<job>0000[0-9A-Z]{9})\b| at 0x[0-9a-f]+|[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f-]{22}"
)
VALUE_CHARS_MAX: Final = 30


def call_text(name: str, args: Sequence[object], kwargs: Mapping[str, object]) -> str:
    """Format a call, such as `charge(7, 20)`. Memory addresses and ids are left out, so that the
    text is the same in every run."""
    given = [*map(short, args), *(f"{key}={short(value)}" for key, value in kwargs.items())]
    return f"{name}({', '.join(given)})"


def short(value: object) -> str:
    text = _CHANGING.sub(lambda found: "<job id>" if found["job"] else "", repr(value)).replace("\n", " ")
    return text if len(text) <= VALUE_CHARS_MAX else f"{text[: VALUE_CHARS_MAX - 3]}..."
