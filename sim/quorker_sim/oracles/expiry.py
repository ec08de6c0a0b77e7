"""Lets every time to live pass after a run, and checks that each record goes when its time is over.

Most records live for days, and simulating days of heartbeats would take hours. So this phase has no
members. It acts as the leader of one store: it moves the time forward, asks the store for the
maintenance that is due, and applies that to the store and to the reference model. No client renews
anything, so sessions, leases and locks expire, too.
"""

from collections.abc import Iterator
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_entry, encode_entry, encode_group
from quorker_core.jobs.store import JobStore
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.oracles.model.eviction import all_held
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.stories.events import LOG
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import About, Violation

EXPIRES: Final = "every time to live ends"
ENTRIES_MAX: Final = 5_000
# Maintenance runs late by one of these delays. After a delay, more work is due than one log entry
# may handle.
LATE_MS: Final = (0, 0, 1_000, 3_600_000)


def expire_all(store: JobStore, model: ReferenceModel, draw: Stream) -> None:
    """Run maintenance until nothing is due any more. Recurring jobs do not fire meanwhile."""
    last_index = store.applied_index  # of the run
    for _ in range(ENTRIES_MAX):
        due = zip(store.next_due(has_space=False), (store.lt, store.wt), strict=True)
        waits = [max(0, at - now) for at, now in due if at is not None]
        if not waits:
            model.compare(store)
            _check_nothing_expires(model)
            return
        _maintain(store, model, min(waits) + draw.choice(LATE_MS))
    raise Violation(
        EXPIRES,
        f"maintenance is still due after {ENTRIES_MAX} entries without clients",
        blames=LOG,
        entry=last_index,
    )


def check_nothing_is_overdue(model: ReferenceModel) -> None:
    """Check that the time of no record in the model is over. Call this if the store asks for no
    maintenance."""
    state = model.state
    held = all_held(model.state)
    ends = [
        *((job.expires, "job", job.id) for job in state.jobs.values() if job.id not in held),
        *((job.due_wt and state.lt + job.due_wt - state.wt, "job", job.id) for job in state.jobs.values()),
        *((session.expires, "session", session.id) for session in state.sessions.values()),
        *((lock.expires, "the lock on", name) for name, lock in state.locks.items()),
        *((expires, "the unique key", key[0]) for key, (_, expires) in state.unique.items()),
        *((expires, f"the {kind} key", key) for (kind, key), expires in model.collections.expiries.items()),
    ]
    if overdue := [(kind, name) for end_lt, kind, name in ends if end_lt and end_lt <= state.lt]:
        raise _forgotten("no maintenance is due for {}, although its time is over", *overdue[0])


def _forgotten(template: str, kind: str, name: Any) -> Violation:
    """Return the violation about a record that does not expire."""
    subjects = {
        "job": About(job=name),
        "the timer of job": About(job=name),
        "session": About(session=name),
        "the lock on": About(lock=name),
        "the fetch with token": About(token=name),
    }
    return Violation(
        EXPIRES, template.format(f"{kind} {name}"), blames=LOG, **subjects.get(kind, About(key=name))
    )


def _decisions(model: ReferenceModel) -> Iterator[c.Command]:
    """Yield what an operator must do before the failures that have outlived their retention go."""
    state = model.state
    if state.prolonged and state.history_is_paused:
        yield c.ConfigureHistory(paused=False)
    for parent_id in sorted(state.prolonged):
        yield from (c.DeleteJob(child.id) for child in state.children(parent_id))


def _maintain(store: JobStore, model: ReferenceModel, after_ms: int) -> None:
    index = store.applied_index + 1
    lt = store.lt + after_ms
    wt = store.wt + after_ms
    commands = [*map(c.encode, _decisions(model)), *store.due(lt, wt, has_space=False)]
    entry = encode_entry(lt, wt, [encode_group(0, 0, [(0, command) for command in commands])])
    outcome = store.apply(index, entry)
    if outcome.faults:
        raise Violation(
            "entries make sense",
            f"the store cannot apply its own maintenance: {format_record(outcome.faults)}",
            blames=LOG,
            entry=index,
        )
    model.on_entry(index, decode_entry(entry), outcome, model.state.term)
    model.compare_touched(store)


def _check_nothing_expires(model: ReferenceModel) -> None:
    state = model.state
    held = all_held(model.state)
    left = [
        *(("job", job.id) for job in state.jobs.values() if job.expires and job.id not in held),
        *(("the timer of job", job.id) for job in state.jobs.values() if job.due_wt or job.start_by),
        *(("batch", batch.id) for batch in state.batches.values() if batch.expires),
        *(("session", session_id) for session_id in state.sessions),
        *(("the fetch with token", token) for token in state.fetched),
        *(("the lock on", name) for name, lock in state.locks.items() if lock.expires),
        *(("the unique key", key[0]) for key, (_, expires) in state.unique.items() if expires),
        *((f"the {kind} key", key) for kind, key in model.collections.expiries),
    ]
    if left:
        raise _forgotten("no maintenance will ever be due for {}, so it never expires", *left[0])
