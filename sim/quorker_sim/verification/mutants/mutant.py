"""Defines a mutant, which is a bug that is planted on purpose.

A mutant says what is wrong, which attributes change, and which oracles must report it.

A bug patches the core or a simulated driver at the spot where a programmer would make the mistake.
The patched code has no hooks for this.
"""

from collections.abc import Callable, Generator, Hashable
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from inspect import CO_VARARGS, isfunction
from pkgutil import resolve_name
from typing import Any, Final, TypeAlias
from unittest.mock import patch

from quorker_core import self_checks
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.case import Case
from quorker_sim.verification.mutants.cases import short

Argument: TypeAlias = Any
"""An argument of a patched function. A bug names that function by a string, which has no type."""
Original: TypeAlias = Callable[..., object]
"""The function that a bug wraps."""
Act: TypeAlias = (
    Callable[[Argument], object]
    | Callable[[Argument, Argument], object]
    | Callable[[Argument, Argument, Argument], object]
    | Callable[[Argument, Argument, Argument, Argument], object]
    | Callable[[Argument, Argument, Argument, Argument, Argument], object]
    | Callable[[Argument, Argument, Argument, Argument, Argument, Argument], object]
    | Callable[[Argument, Argument, Argument, Argument, Argument, Argument, Argument], object]
)
"""Matches any function of one to seven arguments. With `...`, the arguments of a lambda would have
no type."""

COMMAND_HANDLERS: Final = tuple(level.handlers for level in LEVELS.values())
"""Each format level has its own table of handlers. A bug in a command is planted in all of them."""


MODEL: Final = ("witness [C1]",)
DIFFERENT: Final = ("replicas are equal [C5]",)
"""`MODEL` names the oracle of the reference model, and `DIFFERENT` the oracle that compares the
members' digests. These two report most bugs of the store."""


class PlantError(Exception):
    """Raised if the attribute that a bug replaces does not exist. The code has moved, so the bug's
    definition must be updated."""


@dataclass(frozen=True, slots=True)
class Change:
    """Replaces `name` in `owner`, which is a class, a module, a dict such as the message handlers,
    a tuple of dicts, or the dotted name of a class.

    `make` builds the replacement from `act` and the original. `act` takes `more` arguments in
    addition to the original's.
    """

    owner: Any
    name: Any
    act: object
    make: Callable[[Argument, Argument], object] = lambda act, _: act
    more: int = 0

    def apply(self, undo: ExitStack) -> None:
        is_several = isinstance(self.owner, tuple)
        owners: tuple[Any, ...] = self.owner if is_several else (self.owner,)
        # The handler tables of some format levels may lack this name, so those tables are skipped.
        with_name = [each for each in owners if is_several and self.name in each]
        for owner in with_name or owners:
            self._apply_to(resolve_name(owner) if isinstance(owner, str) else owner, undo)

    def _apply_to(self, owner: Any, undo: ExitStack) -> None:
        name = self.name
        table: dict[Any, Any] | None = owner if _is_table(owner) else None
        if name not in (vars(owner) if table is None else table):
            raise PlantError(f"{owner if table is None else 'the table'} has no {name} of its own")
        original = getattr(owner, name) if table is None else table[name]
        _require_arguments(self.act, original, self.more)
        new = self.make(self.act, original)
        undo.enter_context(
            patch.object(owner, name, new) if table is None else patch.dict(table, {name: new})
        )


def _is_table(owner: object) -> bool:
    return isinstance(owner, dict)


def _require_arguments(act: object, original: object, more: int) -> None:
    """Check that `act` takes the arguments of the original. Otherwise the call would fail instead
    of showing the bug."""
    if isfunction(act) and isfunction(original) and not act.__code__.co_flags & CO_VARARGS:
        wanted = original.__code__.co_argcount + more
        if act.__code__.co_argcount != wanted:
            raise PlantError(f"{original.__qualname__} is called with {wanted - more} arguments")


def instead(owner: object, name: Hashable, value: Act | object) -> Change:
    """Return a change that replaces the attribute by `value`. A function gets the original's
    arguments."""
    return Change(owner, name, value)


def around(owner: object, name: Hashable, act: Act) -> Change:
    """Return a change that calls `act` with the original as first argument."""

    def enclose(act: Original, original: Original) -> object:
        def call(*args: object, **named: object) -> object:
            return act(original, *args, **named)

        return call

    return Change(owner, name, act, enclose, 1)


def before(owner: object, name: Hashable, act: Act) -> Change:
    """Return a change that calls `act` before the original, with the same arguments."""

    def precede(act: Original, original: Original) -> object:
        def call(*args: object, **named: object) -> object:
            act(*args, **named)
            return original(*args, **named)

        return call

    return Change(owner, name, act, precede)


def after(owner: object, name: Hashable, act: Act) -> Change:
    """Return a change that calls `act` after the original, with the same arguments."""

    def follow(act: Original, original: Original) -> object:
        def call(*args: object, **named: object) -> object:
            result = original(*args, **named)
            act(*args, **named)
            return result

        return call

    return Change(owner, name, act, follow)


def keeping(
    owner: object, name: Hashable, attribute: str, meanwhile: Callable[[Any], object] = lambda value: value
) -> Change:
    """Return a change that restores an attribute of the first argument after each call. `meanwhile`
    computes the value that the attribute has during the call."""

    def restore(original: Original, self: object, *args: object, **named: object) -> object:
        kept = getattr(self, attribute)
        setattr(self, attribute, meanwhile(kept))
        result = original(self, *args, **named)
        setattr(self, attribute, kept)
        return result

    return around(owner, name, restore)


def when_restored(spoil: Callable[[JobStore], object]) -> Change:
    """Return a change that spoils each store that is restored from a snapshot."""

    def restore(rebuild: Callable[..., JobStore], *args: object) -> JobStore:
        store = rebuild(*args)
        spoil(store)
        return store

    return around(JobStore, "restore", restore)


def always(answer: object) -> Original:
    """Return a function that ignores its arguments and returns `answer`."""

    def answer_all(*_: object, **__: object) -> object:
        return answer

    return answer_all


@dataclass(frozen=True, slots=True)
class Mutant:
    """Describes a mutant. `wrong` says what its bug does, `known` which projects had it, and
    `oracles` which oracles may report it.

    `case` makes a case from a seed. The bug must be found within `budget` runs, which is about
    three times the measured number of runs. If a second safeguard hides the bug, `equivalent`
    explains why no run can show it.
    """

    name: str
    wrong: str
    changes: tuple[Change, ...]
    oracles: tuple[str, ...]
    budget: int
    case: Callable[[int], Case]
    known: str
    equivalent: str
    area: str = ""


def bug(
    name: str,
    wrong: str,
    *changes: Change,
    oracles: tuple[str, ...] = (),
    budget: int = 20,
    case: Callable[[int], Case] = short,
    known: str = "",
    equivalent: str = "",
) -> Mutant:
    """Declare a mutant, as one row of a table."""
    return Mutant(name, wrong, changes, oracles, budget, case, known, equivalent)


@contextmanager
def planted(mutant: Mutant) -> Generator[None]:
    """Plants the bug in this block, for every run of this process. A bug of the catalogue tests
    the oracles, so the core's own checks are turned off, which would often report it first."""
    with ExitStack() as undo:
        if mutant.area:
            undo.enter_context(self_checks.switched(on=False))
        try:
            for change in mutant.changes:
                change.apply(undo)
        except PlantError as error:
            raise PlantError(f"{mutant.name} cannot be planted: {error}") from error
        yield
