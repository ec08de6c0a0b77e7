"""Defines the buttons of a job: where each is shown, what it does and what it says afterwards."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from quorker.admin.changes import CANCEL, DELETE, REQUEUE, RESTORE, RUN_NOW, JobVerb
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, ENDED, SCHEDULED, STATES, UNFINISHED


@dataclass(frozen=True, slots=True)
class JobButton:
    """A button that changes jobs. It is shown for jobs in `states`, and changes no other jobs. A
    button with a `warning` asks for confirmation first."""

    text: str
    verb: JobVerb
    states: tuple[str, ...]
    done: str
    warning: str = ""


ENDED_STATES: Final = tuple([state for state in STATES if state in ENDED])
ACTIONS: Final[Mapping[str, JobButton]] = {
    "restore": JobButton("Restore", RESTORE, RESTORE.states, "Restored to its former state."),
    "requeue": JobButton("Requeue", REQUEUE, ENDED_STATES, "Requeued, with all its attempts."),
    "run": JobButton("Run now", RUN_NOW, (SCHEDULED, AWAITING), "Enqueued. It runs when a worker is free."),
    "cancel": JobButton(
        "Cancel",
        CANCEL,
        UNFINISHED,
        "Cancelled.",
        "Waiting jobs do not run any more. Running ones are stopped, and what they have done stays done. "
        "You can restore cancelled jobs until they expire. "
        "A durable job first cancels its children and undoes its steps.",
    ),
    "delete": JobButton(
        "Delete",
        DELETE,
        tuple([state for state in ENDED_STATES if state != DELETED]),
        "Deleted.",
        "You can restore or requeue a deleted job until it expires. "
        "A job that had succeeded can only be requeued. "
        "A durable job does not undo its steps, and its unfinished children are cancelled unless its task keeps them.",
    ),
}
RESULTS: Final = {
    **{name: action.done for name, action in ACTIONS.items()},
    "edit": "The job has its new arguments.",
    "edit-requeue": "The job has its new arguments, and was requeued.",
    "signal": "The signal is sent.",
    "requeue-from": "Requeued from that step.",
    "unchanged": "Nothing was changed: the job had left the state that the page showed.",
}
"""Maps each value of the query parameter `done` to the message that a job's page shows after a
change."""


def actions_for(*states: str | None) -> Mapping[str, JobButton]:
    """Return the buttons of jobs in these states, by name."""
    return {name: action for name, action in ACTIONS.items() if set(states) & set(action.states)}
