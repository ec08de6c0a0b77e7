"""Stands in for what a change of jobs returns while the change waits for a commit."""

from collections.abc import Callable
from typing import Any

from quorker.errors import BatchNotFound, JobNotFound
from quorker_core.errors import InvalidInput


class DeferredOutcome:
    """Acts as the `bool` or `int` of a change once that change is made. Until then every use
    raises, because any value would be a guess (guarantee W5).

    `change` says what waits, and `method` is the name of the method that returned this object.
    """

    __slots__ = ("_change", "_method", "_outcome")

    def __init__(self, change: str, method: str) -> None:
        self._change = change
        self._method = method
        self._outcome: int | JobNotFound | BatchNotFound | None = None

    def settle(self, outcome: int | JobNotFound | BatchNotFound) -> None:
        self._outcome = outcome

    def _value(self) -> int:
        if self._outcome is None:
            raise InvalidInput(
                f"the outcome of the request to {self._change} is not known: the request takes effect only if and "
                f"when its database transaction commits. Use bool(outcome) or int(outcome) after the atomic block, "
                f"or write {self._method}(on_commit=False) to act at once, even if the transaction then rolls back"
            )
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome

    def _own_class(self) -> type:
        """Encoders such as that of JSON ask for the class, and should report the same error. After
        the commit, a task can return this object, as it can other proxies."""
        return type(self._value())

    __class__: Any = property(_own_class)

    def __repr__(self) -> str:
        return "<waits for a commit>" if self._outcome is None else repr(self._outcome)


def _pass_on(name: str) -> None:
    def method(self: DeferredOutcome, *others: object) -> object:
        value = self._value()  # pyright: ignore[reportPrivateUsage]  # This module owns the class.
        of_value: Callable[..., object] = getattr(value, name)
        return of_value(*[each._value() if type(each) is DeferredOutcome else each for each in others])  # pyright: ignore[reportPrivateUsage]

    setattr(DeferredOutcome, name, method)


for (
    _name
) in "bool int index float str format hash eq ne lt le gt ge add radd sub rsub and rand or ror".split():  # noqa: SIM905
    _pass_on(f"__{_name}__")
