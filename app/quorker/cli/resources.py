"""What commands can do with every kind of thing: list, show, pause, and change many.

A kind is declared once, as a `Resource`; its commands are made here.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import partial
from typing import Annotated, Any, Final, Literal, Protocol, TypeAlias, TypeVar

import trio
from cyclopts import App as Program

from quorker.cli.options import ChangeOptions, ClientOptions, client_program
from quorker.cli.output import (
    Columns,
    Format,
    Row,
    count_text,
    print_json,
    print_note,
    print_rows,
    print_table,
)
from quorker.cli.values import option
from quorker.client.gateway import Submit
from quorker.client.operations import ConnectionHost, Operation, run_operation
from quorker.values.checks import author_or_default, checked_option
from quorker_core.errors import InvalidInput, OperationError, QuorkerError, Rejected
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import Command
from quorker_transport.connection import Connection

T = TypeVar("T")
Read: TypeAlias = Callable[[Connection], Awaitable[Sequence[Row]]]
Ending: TypeAlias = Literal["changed", "unchanged", "skipped", "failed"]

PAGE_ROWS: Final = 500
PREVIEW_ROWS: Final = 20
UNDER_WAY_MAX: Final = 64
READ_BACK_SECONDS: Final = 2.0


def _as_it_is(row: Row) -> Row:
    return row


async def _no_rows(connection: Connection) -> Sequence[Row]:
    """For kinds that have commands of their own to find them."""
    return ()


class SetPaused(Protocol):
    """A command that pauses one thing, or resumes it."""

    def __call__(self, name: str, paused: bool, reason: str = "", author: str = "", /) -> Command: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Resource:
    """A kind of thing in the store: its columns, its JSON fields, and what can be done with it.

    `about` and the other texts are the help of its group and commands. `read` finds all of them.
    `key` is the field that names one, within the bounds of `check`; errors call that `name`.
    `document` makes of a row what JSON shows. `missing` is the error for a name that nothing has,
    and ends with `hint`; where any name is allowed, `unused` is a remark instead.
    """

    noun: str
    command: str
    about: str
    columns: Columns
    read: Read = _no_rows
    list_text: str = ""
    set_paused: SetPaused | None = None
    pause_text: str = ""
    resume_text: str = ""
    key: str = "id"
    name: str = ""
    check: bounds.Check[str] = bounds.NAME
    document: Callable[[Row], Row] = _as_it_is
    missing: type[QuorkerError] = QuorkerError
    hint: str = ""
    unused: str = ""

    def program(self) -> Program:
        """The group of its commands, with those that this description is enough for."""
        program = client_program(self.command, self.about)
        if self.list_text:
            program.command(partial(_list, self), name="ls", help=self.list_text)
        if self.set_paused is not None:
            program.command(partial(_pause, self), name="pause", help=self.pause_text)
            program.command(partial(_resume, self), name="resume", help=self.resume_text)
        return program

    def print(self, rows: Sequence[Row], output: Format) -> None:
        print_rows(output, rows, self.columns, self.document)

    def checked(self, names: Sequence[str]) -> list[str]:
        """Each name once. Raises `InvalidInput` for none, and for one that nothing can have."""
        if not names:
            raise InvalidInput(f"name at least one {self.noun}: `quorker {self.command} ls` lists them")
        return list(dict.fromkeys(checked_option(self.name or self.noun, each, self.check) for each in names))

    def not_found(self, names: Iterable[str]) -> QuorkerError:
        hint = self.hint or f"`quorker {self.command} ls` lists them"
        return self.missing(f"no {self.noun} {', '.join(names)} in this cluster: {hint}")


async def ask(connection: Connection, operation: Operation[T]) -> T:
    """Carry out a plan on a bare connection."""
    return await run_operation(operation, ConnectionHost(connection))


async def all_rows(connection: Connection, query: str, **args: Any) -> list[dict[str, Any]]:
    """Every row of a read that takes `start` and `count`. Changes meanwhile may hide a row."""
    found: list[dict[str, Any]] = []
    while True:
        page = (await connection.query(query, {**args, "start": len(found), "count": PAGE_ROWS})).value
        found.extend(page)
        if len(page) < PAGE_ROWS:
            return found


async def read_back(done: str, read: Callable[[], Awaitable[T]], seconds: float = 0.0) -> T | None:
    """What `read` finds after a change. None, with a note, when nothing answers.

    That is not an error: a script would repeat the change. `seconds`: what `read` may take beyond
    the time for an answer.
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


async def _list(resource: Resource, *, client: ClientOptions = ClientOptions()) -> None:
    async with client.connect() as connection:
        rows = await resource.read(connection)
    resource.print(rows, client.output)


async def show_each(
    client: ClientOptions,
    resource: Resource,
    ids: Sequence[str],
    read: Callable[[Connection, str], Awaitable[Row | None]],
    print_one: Callable[[Row], None],
) -> None:
    """Everything about the named ones. Raises the error of `resource` when some are missing."""
    names = resource.checked(ids)
    async with client.connect() as connection:
        found = {name: await read(connection, name) for name in names}
    rows = [row for row in found.values() if row is not None]
    if client.output == "json" and len(names) == 1:
        for row in rows:
            print_json(resource.document(row))
    elif client.output != "table":
        resource.print(rows, client.output)
    for number, row in enumerate(rows if client.output == "table" else ()):
        print("\n" * (number > 0), end="")
        print_one(row)
    if len(rows) < len(names):
        raise resource.not_found(name for name, row in found.items() if row is None)


# Changes ----------------------------------------------------------------------------------------


def is_confirmed(
    client: ChangeOptions,
    resource: Resource,
    verb: str,
    rows: Sequence[Row],
    of: str = "",
    count: int | None = None,
) -> bool:
    """Whether to change these rows. A dry run prints them. Without --yes a terminal is asked.
    `count`: how many there are, if `rows` are only the first.

    Raises `InvalidInput` where there is no terminal, and `QuorkerError` when the answer is no.
    """
    count = len(rows) if count is None else count
    what = f"{verb} {count_text(count, resource.noun)}{of}"
    if client.dry_run:
        if client.output != "table":
            resource.print(rows, client.output)
        elif not rows:
            print(f"no {resource.noun} matches")
        else:
            resource.print(rows[:PREVIEW_ROWS], client.output)
            cut = f" (the first {PREVIEW_ROWS} are shown)" if count > PREVIEW_ROWS else ""
            print(f"would {what}{cut}; repeat without --dry-run")
        return False
    if not rows or client.yes:
        return True
    if not sys.stdin.isatty():
        raise InvalidInput(f"this would {what}: repeat with --yes, or with --dry-run to see them")
    print(f"{what}? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise QuorkerError("nothing was changed")
    return True


@dataclass(frozen=True, slots=True)
class ChangeResult:
    """What became of one. `unchanged`: it was so already. `skipped`: it was in another state.

    `more`: further fields for programs.
    """

    id: str
    ending: Ending
    why: str = ""
    error: QuorkerError | None = None
    more: Row = field(default_factory=dict[str, Any])

    def document(self) -> Row:
        return {"id": self.id, "ending": self.ending, "why": self.why, **self.more}


Change: TypeAlias = Callable[[str], Operation[ChangeResult]]


@dataclass(frozen=True, slots=True)
class Verb:
    """What is done to things of a kind. `change`: to the one with this name."""

    name: str
    done: str
    change: Change

    def text(self, result: ChangeResult) -> str:
        done = self.done if result.ending == "changed" else result.ending
        return f"{done}: {result.why}" if result.why else done


async def change_one(connection: Connection, change: Change, name: str) -> ChangeResult:
    try:
        return await ask(connection, change(name))
    except QuorkerError as error:
        return ChangeResult(name, "failed", str(error), error)


async def change_all(
    connection: Connection, change: Change, ids: Sequence[str], on_result: Callable[[ChangeResult], None]
) -> None:
    """Change each, many at a time. Once the cluster stops answering, the rest is not tried."""
    left = iter(ids)

    async def work() -> None:
        for each in left:
            result = await change_one(connection, change, each)
            on_result(result)
            if isinstance(result.error, OperationError) and not isinstance(result.error, Rejected):
                return

    async with trio.open_nursery() as nursery:
        for _ in range(min(UNDER_WAY_MAX, len(ids))):
            nursery.start_soon(work)
    for each in left:
        on_result(ChangeResult(each, "failed", "not tried: the cluster stopped answering"))


async def change_and_report(
    client: ClientOptions, resource: Resource, verb: Verb, ids: Sequence[str], *, are_named: bool = True
) -> None:
    """Changes all and prints the results; of unnamed ones only those that did not change.

    Raises `QuorkerError` when one failed. A named one that was skipped has failed, too.
    """
    results: dict[str, ChangeResult] = {}
    unprinted = list(reversed(ids)) if client.output == "jsonl" else []

    def note(result: ChangeResult) -> None:
        results[result.id] = result
        while unprinted and unprinted[-1] in results:
            print_json(results[unprinted.pop()].document(), client.output)

    if ids:
        async with client.connect(writes=True) as connection:
            await change_all(connection, verb.change, ids, note)
    ordered = [results[each] for each in ids]
    failed = [each for each in ordered if each.ending == "failed" or (are_named and each.ending == "skipped")]
    if are_named and len(ids) == 1 and failed:
        raise failed[0].error or QuorkerError(
            f"{resource.noun} {ids[0]} was not {verb.done}: {failed[0].why}"
        )
    if client.output == "json":
        print_json([each.document() for each in ordered])
    elif client.output == "table":
        _print_results(resource, verb, ordered, are_named)
    if failed:
        raise QuorkerError(f"{len(failed)} of {count_text(len(ids), resource.noun)} could not be {verb.done}")


def _print_results(resource: Resource, verb: Verb, results: list[ChangeResult], are_named: bool) -> None:
    shown = results if are_named else [each for each in results if each.ending != "changed"]
    if shown:
        print_table((next(iter(resource.columns)), "OUTCOME"), [(each.id, verb.text(each)) for each in shown])
    if not results:
        print(f"no {resource.noun} matches")
    elif not are_named:
        print(f"{verb.done} {count_text(len(results) - len(shown), resource.noun)}")


# Changes by name or pattern ---------------------------------------------------------------------

Names: TypeAlias = Annotated[str, option("Names, or patterns with * and ?, which ask first.")]


async def choose(
    client: ChangeOptions, resource: Resource, verb: str, names: Sequence[str]
) -> tuple[list[str], frozenset[str]] | None:
    """What to change, and all known names. None after a dry run."""
    exact = [name for name in names if not any(sign in name for sign in "*?[")]
    if exact or not names:
        exact = resource.checked(exact)
    async with client.connect() as connection:
        rows = await resource.read(connection)
    known = frozenset(row[resource.key] for row in rows)
    if len(exact) == len(names) and not client.dry_run:
        return exact, known
    if missing := sorted(set(exact) - known):
        raise resource.not_found(missing)
    rows = [row for row in rows if any(fnmatchcase(row[resource.key], name) for name in names)]
    if not is_confirmed(client, resource, verb, rows):
        return None
    return [row[resource.key] for row in rows], known


def submit(resource: Resource, name: str, command: Command) -> Operation[Any]:
    """The value of a command about one thing. Raises the error of its kind when there is none."""
    try:
        return (yield Submit(command))
    except Rejected as refused:
        if refused.reason == "not_found":
            raise resource.not_found([name]) from None
        raise


async def _pause(
    resource: Resource,
    *names: Names,
    reason: Annotated[str, option("Why, for whoever lists them.")] = "",
    author: Annotated[str | None, option("Who pauses them. Default: USER@HOST.")] = None,
    client: ChangeOptions = ChangeOptions(),
) -> None:
    checked_option("reason", reason, bounds.REASON)
    await _set_paused(resource, names, client, True, reason, author_or_default(author))


async def _resume(resource: Resource, *names: Names, client: ChangeOptions = ChangeOptions()) -> None:
    await _set_paused(resource, names, client, False)


async def _set_paused(
    resource: Resource, names: Sequence[str], client: ChangeOptions, paused: bool, *why: str
) -> None:
    command, verb = resource.set_paused, "pause" if paused else "resume"
    assert command is not None, "only what can be paused has these commands"
    chosen = await choose(client, resource, verb, names)
    if chosen is None:
        return
    ids, known = chosen
    no_change = "it was paused already, its reason is replaced" if paused else "it was not paused"

    def change(name: str) -> Operation[ChangeResult]:
        changed: bool = yield from submit(resource, name, command(name, paused, *why))
        remarks = ["" if changed else no_change, "" if name in known else resource.unused]
        former = {"name": name, "paused": paused, "changed": changed, "was_known": name in known}
        return ChangeResult(
            name,
            "changed" if changed else "unchanged",
            "; ".join(filter(None, remarks)),
            more=former if resource.key == "name" else {},
        )

    await change_and_report(client, resource, Verb(verb, f"{verb}d", change), ids)
