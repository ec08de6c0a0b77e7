"""Says which part of a job, queue or setting a form depends on; see `once`.

A template calls one of these functions with the row that it shows, and the form's route calls the
same function with the current row. Each function leaves out what changes all the time without
changing the meaning of the form, such as the length of a queue.
"""

import hashlib
from typing import Any, Final

from quorker.admin.rows import WorkerRow
from quorker.admin.steps import RecordedSteps
from quorker.admin.text import json_text
from quorker.values.hidden import shown_values
from quorker_core.jobs.queries.rows import HistoryStatusRow, JobDetailRow, QueueRow, RecurringRow
from quorker_core.jobs.records.lifecycle import ENDED


def digest(state: object) -> str:
    """Return the short text that stands for a state in a form."""
    return hashlib.sha256(json_text(state, is_ascii=True).encode()).hexdigest()[:32]


def job_state(job: JobDetailRow, action: str) -> object:
    """Return the state of a job for the button `action`. A job that moves between waiting and
    running can still be cancelled or edited. Hidden arguments are left out, because a digest would
    let a user test guesses of them."""
    if action in ("cancel", "edit") and job.state not in ENDED:
        return shown_values(job)
    return shown_values(job), job.state, job.state_wt


def signal_state(recorded: RecordedSteps) -> object:
    """Return what decides which wait gets the next signal: the waits for a signal that have ended,
    and the signals that the job has not read."""
    ended = [(row.place, row.ended_wt) for row in recorded.steps if row.kind == "receive" and not row.is_open]
    return ended, sorted(recorded.unread.items())


def pause_state(row: QueueRow | RecurringRow | WorkerRow | None) -> object:
    """Return since when and why something is paused, or None if it is not paused."""
    if isinstance(row, WorkerRow):
        return row.pause
    return (row.paused_wt, row.reason) if row is not None and row.paused else None


def recurring_state(row: RecurringRow, triggered_wt: int = 0) -> object:
    """Return the definition of a recurring job. "Run now" also depends on `triggered_wt`, when a
    user last triggered it, but not on the runs that the schedule has started by itself."""
    return row.task, shown_values(row), row.queue, row.cron, row.zone, row.every_ms, triggered_wt


def history_state(status: HistoryStatusRow) -> object:
    """Return the limits and the rules of the history, which are the same on all members."""
    return status.max_bytes, status.memory_jobs, sorted(map(json_text, status.rules))


STATES: Final[dict[str, Any]] = {
    each.__name__: each for each in (digest, job_state, pause_state, recurring_state)
}
"""The functions that templates call."""
