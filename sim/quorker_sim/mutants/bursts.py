"""Defines planted bugs that only show in the situations that `cases/expansion_bursts.py` creates.
Ordinary runs find each of these bugs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.kernel import leases, snapshot
from quorker_core.jobs.locks import handlers as locks
from quorker_core.jobs.locks.table import LockState
from quorker_core.jobs.options import enqueue as enqueue_options
from quorker_core.jobs.storage_api import fetching
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables import Tables
from quorker_core.member.reads import Waits
from quorker_core.raft import election
from quorker_core.raft.roles import Leader
from quorker_core.raft.state import RaftState
from quorker_sim.mutants.cases import bursting
from quorker_sim.mutants.jobs import DIFFERENT, FENCED, MODEL
from quorker_sim.mutants.mutant import COMMAND_HANDLERS, around, before, bug, instead


def _serve_third_first(_: Tables, lock: LockState) -> None:
    if len(lock.waiters) >= 3:
        lock.waiters = dict(reversed(lock.waiters.items()))


def _keep_transfer(tick: Any, raft: RaftState, leader: Leader) -> None:
    successor = leader.transfer_to
    tick(raft, leader)
    leader.transfer_to = successor


def _one_lock_more(acquire: Any, tables: Tables, command: c.AcquireLock) -> Any:
    limits = tables.limits
    tables.limits = replace(limits, max_locks=limits.max_locks + 1)
    reply = acquire(tables, command)
    tables.limits = limits
    return reply


def _restore_256_queues(restore: Any, *args: Any) -> JobStore:
    store: JobStore = restore(*args)
    for name in [*store.queues][256:]:
        del store.queues[name]
    return store


def _overlapping(chunks: Iterable[bytes]) -> Iterator[bytes]:
    last = b""
    for chunk in chunks:
        yield last[-1:] + chunk
        last = chunk


def _held_by_any_call(tables: Tables, command: Any) -> Any:
    lease = tables.leases.get(command.token)
    return None if lease is None else (lease, tables.jobs[lease.job_id])


BURSTS: Final = (
    bug("long-lines-are-served-from-the-end", "A lock with three waiters goes to the last of them.",
        before(locks, "pass_on", _serve_third_first), oracles=MODEL, budget=80, case=bursting),
    bug("confirmed-reads-do-not-wait", "A member answers a linearizable read before it has applied its index.",
        around(Waits, "on_confirmed", lambda confirm, waits, read: confirm(waits, replace(read, index=0))),
        oracles=("linearizable read", "as new as it says [C4]"), budget=40, case=bursting),
    bug("transfers-never-end", "A leader takes no commands while it waits for a successor that has died.",
        around(election, "_tick_leader", _keep_transfer), oracles=("liveness",), budget=120, case=bursting),
    bug("one-lock-too-many", "A store takes one lock more than its limit allows.",
        around(COMMAND_HANDLERS, c.AcquireLock.OP, _one_lock_more), oracles=MODEL, budget=80, case=bursting),
    bug("new-jobs-always-fit", "A full store accepts new jobs.",
        around(enqueue_options, "evict_for", lambda evict, tables, jobs, needed: evict(tables, jobs, needed) or True),
        oracles=MODEL, budget=150, case=bursting),
    bug("queues-are-counted-in-a-byte", "A store that is restored from a snapshot has at most 256 queues.",
        around(JobStore, "restore", _restore_256_queues), oracles=(*DIFFERENT, "store invariant"), budget=250, case=bursting),
    bug("chunks-overlap", "The last byte of each chunk of a snapshot is read again with the next one.",
        around(snapshot, "_verified", lambda verify, chunks: verify(_overlapping(chunks))),
        oracles=("exception",), case=bursting),
    bug("granted-jobs-are-acknowledged", "Calls for fetched jobs accept the token of a granted one.",
        instead(fetching, "_fetched", lambda tables, token: tables.leases.get(token)),
        oracles=("entries make sense", *MODEL), case=bursting),
    bug("fetched-jobs-are-reported", "Reports for granted jobs accept the token of a fetched one.",
        instead(leases, "held_by", _held_by_any_call), oracles=FENCED, case=bursting),
)  # fmt: skip
