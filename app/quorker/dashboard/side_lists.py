"""Counts beside a list of jobs: by error and by queue among the matches."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

import trio

from quorker.admin.counts import JobCounts, count_jobs
from quorker.admin.reads import run
from quorker.admin.search_language import current_search, value_of, with_term
from quorker_transport.connection import Connection

FRESH_SECONDS: Final = 5.0
KEPT_MAX: Final = 100
VALUES_SHOWN: Final = 8
NAMES: Final = ("error", "queue")


@dataclass(frozen=True, slots=True)
class SideList:
    """Values of `name` with their numbers of jobs. `chosen`: the one in the search, or "".
    `is_complete`: False if only the newest jobs were counted."""

    name: str
    values: tuple[tuple[str, int], ...]
    chosen: str
    is_complete: bool


@dataclass(frozen=True, slots=True)
class SideLists:
    """Each count is one query of bounded cost, and serves all open pages for a few seconds."""

    _kept: dict[str, tuple[float, JobCounts]] = field(default_factory=dict[str, tuple[float, JobCounts]])

    async def read(self, connection: Connection, text: str) -> tuple[list[SideList], int | None]:
        """The lists, and how many jobs match: None if there are too many to count."""
        lists: list[SideList] = []
        for name in NAMES:
            found = await self.count(connection, with_term(text, name, ""))
            values, chosen = found.by[name].most_common(VALUES_SHOWN), value_of(text, name)
            if values:
                lists.append(SideList(name, tuple(values), chosen, found.is_complete))
        found = await self.count(connection, with_term(text, "", ""))
        return lists, found.total if found.is_complete else None

    async def count(self, connection: Connection, text: str) -> JobCounts:
        """The matches by state, error and queue. Raises `InvalidInput`."""
        now = trio.current_time()
        counted, found = self._kept.get(text, (0.0, None))
        if found is None or now - counted > FRESH_SECONDS:
            search = await current_search(connection, text)
            found = await run(connection, count_jobs(search, lambda: True, *NAMES))
            if len(self._kept) >= KEPT_MAX:
                self._kept.clear()
            self._kept[text] = now, found
        return found
