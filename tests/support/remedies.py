"""Takes the commands out of printed advice, and says what following it has changed in a store."""

import re
import shlex
from collections.abc import Mapping
from typing import Any, Final

from quorker_core.jobs.store import JobStore

ACTION: Final = re.compile(r"`(quorker|--|chmod)[^`]*`|(without )?--rejoin(?!-)|--join")
"""Matches what advice tells an operator to type."""

# `state_of` describes these tables by what they mean, or leaves them out: every command opens a
# session and writes the audit trail, and the rest follows from the states of the jobs.
_DESCRIBED: Final = (
    "jobs",
    "queues",
    "start_by",
    "sessions",
    "leases",
    "collections",
    "batches",
    "ordered_keys",
)


def commands_in(text: str, values: Mapping[str, object] | None = None) -> list[list[str]]:
    """Return the words of each command in backticks. `values` replaces words such as FILE."""
    found = [shlex.split(each) for each in re.findall("`(quorker [^`]+)`", text)]
    return [[str((values or {}).get(word, word)) for word in words] for words in found]


def state_of(store: JobStore) -> dict[str, Any]:
    """Describe all that a command can change. A new table of the store is included by itself."""
    state: dict[str, Any] = {f"limit {name}": getattr(store.limits, name) for name in store.limits.__slots__}
    for job in store.jobs.values():
        state[job.id] = job.state
        state[f"{job.id} call"] = job.spec
        state[f"{job.id} failures"] = job.failures
        state[f"{job.id} deadline"] = store.start_by.get(job.id)
    state |= {f"queue {name} paused": queue.paused or None for name, queue in store.queues.items()}
    for name, table in vars(store).items():
        if name not in (*_DESCRIBED, "watched") and any(table is each for each in store.all_tables):
            state[name] = [*table.freeze()()] or None
    return state


def effects(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, Any]:
    """Return the new value of all that has changed. For a whole table, that is only "changed"."""
    changed = {name: after.get(name) for name in {**before, **after} if before.get(name) != after.get(name)}
    return {
        name: "changed" if isinstance(value or before.get(name), list) else value
        for name, value in changed.items()
    }
