"""Defines the levels of the job store's rules. Members agree on the level through the log.

A released level never changes, so a changed rule needs a new one: `LEVEL_7 = replace(LEVEL_6,
...)`. Commands, fields and handlers name their first level where they are defined. Every other
difference is a field of `Level`, which rules test instead of the level's number.
docs/contributing.md has the steps.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from quorker_core.jobs import maintenance
from quorker_core.jobs.commands import catalogue as commands
from quorker_core.jobs.history import moving as history
from quorker_core.jobs.history import recall
from quorker_core.jobs.kernel import enqueue, leases, sessions
from quorker_core.jobs.kernel.handlers import handlers_at
from quorker_core.jobs.locks import handlers as locks
from quorker_core.jobs.operators import audit, control, restore
from quorker_core.jobs.records.level import Level
from quorker_core.jobs.records.table import MEASURED_WEIGHTS
from quorker_core.jobs.schedules import handlers as recurring
from quorker_core.jobs.steps import handlers as steps
from quorker_core.jobs.storage_api import handlers as storage_api
from quorker_core.jobs.tables import FIRST_LEVEL
from quorker_core.jobs.tenants import handlers as run_rules
from quorker_core.jobs.tenants import lending
from quorker_core.jobs.workers import prefetch

HANDLER_MODULES: Final = (
    audit, control, enqueue, history, leases, lending, locks, maintenance, prefetch, recall, recurring,
    restore, run_rules, sessions, steps, storage_api,
)  # fmt: skip
"""Importing these modules registers the handlers of all commands."""


LEVEL_3: Final = Level(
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
    deletes_children=True,
    weights=replace(MEASURED_WEIGHTS, debounced_row=350),
    has_exact_quotas=True,
    accepts_member_rows=True,
    separates_debounces=True,
)

LEVELS: Final = {rules.level: rules for rules in (LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_6)}
NEWEST: Final = max(LEVELS)
