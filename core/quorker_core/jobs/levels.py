"""Defines the levels of the job store's rules. Members agree on the level through the log.

A released level never changes, so a changed rule needs a new one: `LEVEL_7 = replace(LEVEL_6,
...)`. Commands, fields and handlers name their first level where they are defined. Every other
difference is a field of `Rules`, which rules test instead of the level's number.
docs/contributing.md has the steps.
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
    history,
    leases,
    lending,
    locks,
    prefetch,
    recall,
    recurring,
    restore,
    run_rules,
    sessions,
    steps,
)
from quorker_core.jobs.rules.handlers import Handler, handlers_at
from quorker_core.jobs.tables.limits import Limits
from quorker_core.jobs.tables.table import FIRST_WEIGHTS, MEASURED_WEIGHTS, Weights
from quorker_core.jobs.tables.tables import FIRST_LEVEL

Decode: TypeAlias = Callable[[Any, Mapping[int, type[commands.Command]]], commands.Command]


HANDLER_MODULES: Final = (
    audit, control, enqueue, history, leases, lending, locks, maintenance, prefetch, recall, recurring,
    restore, run_rules, sessions, steps, storage_api,
)  # fmt: skip
"""Importing these modules registers the handlers of all commands."""


@dataclass(frozen=True, slots=True)
class Rules:
    """Describes one level. Fields with a default are the differences from level 3."""

    level: int
    since: str  # the first version of quorker that supports the level
    mark: tuple[int, ...]  # how its snapshots begin
    commands: Mapping[int, type[commands.Command]]  # by wire number
    handlers: Mapping[int, Handler]  # by wire number
    decode: Decode  # checks a command against the level's bounds
    untaken_ms: int = 0  # the default of the limit with this name
    rows: frozenset[str] = frozenset()  # the kinds of snapshot rows that level 3 lacks
    weights: Weights = FIRST_WEIGHTS  # the estimated sizes of records
    follows_clock: bool = False  # wall time goes back with the leader's clock
    makes_room: bool = False  # a full store evicts ended jobs for new ones
    knows_waits: bool = False  # latency counts from when a job could start
    keeps_unique_jobs: bool = False  # a job is kept for as long as it holds its unique key
    has_history: bool = False  # finished jobs move to disk
    evicts_results: bool = False
    evicts_failed_last: bool = False  # failed jobs go last, and only down to half of the store
    isolates_suspects: bool = False  # jobs that often lost their worker do not share one
    records_deleted_deadlines: bool = False  # a deleted job keeps its start deadline for a restore
    has_exact_quotas: bool = False  # wake-ups of durable jobs do not widen a tenant's quota
    accepts_member_rows: bool = False  # even a store beyond its reserve records changes of members
    separates_debounces: bool = False  # debounce respects order, tenants, expiry and other unique jobs
    remembers_deleted_history: bool = False  # a member that missed the deletion catches up on it
    recalls_parents: bool = False  # a requeued continuation brings its parent back from the history

    def add_limits(self, limits: Limits) -> Limits:
        """Return the limits with defaults for those that this level adds."""
        return limits if limits.untaken_ms else replace(limits, untaken_ms=self.untaken_ms)

    def wall_time(self, known: int, latest: int) -> int:
        """Return the store's wall time after an entry whose wall time is `latest`."""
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
    decode=partial(commands.decode_at, 5),
    rows=LEVEL_4.rows
    | {
        "RULE",
        "SWEEP",
        "ORDERED_KEY",
        "TENANT_ENTRIES",
        "OUTDATED_RULE",
        "TURNS",
        "PACKED_JOB",
        "HISTORY",
        "PROGRESS",
        "STEP",
        "SIGNAL",
    },
    weights=MEASURED_WEIGHTS,
    keeps_unique_jobs=True,
    evicts_failed_last=True,
    evicts_results=True,
    has_history=True,
    isolates_suspects=True,
    records_deleted_deadlines=True,
)

LEVEL_6: Final = replace(
    LEVEL_5,
    level=6,
    since="0.4.0",
    mark=(2, 6),
    commands=commands.commands_at(6),
    handlers=handlers_at(6),
    decode=commands.decode,
    remembers_deleted_history=True,
    recalls_parents=True,
    weights=replace(MEASURED_WEIGHTS, debounced_row=350),
    has_exact_quotas=True,
    accepts_member_rows=True,
    separates_debounces=True,
)

RULES: Final = {rules.level: rules for rules in (LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_6)}
NEWEST: Final = max(RULES)
