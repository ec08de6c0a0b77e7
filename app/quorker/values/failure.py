"""Converts exceptions to text of bounded length, which the store keeps with a failed attempt."""

import traceback
from collections.abc import Sequence
from types import FrameType, TracebackType
from typing import Final, NamedTuple, cast

from quorker.values.printable import printable, without_surrogates
from quorker.values.remote_errors import formattable, named_class, outline, stand_in
from quorker_core.errors import QuorkerError
from quorker_core.packing import Decoded

KIND_CHARS_MAX: Final = 200
MESSAGE_CHARS_MAX: Final = 1_000
TRACE_BYTES_MAX: Final = 16 * 1024
TYPES_MAX: Final = 8
LINE_CHARS_MAX: Final = 300
RECORDED: Final = "quorker_recorded"
"""Marks an error that is replayed from a durable job's step record, and that a retry would
therefore raise again. This name is set as an attribute of the exception, and is the last item of
`Failure.error_types`."""
UNFIT: Final = "quorker_unfit"
"""Marks an error in the same way if a task was not called, because it cannot take the arguments."""
NEEDS_RESULT: Final = "quorker_needs_result"
"""Marks an error in the same way if a result was asked for that would have arrived changed. Neither
a retry nor an undo helps then, so the job is quarantined."""
_NO_ASYNCIO: Final = (
    "no running event loop",
    "There is no current event loop",
    "'NoneType' object has no attribute 'create_future'",  # from asyncio.Queue and asyncio.Event
    "trio.run received unrecognized yield message",
)
"""These messages begin the errors that asyncio code gets outside of an asyncio loop."""
_NO_TRIO: Final = (
    "must be called from async context",
    "Task got bad yield",
    "'RunContext' object has no attribute",  # from trio.open_nursery
    "this thread wasn't created by Trio",
)
"""These messages begin the errors that trio code gets outside of a trio loop."""
_OTHER_LOOP: Final = (
    '{0} code needs an async def on {0}: pass runs_in="{0}" to the task, or to the App for all its '
    "tasks, hooks and filters"
)
_SYNC_ORM: Final = "You cannot call this from an async context"
_NESTED_LOOP: Final = (
    "You cannot use AsyncToSync in the same thread as an async event loop",
    "asyncio.run() cannot be called from a running event loop",
    "Runner.run() cannot be called from a running event loop",
    "Cannot run the event loop while another loop is running",
    "This event loop is already running",
)
"""These messages begin the errors of sync code that refuses to block an asyncio loop."""
_RUNNERS: Final = frozenset(
    {
        "asyncio",
        "celery",
        "contextlib",
        "django",
        "dramatiq",
        "importlib",
        "outcome",
        "quorker",
        "trio",
    }
)
_CUT: Final = "\n... cut ...\n"


class Failure(NamedTuple):
    """Describes an exception as text. `error_types` names its class and then its base classes, the
    most specific first."""

    error_types: tuple[str, ...]
    message: str
    trace: str

    @property
    def kind(self) -> str:
        """Return the name of the exception's class, cut to the length that the store allows."""
        return self.error_types[0][:KIND_CHARS_MAX]


class RaisedFailure(Failure):
    """A failure that keeps its exception, for the log and for error trackers. `is_reported` is true
    if a worker process has sent it to Sentry. `members` is what `member_types` returns for an
    exception group."""

    error: BaseException | None = None
    members: Sequence[Sequence[str]] = ()
    is_reported = False

    def __reduce__(self) -> tuple[type[Failure], tuple[object, ...]]:
        return Failure, tuple(self)  # An exception may not allow pickling or copying.


def exception_of(failure: Failure) -> BaseException:
    """Return the exception of the failure. A failure that was never raised, such as a timeout, gets
    an exception without a traceback."""
    if isinstance(failure, RaisedFailure) and failure.error is not None:
        return failure.error
    module, _, name = failure.kind.rpartition(".")
    return named_class(module or "builtins", name)(failure.message)


def failure_to_wire(failure: Failure, *, is_reported: bool) -> tuple[object, ...]:
    """Return the fields with which a worker process sends a failure to its worker."""
    return *failure, outline(exception_of(failure)), is_reported, types_of_each_error(failure)


def failure_from_wire(
    error_types: Sequence[str],
    message: str,
    trace: str,
    outlined: Sequence[Decoded] = (),
    is_reported: bool = False,
    members: Sequence[Sequence[str]] = (),
) -> Failure:
    failure = RaisedFailure(tuple(error_types), message, trace)
    failure.members = members
    failure.error = stand_in(outlined) if outlined else None
    failure.is_reported = is_reported
    return failure


def timed_out(task: str, timeout: float | None, but: str = "") -> Failure:
    """Return the failure of an attempt whose time was up."""
    message = f"{task} was stopped after {timeout} s, its timeout{but}"
    return Failure(("JobTimeout", "TimeoutError"), message, "")


def describe(error: BaseException) -> Failure:
    """Return the `Failure` for an exception. An exception group with a single member, as trio's
    nurseries raise, is described as that member."""
    error = sole_member(error)
    marks = [mark for mark in (RECORDED, UNFIT, NEEDS_RESULT) if mark in error.__dict__]
    return Failure((*type_names(type(error)), *marks), _message_of(error), _trace_of(error))


def raised_failure(error: BaseException) -> Failure:
    """Like `describe`, but the failure keeps the exception, whose traceback then starts in the
    user's code. quorker's own frames would only add noise, and hold the arguments of the job."""
    sole = sole_member(error)
    failure = RaisedFailure(*describe(sole))
    failure.error = sole.with_traceback(_user_traceback(sole))
    failure.members = member_types(error)
    return failure


def types_of_each_error(failure: Failure) -> Sequence[Sequence[str]]:
    """Return the type names of each error of a failure. Only an exception group has several."""
    return (isinstance(failure, RaisedFailure) and failure.members) or (failure.error_types,)


def member_types(error: BaseException) -> list[tuple[str, ...]]:
    """Return the type names of each kind of error in an exception group, at any depth, or [] for
    another exception. An error also has the names of the groups around it, because a rule may name
    those. A plain group of one, which a nursery puts around any error, does not count."""
    found: dict[tuple[type[BaseException], ...], None] = {}
    pending = [(error, tuple[type[BaseException], ...]())] if _members_of(error) else []
    while pending:
        each, around = pending.pop()
        members = _members_of(each)
        kinds = (*dict.fromkeys((type(each), *around)),)
        is_wrapper = len(members) == 1 and type(each) in (ExceptionGroup, BaseExceptionGroup)
        pending += [(member, around if is_wrapper else kinds) for member in members]
        if not members:
            found[kinds] = None
    return [(*(name for kind in kinds for name in type_names(kind)),) for kinds in found]


def _members_of(error: BaseException) -> Sequence[BaseException]:
    if not isinstance(error, BaseExceptionGroup):
        return ()
    return cast("BaseExceptionGroup[BaseException]", error).exceptions


def error_line(kind: str, message: str) -> str:
    """Return an error as one line of limited length: `ConnectionError: no route to host`."""
    text = printable(" ".join(f"{kind}: {message}".split()))
    return text if len(text) <= LINE_CHARS_MAX else f"{text[: LINE_CHARS_MAX - 1]}…"


def one_line(failure: Failure) -> str:
    return error_line(failure.kind, failure.message)


def type_names(kind: type[BaseException]) -> tuple[str, ...]:
    """Return the names by which `Retry(on=...)` finds an exception type: `ValueError`,
    `requests.exceptions.Timeout`, then its bases."""
    bases = [base for base in kind.__mro__ if issubclass(base, BaseException)]
    return tuple(qualified_name(base) for base in bases[:TYPES_MAX])


def qualified_name(kind: type) -> str:
    if kind.__module__ in ("builtins", "__main__", "__mp_main__"):
        return kind.__qualname__
    return f"{kind.__module__}.{kind.__qualname__}"


def sole_member(error: BaseException) -> BaseException:
    """Return the only exception in a group of one, at any depth; other exceptions as they are."""
    members = _members_of(error)
    return sole_member(members[0]) if len(members) == 1 else error


def _text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception as broken:  # noqa: BLE001  # user code runs in __str__
        return f"<its message cannot be shown: {type(broken).__name__}>"


def _message_of(error: BaseException) -> str:
    text = _text_of(error)
    if remedy := _remedy_for_loop(error, text):
        text += f" ({remedy})"
    return without_surrogates(text)[:MESSAGE_CHARS_MAX]


def _remedy_for_loop(error: BaseException, text: str) -> str:
    """Return what to do about an error that comes from running on the wrong event loop, or ""."""
    if isinstance(error, (AttributeError, RuntimeError, TypeError)) and text.startswith(_NO_ASYNCIO):
        return _OTHER_LOOP.format("asyncio")
    if isinstance(error, (AttributeError, RuntimeError)) and text.startswith(_NO_TRIO):
        return _OTHER_LOOP.format("trio")
    if text.startswith(_SYNC_ORM):
        return (
            "the sync ORM would block the event loop: use its async methods, or move the query to a sync task"
        )
    if text.startswith(_NESTED_LOOP):
        return "an asyncio loop runs here already: use await, or make the task a sync function"
    return ""


def note_remedy_for_loop(error: BaseException) -> None:
    """Add a note with the remedy if the error comes from running on the wrong event loop. This is
    for the errors that are raised or logged, and do not become a `Failure`."""
    sole = sole_member(error)
    if remedy := _remedy_for_loop(sole, _text_of(sole)):
        error.add_note(remedy)


def _user_traceback(error: BaseException) -> TracebackType | None:
    step = error.__traceback__
    while step is not None and _is_runner(step.tb_frame):
        step = step.tb_next
    if step is None and not isinstance(error, QuorkerError):
        return error.__traceback__  # The error is not in the user's code, so all frames are shown.
    return step


def _trace_of(error: BaseException) -> str:
    """Return the traceback, starting at the user's code. If it is too long, the middle is cut out.
    More of the end is kept, because the end says what was raised and where."""
    shown = formattable(error)
    text = without_surrogates("".join(traceback.format_exception(None, shown, _user_traceback(error))))
    data = text.encode()
    if len(data) <= TRACE_BYTES_MAX:
        return text
    head = TRACE_BYTES_MAX // 4
    tail = TRACE_BYTES_MAX - TRACE_BYTES_MAX // 4 - len(_CUT)
    return data[:head].decode(errors="ignore") + _CUT + data[-tail:].decode(errors="ignore")


def _is_runner(frame: FrameType) -> bool:
    """Return whether this code only calls the task, or imports its module."""
    return str(frame.f_globals.get("__name__")).partition(".")[0] in _RUNNERS
