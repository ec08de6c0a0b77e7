"""Prints the members' logs side by side, by the terms of their entries, as in the Raft paper."""

from collections.abc import Iterator, Mapping
from typing import Final

COLUMNS: Final = 12
IN_SNAPSHOT: Final = 0  # stands for the term of an entry that a member got only as a snapshot


def log_table(logs: Mapping[int, list[int]], index: int) -> Iterator[str]:
    """Yield a row for each member's log, around `index`. An entry in a snapshot is an "s"."""
    last = min(max(map(len, logs.values())), index + COLUMNS // 2)
    indexes = range(max(1, last - COLUMNS + 1), last + 1)
    rows = {"entry": [*map(str, indexes)]}
    for member, terms in logs.items():
        cells = ["s" if term == IN_SNAPSHOT else str(term) for term in terms[indexes.start - 1 : last]]
        rows[f"n{member}"] = cells + ["-"] * (len(indexes) - len(cells))
    width = 2 + max((len(cell) for cells in rows.values() for cell in cells), default=0)
    for name, cells in rows.items():
        yield f"  {name:<6}{''.join(cell.rjust(width) for cell in cells)}"
