"""The commands `cron`: recurring jobs."""

from __future__ import annotations

import shlex
from datetime import UTC, datetime
from typing import Annotated, Any, Final

from cyclopts import Parameter

from quorker.application import load_app
from quorker.cli.options import AppOption, ChangeOptions, ClientOptions
from quorker.cli.output import (
    Columns,
    Row,
    call_text,
    count_text,
    duration_text,
    exact_duration_text,
    print_fields,
    print_note,
    print_rows,
    row_call,
)
from quorker.cli.resources import (
    ChangeResult,
    Names,
    Resource,
    Verb,
    ask,
    change_and_report,
    choose,
    is_confirmed,
    show_each,
    submit,
)
from quorker.cli.values import option
from quorker.client.declared_schedules import vanished
from quorker.client.operations import Operation
from quorker.errors import RecurringNotFound
from quorker.recurring import coming_slots, managing_app, read_timing, zone_of
from quorker.schedules import find_recurring, list_recurring
from quorker.values.checks import checked_option
from quorker.values.hidden import shown_values
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.recurring import (
    RECURRING_ID,
    PauseRecurring,
    RemoveRecurring,
    TriggerRecurring,
)
from quorker_core.jobs.cron import BadSchedule, explain, mistakes
from quorker_core.jobs.tables.lifecycle import ENQUEUED, SCHEDULED
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency

NEXT_SLOTS: Final = 5
_COUNT: Final = bounds.whole("count", 1, 10_000)


def _when(row: Row) -> str:
    """`0 3 * * * Europe/Berlin`, or `every 90 s`, followed by its dates."""
    when = f"{row['cron']} {row['zone']}" if row["cron"] else f"every {exact_duration_text(row['every_ms'])}"
    return " ".join(filter(None, (when, dates_text(row))))


def dates_text(row: Row) -> str:
    """Return `from 2027-01-01 00:00:00+01:00 until ...`, or "" for a schedule without dates."""
    dates = {"from": _zoned(row, "start_wt"), "until": _zoned(row, "end_wt")}
    return " ".join(f"{word} {date}" for word, date in dates.items() if date)


def _zoned(row: Row, name: str) -> str:
    """An instant to the second, in the zone of the schedule; "" for none."""
    wall = row.get(name)
    return datetime.fromtimestamp(wall / 1000, zone_of(row)).isoformat(" ", "seconds") if wall else ""


def _state(row: Row) -> str:
    return next((state for state in ("error", "paused", "ended") if row.get(state)), "active")


def _document(row: Row) -> Row:
    """Arguments as values. Those that a list has cut are None."""
    args, kwargs = shown_values(row)
    return {**row, "args": args, "kwargs": kwargs, "managed_by": managing_app(row)}


async def read_all(connection: Connection, consistency: Consistency = "linearizable") -> list[dict[str, Any]]:
    """What is changed must not be chosen from old data, so by default this needs a leader."""
    return await ask(connection, list_recurring(consistency))


RECURRING: Final = Resource(
    noun="recurring job",
    command="cron",
    about="List, trigger, pause and remove recurring jobs.",
    read=read_all,
    set_paused=PauseRecurring,
    pause_text="""Stop firing recurring jobs. Slots that pass before `resume` are skipped.

    Pausing a paused one replaces its reason and author.
    """,
    resume_text="Fire paused recurring jobs again, from their next slot on.",
    name="recurring id",
    check=RECURRING_ID,
    document=_document,
    missing=RecurringNotFound,
    columns={
        "RECURRING": "id",
        "WHEN": _when,
        "NEXT": lambda row: _zoned(row, "next_wt"),
        "FIRED": "fired",
        "STATE": _state,
        "CALL": row_call,
    },
)
cron_program = RECURRING.program()


@cron_program.command(name="ls")
async def list_all(*, client: ClientOptions = ClientOptions()) -> None:
    """List recurring jobs: schedule, next slot in its zone, state and call."""
    async with client.connect() as connection:
        rows = await read_all(connection, "local")
    RECURRING.print(rows, client.output)


@cron_program.command
async def show(*ids: str, client: ClientOptions = ClientOptions()) -> None:
    """Show everything about recurring jobs."""
    await show_each(client, RECURRING, ids, read_one, _print_one)


async def read_one(connection: Connection, recurring_id: str) -> Row | None:
    return await ask(connection, find_recurring(recurring_id))


def _print_one(row: Row) -> None:
    manager = managing_app(row)
    print_fields(
        {
            "recurring": row["id"],
            "call": call_text(row),
            "when": _when(row),
            "in words": in_words(row),
            "warning": "; ".join(mistakes(row["cron"])),
            "misfire": row["misfire"]
            + (f", at most {row['grace_ms']} ms late" if row["misfire"] == "skip" else ""),
            "queue": f"{row['queue']}, priority {row['priority']}",
            "unique": row["unique_key"],
            "tags": ", ".join(row["tags"]),
            "managed by": manager and f"the code of app {manager}",
            "state": _state_text(row),
            "created": _zoned(row, "created_wt"),
            "next": _zoned(row, "next_wt"),
            "last slot": _zoned(row, "last_slot_wt"),
            "last fired": _zoned(row, "last_fired_wt"),
            "last job": row["last_job_id"] or "",
            "fired": "once" if row["fired"] == 1 else f"{row['fired']} times",
        }
    )


def in_words(row: Row) -> str:
    """What a cron expression means; "" for an interval."""
    try:
        return explain(row["cron"])
    except BadSchedule:
        return ""


def _state_text(row: Row) -> str:
    if row["error"]:
        return f"error: {row['error']}; fires no more until it is set again"
    if not row["paused"]:
        return _state(row)
    by, why = row["author"] and f" by {row['author']}", row["reason"] and f": {row['reason']}"
    return f"paused since {_zoned(row, 'paused_wt')}{by}{why}"


# When it fires ----------------------------------------------------------------------------------


@cron_program.command(name="next")
async def show_next(
    recurring_id: Annotated[str | None, Parameter(name="id")] = None,
    /,
    *,
    limit: Annotated[int, option("Maximum number of slots.", "--limit", "--count", "-n")] = NEXT_SLOTS,
    cron: Annotated[str | None, option("Try this cron expression, without a cluster.")] = None,
    tz: Annotated[str | None, option("Time zone of --cron. Default: UTC.")] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Show the next slots of a recurring job: in its zone, in UTC, and how far away they are."""
    checked_option("--limit", limit, _COUNT)
    if (recurring_id is None) == (cron is None):
        raise InvalidInput("give either the id of a recurring job, or --cron with an expression")
    if recurring_id is None:
        timing = read_timing(cron, None, tz, "once", None)
        for mistake in mistakes(timing.cron):
            print_note(mistake)
        row: Row = {
            "id": None,
            "cron": timing.cron,
            "zone": timing.zone,
            "every_ms": 0,
            "next_wt": None,
            "paused": False,
            "error": "",
        }
    else:
        row = await _scheduled(recurring_id, tz, client)
    now_wt = wall_ms()
    slots = coming_slots(row, limit, now_wt)
    if not slots:
        why = f"has an error: {row['error']}" if row["error"] else "is paused"
        if not row["error"] and not row["paused"]:
            why = f"has no slot left before its end date, {_zoned(row, 'end_wt')}"
        raise QuorkerError(f"{recurring_id} does not fire: it {why}")
    rows = [
        {"id": row["id"], "slot": _slot_text(slot), "slot_wt": round(slot.timestamp() * 1000)}
        for slot in slots
    ]
    columns: Columns = {
        "SLOT": "slot",
        "UTC": lambda each: _slot_text(
            datetime.fromtimestamp(each["slot_wt"] / 1000, UTC).replace(tzinfo=None)
        ),
        "IN": lambda each: duration_text(max(0, each["slot_wt"] - now_wt)),
    }
    print_rows(client.output, rows, columns)


async def _scheduled(recurring_id: str, tz: str | None, client: ClientOptions) -> Row:
    RECURRING.checked([recurring_id])
    if tz is not None:
        raise InvalidInput("--tz is only for --cron: a recurring job has its own zone")
    async with client.connect() as connection:
        row = await read_one(connection, recurring_id)
    if row is None:
        raise RECURRING.not_found([recurring_id])
    return row


def _slot_text(slot: datetime) -> str:
    """To the second, or finer when it is not a whole one."""
    return slot.isoformat(" ", "milliseconds" if slot.microsecond else "seconds")


# Changes ----------------------------------------------------------------------------------------


@cron_program.command
async def trigger(*ids: str, client: ClientOptions = ClientOptions()) -> None:
    """Enqueue a job of each now, even if it is paused. Prints the job ids.

    The next slots do not change.
    """
    made: dict[str, str | None] = {}
    names = RECURRING.checked(ids)
    try:
        async with client.connect(writes=True) as connection:
            for name in names:
                made[name] = await _triggered(connection, name)
    finally:  # what was enqueued has to be printed, also when the cluster stops answering
        rows = [{"id": name, "job_id": job_id} for name, job_id in made.items() if job_id]
        if rows or len(made) == len(names):
            print_rows(client.output, rows, {"RECURRING": "id", "JOB": "job_id"})
    if len(rows) < len(names):
        raise RECURRING.not_found(name for name, job_id in made.items() if not job_id)


async def _triggered(connection: Connection, name: str) -> str | None:
    """The id of the job; None when there is no such recurring job."""
    try:
        job_id: str = await ask(connection, submit(RECURRING, name, TriggerRecurring(name)))
    except RecurringNotFound:
        return None
    return job_id


def _removal(recurring_id: str) -> Operation[ChangeResult]:
    if not (yield from submit(RECURRING, recurring_id, RemoveRecurring(recurring_id))):
        raise RECURRING.not_found([recurring_id])
    return ChangeResult(recurring_id, "changed")


REMOVE: Final = Verb("remove", "removed", _removal)


@cron_program.command
async def rm(*ids: Names, client: ChangeOptions = ChangeOptions()) -> None:
    """Remove recurring jobs. Jobs that they enqueued stay.

    Those that code declares come back when a member or worker starts: remove them from the code,
    then use `prune`.
    """
    chosen = await choose(client, RECURRING, REMOVE.name, ids)
    if chosen is not None:
        await change_and_report(client, RECURRING, REMOVE, chosen[0])


@cron_program.command
async def prune(*, app: AppOption = None, client: ChangeOptions = ChangeOptions()) -> None:
    """Remove recurring jobs that the code of an app once declared, and no longer does.

    Jobs that they enqueued stay. If the code no longer has their task, a note says how many are
    waiting and how to delete them.
    """
    if app is None:
        raise InvalidInput("give --app MODULE:app, or set QUORKER_APP")
    loaded = load_app(app)
    async with client.connect() as connection:
        found = await read_all(connection)
    gone = vanished(found, loaded)
    rows = [row for row in found if row["id"] in gone]
    if is_confirmed(client, RECURRING, REMOVE.name, rows):
        await change_and_report(client, RECURRING, REMOVE, [row["id"] for row in rows])
    await _report_waiting_jobs(client, {row["task"] for row in rows} - loaded.tasks.keys())


async def _report_waiting_jobs(client: ClientOptions, tasks: set[str]) -> None:
    """Name the jobs that are left of tasks that the code no longer has. They are not deleted,
    because another service may be able to run them."""
    if not tasks:
        return
    async with client.connect() as connection:
        counts = {task: await _count_waiting(connection, task) for task in sorted(tasks)}
    say = print if client.output == "table" else print_note  # keeps JSON output valid
    for task, count in counts.items():
        if count:
            say(
                f"task {task} is not in the code, but has {count_text(count, 'waiting job')}. To delete "
                f"{'it' if count == 1 else 'them'}: quorker job delete --task {shlex.quote(task)} --state enqueued --state scheduled"
            )


async def _count_waiting(connection: Connection, task: str) -> int:
    count = 0
    args: dict[str, Any] = {"task": task, "states": [ENQUEUED, SCHEDULED], "count_by": ["state"]}
    while True:
        page = (await connection.query("search_jobs", args)).value
        by_state: dict[str, int] = page["counts"]["state"]
        count += sum(by_state.values())
        if page["next"] is None:
            return count
        args["after"] = page["next"]
