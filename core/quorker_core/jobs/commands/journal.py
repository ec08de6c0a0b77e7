"""The journal of a running job: its progress and its newest log lines, one bounded record for each
job."""

from __future__ import annotations

from math import isfinite
from typing import Annotated, Any, Final, NamedTuple, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import JobId, Token, refuse
from quorker_core.jobs.commands.declaration import Command, declare

Amount: TypeAlias = int | float
Told: TypeAlias = tuple[Amount, Amount | None, str]
"""How much is done, of how much (None: unknown), and what is being done."""

LINES_MAX: Final = 200
CHARS_MAX: Final = 32 * 1024  # of all lines of a job together
LINE_CHARS_MAX: Final = 1000
PROGRESS_CHARS_MAX: Final = 200

JOURNAL_BYTES: Final = 600  # without its lines
LINE_BYTES: Final = 200  # without its text


class JobProgress(NamedTuple):
    """`attempt` counts from 1. Progress of an earlier attempt says nothing about the present
    one."""

    done: Amount
    total: Amount | None
    message: str
    attempt: int
    at_wt: int


class JournalLine(NamedTuple):
    text: str
    attempt: int
    at_wt: int


class Journal(NamedTuple):
    """`lines`: the newest, oldest first. `dropped`: how many came before them. `chars`: of all
    lines."""

    progress: JobProgress | None = None
    lines: tuple[JournalLine, ...] = ()
    dropped: int = 0
    chars: int = 0

    @property
    def size(self) -> int:
        """Bytes that count against the limits."""
        return JOURNAL_BYTES + LINE_BYTES * len(self.lines) + self.chars


EMPTY: Final = Journal()


def written(
    journal: Journal, told: Told | None, texts: tuple[str, ...], dropped: int, attempt: int, wt: int
) -> Journal:
    """The journal with new progress, if any, and more lines, before which `dropped` were left
    out."""
    progress = journal.progress if told is None else JobProgress(*told, attempt, wt)
    if not texts and not dropped:
        return journal._replace(progress=progress)
    older = journal.lines
    gone = journal.dropped + dropped
    if dropped:  # what is kept has no hole in it
        gone, older = gone + len(older), ()
    lines = (*older, *[JournalLine(text, attempt, wt) for text in texts])
    chars = sum([len(line.text) for line in lines])
    surplus = max(0, len(lines) - LINES_MAX)
    chars -= sum([len(line.text) for line in lines[:surplus]])
    while chars > CHARS_MAX:
        chars -= len(lines[surplus].text)
        surplus += 1
    return Journal(progress, lines[surplus:], gone + surplus, chars)


LINE: Final = bounds.text("line", 0, LINE_CHARS_MAX)
_MESSAGE: Final = bounds.text("message", 0, PROGRESS_CHARS_MAX)


def amount(value: Any) -> Amount:
    """A whole number of 64 bits, or a finite one with a fraction."""
    is_whole = type(value) is int and abs(value) <= bounds.INT64_MAX
    if not is_whole and not (type(value) is float and isfinite(value)):
        refuse("progress", "must be a finite number")
    found: Amount = value
    return found


_MAYBE_AMOUNT: Final = bounds.maybe(amount)


def progress_from_wire(value: Any) -> Told | None:
    """(done, total or None, message), or None for nothing new."""
    if value is None:
        return None
    items = bounds.array("progress", value)
    if len(items) != 3:
        refuse("progress", "must be what is done, the total and a message")
    return amount(items[0]), _MAYBE_AMOUNT(items[1]), _MESSAGE(items[2])


@declare(98)
class WriteJournal(Command):
    """Add to the journal of a running job; `dropped`: how many lines were left out before `lines`.
    Refused unless `token` is that of its worker."""

    job_id: JobId
    token: Token
    progress: Annotated[Told | None, progress_from_wire] = None
    lines: Annotated[tuple[str, ...], bounds.many("lines", LINE, 0, LINES_MAX)] = ()
    dropped: Token = 0
