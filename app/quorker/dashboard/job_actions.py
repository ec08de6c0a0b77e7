"""The buttons of a job: where each is shown, what it does and what it says afterwards."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from quorker.admin.changes import CANCEL, DELETE, REQUEUE, RUN_NOW, JobVerb
from quorker_core.jobs.tables.lifecycle import AWAITING, DELETED, ENDED, SCHEDULED, STATES, UNFINISHED


@dataclass(frozen=True, slots=True)
class Action:
    """`states`: where it is shown, and the only ones in which it changes a job. `warning`: what it
    destroys, which is confirmed first."""

    text: str
    verb: JobVerb
    states: tuple[str, ...]
    done: str
    warning: str = ""


ENDED_STATES: Final = tuple([state for state in STATES if state in ENDED])
ACTIONS: Final[Mapping[str, Action]] = {
    "requeue": Action("Requeue", REQUEUE, ENDED_STATES, "Requeued, with all its attempts."),
    "run": Action("Run now", RUN_NOW, (SCHEDULED, AWAITING), "Enqueued. It runs when a worker is free."),
    "cancel": Action(
        "Cancel",
        CANCEL,
        UNFINISHED,
        "Cancelled.",
        "Waiting jobs do not run any more. Running ones are stopped, and what they have done stays done.",
    ),
    "delete": Action(
        "Delete",
        DELETE,
        tuple([state for state in ENDED_STATES if state != DELETED]),
        "Deleted.",
        "You can requeue deleted jobs until the cluster forgets them.",
    ),
}
UNCHANGED: Final = "Nothing was changed: the job had left the state that the page showed."


def actions_for(*states: str) -> Mapping[str, Action]:
    """The buttons of jobs in these states, by name."""
    return {name: action for name, action in ACTIONS.items() if set(states) & set(action.states)}


def result_text(done: str) -> str:
    """What to say after an action. `done`: its name, "edit" or "unchanged"; others say nothing."""
    if done == "unchanged":
        return UNCHANGED
    if done == "edit":
        return "The job has its new arguments."
    return ACTIONS[done].done if done in ACTIONS else ""
