"""Defines the interface that every table of the store implements.

A table owns its records and their indexes, its rows in a snapshot, its share of the store's size,
its expiry and its invariants. To add a table, subclass `Table` and add it in
`Tables.create_tables`. Snapshots, the memory limit, maintenance and the simulator then include it.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

from quorker_core.packing import Decoded

Row: TypeAlias = tuple[Decoded, ...]
"""A row of a snapshot. It begins with the number of its kind, a constant named `*_ROW`."""
FrozenRows: TypeAlias = Callable[[], Iterable[Row]]
RowReaders: TypeAlias = Mapping[int, Callable[..., None]]

SEGMENT_ITEMS: Final = 256


@dataclass(frozen=True, slots=True)
class Weights:
    """Says how many bytes each kind of record counts against the memory limit, in addition to its
    texts.

    Members must agree on when the store is full, so they add up these weights instead of measuring
    memory. The sum is part of the digest, so changing a weight needs a new format level.
    """

    job: int
    state: int  # a state of a job
    header: int
    tag: int
    parameter: int
    link: int  # the parent, the batch or the start options of a job
    schedule_row: int
    awaited_parent: int
    queue_entry: int
    tracked_job: int  # a job in `QueueTable.tracked`
    limited_entry: int
    lease: int
    unique_key: int
    debounced_row: int = 0


FIRST_WEIGHTS: Final = Weights(
    job=900, state=200, header=100, tag=100, parameter=150, link=0, schedule_row=0, awaited_parent=0,
    queue_entry=300, tracked_job=0, limited_entry=0, lease=0, unique_key=300,
)  # fmt: skip
"""The estimated record sizes of format levels 3 and 4. They overestimate a small job about four
times."""

MEASURED_WEIGHTS: Final = Weights(
    job=120, state=55, header=4, tag=20, parameter=10, link=30, schedule_row=120, awaited_parent=250,
    queue_entry=16, tracked_job=200, limited_entry=230, lease=1400, unique_key=200,
)  # fmt: skip
"""The memory that records need on 64-bit CPython. A test compares these weights with the allocated
memory."""


class Table:
    """Holds one kind of replicated state. Most tables are also a `dict` of their records: read the
    dict freely, but change it only through the table's methods, which maintain the indexes."""

    weights = FIRST_WEIGHTS
    _bytes: int = 0

    def use_weights(self, weights: Weights) -> None:
        """Estimate the table's size with the `weights` of another format level from now on."""
        self.weights = weights

    def size(self) -> int:
        """Return the bytes that count against the memory limit, the same on every member."""
        return self._bytes

    def freeze(self) -> FrozenRows:
        """Copy the table quickly, and return a function that produces the rows of that copy."""
        return tuple

    def readers(self) -> RowReaders:
        """Return, for each kind of row, the method that takes its fields and restores it. A method
        may raise any exception for a damaged row."""
        return {}

    def rows_of(self, job_id: str) -> tuple[Row, ...]:
        """Return the snapshot rows that move to the history with a finished job."""
        return ()

    def finish_restore(self) -> None:
        """Rebuild what snapshots do not store, after the rows of all tables have been read."""

    def next_expiry(self) -> int | None:
        """Return the log time at which the first record expires, or None."""
        return None

    def expire_due(self, lt: int, limit: int) -> int:
        """Remove up to `limit` expired records and return how many. If an expiry affects other
        tables, the hook `after_expiry` removes the record instead."""
        return 0

    def problems(self) -> Iterable[str]:
        """Describe each broken invariant. Only tests and the simulator call this."""
        return ()


def segments(items: Iterable[object]) -> Iterator[Row]:
    """Split items into tuples that are small enough for one row."""
    rest = iter(items)
    while segment := tuple(islice(rest, SEGMENT_ITEMS)):
        yield segment


def without_defaults(record: NamedTuple, *first_optional: str) -> Row:
    """Return the fields of a named tuple without trailing defaults. The row is only cut before a
    field in `first_optional`, and as early as possible. A new field therefore leaves the rows of
    older format levels unchanged."""
    names = record._fields
    defaults = record._field_defaults
    for end in map(names.index, first_optional):
        if record[end:] == tuple([defaults[name] for name in names[end:]]):
            return tuple(record[:end])
    return tuple(record)


def require(condition: bool, why: str) -> None:
    """Raise ValueError if a condition does not hold for the rows of a snapshot."""
    if not condition:
        raise ValueError(why)


def fill(record: object, names: tuple[str, ...], fields: Row) -> Row:
    """Set the named attributes to the first fields of a row, and return the other fields."""
    for name, value in zip(names, fields[: len(names)], strict=True):
        setattr(record, name, value)
    return fields[len(names) :]
