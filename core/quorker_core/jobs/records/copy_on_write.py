"""Lets a snapshot share mutable records with the store until they change.

A member takes a snapshot between two log entries, and encodes it in pieces while it applies later
entries. Copying the records of 100,000 limit keys at the start would stop the member for long
enough to cause an election.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Protocol, Self
from weakref import ref


class Copyable(Protocol):
    """A mutable record that can copy what a snapshot needs of it."""

    def copy(self) -> Self: ...


class View[RecordT: Copyable]:
    """Holds the records of a dict as they were at one time."""

    def __init__(self, records: dict[str, RecordT]) -> None:
        self.records = records.copy()

    def __iter__(self) -> Iterator[tuple[str, RecordT]]:
        """Yield each key with its record. The record may still be that of the store, so read or
        copy it before the store applies another entry."""
        yield from self.records.items()


@dataclass(slots=True)
class Views[RecordT: Copyable]:
    """Tracks the views of one dict. They are not replicated state, so comparisons ignore them."""

    in_use: list[ref[View[RecordT]]] = field(default_factory=list[ref[View[RecordT]]], compare=False)

    def take(self, records: dict[str, RecordT]) -> View[RecordT]:
        view = View(records)
        self.in_use.append(ref(view, self.in_use.remove))
        return view

    def before_change(self, key: str, record: RecordT) -> None:
        """Give a copy of a record to each view that still shares it."""
        for reference in self.in_use[:]:  # The garbage collector can remove a view at any time.
            view = reference()
            if view is not None and view.records.get(key) is record:
                view.records[key] = record.copy()
