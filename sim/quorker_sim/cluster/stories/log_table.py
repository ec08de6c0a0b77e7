"""Prints the members' logs side by side, by the terms of their entries, as in the Raft paper."""

from collections.abc import Iterator
from typing import Final

from quorker_sim.cluster.stories.facts import IN_SNAPSHOT, Facts

COLUMNS: Final = 12


def logs_at(facts: Facts, at_ns: int) -> dict[int, list[int]]:
    """Return the term of each entry of each member at an instant."""
    members = sorted({change.member for change in facts.log_changes})
    return {member: facts.log_at(member, at_ns)[0] for member in members}


def log_table(facts: Facts, at_ns: int, index: int) -> Iterator[str]:
    """Yield a row for each member's log, around `index`. An entry in a snapshot is an "s"."""
    logs = logs_at(facts, at_ns)
    last = min(max(map(len, logs.values())), index + COLUMNS // 2)
    indexes = range(max(1, last - COLUMNS + 1), last + 1)
    rows = {"entry": [*map(str, indexes)]}
    for member, terms in logs.items():
        cells = ["s" if term == IN_SNAPSHOT else str(term) for term in terms[indexes.start - 1 : last]]
        rows[f"n{member}"] = cells + ["-"] * (len(indexes) - len(cells))
    width = 2 + max((len(cell) for cells in rows.values() for cell in cells), default=0)
    for name, cells in rows.items():
        yield f"  {name:<6}{''.join(cell.rjust(width) for cell in cells)}"
