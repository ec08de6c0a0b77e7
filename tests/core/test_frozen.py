"""Records behave like frozen dataclasses, but only type checkers refuse changes."""

from dataclasses import dataclass, field, replace
from typing import Any, ClassVar

import pytest

from quorker_core.frozen import record


def kinds(make: Any) -> list[type[Any]]:
    """Return record classes with zero, one and three fields, made by `make`."""

    class Nothing:
        pass

    class One:
        name: str

    class Three:
        OP: ClassVar[int] = 7
        name: str
        size: int = 3
        tags: tuple[str, ...] = field(default=(), metadata={"limit": 1})

    return [make(Nothing), make(One), make(Three)]


RECORDS = kinds(record)
FROZEN = kinds(dataclass(frozen=True, slots=True))


@pytest.mark.parametrize(("place", "values"), [(0, ()), (1, ("a",)), (2, ("a",)), (2, ("a", 4, ("b",)))])
def test_record_behaves_like_a_frozen_dataclass(place: int, values: tuple[Any, ...]) -> None:
    one, frozen = RECORDS[place](*values), FROZEN[place](*values)
    assert one == RECORDS[place](*values) == replace(one)
    assert hash(one) == hash(frozen)
    assert repr(one) == repr(frozen)
    assert one != frozen
    assert not hasattr(one, "__dict__")


def test_records_with_different_values_or_types_are_unequal() -> None:
    _, kind, other = RECORDS
    assert kind("a") != kind("b")
    assert kind("a") != other("a")
    assert kind("a") != ("a",)
