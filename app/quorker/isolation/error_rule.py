"""Holds the classes of errors by which all simulations, and `@survives`, judge users' code.

`quorker_sim.programs.verdict.errors` explains the rule.
"""

import asyncio
import sys
import sysconfig
from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from quorker.isolation import Finding
from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown

ErrorClasses: TypeAlias = tuple[type[BaseException], ...]
ExpectedError: TypeAlias = type[BaseException] | int
"""Names a class of errors, or an HTTP status."""
ExpectedErrors: TypeAlias = ExpectedError | Sequence[ExpectedError]
TYPOS: Final = (AttributeError, NameError)
"""No correct program logs these errors of its own code, even if it catches them."""
BLUNDERS: Final = (*TYPOS, AssertionError)
"""No correct program leaves these errors of its own code to a worker or a thread pool."""
MISTAKES: Final = (*BLUNDERS, ArithmeticError, LookupError, NotImplementedError, RecursionError, TypeError)
"""No fault excuses a program that lets one of these errors escape."""
LIBRARIES: Final = tuple(map(sysconfig.get_path, ("stdlib", "platstdlib", "purelib", "platlib")))
OF_FAULTS: Final = (OSError, EOFError, NotApplied, Rejected, Unknown, asyncio.CancelledError)


def expected_classes(expected: ExpectedErrors) -> tuple[ExpectedError, ...]:
    """Return the user's `expected_errors` as a tuple. Raises `InvalidInput`."""
    remedy = "classes of errors, or HTTP statuses from 500 to 599, as in [KeyError, 503]"
    return checked_classes("expected_errors", expected, remedy, statuses=range(500, 600))


def checked_classes(name: str, given: Any, remedy: str, statuses: Sequence[int] = ()) -> tuple[Any, ...]:
    """Return the argument `name`, which has one or several classes of errors or `statuses`, as a
    tuple. Raises `InvalidInput`."""
    classes: tuple[Any, ...] = (*given,) if type(given) in (list, tuple, set, frozenset) else (given,)
    for each in classes:
        is_status = isinstance(each, int) and each in statuses
        if not (is_status or (isinstance(each, type) and issubclass(each, BaseException))):
            raise InvalidInput(f"{name} has {each!r}: pass {remedy}")
    return classes


def is_expected(error: BaseException, expected: Iterable[ExpectedError]) -> bool:
    """Compare names, because a host with its own modules has its own copy of each class."""
    names = {_name_of(each) for each in expected if not isinstance(each, int)}
    return not isinstance(error, Finding) and not names.isdisjoint(map(_name_of, type(error).__mro__))


def is_among(error: BaseException, classes: ErrorClasses) -> bool:
    """Return whether the error has one of these classes. A library's own subclass does not count,
    because the library raises it on purpose. `pytest.fail` counts as an `assert`."""
    if fails_test(error):
        return AssertionError in classes
    return type(error).__module__.partition(".")[0] in sys.stdlib_module_names and isinstance(error, classes)


def is_caught_typo(error: BaseException) -> bool:
    """Return whether the error is one of the `TYPOS`, and no library has caught it."""
    if error.__traceback__ is None or not is_among(error, TYPOS):
        return False
    frame = error.__traceback__.tb_frame
    is_quorkers = str(frame.f_globals.get("__name__")).startswith(("quorker.", "quorker_"))
    return not (is_quorkers or frame.f_code.co_filename.startswith(LIBRARIES))


def fails_test(error: BaseException) -> bool:
    """Return whether the error comes from `pytest.fail`, which raises no `Exception`."""
    return "pytest" in sys.modules and isinstance(error, sys.modules["pytest"].fail.Exception)


def unraised_error(error_types: Sequence[str], message: str) -> Exception:
    """Return the error that stands for a failed attempt without one, as at its timeout."""
    return TimeoutError(message) if TimeoutError.__name__ in error_types else RuntimeError(message)


def _name_of(kind: type) -> tuple[str, str]:
    return kind.__module__, kind.__qualname__


def follows_io_error(error: BaseException | None) -> bool:
    """Return whether a library has made this error from one of I/O, such as a timeout."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen and not isinstance(error, OF_FAULTS):
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return isinstance(error, OF_FAULTS)


def leaves_of(error: BaseException) -> list[BaseException]:
    """Return the errors in a group, or the error itself."""
    return [leaf for each in getattr(error, "exceptions", ()) for leaf in leaves_of(each)] or [error]
