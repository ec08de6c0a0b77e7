"""The commands `job`. Enqueueing is in a module of its own.

A job that a filter found is changed only while it is in the state in which it was found.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Final, TypeAlias

import trio
from cyclopts import Parameter

from quorker.admin.records import result_value
from quorker.admin.search import TASK_PATTERN, Condition, JobSearch, condition, search_page
from quorker.cli.enqueueing import enqueue
from quorker.cli.options import ChangeOptions, ClientOptions
from quorker.cli.output import (
    Format,
    Row,
    call_text,
    duration_text,
    instant_text,
    print_fields,
    print_json,
    print_line,
    print_note,
    print_result,
    row_call,
)
from quorker.cli.resources import (
    ChangeResult,
    Resource,
    Verb,
    ask,
    change_and_report,
    is_confirmed,
    show_each,
)
from quorker.cli.values import DurationOption, StateOption, argument, option
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker.errors import JobNotFound
from quorker.jobs import change_job, read_job
from quorker.values.checks import checked_option, checked_states
from quorker.values.hidden import shown_values
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import DeleteJob, RequeueJob
from quorker_core.jobs.commands.recurring import RECURRING_HEADER, SLOT_HEADER
from quorker_core.jobs.queries.search import is_like
from quorker_core.jobs.tables.lifecycle import ENDED, STATES, UNFINISHED
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency

LOG_LINES_SHOWN: Final = 10
FOLLOW_SECONDS: Final = 1.0
EVERYTHING: Final = 1 << 31


def _document(row: Row) -> Row:
    """Arguments and result as values. Arguments that a list has cut are None."""
    args, kwargs = shown_values(row)
    result = {"result": result_value(row["result"])} if "result" in row else {}
    return {**row, "args": args, "kwargs": kwargs, **result}


JOBS: Final = Resource(
    noun="job",
    command="job",
    about="Enqueue, list, show and change jobs.",
    name="job id",
    check=bounds.JOB_ID,
    document=_document,
    missing=JobNotFound,
    hint="it was never enqueued here, or it has expired",
    columns={
        "JOB": "id",
        "STATE": lambda row: row["state"] or "",
        "QUEUE": "queue",
        "FAILED": "failures",
        "SINCE (UTC)": lambda row: instant_text(row["state_wt"]),
        "CALL": row_call,
    },
)

# Filters ----------------------------------------------------------------------------------------


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class Filters:
    """Which jobs. All that are given must hold."""

    state: StateOption = ()
    task: Annotated[str | None, option("Name of the task, or a pattern: 'send_*'.")] = None
    queue: Annotated[str | None, option("Name of the queue.")] = None

    def matches(self, row: Row) -> bool:
        """Whether task and queue are right; a read by state sees to the state."""
        return self.queue in (None, row["queue"]) and (self.task is None or is_like(row["task"], self.task))

    def check(self) -> None:
        """Raises `InvalidInput` for what no job can have."""
        _checked("queue", self.queue, bounds.QUEUE)
        _checked("task", self.task, TASK_PATTERN)


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class SearchFilters(Filters):
    """Which jobs, also by arguments, errors and age."""

    state: StateOption = ()  # again: inherited annotations are evaluated with the names of this module
    tag: Annotated[str | None, option("One of the job's tags.")] = None
    error: Annotated[str | None, option("Part of the last error's type or message.")] = None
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

    def search(self, now_wt: int) -> JobSearch:
        """`now_wt`: the wall time, ms. Raises `InvalidInput` for what no job can have."""
        return JobSearch(
            states=checked_states("--state", self.state),
            task=_checked("task", self.task, TASK_PATTERN),
            queue=_checked("queue", self.queue, bounds.QUEUE),
            tag=_checked("tag", self.tag, bounds.text("tag", 1, 64)),
            error=_checked("error", self.error, bounds.NAME),
            where=tuple(map(_condition, self.where)),
            created_from=_ago(self.since, now_wt),
            changed_from=_ago(self.changed_since, now_wt),
            changed_until=_ago(self.longer, now_wt + 1),
        )


def _checked(name: str, value: str | None, check: bounds.Check[str]) -> str:
    """ "" for an option that is not given."""
    return "" if value is None else checked_option(name, value, check)


def _condition(text: str) -> Condition:
    path, equals, value = text.partition("=")
    if not equals:
        raise InvalidInput(f"--where {text!r} has no value: write user_id=42 or 'args[0]=42'")
    return condition(path, argument(value))


def _ago(seconds: float | None, now_wt: int) -> int | None:
    return None if seconds is None else max(0, now_wt - round(1000 * seconds))


# Commands that read -----------------------------------------------------------------------------

job_program = JOBS.program()
job_program.command(enqueue)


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
    """
    search = which.search(wall_ms())
    if limit < 1:
        raise InvalidInput(f"--limit is {limit}: give at least 1")
    async with client.connect() as connection:
        rows, rest = await ask(connection, search_page(search, limit, after))
    JOBS.print(rows, client.output)
    if rest:
        print_note(f"more jobs match: continue with --after {rest}")


async def read_details(
    connection: Connection, job_id: str, consistency: Consistency = "linearizable"
) -> Row | None:
    """Everything that is stored of a job, with its progress and log."""
    answer = await connection.query("job_details", {"job_id": job_id}, consistency=consistency)
    if answer.value is None:
        return None
    journal = await ask(connection, read_job(job_id, "job_journal", after=0))
    return {**answer.value, "progress": journal["progress"], "log": journal["lines"]}


def detail_fields(found: Row) -> Row:
    """What is known of a job besides its history and log, as text."""
    lease, parent, reason = found["lease"], found["parent"], found["reason"]
    return {
        "job": found["id"],
        "call": call_text(found),
        "state": found["state"] + (reason and f" ({reason})"),
        "result": "" if found["result"] is None else repr(result_value(found["result"])),
        "queue": f"{found['queue']}, priority {found['priority']}",
        "attempts": f"{found['failures']} failed, {found['deliveries']} started",
        "retries": retries_text(found["retry"]),
        "timeout": duration_text(found["timeout_ms"]) if found["timeout_ms"] else "",
        "created": instant_text(found["created_wt"], " UTC"),
        "due": instant_text(found["due_wt"], " UTC"),
        "runs at": f"{lease['worker']}, token {lease['token']}" if lease else "",
        "progress": _progress_text(found["progress"]),
        "after": f"{parent['id']} ({parent['state'] or 'gone'})" if parent else "",
        "recurring": _recurring_text(found["headers"]),
        "limit": found["limit_key"] + (", waiting for it" if found["waits_for_limit"] else ""),
        "expires": instant_text(found["start_by_wt"], " UTC"),
        "batch": found["batch"] or "",
        "unique": found["unique_key"],
        "tags": ", ".join(found["tags"]),
        "kept": (found["expires_wt"] and f"until {instant_text(found['expires_wt'])} UTC") or "",
    }


def _print_details(found: Row) -> None:
    print_fields(detail_fields(found))
    print("history (newest first, # is the index in the log)")
    for entry in found["history"]:
        data = [f"{name}={value}" for name, value in entry["data"].items() if name != "trace"]
        words = "  ".join([entry["reason"], *data]).strip()
        when = f"{instant_text(entry['at_wt'])}  #{entry['log_index']}"
        print_line(f"  {when}  {entry['name']}  {words}".rstrip())
    trace = next((entry["data"]["trace"] for entry in found["history"] if entry["data"].get("trace")), "")
    if trace:
        print("last error")
        for line in trace.rstrip().split("\n"):
            print_line(f"  {line}")
    if found["log"]:
        print(f"log (all of it: `quorker job log {found['id']}`)")
    for line in found["log"][-LOG_LINES_SHOWN:]:
        print_line(f"  {_line_text(line)}")


def retries_text(policy: Row | None) -> str:
    """How often a job is retried, and when; "" for one without a rule of its own."""
    if policy is None:
        return ""
    then = "; then it is deleted" if policy["on_exceed"] == "delete" else ""
    if not policy["attempts"]:
        return "none" + then
    waits = ", ".join(map(duration_text, policy["delays_ms"]))
    if policy["base_ms"]:
        cap = f" up to {duration_text(policy['cap_ms'])}" if policy["cap_ms"] else ""
        waits = f"{duration_text(policy['base_ms'])}, doubled each time{cap}"
    return f"at most {policy['attempts']}" + (f", after {waits}" if waits else "") + then


def _progress_text(told: Row | None) -> str:
    """`30 of 120 (25%): images`."""
    if told is None:
        return ""
    done, total, message = told["done"], told["total"], told["message"]
    share = f" of {total:g} ({100 * done / total:.0f}%)" if total else ""
    return f"{done:g}{share}" + (message and f": {message}")


def _recurring_text(headers: Mapping[str, str]) -> str:
    """The recurring job that enqueued it, and for which slot."""
    recurring_id, slot = headers.get(RECURRING_HEADER, ""), headers.get(SLOT_HEADER, "")
    when = f"slot {instant_text(int(slot))} UTC" if slot.isdecimal() else "triggered"
    return recurring_id and f"{recurring_id}, {when}"


def _line_text(line: Row) -> str:
    return f"{instant_text(line['at_wt'])}  {line['text']}".rstrip()


@job_program.command
async def show(*ids: str, client: ClientOptions = ClientOptions()) -> None:
    """Show everything about jobs: call, history, worker, result or error, and log."""
    await show_each(client, JOBS, ids, read_details, _print_details)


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
    JOBS.checked([job_id])
    output: Format = "jsonl" if follow and client.output == "json" else client.output
    after = 0
    async with client.connect() as connection:
        while True:
            found = await ask(connection, read_job(job_id, "job_journal", after=after))
            if found["dropped"] and output != "json":
                print_note(f"{found['dropped']} older lines are gone")
            if output == "json":
                print_json(found)
            for line in found["lines"] if output != "json" else ():
                print_result(output, line, _line_text(line))
            sys.stdout.flush()
            if not follow or found["state"] in ENDED:
                return
            after += found["dropped"] + len(found["lines"])
            await trio.sleep(FOLLOW_SECONDS)


# Changes ----------------------------------------------------------------------------------------

States: TypeAlias = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class JobVerb:
    """What is done to jobs. `states`: where it makes sense, () for anywhere."""

    name: str
    done: str
    text: str
    command: Callable[[str, States], DeleteJob | RequeueJob]
    states: States = ()

    def on(self, expected: Mapping[str, States]) -> Verb:
        """For jobs that have to be in these states, () for any."""
        return Verb(self.name, self.done, lambda job_id: self.change(job_id, expected[job_id]))

    def change(self, job_id: str, expected: States) -> Operation[ChangeResult]:
        if (yield from change_job(self.command(job_id, expected))):
            return ChangeResult(job_id, "changed")
        found = yield QueryRequest("state", {"job_id": job_id})
        if found is None:
            raise JobNotFound(f"job {job_id} has expired meanwhile")
        if expected and found["name"] not in expected:
            return ChangeResult(job_id, "skipped", f"it is {found['name']}")
        return ChangeResult(job_id, "unchanged", f"it is {found['name']} already")


REQUEUE: Final = JobVerb("requeue", "requeued", "Requeue jobs and reset their attempts.", RequeueJob)
DELETE: Final = JobVerb("delete", "deleted", "Delete jobs in any state. Running ones are stopped.", DeleteJob)
CANCEL: Final = JobVerb(
    "cancel",
    "cancelled",
    "Delete jobs that have not finished. Running ones are stopped.",
    DeleteJob,
    UNFINISHED,
)


async def change(
    verb: JobVerb,
    *ids: Annotated[str, option("Job ids. Without them, filters choose the jobs.")],
    which: SearchFilters = SearchFilters(),
    limit: Annotated[int | None, option("Change at most this many, the newest matches.")] = None,
    client: ChangeOptions = ChangeOptions(),
) -> None:
    states = checked_states("--state", which.state)
    ended = [state for state in states if verb.states and state not in verb.states]
    if ended:
        raise InvalidInput(f"cannot {verb.name} {ended[0].lower()} jobs: use `quorker job delete`")
    states = states or verb.states
    if ids:
        if replace(which, state=()) != SearchFilters() or limit is not None:
            raise InvalidInput("give ids or filters, not both: with ids only --state is allowed")
        names = JOBS.checked(ids)
        if client.dry_run:
            await _show_named(verb, names, states, client)
        else:
            await change_and_report(client, JOBS, verb.on(dict.fromkeys(names, states)), names)
        return
    _require_filters(verb, which, states, limit)
    search = replace(which.search(wall_ms()), states=states)
    async with client.connect() as connection:
        rows, _ = await ask(connection, search_page(search, limit or EVERYTHING))
    if is_confirmed(client, JOBS, verb.name, rows):
        expected = {row["id"]: (row["state"],) for row in reversed(rows)}  # the oldest change first
        await change_and_report(client, JOBS, verb.on(expected), list(expected), are_named=False)


async def _show_named(verb: JobVerb, names: Sequence[str], states: States, client: ChangeOptions) -> None:
    async with client.connect() as connection:
        found = {name: (await connection.query("job_details", {"job_id": name})).value for name in names}
    rows = [row for row in found.values() if row is not None]
    is_confirmed(client, JOBS, verb.name, [row for row in rows if not states or row["state"] in states])
    if len(rows) < len(names):
        raise QuorkerError(f"unknown: {', '.join(name for name, row in found.items() if row is None)}")


def _require_filters(verb: JobVerb, which: SearchFilters, states: States, limit: int | None) -> None:
    """What a change means depends on the state, so jobs are matched only in named states."""
    if which == SearchFilters():
        raise InvalidInput(f"give job ids, or filters as in `quorker job {verb.name} --state failed`")
    if not states:
        named = ", ".join(state.lower() for state in STATES)
        raise InvalidInput(f"to {verb.name} all that match, give their --state: {named}")
    if limit is not None and limit < 1:
        raise InvalidInput(f"--limit is {limit}: give at least 1")


for _verb in (REQUEUE, DELETE, CANCEL):
    job_program.command(
        partial(change, _verb),
        name=_verb.name,
        help=f"{_verb.text}\n\n"
        "Give ids, or filters for all that match. With ids, --state is the state they must be in.",
    )
