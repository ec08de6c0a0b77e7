"""Keeps the unique keys of signals, with which a job ignores a signal that is sent twice.

A job skips a signal whose value does not fit the type that it waits for. From level 10 on, that
signal gives up its key, so that the sender can correct it (decision 185). Only a worker knows the
type, and it reports a skip with the name of its next wait, `RECEIVE_AGAIN`.
"""

from quorker_core.jobs.options.unique_keys import is_taken
from quorker_core.jobs.steps.commands import SIGNAL_KEY_MS, SignalJob
from quorker_core.jobs.steps.table import SignalKey
from quorker_core.jobs.tables import Tables
from quorker_core.replay import RECEIVE_AGAIN, branch_of


def _stored_name(job_id: str, text: str) -> str:
    return f"quorker:signal:{job_id}:{text}"


def is_duplicate(tables: Tables, signal: SignalJob) -> bool:
    return bool(signal.unique) and is_taken(tables, _stored_name(signal.job_id, signal.unique))


def take_key(tables: Tables, signal: SignalJob) -> SignalKey | None:
    """Let a new signal take its key, if it has one. Return what is needed to release that key."""
    if not signal.unique:
        return None
    name = _stored_name(signal.job_id, signal.unique)
    if name in tables.unique_keys:  # It has expired.
        tables.unique_keys.remove(name)
    expires_lt = tables.lt + SIGNAL_KEY_MS
    tables.unique_keys.add(name, signal.job_id, expires_lt)
    return SignalKey(signal.unique, expires_lt) if tables.at_level.releases_signal_keys else None


def release_skipped_key(tables: Tables, job_id: str, place: str) -> None:
    """Release the key of the signal that a branch got last, if the name `place` of its new wait
    says that it has skipped that signal."""
    durable = tables.steps[job_id]
    branch = branch_of(place)
    if not durable.signal_keys or not place.startswith(branch + RECEIVE_AGAIN):
        return
    waits = (each.place for each in reversed(durable.records.values()) if each.kind == "receive")
    skipped = next((each for each in waits if branch_of(each) == branch), "")
    key = tables.steps.pop_signal_key(job_id, skipped)
    if key is None:
        return
    name = _stored_name(job_id, key.text)
    if name in tables.unique_keys and tables.unique_keys[name].expires_lt == key.expires_lt:
        tables.unique_keys.remove(name)
