"""The commands `queue`, `server`, `lock`, `limit`, `task` and `store`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields
from functools import partial
from typing import Annotated, Final

from quorker.admin.search import JobSearch, search_page
from quorker.cli.jobs import EVERYTHING, JOBS
from quorker.cli.options import ChangeOptions, ClientOptions, client_program
from quorker.cli.output import Row, age_text, count_text, duration_text, instant_text, print_one, print_result
from quorker.cli.resources import (
    PAGE_ROWS,
    PREVIEW_ROWS,
    Resource,
    all_rows,
    ask,
    is_confirmed,
    read_back,
)
from quorker.cli.values import DurationOption, StateOption, option
from quorker.client.operations import Operation
from quorker.errors import ServerNotFound
from quorker.jobs import servers_of, slots_for
from quorker.queues import purge_matches, waiting_search
from quorker.values.checks import checked_option, milliseconds
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import SetLimits, SetQueuePaused, SetRangeInHash, SetServerPaused
from quorker_core.jobs.queries.search import SAMPLE_MAX
from quorker_core.jobs.rules.room import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.tables.limits import Limits
from quorker_transport.connection import Connection


async def read_queues(connection: Connection) -> list[Row]:
    """Each with its `servers` and the `slots` that they may use for it."""
    sessions = await all_rows(connection, "sessions")
    announced = (await connection.query("servers", {})).value
    return [
        {name: value for name, value in row.items() if name != "first"}
        | {
            "servers": servers_of(row["name"], sessions, announced),
            "slots": slots_for(row["name"], sessions, announced),
        }
        for row in await all_rows(connection, "queues", first=0)
    ]


QUEUES: Final = Resource(
    noun="queue",
    command="queue",
    about="List, pause, resume and purge queues.",
    read=read_queues,
    list_text="""List queues with their jobs, servers and pauses.

    Jobs in a queue with 0 SERVERS wait until a server takes jobs from it.
    """,
    set_paused=SetQueuePaused,
    pause_text="""Stop taking jobs from queues. Running jobs finish, others wait for `resume`.

    Pausing a paused queue replaces its reason and author.
    """,
    resume_text="Take jobs from paused queues again.",
    key="name",
    check=bounds.QUEUE,
    unused="no job is in this queue",
    columns={
        "QUEUE": "name",
        "WAITING": "length",
        "OLDEST": lambda row: age_text(row.get("waiting_since_wt")),  # members of 0.1.0 do not tell it
        "RUNNING": "fetched",
        "SERVERS": "servers",
        "PAUSED": lambda row: "yes" if row["paused"] else "no",
        "SINCE (UTC)": lambda row: instant_text(row["paused_wt"]),
        "BY": "author",
        "REASON": "reason",
    },
)
queue_program = QUEUES.program()


@queue_program.command
async def purge(
    queue: str,
    *,
    task: Annotated[str | None, option("Only jobs of this task, or of a pattern: 'send_*'.")] = None,
    state: StateOption = (),
    client: ChangeOptions = ChangeOptions(),
) -> None:
    """Delete the jobs that wait in QUEUE. Running ones and jobs that come meanwhile stay.

    --state scheduled deletes those that wait for their time, --state awaiting those that wait for
    another job.
    """
    if task == "":  # probably a shell variable that is not set
        raise InvalidInput(
            "--task is empty: name a task, or leave out --task to delete the jobs of all tasks"
        )
    search = waiting_search(queue, state, task or "", "--state")
    async with client.connect() as connection:
        rows, count = list[Row](), 0
        if client.dry_run or not client.yes:
            clock = await connection.query("clock", {}, consistency="linearizable")
            search = search.unchanged_since(clock.value["wt"])  # jobs may arrive while the user decides
            shown = PREVIEW_ROWS if client.output == "table" else EVERYTHING
            rows, count = await ask(connection, _first_and_count(search, shown))
    if not is_confirmed(client, JOBS, "delete", rows, f" of queue {queue}", count):
        return
    async with client.connect(writes=True) as connection:
        deleted = await ask(connection, purge_matches(search))
    text = f"{queue}  {count_text(deleted, 'job')} deleted"
    print_result(client.output, {"name": queue, "deleted": deleted}, text)


def _first_and_count(search: JobSearch, shown: int) -> Operation[tuple[list[Row], int]]:
    """The first matches, and how many there are."""
    first: list[Row] = []
    count, after = 0, ""
    while True:
        rows, after = yield from search_page(search, PAGE_ROWS, after)
        first += rows[: shown - len(first)]
        count += len(rows)
        if not after:
            return first, count


# Servers ----------------------------------------------------------------------------------------


async def read_processes(connection: Connection) -> Sequence[Row]:
    """Sessions, and servers of the storage API; the latter have the `session` None."""
    sessions = await all_rows(connection, "sessions")
    announced = (await connection.query("servers", {})).value
    now_lt = (await connection.query("clock", {})).value["lt"]
    same = ("name", "queues", "slots", "locks", "weights", "slots_by_queue", "pause", "tasks")
    return [
        {
            "session": row["id"],
            "busy": row["leases"],
            "since_wt": row["opened_wt"],
            "heard_ms_ago": max(0, row["ttl_ms"] - row["expires_in_ms"]),
            **{each: row[each] for each in same},
        }
        for row in sessions
    ] + [
        {
            **dict.fromkeys(("session", "busy", "locks", "pause")),
            "name": row["server_id"],
            "queues": row["queues"],
            "slots": row["worker_count"],
            "since_wt": row["started_wt"],
            "heard_ms_ago": max(0, now_lt - row["heartbeat_lt"]),
            "weights": {},
            "slots_by_queue": {},
            "tasks": [],
        }
        for row in announced
    ]


async def read_servers(connection: Connection) -> list[Row]:
    return [row for row in await read_processes(connection) if row["slots"]]


def queue_shares(row: Row) -> str:
    """The queues of a server, each with its slots or weight if it has one."""
    shares = {**row["weights"], **row["slots_by_queue"]}
    return ", ".join(f"{name}={shares[name]}" if name in shares else name for name in row["queues"])


def _pause_text(row: Row) -> str:
    pause = row["pause"]
    return "" if pause is None else f"by {pause['author']}" + (pause["reason"] and f": {pause['reason']}")


def _if_any(name: str) -> Callable[[Row], object]:
    return lambda row: "" if row[name] is None else row[name]


SERVERS: Final = Resource(
    noun="server",
    command="server",
    about="List, pause and resume the processes that run jobs.",
    read=read_servers,
    set_paused=SetServerPaused,
    pause_text="""Let servers finish their jobs and start no new ones. A restart does not end the pause.

    Pausing a paused server replaces its reason and author.
    """,
    resume_text="Let paused servers take jobs again.",
    key="name",
    missing=ServerNotFound,
    columns={
        "SERVER": "name",
        "SESSION": _if_any("session"),
        "QUEUES": queue_shares,
        "SLOTS": "slots",
        "BUSY": _if_any("busy"),
        "LOCKS": _if_any("locks"),
        "SINCE (UTC)": lambda row: instant_text(row["since_wt"]),
        "LAST HEARD": lambda row: f"{duration_text(row['heard_ms_ago'])} ago",
        "PAUSED": _pause_text,
    },
)
server_program = SERVERS.program()


@server_program.command(name="ls")
async def list_servers(
    *,
    all: Annotated[bool, option("Also processes that only enqueue or hold locks.")] = False,  # noqa: A002
    client: ClientOptions = ClientOptions(),
) -> None:
    """List the processes that run jobs: their queues, slots and running jobs."""
    async with client.connect() as connection:
        rows = await (read_processes if all else read_servers)(connection)
    SERVERS.print(rows, client.output)


# Locks, limits, tasks ---------------------------------------------------------------------------


def lock_end(row: Row) -> str:
    left_ms = row["expires_in_ms"]
    return "with its session" if left_ms is None else f"in {duration_text(max(0, left_ms))}"


lock_program = Resource(
    noun="lock",
    command="lock",
    about="List the locks that are held.",
    read=partial(all_rows, query="locks"),
    list_text="List held locks: the holder, its fencing token, and how many wait.",
    columns={
        "LOCK": "resource",
        "HOLDER": lambda row: row["worker"] or row["owner"] or row["session"],
        "TOKEN": "token",
        "SINCE (UTC)": lambda row: instant_text(row["granted_wt"]),
        "ENDS": lock_end,
        "WAITING": "waiting",
    },
).program()


async def read_limits(connection: Connection) -> list[Row]:
    rows = await all_rows(connection, "limits")
    now_lt = (await connection.query("clock", {})).value["lt"]
    return [
        {
            "key": row["key"],
            "running": row["holders"],
            "waiting": row["waiting"],
            "next_start_in_ms": max(0, row["next_lt"] - now_lt) if row["next_lt"] else 0,
        }
        for row in rows
    ]


limit_program = Resource(
    noun="limit",
    command="limit",
    about="List the keys that limit concurrency or rate.",
    read=read_limits,
    list_text="""List limit keys with their running and waiting jobs.

    NEXT START is when the rate allows another job. Jobs may still wait for a running one.
    """,
    columns={
        "KEY": "key",
        "RUNNING": "running",
        "WAITING": "waiting",
        "NEXT START": lambda row: (
            f"in {duration_text(row['next_start_in_ms'])}" if row["next_start_in_ms"] else "now"
        ),
    },
).program()
task_program = Resource(
    noun="task",
    command="task",
    about="Show how many jobs tasks have, and how long they wait and run.",
    read=partial(all_rows, query="tasks"),
    list_text="List the tasks of all stored jobs, and how many jobs each has.",
    columns={"TASK": "task", "JOBS": "jobs"},
).program()


@task_program.command(name="show")
async def show_task(
    task: str,
    *,
    sample: Annotated[int, option(f"Newest jobs to measure, 1 to {SAMPLE_MAX}.")] = SAMPLE_MAX,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Show states, waiting times and running times of the newest jobs of TASK."""
    checked_option("task", task, bounds.TASK)
    if not 1 <= sample <= SAMPLE_MAX:
        raise InvalidInput(f"--sample is {sample}: give 1 to {SAMPLE_MAX}")
    async with client.connect() as connection:
        found = (await connection.query("task_figures", {"task": task, "sample": sample})).value
    if not found["total"]:
        raise QuorkerError(f"task {task!r} has no stored jobs: `quorker task ls` lists those that have")
    print_one(client.output, found, _figures)


def _figures(found: Row) -> Row:
    return {
        "task": found["task"],
        "jobs": f"{found['total']}, figures from the newest {found['sampled']}",
        "states": ", ".join(f"{count} {name}" for name, count in found["states"].items()),
        "waited": _percentiles(found["latency_ms"]),
        "ran": _percentiles(found["duration_ms"]),
    }


def _percentiles(found: Mapping[str, int] | None) -> str:
    return ", ".join(f"{name} {ms} ms" for name, ms in found.items()) if found else "no job has succeeded"


# The limits of the store ------------------------------------------------------------------------

LIMIT_MAX: Final = 10**9

store_program = client_program("store", "Show and change the limits of the job store.")


async def read_store(connection: Connection) -> Row:
    found: Row = (await connection.query("store_limits", {})).value
    return found


def _store_fields(limits: Row) -> Row:
    untaken_ms = limits.get("untaken_ms")  # only the newest level has it
    return {
        "succeeded jobs are kept": duration_text(limits["succeeded_ttl_ms"]),
        "deleted jobs are kept": duration_text(limits["deleted_ttl_ms"]),
        "failed jobs are kept": duration_text(limits["failed_ttl_ms"]),
        "in a full store at least": duration_text(limits.get(LEAST_RETENTION, 0)),
        "maximum number of jobs": limits["max_jobs"],
        "maximum memory for jobs": f"{limits['max_state_bytes'] / 2**20:.0f} MiB",
        "lost workers until quarantine": limits["max_lost_deliveries"],
        "wait for a task's server": duration_text(untaken_ms) if untaken_ms else "",
    }


@store_program.command(name="show")
async def show_store(*, client: ClientOptions = ClientOptions()) -> None:
    """Show how many jobs the store accepts, and how long it keeps finished ones."""
    async with client.connect() as connection:
        found = await read_store(connection)
    print_one(client.output, found, _store_fields)


@store_program.command(name="set")
async def set_store(
    *,
    keep_succeeded: Annotated[DurationOption, option("Keep succeeded jobs this long: 12h, 30d.")] = None,
    keep_deleted: Annotated[DurationOption, option("Keep deleted jobs this long.")] = None,
    keep_failed: Annotated[DurationOption, option("Keep failed jobs this long.")] = None,
    keep_at_least: Annotated[
        DurationOption, option("Keep finished jobs this long even if the store is full. Default: 0s.")
    ] = None,
    max_jobs: Annotated[int | None, option("Number of jobs. Finished ones make room for new ones.")] = None,
    max_mib: Annotated[int | None, option("Memory for jobs on each member, in MiB.")] = None,
    max_lost: Annotated[int | None, option("Quarantine a job after it has lost this many workers.")] = None,
    wait_for_task: Annotated[
        DurationOption, option("Quarantine a job after no server has had its task for this long.")
    ] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Change limits of the store, for the whole cluster and permanently.

    The `retention=` of a task or job takes precedence. Jobs that have finished keep their expiry.
    """
    for name, given in {"--max-jobs": max_jobs, "--max-mib": max_mib, "--max-lost": max_lost}.items():
        if given is not None and not 1 <= given <= LIMIT_MAX:
            raise InvalidInput(f"{name} is {given}: give 1 to {LIMIT_MAX}")
    if wait_for_task is not None and not wait_for_task:
        raise InvalidInput("--wait-for-task is 0: give at least 1ms")
    kept = {"succeeded": keep_succeeded, "deleted": keep_deleted, "failed": keep_failed}
    wanted = {
        f"{state}_ttl_ms": None if value is None else milliseconds(value, f"--keep-{state}")
        for state, value in kept.items()
    } | {
        "max_jobs": max_jobs,
        "max_state_bytes": None if max_mib is None else max_mib * 2**20,
        "max_lost_deliveries": max_lost,
        "untaken_ms": None if wait_for_task is None else milliseconds(wait_for_task, "--wait-for-task"),
    }
    if set(wanted.values()) == {None} and keep_at_least is None:
        raise InvalidInput("name at least one limit: `quorker store set --help` lists them")
    values = tuple([wanted.get(each.name) for each in fields(Limits)])
    if wait_for_task is None:
        values = values[:-1]  # the first level does not know it
    async with client.connect(writes=True) as connection:
        if set(values) != {None}:
            await connection.submit(SetLimits(values))
        if keep_at_least is not None:
            least = str(milliseconds(keep_at_least, "--keep-at-least"))
            await connection.submit(SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, least),)))
        found = await read_back("the limits are changed", lambda: read_store(connection))
    if found is not None:
        print_one(client.output, found, _store_fields)
