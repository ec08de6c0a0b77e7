"""`quorker job` lists, shows and changes jobs. `job enqueue` is in `enqueueing`."""

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Final, TypeAlias

import trio
from cyclopts import Parameter

from quorker.admin import kinds, reads
from quorker.admin.bulk import change_jobs, rechecking
from quorker.admin.changes import CANCEL, DELETE, REQUEUE, RESTORE, JobVerb, States, cancellable
from quorker.admin.found_jobs import FoundJobs, open_found_jobs
from quorker.admin.paged_change import change_found
from quorker.admin.reads import run
from quorker.admin.relatives import had_succeeded
from quorker.admin.retries import RetryGroup, retry_groups
from quorker.admin.rows import JobView
from quorker.admin.search import JobSearch, SearchPages
from quorker.admin.search_language import search_of, terms_of, value_of
from quorker.admin.side_effects import preview
from quorker.admin.text import count_text, detail_fields, duration_text, instant_text, row_call
from quorker.cli.enqueueing import enqueue
from quorker.cli.job_check import check
from quorker.cli.options import ChangeOptions, ClientOptions, command_group
from quorker.cli.output import (
    Columns,
    Format,
    JsonRows,
    ProgressNotes,
    print_fields,
    print_json,
    print_line,
    print_note,
    print_result,
    print_rows,
)
from quorker.cli.resources import (
    PREVIEW_ROWS,
    Resource,
    change_and_count,
    change_and_report,
    is_confirmed,
    note_machine,
    note_staleness,
    read,
    show_each,
)
from quorker.cli.steps import list_steps, requeue_from, signal
from quorker.cli.values import DurationOption, SearchedStateOption, check_range, option
from quorker.client.operations import Operation
from quorker.values.checks import shortened
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.queries.rows import JobLogRow, JobSummaryRow, LogLineRow
from quorker_core.jobs.records.lifecycle import ENDED, STATES
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection

LOG_LINES_SHOWN: Final = 10
FOLLOW_SECONDS: Final = 1.0


JOBS: Final = Resource[JobSummaryRow](
    kinds.JOB,
    {
        "JOB": lambda row: row.id,
        "STATE": lambda row: row.state or "",
        "QUEUE": lambda row: row.queue,
        "FAILED": lambda row: row.failures,
        "SINCE (UTC)": lambda row: instant_text(row.state_wt),
        "CALL": row_call,
    },
)
RETRY_COLUMNS: Final[Columns[RetryGroup]] = {
    "JOBS": lambda group: group.jobs,
    "TASK": lambda group: group.task,
    "EXCEPTION": lambda group: group.error,
    "MESSAGE": lambda group: shortened(group.message, 80),
}

# Filters ----------------------------------------------------------------------------------------


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class Filters:
    """The options that select jobs. A job must match all of them."""

    state: SearchedStateOption = ()
    task: Annotated[str | None, option("Name of the task, or a pattern: 'send_*'.")] = None
    queue: Annotated[str | None, option("Name of the queue, or several names: mail,sms.")] = None

    def terms(self) -> list[tuple[str, str]]:
        """Return the options as terms of the search language."""
        return _given(state=",".join(self.state) or None, task=self.task, queue=self.queue)

    def search(self, now_wt: int) -> JobSearch:
        """Return the search at the wall time `now_wt`. Raises `InvalidInput`."""
        return search_of(self.terms(), now_wt)


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class SearchFilters(Filters):
    """Adds the options that select jobs by arguments, errors and age."""

    # This field is repeated, because inherited annotations are evaluated in this module.
    state: SearchedStateOption = ()
    tag: Annotated[str | None, option("One of the job's tags.")] = None
    tenant: Annotated[str | None, option("Name of the tenant.")] = None
    error: Annotated[str | None, option("Part of the last error's type or message.")] = None
    exception: Annotated[str | None, option("Exact type of the last error: TimeoutError.")] = None
    where: Annotated[
        tuple[str, ...],
        option("Value of an argument: user_id=42, 'args[0]=42', order.lines[0].sku=x1. Repeatable."),
    ] = ()
    since: Annotated[DurationOption, option("Enqueued at most this long ago: 90s, 10m, 2h, 1d.")] = None
    changed_since: Annotated[
        DurationOption, option("Changed its state at most this long ago: 90s, 10m, 2h, 1d.")
    ] = None
    longer: Annotated[
        DurationOption,
        option("In their state for at least this long, as in --state processing --longer 10m."),
    ] = None

    text: Annotated[
        str | None,
        option(
            "Search as in the dashboard: 'state:failed -queue:mail after:13:30'.",
            "--search",
            "-q",
            allow_leading_hyphen=True,
        ),
    ] = None

    def terms(self) -> list[tuple[str, str]]:
        if self.text is not None and not self.text.strip():  # Probably a shell variable that is not set.
            raise InvalidInput("--search is empty: write terms such as state:failed, or leave it out")
        if self.state and value_of(self.text or "", "state"):
            raise InvalidInput("the state is in both --state and --search: give it once")
        return [
            *Filters.terms(self),
            *_given(tag=self.tag, tenant=self.tenant, error=self.error, exception=self.exception),
            *_given(since=self.since, changed=self.changed_since, longer=self.longer),
            *map(_argument_term, self.where),
            *terms_of(self.text or ""),
        ]


def _given(**values: str | float | None) -> list[tuple[str, str]]:
    return [(name, str(value)) for name, value in values.items() if value is not None]


def _argument_term(text: str) -> tuple[str, str]:
    path, equals, value = text.partition("=")
    if not equals:
        raise InvalidInput(f"--where {text!r} has no value: write user_id=42 or 'args[0]=42'")
    return f"args.{path}", value


# Commands that read -----------------------------------------------------------------------------

job_program = command_group("job")
job_program.command(enqueue)
job_program.command(check)
job_program.command(list_steps, name="steps")
job_program.command(signal)


@job_program.command(name="ls")
async def list_jobs(
    *,
    which: SearchFilters = SearchFilters(),
    limit: Annotated[int, option("Maximum number of jobs.")] = 50,
    after: Annotated[str, option("Where the previous page ended: it prints this.")] = "",
    client: ClientOptions = ClientOptions(),
) -> None:
    """List jobs, latest change first; with --tag or --task, newest job first.

    When more jobs match, a line on stderr names the --after of the next page.

    A search for a rare job is faster if you also filter by task, tag or state. A search for text in
    arguments or errors has to read each job, so combine it with a task or a time range.
    """
    search = which.search(wall_ms())
    check_range("--limit", limit, 1)
    pages = SearchPages(search, limit, after)
    async with client.connect() as connection:
        await note_staleness(connection)
        await print_matches(connection, pages, client.output)
    if pages.after:
        print_note(f"more jobs match: continue with --after {pages.after}")


async def print_matches(connection: Connection, pages: SearchPages, output: Format) -> None:
    """Print jobs page by page. A table has a heading for each page."""
    documents = JsonRows(output)
    while pages.has_more:
        rows = await run(connection, pages.read())
        if output == "table":
            JOBS.print(rows, output)
        else:
            documents.add(rows)
    documents.end()


@job_program.command(name="retries")
async def list_retries(
    *,
    exact: Annotated[bool, option("Read all retries, even if there are more than 2,000.")] = False,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Count the jobs that wait for a retry, by task and error.

    `quorker job requeue --state retrying` runs them now, and `quorker job delete --state retrying`
    deletes them. Add --task and --exception to select one group. A job that was postponed or
    rescheduled after its failure is not a retry. Only the number in the dashboard's menu and the
    JSON field `jobs.retries` still count it.

    A requeued retry runs its next attempt early, and gets no additional attempts. If a job runs and
    fails again while you confirm, it may be left out, so check the groups afterwards. Do not select
    retries with `--state scheduled`, which also has the jobs that you delayed on purpose.

    With more than 2,000 retries, the numbers are estimates. Small groups may be missing, or seem
    much larger than they are.

    Actions always search all jobs, and check each job again directly before they change it. A retry
    that is postponed between the check and the change is still changed. To rule that out, pause the
    queue first, and reschedule no jobs meanwhile.

    Two kinds of retry are not counted, and cause no warning or alert. A durable job that waits for
    the next try of a step is Awaiting: read its error with `quorker job steps ID`. Celery's
    `retry()` and `autoretry_for` enqueue a new job: list the failed attempts with
    `quorker job ls --state deleted --task TASK`. The guide to Celery has an alert for them.

    If succeeded jobs leave the memory within a minute, the warning that a task keeps failing waits
    until most retries have failed three times. With long retry delays, add an alert on the metric
    `quorker_attempts_failed_total`.
    """
    found = await read(client, retry_groups(exact=exact))
    print_rows(client.output, found.groups, RETRY_COLUMNS)
    if not found.is_exact:
        print_note("these numbers are estimates, and small groups may be missing: --exact counts all jobs")


def print_details(found: JobView) -> None:
    print_fields(detail_fields(found))
    if found.blockers:
        print("why it is not running")
    for blocker in found.blockers:
        print_line(f"  {blocker.summary}")
        print_line(f"    {blocker.remedy}")
    print("history (newest first)")
    for entry in found.history:
        data = filter(None, (_state_detail(name, value) for name, value in entry.data.items()))
        words = "  ".join([entry.reason, *data]).strip()
        when = instant_text(entry.at_wt)
        print_line(f"  {when}  {entry.name}  {words}".rstrip())
    trace = next((entry.data["trace"] for entry in found.history if entry.data.get("trace")), "")
    if trace:
        print("last error")
        for text in str(trace).rstrip().split("\n"):
            print_line(f"  {text}")
    if found.log:
        print(f"log (all of it: `quorker job log {found.id}`)")
    for line in found.log[-LOG_LINES_SHOWN:]:
        print_line(f"  {_line_text(line)}")


def _state_detail(name: str, value: object) -> str:
    """Format one field of a job's state for display. Return "" for the traceback and for the
    store's internal fields."""
    label, _, unit = name.rpartition("_")
    if name in ("trace", "token", "session") or unit == "lt":
        return ""
    if unit in ("wt", "ms") and isinstance(value, int):
        text = instant_text(value, " UTC") if unit == "wt" else duration_text(value)
        return text and f"{label.replace('_', ' ')}: {text}"
    return f"{name.replace('_', ' ')}: {value}"


def _line_text(line: LogLineRow) -> str:
    return f"{instant_text(line.at_wt)}  {line.text}".rstrip()


@job_program.command
async def show(*ids: str, client: ClientOptions = ClientOptions()) -> None:
    """Show everything about jobs: call, why they wait, history, result or error, and log.

    Each reason to wait has a remedy, which names what else its command changes. A job that waits
    for a time, another job or a signal also names the pauses and missing workers that would hold it
    afterwards. A scheduled job also names the limits that are full at the moment.
    """
    resource: Resource[JobView] = JOBS
    await show_each(client, resource, ids, partial(reads.job, consistency="linearizable"), print_details)


@job_program.command(name="log")
async def print_log(
    job_id: str,
    /,
    *,
    follow: Annotated[bool, option("Print new lines until the job finishes.", "--follow", "-f")] = False,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Print the lines that a job logged, oldest first. The newest 200 are kept.

    With --follow, -o json prints one document a line, like jsonl.
    """
    kinds.JOB.checked([job_id])
    output: Format = "jsonl" if follow and client.output == "json" else client.output
    after = 0
    async with client.connect() as connection:
        await note_staleness(connection)
        while True:
            found = await run(connection, reads.job_log(job_id, after))
            if output == "json":
                print_json(found)
            else:
                _print_log_lines(found, output)
            sys.stdout.flush()
            if not follow or found.state in ENDED:
                return
            after += found.dropped + len(found.lines)
            await trio.sleep(FOLLOW_SECONDS)


def _print_log_lines(log: JobLogRow, output: Format) -> None:
    if log.dropped:
        print_note(f"{log.dropped} older lines are gone")
    for line in log.lines:
        print_result(output, line, _line_text(line))


# Changes ----------------------------------------------------------------------------------------

JobIds: TypeAlias = Annotated[str, option("Job ids. Without them, filters choose the jobs.")]
AtMost: TypeAlias = Annotated[int | None, option("Change at most this many, the newest matches.")]


async def change(
    verb: JobVerb,
    *ids: JobIds,
    which: SearchFilters = SearchFilters(),
    limit: AtMost = None,
    client: ChangeOptions = ChangeOptions(),
) -> None:
    search = which.search(wall_ms())
    states = search.states
    ended = [state for state in states if verb.states and state not in verb.states]
    if ended:
        instead = "requeue" if verb is RESTORE else "delete"
        raise InvalidInput(f"cannot {verb.name} {ended[0].lower()} jobs: use `quorker job {instead}`")
    states = states or verb.states
    verb = rechecking(verb, search)
    search = replace(search, states=states)
    if ids:
        if replace(which, state=()) != SearchFilters() or limit is not None:
            raise InvalidInput("give ids or filters, not both: with ids only --state is allowed")
        names = kinds.JOB.checked(ids)
        if client.dry_run:
            await _show_named(verb, names, search, client)
        else:
            await _change_named(client, verb, dict.fromkeys(names, states))
        return
    _require_filters(verb, which, states, limit)
    with open_found_jobs() as found:
        if await _find_and_confirm(client, verb, SearchPages(search, limit), found):
            await change_and_count(
                client,
                JOBS,
                verb.done,
                len(found),
                lambda connection, note: change_found(
                    connection, client.actor, verb, found, search.text, note
                ),
            )


async def requeue(
    *ids: JobIds,
    which: SearchFilters = SearchFilters(),
    limit: AtMost = None,
    from_step: Annotated[
        str | None, option("Run one durable job again from this step, such as 'charge#2', without undo.")
    ] = None,
    client: ChangeOptions = ChangeOptions(),
) -> None:
    if from_step is None:
        await change(REQUEUE, *ids, which=which, limit=limit, client=client)
    else:
        await requeue_from(ids, from_step, which != SearchFilters() or limit is not None, client)


async def _change_named(client: ClientOptions, verb: JobVerb, expected: Mapping[str, States]) -> None:
    await change_and_report(
        client,
        JOBS,
        verb.done,
        list(expected),
        lambda connection, note: change_jobs(connection, client.actor, verb, expected, note),
    )


async def _find_and_confirm(
    client: ChangeOptions, verb: JobVerb, pages: SearchPages, found: FoundJobs
) -> bool:
    """Add the matches of a search to `found`, and return whether to change them."""
    confirmation = _Confirmation(client, verb, found)
    progress = ProgressNotes("jobs found")
    async with client.connect() as connection:
        await note_staleness(connection)
        while pages.has_more:
            await run(connection, confirmation.add(await run(connection, pages.read())))
            progress(len(found))
        others = await run(connection, confirmation.side_effects())
    return confirmation.is_confirmed(others)


class _Confirmation:
    """Asks, or prints a dry run, with the side effects and without the jobs that refuse the change.
    It takes the jobs page by page, and adds them to `found`."""

    def __init__(self, client: ChangeOptions, verb: JobVerb, found: FoundJobs) -> None:
        self._client = client
        self._verb = verb
        self._found = found
        self._is_shown = client.dry_run or not client.yes
        self._documents = JsonRows(client.output) if client.dry_run and client.output != "table" else None
        self._first_rows: list[JobSummaryRow] = []
        self._refused = 0

    def add(self, rows: Sequence[JobSummaryRow]) -> Operation[None]:
        self._found.add(rows)
        refused = frozenset[str]()
        if self._is_shown and self._verb.cancels:
            refused = (yield from preview([row.id for row in rows], cancels=True)).refused
        elif self._is_shown and self._verb == RESTORE:
            refused = yield from had_succeeded([row.id for row in rows if row.deliveries])
        self._refused += len(refused)
        accepted = [row for row in rows if row.id not in refused]
        self._first_rows += accepted[: PREVIEW_ROWS - len(self._first_rows)]
        if self._documents:
            self._documents.add(accepted)

    def side_effects(self) -> Operation[str]:
        if not self._is_shown or not self._verb.deletes:
            return ""
        return (yield from preview(self._found, cancels=self._verb.cancels)).counts.text()

    def is_confirmed(self, side_effects: str) -> bool:
        verb = self._verb
        if self._documents:
            self._documents.end()
        if self._refused:
            why = (
                "past the commit, being undone, or not durable and quarantined"
                if verb.cancels
                else "deleted after a success"
            )
            print_note(f"cannot {verb.name} {count_text(self._refused, 'job')}: {why}")
        if self._documents:
            return False
        remarks = side_effects and f", which {side_effects}"
        count = len(self._found) - self._refused
        return is_confirmed(self._client, JOBS, verb.name, self._first_rows, remarks, count)


async def _show_named(verb: JobVerb, names: Sequence[str], search: JobSearch, client: ChangeOptions) -> None:
    with open_found_jobs() as found:
        confirmation = _Confirmation(client, verb, found)
        async with client.connect() as connection:
            await note_machine(connection)
            rows = await run(connection, reads.find_jobs(names))
            states = cancellable(search.states) if verb.cancels else search.states
            in_state = [row for row in rows if not states or row.state in states]
            matches = [row for row in in_state if await run(connection, search.matches_failure(row))]
            await run(connection, confirmation.add(matches))
            others = await run(connection, confirmation.side_effects())
        confirmation.is_confirmed(others)
    if len(rows) < len(names):
        known = {row.id for row in rows}
        raise QuorkerError(f"unknown: {', '.join(name for name in names if name not in known)}")


def _require_filters(verb: JobVerb, which: SearchFilters, states: States, limit: int | None) -> None:
    """Raise `InvalidInput` unless the filters name a state, because the effect of a change depends
    on the job's state."""
    if which == SearchFilters():
        example = verb.states[0].lower() if verb.states else "failed"
        raise InvalidInput(f"give job ids, or filters as in `quorker job {verb.name} --state {example}`")
    if not states:
        named = ", ".join(state.lower() for state in STATES)
        raise InvalidInput(f"to {verb.name} all that match, give their --state: {named}")
    check_range("--limit", limit, 1)


for _verb, _help in (
    (REQUEUE, "Requeue jobs. Finished jobs get all their attempts back."),
    (DELETE, "Delete jobs in any state. Running jobs are stopped."),
    (RESTORE, "Return deleted jobs and their continuations to their former states and due times."),
    (CANCEL, "Delete jobs that have not finished. Running jobs are stopped, and durable jobs are undone."),
):
    job_program.command(
        requeue if _verb is REQUEUE else partial(change, _verb),
        name=_verb.name,
        help=f"{_help}\n\n"
        "Give ids, or filters for all that match. With ids, --state is the state they must be in.",
    )
