"""Where the jobs of a batch stand in its graph: continuations to the right of their parents, the
callbacks of the batch behind all others."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from quorker.admin.rows import BatchJobRow
from quorker.admin.text import row_call, shortened

LINE: Final = 28
MARK: Final = 26
LETTER: Final = 7.3
GAP: Final = 48
"""In pixels."""
TEXT_MAX: Final = 40


@dataclass(frozen=True, slots=True)
class Node:
    """`text`: its call. `from_x` and `from_y`: where the line from its parent begins, 0 for
    none."""

    job: BatchJobRow
    text: str
    x: int
    y: int
    from_x: int = 0
    from_y: int = 0


@dataclass(frozen=True, slots=True)
class Graph:
    """`end_x`: of the line at which the batch has finished, 0 without callbacks."""

    nodes: Sequence[Node]
    width: int
    height: int
    end_x: int


def lay_out(jobs: Sequence[BatchJobRow]) -> Graph:
    """`jobs`: as the query `batch_graph` returns them."""
    callbacks = [job for job in jobs if job.part == "callback"]
    others = [job for job in jobs if job.part != "callback"]
    column = MARK + round(LETTER * max((len(_text(job)) for job in jobs), default=0)) + GAP
    nodes = list(_placed(others, column))
    width = max((node.x for node in nodes), default=-column) + column
    end_x = width if callbacks else 0
    nodes += [
        Node(job, _text(job), end_x + 20, line * LINE, end_x, line * LINE)
        for line, job in enumerate(callbacks)
    ]
    height = max((node.y for node in nodes), default=0) + LINE
    return Graph(nodes, end_x + 20 + column if callbacks else width, height, end_x)


def _placed(jobs: Sequence[BatchJobRow], width: int) -> Iterator[Node]:
    """A first child stands on the line of its parent, each other one on a new line."""
    known = {job.id for job in jobs}
    children: defaultdict[str, list[BatchJobRow]] = defaultdict(list)
    for job in jobs:
        children[job.parent_id if job.parent_id in known else ""].append(job)
    line = -1
    left: list[tuple[BatchJobRow, int, Node | None, bool]]  # the next one is the last
    left = [(job, 0, None, False) for job in reversed(children[""])]
    while left:
        job, column, parent, is_first = left.pop()
        line += not is_first
        node = Node(job, _text(job), column * width, line * LINE, *(_end_of(parent) if parent else ()))
        yield node
        following = enumerate(children[job.id])
        left += reversed([(child, column + 1, node, not place) for place, child in following])


def _end_of(parent: Node) -> tuple[int, int]:
    return parent.x + MARK + round(LETTER * len(parent.text)), parent.y


def _text(job: BatchJobRow) -> str:
    return shortened(row_call(job), TEXT_MAX)
