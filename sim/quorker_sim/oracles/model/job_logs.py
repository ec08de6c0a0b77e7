"""Models job logs: a job keeps all lines that it wrote, and the newest are compared."""

from typing import Final

from quorker_core.jobs.commands.catalogue import WriteJournal
from quorker_sim.oracles.model.state import ModelJob

LINES_MAX: Final = 200
CHARS_MAX: Final = 32_768
LEFT_OUT: Final = None  # a line that the worker dropped


def write(job: ModelJob, command: WriteJournal) -> None:
    """Record the progress and the log lines that a job's worker reports."""
    attempt = job.failures + 1
    if command.progress is not None:
        job.progress = (*command.progress, attempt)
    job.log_lines += [(attempt, LEFT_OUT)] * command.dropped + [(attempt, text) for text in command.lines]


def kept(job: ModelJob) -> list[tuple[int, int, str]]:
    """Return (number, attempt, text) of the newest lines that fit into a job's log. Lines before
    one that the worker dropped are left out."""
    found: list[tuple[int, int, str]] = []
    chars_left = CHARS_MAX
    for number, (attempt, text) in reversed(list(enumerate(job.log_lines, 1))):
        if text is None or len(found) == LINES_MAX or len(text) > chars_left:
            break
        chars_left -= len(text)
        found.append((number, attempt, text))
    return found[::-1]
