"""`quorker batch` lists, shows and cancels batches of jobs."""

from functools import partial
from typing import Annotated, Final

from quorker.admin import changes, kinds, reads
from quorker.admin.reads import run
from quorker.admin.side_effects import Preview, preview_batch
from quorker.admin.text import count_text, duration_text, instant_text
from quorker.cli.jobs import JOBS
from quorker.cli.options import ChangeOptions, ClientOptions, PageOptions, command_group
from quorker.cli.output import (
    ProgressNotes,
    making_change,
    print_fields,
    print_json,
    print_line,
    print_result,
)
from quorker.cli.resources import Resource, is_confirmed, note_machine, print_page, read, write
from quorker.cli.values import StateOption, option
from quorker.values.checks import checked_option, checked_states
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.queries.rows import BatchRow

BATCHES: Final = Resource[BatchRow](
    kinds.BATCH,
    {
        "BATCH": lambda row: row.id,
        "STATE": lambda row: row.state,
        "JOBS": lambda row: row.total,
        "PENDING": lambda row: row.pending,
        "SUCCEEDED": lambda row: row.succeeded,
        "FAILED": lambda row: row.failed + row.quarantined,
        "DELETED": lambda row: row.deleted,
        "CREATED (UTC)": lambda row: instant_text(row.created_wt),
        "NAME": lambda row: row.name,
    },
)

batch_program = command_group("batch")


@batch_program.command(name="ls")
async def list_batches(
    *,
    limit: Annotated[int, option("Maximum number of batches.")] = 50,
    after: Annotated[str, option("Where to continue. The previous page prints this value.")] = "",
    client: ClientOptions = ClientOptions(),
) -> None:
    """List batches, newest first, with the states of their jobs.

    When there may be more, a line on stderr names the --after of the next page.
    """
    checked_option("--limit", limit, bounds.whole("limit", 1, 10_000))
    page = PageOptions(limit=limit, after=after)
    await print_page(client, lambda _, after: reads.batches(limit, after), BATCHES.columns, page)


@batch_program.command
async def show(batch: str, *, client: ClientOptions = ClientOptions()) -> None:
    """Show the states of a batch's jobs, and its callbacks."""
    found = await read(client, reads.batch(batch))
    if client.output == "table":
        _print_batch(found)
    else:
        print_json(found, client.output)


def _print_batch(found: BatchRow) -> None:
    expires = found.expires_in_ms
    counts = {
        "pending": found.pending,
        "succeeded": found.succeeded,
        "failed": found.failed,
        "deleted": found.deleted,
        "quarantined": found.quarantined,
    }
    print_fields(
        {
            "batch": found.id,
            "name": found.name,
            "state": found.state,
            "jobs": f"{found.total}: " + ", ".join(f"{count} {state}" for state, count in counts.items()),
            "created": instant_text(found.created_wt, " UTC"),
            "finished": instant_text(found.completed_wt, " UTC"),
            "expires": "" if expires is None else f"in {duration_text(max(0, expires))}",
        }
    )
    if found.callbacks:
        print("callbacks")
    for each in found.callbacks:
        state = each.state or "expired"
        print_line(f"  {each.id}  on {each.on or '?'}  {state}  {each.task}".rstrip())


@batch_program.command
async def jobs(
    batch: str,
    *,
    state: StateOption = (),
    page: PageOptions = PageOptions(),
    client: ClientOptions = ClientOptions(),
) -> None:
    """List the stored jobs of a batch, in the order in which they were enqueued."""
    states = checked_states("--state", state)
    await print_page(client, partial(reads.jobs_of_batch, batch, states), JOBS.columns, page)


@batch_program.command
async def cancel(batch: str, *, client: ChangeOptions = ChangeOptions()) -> None:
    """Delete the jobs of a batch that have not finished. Running jobs are stopped."""
    async with client.connect() as connection:
        await note_machine(connection)
        found = await run(connection, reads.batch(batch))
        is_listed = client.dry_run or not client.yes
        rows, others = await run(connection, preview_batch(found.id)) if is_listed else ((), Preview())
    remarks = others.counts.text() and f", which {others.counts.text()}"
    if not is_confirmed(client, JOBS, "cancel", rows, f" of batch {batch}{remarks}"):
        return
    progress = ProgressNotes("jobs deleted")
    with making_change(lambda: f"deleted at least {count_text(progress.count, 'job')}"):
        deleted = await write(client, changes.cancel_batch(client.actor, found, progress))
    text = f"{batch}  {count_text(deleted, 'job')} deleted"
    print_result(client.output, {"id": batch, "deleted": deleted}, text)
