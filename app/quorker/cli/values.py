"""Parses the values of options: durations, times, members, workers and queues."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, TypeAlias, get_args

from cyclopts import Parameter, Token

from quorker.telemetry.task_logging import LogFormat
from quorker.values.checks import parse_duration
from quorker_core.errors import InvalidInput
from quorker_core.jobs.records.lifecycle import STATES
lazy from quorker.options import QueueChoice, WorkerSlots

if TYPE_CHECKING:
    StateChoice: TypeAlias = str
    SearchedState: TypeAlias = str
else:
    StateChoice = Literal[tuple(state.lower() for state in STATES)]
    SearchedState = Literal[StateChoice, "retrying"]
LevelChoice: TypeAlias = Literal["debug", "info", "warning", "error"]


WAIT_SECONDS_MAX: Final = 30 * 86400.0
WAIT_SECONDS_MIN: Final = 0.01
DURATION_DIGITS_MAX: Final = 100


def option(text: str, *names: str, **more: Any) -> Parameter:
    """Return a command line option with its help text. `names` are its flags, if they differ from
    the name of the Python parameter."""
    return Parameter(name=names or None, help=text, **more)


class Duration(float):
    """A number of seconds. The help shows the name of this class."""


def _any_duration(kind: object, tokens: Sequence[Token]) -> Duration:
    seconds = parse_duration(tokens[0].value)
    if seconds is None:
        raise _no_duration(tokens[0].value)
    return Duration(seconds)


def duration(kind: object, tokens: Sequence[Token]) -> Duration:
    """Parse 90, 90s, 250ms, 10m, 1h30m or 1d. Raises `InvalidInput`."""
    seconds = _any_duration(kind, tokens)
    if seconds >= 10**DURATION_DIGITS_MAX:  # The number of milliseconds must fit into a float.
        raise InvalidInput(
            f"the duration {tokens[0].value[:20]}... is too long: write at most {DURATION_DIGITS_MAX} digits"
        )
    if not seconds >= 0:  # This also refuses nan.
        raise _no_duration(tokens[0].value)
    return seconds


def _no_duration(text: str) -> InvalidInput:
    return InvalidInput(f"{text!r} is not a duration: write 90, 90s, 250ms, 10m, 2h or 1d")


DurationOption: TypeAlias = Annotated[Duration | None, Parameter(converter=duration)]
AS_DURATION: Final = Parameter(converter=_any_duration)
"""This converter lets an option in seconds also accept a duration such as 10m. The command must
check the range itself."""


def instant(kind: object, tokens: Sequence[Token]) -> datetime:
    """Parse 2027-01-01T12:00:00+00:00. Raises `InvalidInput`, also if the time zone is missing."""
    text = tokens[0].value
    try:
        found = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidInput(
            f"{text!r} is not a time: write 2027-01-01T12:00:00+00:00, or use --delay 2h"
        ) from None
    if found.utcoffset() is None:
        raise InvalidInput(f"{text!r} has no time zone: for UTC write {found.isoformat()}+00:00")
    return found


def check_range(flag: str, given: int | None, lowest: int, highest: int | None = None) -> None:
    """Raise `InvalidInput` if an option was given a number outside of this range."""
    if given is None or lowest <= given <= (given if highest is None else highest):
        return
    allowed = f"at least {lowest}" if highest is None else f"{lowest} to {highest}"
    raise InvalidInput(f"{flag} is {given}: give {allowed}")


def waiting_time(given: float, option: str, lowest: float = 0.0) -> float:
    """Return the seconds that a command may wait. Raises `InvalidInput` if they are out of
    range."""
    if not lowest <= given <= WAIT_SECONDS_MAX:  # This also refuses nan.
        raise InvalidInput(f"{option} is {given}: give {lowest:g} to {WAIT_SECONDS_MAX:.0f} seconds")
    return given


# Choices, in any case ---------------------------------------------------------------------------


def _one_of(choice: object, token: Token, what: str) -> str:
    words = get_args(choice)
    word = token.value.lower()
    if word not in words:
        raise InvalidInput(f"there is no {what} {token.value!r}: use {', '.join(words)}")
    return word


def _states(kind: object, tokens: Sequence[Token]) -> tuple[str, ...]:
    return tuple(_one_of(StateChoice, token, "state") for token in tokens)


def _searched_states(kind: object, tokens: Sequence[Token]) -> tuple[str, ...]:
    return tuple(_one_of(SearchedState, token, "state") for token in tokens)


def _level(kind: object, tokens: Sequence[Token]) -> str:
    return _one_of(LevelChoice, tokens[0], "log level")


StateOption: TypeAlias = Annotated[
    tuple[StateChoice, ...], option("Only jobs in this state. Repeatable.", converter=_states)
]
SearchedStateOption: TypeAlias = Annotated[
    tuple[SearchedState, ...], option("Only jobs in this state. Repeatable.", converter=_searched_states)
]
LevelOption: TypeAlias = Annotated[LevelChoice, option("Minimum log level.", converter=_level)]

LogFormatOption: TypeAlias = Annotated[
    LogFormat, option("Lines of the log: text, or json with job, task and trace.")
]


# Members, workers, queues -----------------------------------------------------------------------


def read_members(given: Sequence[str]) -> dict[int, str]:
    """Return the address of each member by id, from values such as 1=host:port that are repeated or
    separated by commas. Raises `InvalidInput`."""
    if not given:
        return {}
    members: dict[int, str] = {}
    for entry in ",".join(given).split(","):
        number, equals, address = entry.strip().partition("=")
        if not equals or not number.isdecimal() or not address:
            raise InvalidInput(f"{entry!r} is not a member: write 1=127.0.0.1:7701")
        if int(number) in members:
            raise InvalidInput(f"member {number} is given twice")
        members[int(number)] = address
    return members


def read_workers(given: str | None) -> WorkerSlots | None:
    """Parse the number of jobs that run at a time, either in total (8) or for each queue
    (mail=4,default=16). Raises `InvalidInput`."""
    if given is None:
        return None
    if given.strip().removeprefix("-").isdecimal():
        return int(given)
    return _pairs("--workers", given.split(","), "8, or mail=4,default=16 for the slots of each queue")


def read_queues(given: Sequence[str]) -> QueueChoice | None:
    """Parse a worker's queues, either in order of urgency (mail,default) or with weights
    (mail=3,default=1). The option may be repeated. Raises `InvalidInput`."""
    if not given:
        return None
    parts = ",".join(given).split(",")
    if not any("=" in part for part in parts):
        return tuple([part.strip() for part in parts])
    return _pairs(
        "--queues", parts, "mail,default for the most urgent first, or mail=3,default=1 for weights"
    )


def _pairs(option: str, parts: Sequence[str], example: str) -> Mapping[str, int]:
    found: dict[str, int] = {}
    for part in parts:
        name, _, number = (each.strip() for each in part.partition("="))
        if not name or not number.isdecimal():
            raise InvalidInput(f"{option} {part.strip()!r}: write {example}")
        if name in found:
            raise InvalidInput(f"{option}: queue {name!r} is given twice")
        found[name] = int(number)
    return found
