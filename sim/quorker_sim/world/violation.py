"""Defines the error with which any part of the simulator reports a broken guarantee."""

import re
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from traceback import walk_tb
from typing import Final, Self, TypeAlias, TypedDict, Unpack, cast

from quorker.isolation import Finding
from quorker_core.errors import InvalidInput

Reference: TypeAlias = tuple[str, int | str]  # a key of `About` and one value

_CODE: Final = re.compile(r" \[[A-Z]\d+\]$")


def plain_name(oracle: str) -> str:
    """Return the name that people read. Programs know some oracles by a name with a code, such as
    "fenced [T4]"."""
    return _CODE.sub("", oracle)


def error_repr(error: BaseException) -> str:
    """Return the `repr` of an error, or the usual form if its class leaves the message out, as
    those of redis-py do."""
    shown = repr(error)
    message = error.args[0] if error.args else ""
    if not isinstance(message, str) or message in shown or repr(message) in shown:
        return shown
    return f"{type(error).__name__}({message!r})"


def error_words(error: BaseException) -> str:
    """Return the type and the message of an error, and the last place in its traceback outside the
    standard library, whose lines differ between Pythons."""
    words = f"{type(error).__name__}: {error}".removesuffix(": ")
    places = [
        f"{Path(frame.f_code.co_filename).name}:{line}"
        for frame, line in walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] not in sys.stdlib_module_names
    ]
    return f"{words} (raised at {places[-1]})" if places else words


class About(TypedDict, total=False):
    """Lists the kinds of things that a violation can be about. Each takes one value or several."""

    job: str | Iterable[str]  # its id
    token: int | Iterable[int]  # of a job's lease, a fetch or a lock
    lock: str | Iterable[str]  # its resource
    session: int | Iterable[int]
    call: str | Iterable[str]  # see `call_of`
    read: str | Iterable[str]  # the lane of the process that asks or answers
    operation: str | Iterable[str]  # the lane of the operator whose latest operation is meant
    entry: int | Iterable[int]  # its index
    term: int | Iterable[int]  # with its election and its votes
    file: str | Iterable[str]  # the lane of the member whose files are meant
    key: str | Iterable[str]  # or the name of a counter, a queue or a recurring job
    who: str | Iterable[str]  # the lanes of further processes that have a part in it


def call_of(session: int, seq: int) -> str:
    """Name a client's command, as a subject and in the `detail` of a violation."""
    return f"call {seq} of session {session}"


def session_in(call: str) -> int:
    """Return the session of a name that `call_of` has made."""
    return int(call.rpartition(" ")[2])


def subjects_of(**about: Unpack[About]) -> frozenset[Reference]:
    """Return a pair for each value, except for 0 and the empty string."""
    return frozenset(
        (kind, value)
        for kind, values in cast("Mapping[str, int | str | Iterable[int | str]]", about).items()
        for value in ([values] if isinstance(values, int | str) else values)
        if value
    )


class Violation(Finding):
    """Raised when a run breaks a guarantee. `oracle` identifies the guarantee, and `detail` says
    what was observed.

    A story blames the member or client with whose name `detail` begins, or the lane `blames`.
    It follows the `subjects`. It also puts its own names into `detail`, in place of "n1", "c1", a
    job's id, "token 7", "session 7" and the result of `call_of`.
    """

    # The constructor sets these only on request, because a user's subclass may use the names.
    at_ns = 0  # of a breach that the oracle foresees, because nothing runs until then
    subjects: frozenset[Reference] = frozenset()

    def __init__(
        self, oracle: str, detail: str, *, blames: str = "", at_ns: int = 0, **about: Unpack[About]
    ) -> None:
        super().__init__(oracle, detail)
        self.oracle = oracle
        self.detail = detail
        self.blames = blames
        if unknown := about.keys() - About.__optional_keys__:
            raise TypeError(f"Violation() got an unexpected keyword argument {min(unknown)!r}")
        if at_ns:
            self.at_ns = at_ns
        if about:
            self.subjects = subjects_of(**about)

    def about(self, **about: Unpack[About]) -> Self:
        """Add subjects that only a caller of the check knows."""
        self.subjects |= subjects_of(**about)
        return self

    def __str__(self) -> str:
        return f"{plain_name(self.oracle)}: {self.detail}"


def hints_of(violation: BaseException) -> tuple[str, ...]:
    """Return the sentences that `add_hints` has attached."""
    hints: tuple[str, ...] = vars(violation).get("_quorker_hints", ())
    return hints


def add_hints(violation: Violation, hints: tuple[str, ...]) -> None:
    """Attach sentences about possible causes, which each report prints after the story."""
    vars(violation)["_quorker_hints"] = hints


def violation_of(error: BaseException) -> Violation:
    """Return the violation that an error, or the first one of a group, stands for."""
    while causes := getattr(error, "exceptions", ()):
        error = causes[0]
    if isinstance(error, Violation):
        return error
    violation = Violation("exception", error_words(error))
    violation.__cause__ = error
    return violation


def budget_spent(events: str) -> Violation:
    """Return the violation of a run that has used up `events_max` with these events."""
    return Violation("event budget", f"{events}; if the run is only long or busy, raise `events_max`")


class Misfit(InvalidInput):
    """Says that a case does not fit the code that it runs. It may end a run that has begun, and is
    no violation."""
