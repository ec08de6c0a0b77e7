"""How long a job has waited for a worker. Its delay, and its waits for other jobs, do not count."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.tables.lifecycle import NO_SERVER
from quorker_core.jobs.tables.records import Job

WAITING: Final = -1
STARTED: Final = -2


def could_start_wt(job: Job, place: int = WAITING) -> int:
    """Since when a job could start. `place`: in its history, of the state in which it waits or, if
    it has STARTED, has waited. The time in which no server had its task counts."""
    history = job.history
    behind = len(history) + place
    if behind < 0:
        return job.created_wt
    since_wt = history[place].at_wt
    if behind and history[place - 1].reason == NO_SERVER:
        data = dict(history[place - 1].data)  # see `dispatch.defer`
        since_lt, due_lt, due_wt = data.get("since_lt"), data.get("due_lt"), data.get("due_wt")
        if type(since_lt) is int and type(due_lt) is int and type(due_wt) is int:
            return min(since_wt, since_lt + due_wt - due_lt)
    return since_wt
