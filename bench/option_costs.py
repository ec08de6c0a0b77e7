"""Measures what options cost in the job store alone: the memory and the CPU time of a job."""

from __future__ import annotations

import gc
import statistics
import tracemalloc
from typing import Final

from jobs_apply import BATCH, Feeder, completions

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, OpenSession, RetryPolicy, Subscribe
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore

BARE: Final = NewJob("tasks.send", b"x" * 200)
JOBS: Final = {
    "no options": BARE,
    "timeout, retry and a header": BARE._replace(
        timeout_ms=30_000, retry=RetryPolicy(3), headers=(("tenant", "acme"),)
    ),
}


def measure(job: NewJob, count: int) -> dict[str, float]:
    """Return the bytes of a waiting job, and the CPU time to enqueue, dispatch and complete one."""
    store = JobStore(level=NEWEST)
    feeder, entries, enqueues = Feeder(store), max(2, count // BATCH), [EnqueueJobs((job,) * BATCH)]
    feeder.feed([OpenSession("bench", 60_000)])
    (feeder.session,) = store.sessions
    tracemalloc.start()
    for _ in range(entries):
        feeder.feed(enqueues)
    gc.collect()
    allocated, counted = tracemalloc.get_traced_memory()[0], store.state_bytes
    tracemalloc.stop()
    held = feeder.feed([Subscribe(("default",), BATCH)])
    for _ in range(entries):
        held = feeder.feed([*enqueues, *completions(held)], "whole")
    gc.callbacks.remove(feeder.on_collection)
    return {
        "bytes": allocated / (entries * BATCH),
        "counted_bytes": counted / (entries * BATCH),
        "cpu_us": statistics.median(own for own, _ in feeder.spent["whole"]),
    }
