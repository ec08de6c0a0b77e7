"""Implements `job steps`, `job signal` and `job requeue --from-step`, for durable jobs."""

from collections.abc import Sequence
from typing import Annotated, Final

from quorker.admin import steps
from quorker.admin.parsing import argument
from quorker.admin.steps import StepRow
from quorker.admin.text import count_text, duration_text, instant_text
from quorker.cli.options import ChangeOptions, ClientOptions, PageOptions
from quorker.cli.output import Columns, print_note, print_result, print_rows
from quorker.cli.resources import read, write
from quorker.cli.task_arguments import refuse_broken_json
from quorker.cli.values import option
from quorker.values.checks import shortened
from quorker_core.errors import InvalidInput

STEP_COLUMNS: Final[Columns[StepRow]] = {
    "STEP": lambda row: row.place,
    "STATE": lambda row: row.state,
    "TRIES": lambda row: row.tries,
    "STARTED (UTC)": lambda row: instant_text(row.started_wt),
    "TOOK": lambda row: duration_text(row.took_ms) if row.ended_wt else "",
    "OUTCOME": lambda row: shortened(
        "; ".join(filter(None, (row.waits_text or row.jobs_text, row.outcome_text))), 100
    ),
}


async def list_steps(
    job_id: str, /, *, page: PageOptions = PageOptions(), client: ClientOptions = ClientOptions()
) -> None:
    """List the steps, waits and children of a durable job, oldest first."""
    found = await read(client, steps.recorded(job_id, page.rows(client.output), page.after))
    print_rows(client.output, found.steps.items, STEP_COLUMNS)
    if found.steps.after:
        print_note(f"there are more steps: continue with --after {found.steps.after}")
    for name, count in found.unread.items():
        print_note(f"the job has {count_text(count, 'unread signal')} named {name!r}")


async def signal(
    job_id: str,
    name: str,
    value: str = "null",
    /,
    *,
    unique: Annotated[str | None, option("The job ignores further signals with this key for a day.")] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Send a signal to a durable job, which keeps it until it calls `current_job.receive(NAME)`.

    VALUE is JSON (42, true, '{"by": "ada"}') or else text. If it begins with { or [, it must be
    valid JSON.
    """
    refuse_broken_json(value, "the value")
    await write(client, steps.signal(client.actor, job_id, name, argument(value), unique))
    print_result(client.output, {"id": job_id, "signal": name}, f"{job_id}  has the signal {name}")


async def requeue_from(ids: Sequence[str], place: str, has_filters: bool, client: ChangeOptions) -> None:
    """Requeue one job from a step. A dry run lists the records that would be dropped."""
    if len(ids) != 1 or has_filters:
        raise InvalidInput("--from-step takes one job id and no filters")
    rows = await read(client, steps.steps_from(ids[0], place))
    reused = steps.reused_signals(rows)
    if client.dry_run:
        print_rows(client.output, rows, STEP_COLUMNS)
        print_note(f"would run {count_text(len(rows), 'step')} again; repeat without --dry-run")
    else:
        result = await write(client, steps.requeue_from(client.actor, ids[0], place))
        document = [result.document()] if client.output == "json" else result.document()
        print_result(client.output, document, f"{result.id}  requeued from {place}")
    if reused:
        print_note(reused)
