"""Defines a queue of job ids."""

from __future__ import annotations

from itertools import islice

from quorker_core.jobs.records.ordered import OrderedRows, Timeline
from quorker_core.jobs.tenants.turns import Offer, Turns


class PriorityLevel:
    """Holds a queue's jobs of one priority. The jobs in `front` were returned to the head of the
    queue, and start before the appended jobs in `back`."""

    __slots__ = ("back", "front")

    def __init__(self) -> None:
        self.front: dict[int, str] = {}  # negative positions, the newest is the head
        self.back = Timeline()

    def __len__(self) -> int:
        return len(self.front) + len(self.back)

    def head(self, most: int) -> list[tuple[int, str]]:
        """Return (position, job id) of one to `most` of the first entries."""
        return [*(islice(reversed(self.front.items()), most) if self.front else self.back.head(most))]

    def drop_head(self, count: int) -> None:
        """Remove the first `count` of the entries that `head` has just returned."""
        if not self.front:
            self.back.drop_head(count)
            return
        for _ in range(count):
            self.front.popitem()

    def remove(self, position: int) -> None:
        if position > 0:
            self.back.remove(position)
        else:
            del self.front[position]


class Queue:
    """Holds one queue of job ids.

    `levels` has its entries by priority, and `priorities` lists these, most urgent first. `fetched`
    has its leased jobs by token, and `ready` the sessions with a free slot, in turn. `length`
    includes the `limited` jobs, which have a limit key or a tenant and are not in `levels`.
    `open_limits` has the offers of the limit queues without a tenant, and `turns` all other offers.
    `tenant_leases` counts the leased jobs that have a tenant.

    `limited_rows` has all `limited` jobs in order, so that a page visits no keys and no tenants.
    """

    __slots__ = (
        "author",
        "fetched",
        "length",
        "levels",
        "limited",
        "limited_rows",
        "name",
        "open_limits",
        "paused",
        "paused_wt",
        "priorities",
        "ready",
        "reason",
        "tenant_leases",
        "turns",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.levels: dict[int, PriorityLevel] = {}
        self.priorities: list[int] = []
        self.length = self.limited = self.tenant_leases = 0
        self.turns: Turns[Offer] = Turns((name, ""))
        self.open_limits: OrderedRows[Offer] = OrderedRows()
        self.limited_rows: OrderedRows[Offer] = OrderedRows()
        self.fetched: dict[int, str] = {}
        self.ready: dict[int, None] = {}
        self.paused = False
        self.reason = self.author = ""
        self.paused_wt = 0

    @property
    def has_next(self) -> bool:
        """Return whether an entry can be taken from the queue now."""
        return self.length > self.limited or (self.open_limits.head or self.turns.ranks.head) is not None
