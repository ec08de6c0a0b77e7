"""The commands `batch`: batches of jobs."""

from __future__ import annotations

from collections.abc import Collection
from typing import Annotated, Any, Final

from quorker.batches import cancel_batch
from quorker.cli.jobs import JOBS
from quorker.cli.options import ChangeOptions, ClientOptions
from quorker.cli.output import (
    Row,
    count_text,
    duration_text,
    instant_text,
    print_fields,
    print_json,
    print_line,
    print_note,
    print_result,
)
from quorker.cli.resources import PAGE_ROWS, Resource, ask, is_confirmed
from quorker.cli.values import StateOption, option
from quorker.errors import BatchNotFound
from quorker.values.checks import checked_option, checked_states
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.tables.lifecycle import UNFINISHED
from quorker_transport.connection import Connection, Consistency

BATCHES: Final = Resource(
    noun="batch",
    command="batch",
    about="List, show and cancel batches of jobs.",
    check=bounds.BATCH_ID,
    missing=BatchNotFound,
    columns={
        "BATCH": "id",
        "STATE": "state",
        "JOBS": "total",
        "PENDING": "pending",
        "SUCCEEDED": "succeeded",
        "FAILED": lambda row: row["failed"] + row["quarantined"],
        "DELETED": "deleted",
        "CREATED (UTC)": lambda row: instant_text(row["created_wt"]),
        "NAME": "name",
    },
)

batch_program = BATCHES.program()


@batch_program.command(name="ls")
async def list_batches(
    *,
    limit: Annotated[int, option("Maximum number of batches.")] = 50,
    after: Annotated[int | None, option("Where the previous page ended: it prints this.")] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """List batches, newest first, with the states of their jobs.

    When there may be more, a line on stderr names the --after of the next page.
    """
    checked_option("--limit", limit, bounds.whole("limit", 1, 10_000))
    async with client.connect() as connection:
        page = (
            await connection.query("batches", {"count": limit, "after": after, "newest_first": True})
        ).value
    BATCHES.print(page["rows"], client.output)
    if page["next"] is not None:
        print_note(f"there may be more: continue with --after {page['next']}")


def _require_id(batch: str) -> None:
    """Raises `BatchNotFound` for an impossible id."""
    try:
        BATCHES.checked([batch])
    except InvalidInput:
        raise BATCHES.not_found([repr(batch)]) from None


async def read_batch(connection: Connection, batch: str, consistency: Consistency = "linearizable") -> Row:
    """Raises `BatchNotFound`."""
    _require_id(batch)
    answer = await connection.query("batch", {"batch_id": batch}, consistency=consistency)
    if answer.value is None:
        raise BATCHES.not_found([batch])
    found: Row = answer.value
    return found


@batch_program.command
async def show(batch: str, *, client: ClientOptions = ClientOptions()) -> None:
    """Show the states of a batch's jobs, and its callbacks."""
    async with client.connect() as connection:
        found = await read_batch(connection, batch)
    if client.output == "table":
        _print_batch(found)
    else:
        print_json(found, client.output)


def _print_batch(found: Row) -> None:
    expires = found["expires_in_ms"]
    counts = ("pending", "succeeded", "failed", "deleted", "quarantined")
    print_fields(
        {
            "batch": found["id"],
            "name": found["name"],
            "state": found["state"],
            "jobs": f"{found['total']}: " + ", ".join(f"{found[each]} {each}" for each in counts),
            "created": instant_text(found["created_wt"], " UTC"),
            "finished": instant_text(found["completed_wt"], " UTC"),
            "expires": "" if expires is None else f"in {duration_text(max(0, expires))}",
        }
    )
    if found["callbacks"]:
        print("callbacks")
    for each in found["callbacks"]:
        state = each["state"] or "expired"
        print_line(f"  {each['id']}  on {each['on'] or '?'}  {state}  {each['task']}".rstrip())


async def _jobs(connection: Connection, batch: str, states: Collection[str]) -> list[Row]:
    """The jobs that are still stored, in the order in which they were enqueued."""
    found: list[Row] = []
    after: int | None = 0
    while after is not None:
        asked = {"batch_id": batch, "count": PAGE_ROWS, "after": after, "newest_first": False}
        page: dict[str, Any] = (await connection.query("jobs_by_batch", asked)).value
        found += [row for row in page["rows"] if not states or row["state"] in states]
        after = page["next"]
    return found


@batch_program.command
async def jobs(batch: str, *, state: StateOption = (), client: ClientOptions = ClientOptions()) -> None:
    """List the stored jobs of a batch, in the order in which they were enqueued."""
    _require_id(batch)
    states = checked_states("--state", state)
    async with client.connect() as connection:
        rows = await _jobs(connection, batch, states)
    JOBS.print(rows, client.output)


@batch_program.command
async def cancel(batch: str, *, client: ChangeOptions = ChangeOptions()) -> None:
    """Delete the jobs of a batch that have not finished. Running ones are stopped."""
    async with client.connect() as connection:
        await read_batch(connection, batch)
        rows = [] if client.yes and not client.dry_run else await _jobs(connection, batch, UNFINISHED)
    if not is_confirmed(client, JOBS, "cancel", rows, f" of batch {batch}"):
        return
    async with client.connect(writes=True) as connection:
        deleted = await ask(connection, cancel_batch(batch))
    text = f"{batch}  {count_text(deleted, 'job')} deleted"
    print_result(client.output, {"id": batch, "deleted": deleted}, text)
