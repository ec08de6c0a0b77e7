"""Defines the bounds of every value in a command, as checks and as types of fields.

A check takes one wire value and returns it, or raises `BadCommand`. Four bounds are wider than at
the first level: see `widened`.
"""

import re
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import cache, lru_cache
from math import isnan
from typing import Annotated, Any, Final, Literal, NoReturn, TypeAlias, TypeVar, get_args

from quorker_core.packing import Decoded

T = TypeVar("T")
Check: TypeAlias = Callable[[object], T]
Pairs: TypeAlias = tuple[tuple[str, str | None], ...]

INT64_MAX: Final = 2**63 - 1
DURATION_MAX: Final = 2**40  # ms: 34 years
INSTANT_MAX: Final = 2**52  # in ms; small enough that a time plus a duration fits into 64 bits
SEQUENCE_MAX: Final = 2**62
TASK_CHARS_MAX: Final = 200
QUEUE_CHARS_MAX: Final = 64
ARGS_BYTES_MAX: Final = 256 * 1024
RESULT_BYTES_MAX: Final = 64 * 1024
ERROR_TYPE_CHARS_MAX: Final = 200
MESSAGE_CHARS_MAX: Final = 4096
TRACE_CHARS_MAX: Final = 16 * 1024
KEY_CHARS_MAX: Final = 512
VALUE_CHARS_MAX: Final = 256 * 1024
REASON_CHARS_MAX: Final = 1024
NAME_CHARS_MAX: Final = 200
PRIORITY_MAX: Final = 100
JOBS_PER_COMMAND_MAX: Final = 1000
CALLBACKS_MAX: Final = 16
FETCH_MAX: Final = 1000
QUEUES_PER_COMMAND_MAX: Final = 64
VALUES_PER_COMMAND_MAX: Final = 10_000
PAIRS_MAX: Final = 256
HEADERS_MAX: Final = 32
TAGS_MAX: Final = 16
RETRIES_MAX: Final = 1000
SESSION_SLOTS_MAX: Final = 1024
TASK_NAMES_MAX: Final = 500
TASK_NAMES_CHARS_MAX: Final = 16 * 1024
WEIGHT_MAX: Final = 1000
START_LIMIT_MAX: Final = 1_000_000
# The longest period of a rate limit. This bounds how long an idle limit key stays in the store.
RATE_MS_MAX: Final = 31 * 24 * 3600 * 1000
BURST_MAX: Final = 10_000
WIDE_PAYLOAD_MAX: Final = 1024 * 1024  # the documented limit of arguments and results
WIDE_VALUE_MAX: Final = WIDE_PAYLOAD_MAX + 64 * 1024  # leaves room for a Celery or Dramatiq envelope
WIDE_QUEUE_CHARS_MAX: Final = 200

FIRST_LEVEL: Final = 3
decoding_level: Final = ContextVar("decoding_level", default=INT64_MAX)
"""Holds the format level of the store that is decoding a command. By default, the newest level
applies."""


class BadCommand(ValueError):
    """A wire form is not a command, or a value is out of bounds. `reason` has the details."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


def refuse(what: str, why: str) -> NoReturn:
    raise BadCommand(f"{what}: {why}")


def whole(what: str, low: int, high: int) -> Check[int]:
    """Return a check for an integer from `low` to `high`. It refuses booleans."""

    def check(value: object) -> int:
        if type(value) is not int or not low <= value <= high:
            refuse(what, f"must be a whole number from {low} to {high}")
        return value

    return check


def flag(what: str) -> Check[bool]:
    def check(value: object) -> bool:
        if type(value) is not bool:
            refuse(what, "must be true or false")
        return value

    return check


def real(what: str) -> Check[float]:
    """Return a check for a float. It refuses NaN, which cannot be sorted, and turns -0.0 into
    0.0."""

    def check(value: object) -> float:
        if type(value) is int and -(2**53) <= value <= 2**53:
            return float(value)
        if type(value) is not float or isnan(value):
            refuse(what, "must be a number, and not NaN")
        return value + 0.0

    return check


def text(what: str, low: int, high: int) -> Check[str]:
    """Return a check for a string of low..high characters that can be encoded (no lone
    surrogates)."""

    def check(value: object) -> str:
        if type(value) is not str or not low <= len(value) <= high:
            refuse(what, f"must be text of {low} to {high} characters")
        if not value.isascii():
            encodable(what, value)
        return value

    return check


def encodable(what: str, value: str) -> None:
    try:
        value.encode()
    except UnicodeEncodeError:
        refuse(what, "has a lone surrogate, as text has that was not saved as UTF-8")


def matching(what: str, pattern: str, high: int, low: int = 1) -> Check[str]:
    """Return a check for text of low..high characters out of one class, such as `[a-z0-9_-]`.
    Results are cached, as names repeat."""
    matches = _remembering(pattern, low, high)

    def check(value: object) -> str:
        if type(value) is not str or not matches(value):
            refuse(what, f"must be {low} to {high} characters of {pattern}")
        return value

    return check


@cache
def _remembering(pattern: str, low: int, high: int) -> Callable[[str], bool]:
    fullmatch = re.compile(f"{pattern}{{{low},{high}}}").fullmatch

    @lru_cache(maxsize=1024)
    def matches(value: str) -> bool:
        return fullmatch(value) is not None

    return matches


def binary(what: str, high: int) -> Check[bytes]:
    def check(value: object) -> bytes:
        if type(value) is not bytes or len(value) > high:
            refuse(what, f"must be at most {high} bytes")
        return value

    return check


def widened[T](narrow: Check[T], wide: Check[T]) -> Check[T]:
    """Return a check that uses `narrow` at the first format level, and `wide` at later levels."""
    return lambda value: narrow(value) if decoding_level.get() == FIRST_LEVEL else wide(value)


def maybe[T](check_value: Check[T]) -> Check[T | None]:
    """Return a check that also accepts None."""

    def check(value: object) -> T | None:
        return None if value is None else check_value(value)

    return check


def array(what: str, value: object) -> Sequence[Decoded]:
    """Return the value if it is a list or a tuple, and refuse it otherwise."""
    if type(value) is not list and type(value) is not tuple:
        refuse(what, "must be an array")
    return value  # pyright: ignore[reportUnknownVariableType]  # the element type is unknown


def many[T](what: str, check_item: Check[T], low: int, high: int) -> Check[tuple[T, ...]]:
    """Return a check for an array of low..high items, each of which passes `check_item`."""

    def check(value: object) -> tuple[T, ...]:
        items = array(what, value)
        if not low <= len(items) <= high:
            refuse(what, f"must have {low} to {high} items")
        return tuple(map(check_item, items))

    return check


def pair[T](what: str, check_name: Check[str], check_value: Check[T]) -> Check[tuple[str, T]]:
    def check(value: object) -> tuple[str, T]:
        items = array(what, value)
        if len(items) != 2:
            refuse(what, "must be pairs of name and value")
        return check_name(items[0]), check_value(items[1])

    return check


def word(what: str, kind: object) -> Check[Any]:
    """Return a check that accepts only the strings of the `Literal` type `kind`."""
    known: tuple[str, ...] = get_args(kind)
    why = f"must be {', '.join(known[:-1])} or {known[-1]}"

    def check(value: object) -> str:
        if type(value) is not str or value not in known:
            refuse(what, why)
        return value

    return check


ON: TypeAlias = Literal["success", "failure", "any", "deleted"]
ON_EXCEED: TypeAlias = Literal["fail", "delete"]
MISFIRE: TypeAlias = Literal["once", "all", "skip"]
ORDERED: TypeAlias = Literal["", "hold", "continue"]
condition: Final = word("on", ON)
on_exceed: Final = word("on_exceed", ON_EXCEED)
misfire: Final = word("misfire", MISFIRE)

DURATION: Final = whole("duration", 0, DURATION_MAX)
UNTIL_START: Final = -1  # a special unique window: the key is held until the job starts
UNIQUE_WINDOW: Final = whole("unique window", UNTIL_START, DURATION_MAX)
INSTANT: Final = whole("instant", 0, INSTANT_MAX)
TOKEN: Final = whole("token", 0, INT64_MAX)
_TASK_CHARS: Final = "[A-Za-z0-9_.:-]"
_QUEUE_CHARS: Final = "[a-z0-9_-]"
_WIDE_QUEUE_CHARS: Final = "[A-Za-z0-9_.:@-]"
TASK: Final = matching("task name", _TASK_CHARS, TASK_CHARS_MAX)
SIMPLE_QUEUE: Final = matching("queue name", _QUEUE_CHARS, QUEUE_CHARS_MAX)  # for quorker's own tasks
QUEUE: Final = widened(SIMPLE_QUEUE, matching("queue name", _WIDE_QUEUE_CHARS, WIDE_QUEUE_CHARS_MAX))
is_task: Final = _remembering(_TASK_CHARS, 1, TASK_CHARS_MAX)
is_wide_queue: Final = _remembering(_WIDE_QUEUE_CHARS, 1, WIDE_QUEUE_CHARS_MAX)
_ANY_ID: Final = matching("job id", "[A-Za-z0-9_-]", 64)
MAYBE_JOB_ID: Final = matching("job id", "[A-Za-z0-9_-]", 64, low=0)


def job_id(value: object) -> str:
    """Check a job id that the store generated or a caller chose."""
    if type(value) is str and len(value) == 13 and value.isalnum() and value.isascii():
        return value
    return _ANY_ID(value)


JOB_ID: Final[Check[str]] = job_id
PARENT_ID: Final = matching("parent id", "[A-Za-z0-9_#-]", 64, low=0)
BATCH_ID: Final = matching("batch id", "[A-Z0-9]", 13, low=13)
MAYBE_BATCH_ID: Final = matching("batch id", "[A-Z0-9]", 13, low=0)
SMALL_RESULT: Final = binary("result", RESULT_BYTES_MAX)
ARGS: Final = widened(binary("args", ARGS_BYTES_MAX), binary("args", WIDE_VALUE_MAX))
RESULT: Final = widened(SMALL_RESULT, binary("result", WIDE_VALUE_MAX))
KEY: Final = text("key", 1, KEY_CHARS_MAX)
MEMBER: Final = text("value", 0, VALUE_CHARS_MAX)
MAYBE_MEMBER: Final = maybe(MEMBER)
NAME: Final = text("name", 1, NAME_CHARS_MAX)
REASON: Final = text("reason", 0, REASON_CHARS_MAX)
PLACE: Final = text("place", 0, 2048)
STATE: Final = text("state name", 1, 64)
WEIGHT: Final = whole("weight", 1, WEIGHT_MAX)
SLOTS: Final = whole("slots", 1, SESSION_SLOTS_MAX)
QUEUES: Final = many("queues", QUEUE, 0, QUEUES_PER_COMMAND_MAX)
SOME_QUEUES: Final = many("queues", QUEUE, 1, QUEUES_PER_COMMAND_MAX)
SIMPLE_QUEUES: Final = many("queues", SIMPLE_QUEUE, 1, QUEUES_PER_COMMAND_MAX)
STATES: Final = many("states", text("state name", 0, 64), 0, 16)
PAIRS: Final = many("pairs", pair("pairs", NAME, MAYBE_MEMBER), 0, PAIRS_MAX)
_FIELD_VALUE: Final = maybe(widened(MEMBER, text("value", 0, WIDE_VALUE_MAX)))
FIELDS: Final = many(
    "fields", pair("fields", text("field", 0, KEY_CHARS_MAX), _FIELD_VALUE), 0, VALUES_PER_COMMAND_MAX
)
MEMBERS: Final = many("values", MEMBER, 0, VALUES_PER_COMMAND_MAX)
HEADER: Final = pair("headers", text("header", 1, 100), text("header", 0, 1000))
HEADERS: Final = many("headers", HEADER, 0, HEADERS_MAX)
TAGS: Final = many("tags", text("tag", 1, 64), 0, TAGS_MAX)
VERSIONS: Final = many(
    "durable tasks", pair("durable tasks", TASK, whole("version", 1, INT64_MAX)), 0, TASK_NAMES_MAX
)
_TASKS: Final = many("tasks", TASK, 0, TASK_NAMES_MAX)


ALL_TENANTS: Final = "*"
_TENANT_NAME: Final = text("tenant", 0, NAME_CHARS_MAX)


def tenant(value: object) -> str:
    """Check the tenant of a job, which is empty if the job has none."""
    if value == ALL_TENANTS:
        refuse("tenant", f"must not be {ALL_TENANTS}, which names the defaults of all tenants")
    return _TENANT_NAME(value)


TENANT: Final[Check[str]] = tenant


def task_names(value: object) -> tuple[str, ...]:
    """Check the task names that a worker declares, including their total length."""
    names = _TASKS(value)
    if sum(map(len, names)) > TASK_NAMES_CHARS_MAX:
        refuse("tasks", f"must have at most {TASK_NAMES_CHARS_MAX} characters together")
    return names


def tokens(value: object) -> tuple[int, ...]:
    """Check an array of tokens, without a function call for each item."""
    items = array("tokens", value)
    if len(items) > JOBS_PER_COMMAND_MAX or {*map(type, items)} != {int}:
        refuse("tokens", f"must be 1 to {JOBS_PER_COMMAND_MAX} whole numbers")
    return tuple(items)


def small_results(value: object) -> tuple[bytes, ...]:
    items = array("results", value)
    if {*map(type, items)} != {bytes} or sum(map(len, items)) > RESULT_BYTES_MAX:
        refuse("results", f"must be at most {RESULT_BYTES_MAX} bytes together")
    return tuple(items)


# The types of fields. `from_wire` runs their checks. A type named "Maybe..." also allows None, or
# "" for an id.

Flag: TypeAlias = Annotated[bool, flag("flag")]
Int64: TypeAlias = Annotated[int, whole("number", -(2**63), INT64_MAX)]
Duration: TypeAlias = Annotated[int, DURATION]
MaybeDuration: TypeAlias = Annotated[int | None, maybe(DURATION)]
Instant: TypeAlias = Annotated[int, INSTANT]
MaybeInstant: TypeAlias = Annotated[int | None, maybe(INSTANT)]
Token: TypeAlias = Annotated[int, TOKEN]
Slots: TypeAlias = Annotated[int, whole("slots", 0, SESSION_SLOTS_MAX)]
TaskName: TypeAlias = Annotated[str, TASK]
QueueName: TypeAlias = Annotated[str, QUEUE]
QueueNames: TypeAlias = Annotated[tuple[str, ...], QUEUES]
SomeQueueNames: TypeAlias = Annotated[tuple[str, ...], SOME_QUEUES]
JobId: TypeAlias = Annotated[str, JOB_ID]
MaybeJobId: TypeAlias = Annotated[str, MAYBE_JOB_ID]
ParentId: TypeAlias = Annotated[str, PARENT_ID]
BatchId: TypeAlias = Annotated[str, BATCH_ID]
MaybeBatchId: TypeAlias = Annotated[str, MAYBE_BATCH_ID]
Args: TypeAlias = Annotated[bytes, ARGS]
Result: TypeAlias = Annotated[bytes, RESULT]
Key: TypeAlias = Annotated[str, KEY]
Keys: TypeAlias = Annotated[tuple[str, ...], many("keys", KEY, 0, VALUES_PER_COMMAND_MAX)]
Text: TypeAlias = Annotated[str, MEMBER]
MaybeText: TypeAlias = Annotated[str | None, MAYBE_MEMBER]
Texts: TypeAlias = Annotated[tuple[str, ...], MEMBERS]
Name: TypeAlias = Annotated[str, NAME]
Author: TypeAlias = Annotated[str, text("author", 0, NAME_CHARS_MAX)]
Reason: TypeAlias = Annotated[str, REASON]
StateName: TypeAlias = Annotated[str, STATE]
StateNames: TypeAlias = Annotated[tuple[str, ...], STATES]
Parameters: TypeAlias = Annotated[Pairs, PAIRS]
HashFields: TypeAlias = Annotated[Pairs, FIELDS]
Headers: TypeAlias = Annotated[tuple[tuple[str, str], ...], HEADERS]
Tags: TypeAlias = Annotated[tuple[str, ...], TAGS]
