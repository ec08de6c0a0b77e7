"""Computes how long a job has waited for a worker. Its delay, and its waits for other jobs, do not
count."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.tables.lifecycle import NO_WORKER
from quorker_core.jobs.tables.records import Job

WAITING: Final = -1
STARTED: Final = -2


def could_start_wt(job: Job, at: int = WAITING) -> int:
    """Return since when a job could start, including the time in which no worker had its task. `at`
    is the history index of the state in which it waits (WAITING) or has waited (STARTED)."""
    history = job.history
    behind = len(history) + at
    if behind < 0:
        return job.created_wt
    since_wt = history[at].at_wt
    if behind and history[at - 1].reason == NO_WORKER:
        data = dict(history[at - 1].data)  # see `dispatch.defer`
        since_lt, due_lt, due_wt = data.get("since_lt"), data.get("due_lt"), data.get("due_wt")
        if type(since_lt) is int and type(due_lt) is int and type(due_wt) is int:
            return min(since_wt, since_lt + due_wt - due_lt)
    return since_wt
