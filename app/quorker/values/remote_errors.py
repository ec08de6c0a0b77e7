"""Carries an exception from a worker process to its worker, for the log and for error trackers.

Logging handlers and error trackers need an exception object with a traceback. The real exception
cannot cross the pipe, which carries only data. So the worker process sends an outline, from which
the worker builds a stand-in. The stand-in has the same class name, message, notes, causes and stack
frames, but is no instance of the real class, and its frames have no local variables.
"""

import traceback
from collections.abc import Generator, Sequence
from contextlib import suppress
from functools import lru_cache
from types import FunctionType, TracebackType
from typing import Final, NamedTuple, cast

from quorker.values.printable import without_surrogates
from quorker_core.packing import Decoded

EXCEPTIONS_MAX: Final = 20
"""An outline has at most this many exceptions, counting causes and the members of groups."""
FRAMES_MAX: Final = 200
TEXT_CHARS_MAX: Final = 4_000


class Outline(NamedTuple):
    """An exception as primitive data. Each frame is a module, a file, a function and a line."""

    module: str
    name: str
    message: str
    notes: Sequence[str]
    frames: Sequence[tuple[str, str, str, int]]
    cause: Outline | None
    context: Outline | None
    members: Sequence[Outline]


def outline(error: BaseException) -> Sequence[object]:
    """Return the exception as primitive data, from which `stand_in` builds a similar exception."""
    seen: set[int] = set()

    def outline_of(each: BaseException | None) -> Outline | None:
        if each is None or id(each) in seen or len(seen) == EXCEPTIONS_MAX:
            return None
        seen.add(id(each))
        frames = [
            (
                _text(frame.f_globals.get("__name__")),
                _text(frame.f_code.co_filename),
                frame.f_code.co_name,
                line or 0,
            )
            for frame, line in traceback.walk_tb(each.__traceback__)
        ]
        message, members = _message_and_members(each)
        notes = getattr(each, "__notes__", None)
        return Outline(
            module=_text(type(each).__module__),
            name=_text(type(each).__qualname__),
            message=_text(message),
            notes=[*map(_text, cast("list[object]", notes)[:EXCEPTIONS_MAX])] if type(notes) is list else [],
            frames=frames[-FRAMES_MAX:],
            cause=outline_of(each.__cause__),
            context=None if each.__suppress_context__ else outline_of(each.__context__),
            members=[*filter(None, map(outline_of, members))],
        )

    return outline_of(error) or []


def _message_and_members(error: BaseException) -> tuple[object, Sequence[BaseException]]:
    if not isinstance(error, BaseExceptionGroup):
        return error, ()
    group = cast("BaseExceptionGroup[BaseException]", error)
    return group.message, group.exceptions


def _text(value: object) -> str:
    with suppress(Exception):  # User code runs in `__str__`.
        return without_surrogates(str(value)[:TEXT_CHARS_MAX])
    return "<it cannot be shown>"


def stand_in(outlined: Sequence[Decoded]) -> Exception:
    """Build an exception from an `outline`."""
    module, name, message, notes, frames, cause, context, members = Outline(*outlined)
    kind = named_class(module, name, ExceptionGroup if members else Exception)
    error = kind(message, [*map(stand_in, members)]) if members else kind(message)
    for note in notes:
        error.add_note(note)
    error.__context__ = stand_in(context) if context else None
    if cause:
        error.__cause__ = stand_in(cause)
    for frame in reversed(frames):
        error.__traceback__ = _traceback(error.__traceback__, *frame)
    return error


def formattable(error: BaseException) -> BaseException:
    """Return the error, or its stand-in if Python cannot format it. To format a
    `ModuleNotFoundError`, Python imports the parent package, which may be missing too."""
    with suppress(Exception):
        traceback.TracebackException.from_exception(error, limit=0)
        return error
    return stand_in(outline(error))


@lru_cache(maxsize=256)
def named_class(module: str, name: str, base: type[Exception] = Exception) -> type[Exception]:
    """Return an exception class that has this name, without importing the module."""
    return type(name.rpartition(".")[2], (base,), {"__module__": module, "__qualname__": name})


def _never_runs() -> Generator[None]:
    yield


def _traceback(rest: TracebackType | None, module: str, file: str, function: str, line: int) -> TracebackType:
    """Return `rest` with a traceback entry for this location in front. Python has no constructor
    for frames, so the frame comes from a generator that is never started."""
    code = _never_runs.__code__.replace(
        co_filename=file, co_name=function, co_qualname=function, co_firstlineno=max(line, 1)
    )
    return TracebackType(rest, FunctionType(code, {"__name__": module})().gi_frame, -1, line)
