"""Logs and stores from the store's fuzzer, for tests that need any state at all."""

from dataclasses import replace

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.jobs.store import JobStore
from quorker_sim.workloads.profiles import STORE
from quorker_sim.workloads.store_alone.cases import store_case
from quorker_sim.workloads.store_alone.traffic import applied_log
from tests.support.lone_store import LoneStore


def drawn_log(seed, store, moves=STORE.ops_max, focus="", only=None):
    """Apply the log of a seed to the store, and yield each item afterwards. If `only` is given,
    moves with other names are left out."""
    case = store_case(seed, moves, focus)
    kept = tuple(move for move in case.subject.moves if only is None or move.name in only)
    return applied_log(
        case.with_subject(replace(case.subject, store=replace(case.subject.store, model=False), moves=kept)),
        store,
    )


def drawn_store(seed, moves=STORE.ops_max, **choice):
    store = JobStore(level=NEWEST)
    for _ in drawn_log(seed, store, moves, **choice):
        pass
    return store


def continued(store):
    """Return a `LoneStore` that continues a drawn store, with the default limits."""
    lone = LoneStore(careful=False)
    lone.store, lone.lt, lone.wt = store, store.lt, store.wt
    lone.do(c.SetLimits(DEFAULT_LIMITS.values()))
    return lone


def busy_store():
    """Return a store with drawn jobs, and with a row in each of the usual tables."""
    lone = continued(store := drawn_store(7, 150))
    ((_, worker),) = lone.group(0, 0, [(10**6, c.OpenSession("busy", 60_000))])
    lone.entry((worker, c.Subscribe(("busy",), 1)), (worker, c.AcquireLock("busy")))
    lone.enqueue(*(c.NewJob("task", bytes(200), "busy", unique_key=f"busy {n}") for n in range(40)))
    lone.do(c.AddToQueue("busy", "unknown"))
    lone.do(c.SetRecurring("busy", c.NewJob("task"), every_ms=500))
    lone.do(c.AddToSet("busy", "a"))
    return store
