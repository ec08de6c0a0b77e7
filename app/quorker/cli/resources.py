"""Implements the steps that all groups of commands share: paging, confirming, changing and
reporting."""

import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial
from operator import attrgetter
from typing import Annotated, Final, Generic, TypeAlias, TypeVar

import trio
from cyclopts import App as Program

from quorker.admin import changes, kinds, reads
from quorker.admin.bulk import Change, change_all
from quorker.admin.changes import ChangeResult, Ending
from quorker.admin.kinds import Kind
from quorker.admin.reads import run
from quorker.admin.side_effects import SideEffectCounts
from quorker.admin.text import count_text
from quorker.cli.options import ChangeOptions, ClientOptions, PageOptions
from quorker.cli.output import (
    Columns,
    Fields,
    Format,
    JsonRows,
    ProgressNotes,
    making_change,
    print_json,
    print_note,
    print_one,
    print_rows,
    print_table,
)
from quorker.cli.values import option
from quorker.client.operations import PAGE_ROWS, Operation
from quorker.records import Page
from quorker.values.checks import reason_and_author
from quorker_core.errors import InvalidInput, QuorkerError, Unknown
from quorker_core.member.state_machine import CLUSTER_MARK
from quorker_transport.connection import Connection, Status

T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)
Read: TypeAlias = Callable[[int | None, str], Operation[Page[T]]]

PREVIEW_ROWS: Final = 20
READ_BACK_SECONDS: Final = 2.0


@dataclass(frozen=True)
class Resource(Generic[T_contra]):  # noqa: UP046  # From `__replace__`, pyright would infer invariance.
    """Pairs a kind of object, such as jobs or queues, with the columns of its table. The first
    column is the object's name."""

    kind: Kind
    columns: Columns[T_contra]

    def name_of(self, row: T_contra) -> str:
        return str(next(iter(self.columns.values()))(row))

    def print(self, rows: Sequence[T_contra], output: Format) -> None:
        print_rows(output, rows, self.columns)


async def read_back[T](done: str, read: Callable[[], Awaitable[T]], seconds: float = 0.0) -> T | None:
    """Call `read` after a change, and return its result. If `read` fails, print a note and return
    None.

    A failure is not raised, because a script would then repeat the change. `seconds` extends the
    time that `read` may take.
    """
    try:
        with trio.move_on_after(READ_BACK_SECONDS + seconds):
            return await read()
        why = f"no answer within {READ_BACK_SECONDS + seconds:g} s"
    except QuorkerError as error:
        why = str(error)
    print_note(f"{done}, but reading it back failed: {why}")
    return None


# Commands that read -----------------------------------------------------------------------------


async def read[T](client: ClientOptions, operation: Operation[T], *, is_about_jobs: bool = True) -> T:
    """Connect and run a read. A note on stderr says if the answer may be out of date."""
    async with client.connect() as connection:
        await note_staleness(connection, is_about_jobs=is_about_jobs)
        return await run(connection, operation)


async def note_staleness(connection: Connection, *, is_about_jobs: bool = True) -> Status:
    status = await (note_machine(connection) if is_about_jobs else connection.status())
    if why := reads.staleness(status):
        print_note(f"{why}: `quorker status` shows more")
    return status


async def note_machine(connection: Connection) -> Status:
    """Say on stderr if the cluster has no jobs because it runs a state machine."""
    status = await connection.status()
    if CLUSTER_MARK in status.cluster_id:
        print_note(f"{status.cluster_id} runs a state machine: commands about jobs are for job stores")
    return status


async def print_page[T](
    client: ClientOptions,
    read_page: Read[T],
    columns: Columns[T],
    page: PageOptions,
    *,
    is_about_jobs: bool = True,
) -> None:
    """Print one page of a list, and say on stderr how to get the next one."""
    found = await read(client, read_page(page.rows(client.output), page.after), is_about_jobs=is_about_jobs)
    print_rows(client.output, found.items, columns)
    if found.after:
        print_note(f"there may be more: continue with --after {found.after}")


def add_list_command[T](
    program: Program, name: str, read_page: Read[T], columns: Columns[T], text: str
) -> None:
    """Add a command that prints a page of a list. `text` is its help."""

    async def list_rows(
        *, page: PageOptions = PageOptions(), client: ClientOptions = ClientOptions()
    ) -> None:
        await print_page(client, read_page, columns, page)

    program.command(list_rows, name=name, help=text)


async def show_each[T](
    client: ClientOptions,
    resource: Resource[T],
    ids: Sequence[str],
    read_one: Callable[[str], Operation[T]],
    print_details: Callable[[T], None],
) -> None:
    """Print the details of each object in `ids`, then raise an error if any of them does not
    exist."""
    names = resource.kind.checked(ids)
    found = dict[str, T]()
    async with client.connect() as connection:
        await note_staleness(connection)
        for name in names:
            with suppress(resource.kind.missing):
                found[name] = await run(connection, read_one(name))
    rows = list(found.values())
    if client.output == "table":
        for number, row in enumerate(rows):
            if number:
                print()
            print_details(row)
    elif client.output == "json" and len(names) == 1:
        for row in rows:
            print_json(row)
    else:
        resource.print(rows, client.output)
    if len(rows) < len(names):
        raise resource.kind.not_found(name for name in names if name not in found)


# Changes ----------------------------------------------------------------------------------------


async def write[T](client: ClientOptions, operation: Operation[T]) -> T:
    """Connect and run a change."""
    async with client.connect(writes=True) as connection:
        return await run(connection, operation)


async def write_and_show[T](
    client: ClientOptions,
    change: Operation[None],
    done: str,
    show: Operation[T],
    fields: Callable[[T], Fields],
) -> None:
    """Run the operation `change`, then read the new state with `show` and print its `fields`."""
    async with client.connect(writes=True) as connection:
        await run(connection, change)
        found = await read_back(done, lambda: run(connection, show))
    if found is not None:
        print_one(client.output, found, fields)


def is_confirmed[T](
    client: ChangeOptions,
    resource: Resource[T],
    verb: str,
    rows: Sequence[T],
    of: str = "",
    count: int | None = None,
) -> bool:
    """Return whether to change the objects in `rows`. A dry run prints them, and without --yes the
    user is prompted. `count` is the total number of objects if `rows` has only the first of them.

    Raises `InvalidInput` where there is no terminal, and `QuorkerError` when the answer is no.
    """
    count = len(rows) if count is None else count
    what = f"{verb} {count_text(count, resource.kind.noun)}{of}"
    if client.dry_run:
        if client.output != "table":
            resource.print(rows, client.output)
        elif not rows:
            print(f"no {resource.kind.noun} matches")
        else:
            resource.print(rows[:PREVIEW_ROWS], client.output)
            cut = f" (the first {PREVIEW_ROWS} are shown)" if count > PREVIEW_ROWS else ""
            print(f"would {what}{cut}; repeat without --dry-run")
        return False
    if not rows or client.yes:
        return True
    if not sys.stdin.isatty():
        raise InvalidInput(f"this would {what}: repeat with --yes, or with --dry-run to see them")
    _ask(what)
    return True


async def confirm_loss(client: ClientOptions, find_loss: Operation[str]) -> None:
    """In a terminal, ask before a setting deletes jobs. Raises `QuorkerError` after a no."""
    if sys.stdin.isatty() and (loss := await read(client, find_loss)):
        _ask(f"{loss}. Continue")


def _ask(question: str) -> None:
    print(f"{question}? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise QuorkerError("nothing was changed")


type Apply[R] = Callable[[Connection, Callable[[ChangeResult], None]], Awaitable[R]]
"""This function makes changes over a connection, and passes each outcome to the callback that it is
given."""


async def change_each[T](
    client: ClientOptions, resource: Resource[T], done: str, change: Change, ids: Sequence[str]
) -> None:
    """Apply `change` to each object in `ids`, and print the outcomes."""
    await change_and_report(
        client, resource, done, ids, lambda connection, note: change_all(connection, change, ids, note)
    )


def _outcome_text(result: ChangeResult, done: str) -> str:
    outcome = done if result.ending == "changed" else result.ending
    return f"{outcome}: {result.why}" if result.why else outcome


class _Progress:
    """Counts the outcomes of a change of `total` objects, and says on stderr how far it has got."""

    def __init__(self, kind: Kind, done: str, total: int) -> None:
        self.endings = Counter[Ending]()
        self._done = done
        self._all = count_text(total, kind.noun)
        self._notes = ProgressNotes("done", total)
        self._unknown = 0

    def add(self, result: ChangeResult) -> None:
        self.endings[result.ending] += 1
        self._unknown += isinstance(result.error, Unknown)
        self._notes(self.endings.total())

    def so_far(self) -> str:
        text = f"{self._done} {self.endings['changed']} of {self._all}"
        return f"{text}, and the outcome is unknown for {self._unknown} more" if self._unknown else text

    def failure(self, count: int) -> QuorkerError:
        return QuorkerError(f"{count} of {self._all} could not be {self._done}")


async def change_and_report[T](
    client: ClientOptions, resource: Resource[T], done: str, ids: Sequence[str], apply: Apply[object]
) -> None:
    """Change objects that the user has named, and print the outcomes.

    Raises `QuorkerError` if a change failed, or if an object was skipped.
    """
    results: dict[str, ChangeResult] = {}
    unprinted = list(reversed(ids)) if client.output == "jsonl" else []
    progress = _Progress(resource.kind, done, len(ids))

    def note(result: ChangeResult) -> None:
        results[result.id] = result
        progress.add(result)
        while unprinted and unprinted[-1] in results:
            print_json(results[unprinted.pop()].document(), client.output)

    if ids:
        async with client.connect(writes=True) as connection:
            with making_change(progress.so_far):
                await apply(connection, note)
    ordered = [results[each] for each in ids]
    failed = [each for each in ordered if each.ending in ("failed", "skipped")]
    if len(ids) == 1 and failed:
        raise failed[0].error or QuorkerError(
            f"{resource.kind.noun} {ids[0]} was not {done}: {failed[0].why}"
        )
    if client.output == "json":
        print_json([each.document() for each in ordered])
    elif client.output == "table" and ordered:
        _print_outcomes(resource, done, ordered)
    elif client.output == "table":
        print(f"no {resource.kind.noun} matches")
    if failed:
        raise progress.failure(len(failed))


async def change_and_count[T](
    client: ClientOptions, resource: Resource[T], done: str, total: int, apply: Apply[SideEffectCounts]
) -> None:
    """Change the `total` objects that a filter has selected, and print the outcomes page by page. A
    table lists only the objects that were not changed.

    Raises `QuorkerError` if a change failed.
    """
    progress = _Progress(resource.kind, done, total)
    documents = JsonRows(client.output)
    page: list[ChangeResult] = []

    def print_outcomes() -> None:
        page.sort(key=attrgetter("id"))
        if client.output != "table":
            documents.add([each.document() for each in page])
        elif page:
            _print_outcomes(resource, done, page)
        page.clear()

    def note(result: ChangeResult) -> None:
        progress.add(result)
        if client.output != "table" or result.ending != "changed":
            page.append(result)
        if len(page) == PAGE_ROWS:
            print_outcomes()

    async def change() -> SideEffectCounts:
        async with client.connect(writes=True) as connection:
            with making_change(progress.so_far):
                return await apply(connection, note)

    try:
        others = (await change()).text(is_done=True) if total else ""
    finally:
        print_outcomes()
        documents.end()
    noun = resource.kind.noun
    if client.output == "table":
        summary = f"{done} {count_text(progress.endings['changed'], noun)}{others and f', and {others}'}"
        print(summary if total else f"no {noun} matches")
    if progress.endings["failed"]:
        raise progress.failure(progress.endings["failed"])


def _print_outcomes[T](resource: Resource[T], done: str, results: Sequence[ChangeResult]) -> None:
    cells = [(each.id, _outcome_text(each, done)) for each in results]
    print_table((next(iter(resource.columns)), "OUTCOME"), cells)


# Changes by name or pattern ---------------------------------------------------------------------

Names: TypeAlias = Annotated[str, option("Names, or patterns with * and ?, which ask first.")]


async def choose[T](
    client: ChangeOptions,
    resource: Resource[T],
    read_all: Operation[Page[T]],
    verb: str,
    names: Sequence[str],
) -> tuple[list[str], frozenset[str]] | None:
    """Expand names and patterns, and ask for confirmation if there is a pattern. Return the names
    to change and all existing names, or None after a dry run."""
    exact = [name for name in names if not any(sign in name for sign in "*?[")]
    if exact or not names:
        exact = resource.kind.checked(exact)
    rows = list(await read(client, read_all))
    known = frozenset(resource.name_of(row) for row in rows)
    if set(exact) == set(names) and not client.dry_run:
        return exact, known
    if missing := sorted(set(exact) - known):
        raise resource.kind.not_found(missing)
    rows = [row for row in rows if any(fnmatchcase(resource.name_of(row), name) for name in names)]
    if not is_confirmed(client, resource, verb, rows):
        return None
    return [resource.name_of(row) for row in rows], known


def add_pause_commands[T](
    program: Program,
    resource: Resource[T],
    read_all: Callable[[], Operation[Page[T]]],
    pause_help: str,
    resume_help: str,
) -> None:
    """Add the commands `pause` and `resume` to the group of a resource."""

    async def set_paused(
        verb: str, names: Sequence[str], client: ChangeOptions, apply: Callable[[str], Operation[bool]]
    ) -> None:
        if chosen := await choose(client, resource, read_all(), verb, names):
            ids, known = chosen
            change = partial(_pause_outcome, resource.kind, verb == "pause", known, apply)
            await change_each(client, resource, f"{verb}d", change, ids)

    async def pause(
        *names: Names,
        reason: Annotated[str, option("Reason for the pause, which lists show.")] = "",
        author: Annotated[str | None, option("Name of the person who pauses. Default: USER@HOST.")] = None,
        client: ChangeOptions = ChangeOptions(),
    ) -> None:
        reason, author = reason_and_author(reason, author)
        await set_paused("pause", names, client, partial(changes.pause, author, resource.kind, reason=reason))

    async def resume(*names: Names, client: ChangeOptions = ChangeOptions()) -> None:
        await set_paused("resume", names, client, partial(changes.resume, client.actor, resource.kind))

    again = f"Pausing a paused {resource.kind.noun} replaces its reason and author."
    program.command(pause, help=f"{pause_help}\n\n{again}")
    program.command(resume, help=resume_help)


def _pause_outcome(
    kind: Kind, paused: bool, known: frozenset[str], apply: Callable[[str], Operation[bool]], name: str
) -> Operation[ChangeResult]:
    changed = yield from apply(name)
    no_change = "it was paused already, its reason is replaced" if paused else "it was not paused"
    is_unused = kind is kinds.QUEUE and name not in known
    stopped = "" if paused else (yield from changes.why_still_stopped(kind, name))
    remarks = [
        "" if changed else no_change,
        stopped and f"but {stopped}",
        "no job is in this queue" if is_unused else "",
    ]
    more = {"name": name, "paused": paused, "changed": changed, "was_known": name in known}
    return ChangeResult(
        name,
        "changed" if changed else "unchanged",
        "; ".join(filter(None, remarks)),
        more={} if kind is kinds.RECURRING else more,
    )
