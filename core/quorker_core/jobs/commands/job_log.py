"""Defines the job log: one bounded record with a job's progress and its newest log lines."""

from math import isfinite
from typing import Annotated, Final, NamedTuple, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import JobId, Token, refuse
from quorker_core.jobs.commands.declaration import Command, declare

Amount: TypeAlias = int | float
ProgressReport: TypeAlias = tuple[Amount, Amount | None, str]
"""Holds the amount done, the total or None if it is unknown, and a message."""

LINES_MAX: Final = 200
CHARS_MAX: Final = 32 * 1024  # total characters in all log lines of one job
LINE_CHARS_MAX: Final = 1000
PROGRESS_CHARS_MAX: Final = 200

JOURNAL_BYTES: Final = 600  # estimated memory of a job's log, not counting its lines
LINE_BYTES: Final = 200  # estimated memory of a log line, not counting its text


class JobProgress(NamedTuple):
    """Holds the progress that one attempt reported. `attempt` counts from 1."""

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
    """Holds a job's progress and newest log lines, oldest first. `dropped` counts the older lines
    that were discarded, and `chars` is the total length of the kept lines."""

    progress: JobProgress | None = None
    lines: tuple[JournalLine, ...] = ()
    dropped: int = 0
    chars: int = 0

    @property
    def size(self) -> int:
        """Return the bytes that this log counts against the store's memory limit."""
        return JOURNAL_BYTES + LINE_BYTES * len(self.lines) + self.chars


EMPTY: Final = Journal()


def written(
    journal: Journal,
    report: ProgressReport | None,
    texts: tuple[str, ...],
    dropped: int,
    attempt: int,
    wt: int,
) -> Journal:
    """Return a copy of a job's log with new progress and lines added. `dropped` counts the lines
    that the worker skipped before `texts`."""
    progress = journal.progress if report is None else JobProgress(*report, attempt, wt)
    if not texts and not dropped:
        return journal._replace(progress=progress)
    older = journal.lines
    gone = journal.dropped + dropped
    if dropped:  # drop all older lines too, so that the kept lines have no gap
        gone = gone + len(older)
        older = ()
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


def amount(value: object) -> Amount:
    """Check that an amount of progress is a 64-bit integer or a finite float."""
    if type(value) is int and abs(value) <= bounds.INT64_MAX:
        return value
    if type(value) is not float or not isfinite(value):
        refuse("progress", "must be a finite number")
    return value


_MAYBE_AMOUNT: Final = bounds.maybe(amount)


def progress_from_wire(value: object) -> ProgressReport | None:
    """Return the checked (done, total, message), or None if no progress is reported."""
    if value is None:
        return None
    items = bounds.array("progress", value)
    if len(items) != 3:
        refuse("progress", "must be what is done, the total and a message")
    return amount(items[0]), _MAYBE_AMOUNT(items[1]), _MESSAGE(items[2])


@declare(98)
class WriteJournal(Command):
    """Add progress and lines to the log of the job that is leased under `token`. `dropped` counts
    the lines that the worker skipped before `lines`."""

    job_id: JobId
    token: Token
    progress: Annotated[ProgressReport | None, progress_from_wire] = None
    lines: Annotated[tuple[str, ...], bounds.many("lines", LINE, 0, LINES_MAX)] = ()
    dropped: Token = 0
