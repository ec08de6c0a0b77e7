"""What the job store does at each level. All members agree on the level through the log.

A rule that changes gets a new level: `LEVEL_6 = replace(LEVEL_5, ...)`. The former rule stays until
no supported version needs it. Only this file knows how levels differ (docs/contributing.md).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, TypeAlias

from quorker_core.jobs import maintenance, storage_api
from quorker_core.jobs.commands import catalogue as commands
from quorker_core.jobs.rules import (
    audit,
    control,
    enqueue,
    leases,
    locks,
    prefetch,
    recurring,
    restore,
    sessions,
)
from quorker_core.jobs.rules.handlers import Handler, handlers_at
from quorker_core.jobs.tables.limits import Limits
from quorker_core.jobs.tables.table import FIRST_WEIGHTS, MEASURED_WEIGHTS, Weights
from quorker_core.jobs.tables.tables import FIRST_LEVEL

Decode: TypeAlias = Callable[[Any, Mapping[int, type[commands.Command]]], commands.Command]


HANDLER_MODULES: Final = (
    audit, control, enqueue, leases, locks, maintenance, prefetch, recurring, restore, sessions, storage_api,
)  # fmt: skip
"""Importing these modules registers the handlers of all commands."""


@dataclass(frozen=True, slots=True)
class Rules:
    """Everything in which levels differ.

    `since`: the first version of quorker that supports the level. `mark`: how its snapshots begin.
    `commands` and `handlers`: by operation number. `decode`: checks the bounds of a command.
    `untaken_ms`: the limit of this name, until users change it. `rows`: those of its snapshots that
    level 3 lacks, by name. `follows_clock`: wall time goes back with the leader's clock, and
    nothing waits for what the clock was (`rules/clocks.py`). `makes_room`: ended jobs make room for
    new ones (`rules/room.py`). `knows_waits`: the latency of a job counts from when it could start,
    not from its creation. `keeps_unique_jobs`: the default retention of a job is at least as long
    as its unique key is held.
    """

    level: int
    since: str
    mark: tuple[int, ...]
    commands: Mapping[int, type[commands.Command]]
    handlers: Mapping[int, Handler]
    decode: Decode
    untaken_ms: int = 0
    rows: frozenset[str] = frozenset()
    weights: Weights = FIRST_WEIGHTS
    follows_clock: bool = False
    makes_room: bool = False
    knows_waits: bool = False
    keeps_unique_jobs: bool = False
    evicts_failed_last: bool = False
    isolates_suspects: bool = False
    records_deleted_deadlines: bool = False

    def add_limits(self, limits: Limits) -> Limits:
        """With those that begin with this level."""
        return limits if limits.untaken_ms else replace(limits, untaken_ms=self.untaken_ms)

    def wall_time(self, known: int, latest: int) -> int:
        """That of the store after an entry, from the store's and the entry's."""
        return latest if self.follows_clock else max(known, latest)


LEVEL_3: Final = Rules(
    FIRST_LEVEL,
    since="0.1.0",
    mark=(1,),
    commands=commands.commands_at(FIRST_LEVEL),
    handlers=handlers_at(FIRST_LEVEL),
    decode=partial(commands.decode_at, FIRST_LEVEL),
)

LEVEL_4: Final = replace(
    LEVEL_3,
    level=4,
    since="0.2.0",
    mark=(2, 4),
    commands=commands.commands_at(4),
    handlers=handlers_at(4),
    decode=partial(commands.decode_at, 4),
    untaken_ms=24 * 3600 * 1000,
    rows=frozenset({"FIRED_SLOTS", "PLAIN_JOB"}),
    follows_clock=True,
    makes_room=True,
    knows_waits=True,
)

LEVEL_5: Final = replace(
    LEVEL_4,
    level=5,
    since="0.3.0",
    mark=(2, 5),
    commands=commands.commands_at(5),
    handlers=handlers_at(5),
    decode=commands.decode,
    rows=LEVEL_4.rows | {"PACKED_JOB"},
    weights=MEASURED_WEIGHTS,
    keeps_unique_jobs=True,
    evicts_failed_last=True,
    isolates_suspects=True,
    records_deleted_deadlines=True,
)

RULES: Final = {rules.level: rules for rules in (LEVEL_3, LEVEL_4, LEVEL_5)}
NEWEST: Final = max(RULES)
