"""Members at the same level must do the same, so `level_N.txt` describes level N.

The files of released levels never change: each change of behaviour gets a new level
(docs/internals/change-the-store.md). The newest level may change until its release; then

    QUORKER_REWRITE=1 .venv/bin/python -m pytest -q tests/core/jobs/test_levels.py

rewrites its file. `recorded_log.bin` is a log that every later version must read.
"""

import ast
import difflib
import os
import re
import zlib
from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass, make_dataclass
from inspect import getmodule
from pathlib import Path
from typing import Annotated, Any, get_args, get_type_hints

import msgpack  # type: ignore[import-untyped]  # no stubs are published
import pytest

from quorker_core.jobs import levels
from quorker_core.jobs.batches.table import JobBatch
from quorker_core.jobs.commands import basic, bounds, job_log, new_job
from quorker_core.jobs.commands import catalogue as commands
from quorker_core.jobs.commands.batch import encode_entry
from quorker_core.jobs.kernel import snapshot
from quorker_core.jobs.kernel.handlers import handlers_at
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.locks.table import Waiter
from quorker_core.jobs.options.tables import UniqueKey
from quorker_core.jobs.records import job_formats, table
from quorker_core.jobs.records import jobs as records
from quorker_core.jobs.records.level import Level
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.sessions import Lease, ServerPause
from quorker_core.jobs.schedules import commands as recurring
from quorker_core.jobs.schedules.table import Recurring
from quorker_core.jobs.steps import table as steps
from quorker_core.jobs.store import JobStore
from quorker_core.version import NEWEST_LEVEL

HERE = Path(__file__).parent
LOG = HERE / "recorded_log.bin"
ENTRIES = 150
RELEASES = {wheel.name.split("-")[1] for wheel in (HERE.parents[1] / "released").rglob("*.whl")}
RENAMED = {
    "DurableProgress": "Progress",
    "ScheduleStep": "Step",
    "StartOptions": "StartRules",
    "StoreLimits": "Limits",
}
codec: Any = msgpack


def described(at_level: Level) -> str:
    lines = [
        *command_lines(at_level),
        *bound_lines(at_level),
        *row_lines(at_level),
        *log_lines(at_level.level),
    ]
    return as_released("\n".join([f"level {at_level.level}", *lines, ""]))


def as_released(text: str) -> str:
    """Return the text with the class names that the descriptions of released levels have."""
    return re.sub(r"\w+", lambda word: RENAMED.get(word[0], word[0]), text)


def command_lines(at_level: Level) -> Iterator[str]:
    for number, command in sorted(at_level.commands.items()):
        yield f"command {number} {shape_of(command, commands.field_count(command, at_level.level))}"
    for condition in get_args(commands.Precondition):
        yield f"precondition {condition.KIND} {shape_of(condition)}"


def bound_lines(at_level: Level) -> Iterator[str]:
    is_narrow = at_level.level == bounds.FIRST_LEVEL
    for module in (bounds, basic, recurring, job_log):
        for name, value in sorted(vars(module).items()):
            if type(value) is int and name != "FIRST_LEVEL" and not (is_narrow and name.startswith("WIDE_")):
                yield f"bound {name} {value}"


def row_constants() -> dict[str, int]:
    """Return the kinds of rows that the tables declare, and the numbers that shape these rows."""
    modules = {snapshot, *[getmodule(kind) for each in JobStore().all_tables for kind in type(each).__mro__]}
    names = [(name, value) for module in modules for name, value in vars(module).items()]
    kinds = {name.removesuffix("_ROW"): value for name, value in names if name.endswith("_ROW")}
    read = [kind for each in JobStore().all_tables for kind in each.readers()]
    assert sorted([*read, snapshot.END_ROW]) == sorted({*kinds.values()}), "each kind has one reader"
    return kinds | {
        "EPOCH_MAX": snapshot.EPOCH_MAX,
        "INDEX_MAX": snapshot.INDEX_MAX,
        "LAST_OF_HISTORY": job_formats.LAST_TRANSITION,
        "SEGMENT_ITEMS": table.SEGMENT_ITEMS,
        "_NEWEST": len(job_formats.spec_row(new_job.NewJob("task"), "batch_id")),
    }


def row_lines(at_level: Level) -> Iterator[str]:
    """Describe the contents of a snapshot: the kinds of rows, and the fields of their records."""
    yield f"snapshot mark {at_level.mark}"
    later = LEVELS[NEWEST].rows - at_level.rows
    for name, value in sorted(row_constants().items()):
        if name not in later:
            yield f"row {name} {value}"
    named = {**vars(job_log), **vars(new_job), **vars(records), "Limits": StoreLimits}
    named |= {each.__name__: each for each in (JobBatch, Lease, Recurring, ServerPause, UniqueKey, Waiter)}
    del named["StepsGrant"], named["QueueEntry"]  # No row has these records.
    if commands.WriteStep.OP in at_level.commands:
        stored = commands.StepRecord, commands.JobEnd, steps.DurableProgress, steps.Signal
        named |= {each.__name__: each for each in stored}
    if at_level.releases_signal_keys:
        named["SignalKey"] = steps.SignalKey
    for _, value in sorted(named.items(), key=lambda item: as_released(item[0])):
        if value is Recurring and commands.SetDatedRecurring.OP not in at_level.commands:
            yield f"record {shape_of(value, len(value('r', new_job.NewJob('t')).stored_fields()))}"
        elif value is Recurring and commands.SuspendRecurring.OP not in at_level.commands:
            yield f"record {shape_of(value, value._fields.index('suspended'))}"
        elif value is Lease and commands.SetRule.OP not in at_level.commands:
            yield f"record {shape_of(value, value._fields.index('tenant'))}"
        elif value is Lease and commands.LendPlace.OP not in at_level.commands:
            yield f"record {shape_of(value, value._fields.index('lent_to'))}"
        elif value is steps.Signal and not at_level.releases_signal_keys:
            yield f"record {shape_of(value, value._fields.index('key'))}"
        elif value is commands.FromLevel:
            continue
        elif is_record(value) and value in (
            new_job.NewJob,
            new_job.JobGrant,
            new_job.RetryPolicy,
            new_job.StartOptions,
        ):
            yield f"record {shape_of(value, commands.field_count(value, at_level.level))}"
        elif is_record(value):
            yield f"record {shape_of(value)}"
        elif value is StoreLimits:
            known = len(JobStore(level=at_level.level).limits.values())
            yield f"record {shape_of(value, known)}"


def is_record(value: Any) -> bool:
    return value is records.Job or (isinstance(value, type) and bool(getattr(value, "_fields", ())))


def shape_of(record: Any, count: int | None = None) -> str:
    """Return a record's name, and its first `count` fields with types and defaults."""
    types = get_type_hints(record)
    if is_dataclass(record):
        defaults = {each.name: each.default for each in fields(record)}
    else:
        defaults = {name: record._field_defaults.get(name, MISSING) for name in record._fields}
    return f"{record.__name__}({', '.join(field_text(name, types[name], defaults[name]) for name in list(defaults)[:count])})"


def field_text(name: str, kind: Any, default: Any) -> str:
    shown = (
        kind.__name__ if isinstance(kind, type) and not get_args(kind) else re.sub(r"\w+\.", "", str(kind))
    )
    text = f"{name}: {shown}"
    return text if default is MISSING else f"{text} = {default!r}"


def log_lines(level: int) -> Iterator[str]:
    """The chain digest of the recorded log: any other reply, grant or state size changes it."""
    store = JobStore(level=level)
    for index, entry in enumerate(recorded_log(), start=1):
        assert store.apply(index, entry).faults == []
    yield f"recorded log: chain {store.chain.hex()}"
    yield f"recorded log: snapshot {store.digest().hex()}"


def recorded_log() -> list[bytes]:
    entries: list[bytes] = codec.unpackb(zlib.decompress(LOG.read_bytes()))
    return entries


def list_of(level: int) -> Path:
    return HERE / f"level_{level}.txt"


@pytest.mark.parametrize("level", LEVELS)
def test_each_format_level_still_matches_its_saved_description(level: int) -> None:
    found = described(LEVELS[level])
    if LEVELS[level].since not in RELEASES and os.environ.get("QUORKER_REWRITE"):
        list_of(level).write_text(found)
    expected = list_of(level).read_text()
    lines = expected.splitlines(), found.splitlines()
    difference = "\n".join(difflib.unified_diff(*lines, list_of(level).name, "today", n=0, lineterm=""))
    assert not difference, (
        f"level {level} does something else than it did, so members with and without this change would differ. "
        f"Give the change a new level: docs/internals/change-the-store.md says how.\n\n{difference}"
    )


@pytest.mark.parametrize("level", LEVELS)
def test_each_format_level_refuses_the_fields_of_later_levels(level: int) -> None:
    """Otherwise a member of a later version would apply a command that the others refuse."""
    later_field = "new", Annotated[bounds.Duration, commands.FromLevel(level + 1)], 0
    known = {249: make_dataclass("Probe", [("old", bounds.Duration), later_field])}
    assert LEVELS[level].decode([249, 1], known).old == 1
    with pytest.raises(bounds.BadCommand, match="has 2 fields, not 1 to 1"):
        LEVELS[level].decode([249, 1, 2], known)
    later = levels.next_level(LEVELS[level], since="9.0.0")
    assert later.decode([249, 1, 2], known).new == 2


@pytest.mark.parametrize("level", LEVELS)
def test_each_format_level_has_the_commands_and_handlers_declared_for_it(level: int) -> None:
    at_level = LEVELS[level]
    assert at_level.level == level
    assert (at_level.commands, at_level.handlers) == (commands.commands_at(level), handlers_at(level))


def test_version_names_the_newest_level() -> None:
    assert NEWEST_LEVEL == NEWEST


def test_level_numbers_are_compared_only_in_the_table_of_levels() -> None:
    """This allows one commit to delete an old level."""
    table = Path(levels.__file__)
    compared = [
        f"{path}:{node.lineno}"
        for path in table.parent.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Compare) and path != table
        for side in (node.left, *node.comparators)
        if isinstance(side, ast.Attribute) and side.attr == "level"
    ]
    assert compared == []


def test_raised_format_level_changes_the_digest_and_survives_a_snapshot() -> None:
    raised, other = JobStore(), JobStore()
    for store in (raised, other):
        store.apply(1, recorded_log()[0])
    raised.raise_level(2, 4)
    assert raised.chain != other.chain
    again = JobStore.restore(raised.snapshot().chunks())
    assert (again.level, again.at_level, again.digest()) == (4, LEVELS[4], raised.digest())
    again.raise_level(3, 3)
    assert again.level == 4, "no level is ever lowered"


def test_wall_time_of_the_store_may_go_back_with_the_leaders_clock_from_format_level_4() -> None:
    """At level 3, a clock that was ahead once delays schedules until real time catches up."""
    for level, after in ((3, 9_000), (4, 5_000)):
        store = JobStore(level=level)
        store.apply(1, encode_entry(0, 9_000, []))
        store.apply(2, encode_entry(1, 5_000, []))
        assert store.wt == after


def test_recorded_log_of_these_tests_has_many_accepted_commands_and_jobs() -> None:
    """The log contains most commands, and most of them succeeded."""
    store, accepted = JobStore(), 0
    for index, entry in enumerate(recorded_log(), start=1):
        accepted += sum(reply[0] == 0 for _, _, reply in store.apply(index, entry).replies)
    assert accepted > 2 * ENTRIES
    assert len(store.jobs) > 10
