"""Defines the states of a job and the legal transitions between them, as one table.

Commands of the store follow the table, and the docs draw it. Storage API calls may set any state,
also others than these.
"""

from typing import Final

ENQUEUED: Final = "Enqueued"
SCHEDULED: Final = "Scheduled"
PROCESSING: Final = "Processing"
SUCCEEDED: Final = "Succeeded"
FAILED: Final = "Failed"
DELETED: Final = "Deleted"
AWAITING: Final = "Awaiting"
QUARANTINED: Final = "Quarantined"
NO_STATE: Final = ""

STATES: Final = (ENQUEUED, SCHEDULED, PROCESSING, SUCCEEDED, FAILED, DELETED, AWAITING, QUARANTINED)

FINAL: Final = frozenset({SUCCEEDED, DELETED})
"""A job stays in one of these states until it expires, unless a command changes its state."""

ENDED: Final = frozenset({SUCCEEDED, DELETED, FAILED, QUARANTINED})
"""A job in one of these states does not continue without a command. Failed and quarantined jobs may
be retried, so continuations that wait for their success keep waiting."""

FINISHED: Final = ENDED - {QUARANTINED}
"""A job in one of these states accepts no signals, and durable jobs stop waiting for it."""

FAILURES: Final = (FAILED, QUARANTINED)
"""A job in one of these states waits for an operator to requeue or delete it."""

UNFINISHED: Final = tuple(state for state in STATES if state not in ENDED)
"""A job in one of these states continues without a command."""

WAITING: Final = (ENQUEUED, SCHEDULED, AWAITING)
"""No worker holds a job in one of these states, unless a storage API call fetched the job."""

NO_WORKER: Final = "no server has its task"
"""The reason of a job that is Scheduled because no worker has its task."""

POSTPONED: Final = "put off by its worker"
"""The reason of a job that its worker released with a delay."""

RETRY: Final = "retry "
"""The reason of a job that is Scheduled after a failed attempt begins with this text."""

RESTORED: Final = "restored by hand"
"""The reason of a deleted job that has returned to its former state."""

WITH_BATCH: Final = "deleted with its batch"
"""The reason of a job whose batch was cancelled."""

TAKEABLE: Final = frozenset({ENQUEUED, SCHEDULED, PROCESSING})
"""A job in one of these states can be granted. Dispatch drops the queue entry of any other job."""

TRANSITIONS: Final[dict[tuple[str, str], str]] = {
    (NO_STATE, ENQUEUED): "enqueued",
    (NO_STATE, SCHEDULED): "enqueued with a delay",
    (NO_STATE, AWAITING): "enqueued as a continuation",
    (ENQUEUED, PROCESSING): "granted",
    (ENQUEUED, ENQUEUED): "requeued by hand when no queue had it",
    (ENQUEUED, SCHEDULED): "rescheduled by hand",
    (ENQUEUED, DELETED): "deleted",
    (SCHEDULED, ENQUEUED): "due",
    (SCHEDULED, PROCESSING): "granted out of a queue it was also in",
    (SCHEDULED, SCHEDULED): "rescheduled by hand",
    (SCHEDULED, DELETED): "deleted",
    (PROCESSING, SUCCEEDED): "completed",
    (PROCESSING, SCHEDULED): "failed, to be retried; or rescheduled by hand",
    (PROCESSING, ENQUEUED): "released, lost with its worker, or retried at once",
    (PROCESSING, PROCESSING): "granted out of a queue it was also in",
    (PROCESSING, AWAITING): "a durable job waits for a time, a signal or a job",
    (PROCESSING, FAILED): "failed permanently",
    (PROCESSING, DELETED): "deleted, or failed permanently where the policy deletes",
    (PROCESSING, QUARANTINED): "lost its worker too often",
    (ENQUEUED, QUARANTINED): "fetched by a storage API call, lost its worker too often",
    (SCHEDULED, QUARANTINED): "fetched by a storage API call, lost its worker too often",
    (AWAITING, QUARANTINED): "fetched by a storage API call, lost its worker too often",
    (NO_STATE, QUARANTINED): "fetched by a storage API call, lost its worker too often",
    (NO_STATE, DELETED): "created by a storage API call, deleted",
    (SUCCEEDED, ENQUEUED): "requeued by hand",
    (SUCCEEDED, SCHEDULED): "rescheduled by hand",
    (SUCCEEDED, DELETED): "deleted",
    (FAILED, ENQUEUED): "requeued by hand",
    (FAILED, SCHEDULED): "rescheduled by hand",
    (FAILED, DELETED): "deleted",
    (DELETED, AWAITING): "restored",
    (DELETED, FAILED): "restored",
    (DELETED, QUARANTINED): "restored",
    (DELETED, ENQUEUED): "requeued by hand, or restored",
    (DELETED, SCHEDULED): "rescheduled by hand, or restored",
    (AWAITING, ENQUEUED): "its condition was met, or requeued by hand",
    (AWAITING, SCHEDULED): "its condition was met and it has a delay, or rescheduled by hand",
    (AWAITING, DELETED): "its condition cannot be met any more, or deleted",
    (QUARANTINED, ENQUEUED): "requeued by hand",
    (QUARANTINED, SCHEDULED): "rescheduled by hand",
    (QUARANTINED, DELETED): "deleted",
}
"""Maps each legal pair of old and new state to a description of that transition."""

_KNOWN: Final = frozenset({NO_STATE, *STATES})

CONDITIONS: Final[dict[str, frozenset[str]]] = {
    "success": frozenset({SUCCEEDED}),
    "failure": frozenset({FAILED, QUARANTINED}),
    "deleted": frozenset({DELETED}),
    "any": ENDED,
}
"""Maps each condition of a continuation to the states of the parent that meet the condition."""


def is_legal(current: str, target: str) -> bool:
    """Return whether a command may make this transition. A state that a storage API call invented
    may be left for any other."""
    return (current, target) in TRANSITIONS or current not in _KNOWN


def is_met(on: str, parent_state: str) -> bool:
    """Return whether the parent's state meets the condition of a continuation."""
    return parent_state in CONDITIONS[on]


def is_hopeless(on: str, parent_state: str) -> bool:
    """Return whether a condition can only be met if a command restarts the parent."""
    return parent_state in FINAL and parent_state not in CONDITIONS[on]
