"""Measures what options cost in the job store alone: the memory and the CPU time of a job."""

import gc
import statistics
import tracemalloc
from typing import Final

from jobs_apply import BATCH, Feeder, completions

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, RetryPolicy, Subscribe

BARE: Final = NewJob("tasks.send", b"x" * 200)
JOBS: Final = {
    "no options": BARE,
    "timeout, retry and a header": BARE._replace(
        timeout_ms=30_000, retry=RetryPolicy(3), headers=(("tenant", "acme"),)
    ),
}


def measure(job: NewJob, count: int) -> dict[str, float]:
    """Return the bytes of a waiting job, and the CPU time to enqueue, dispatch and complete one."""
    feeder = Feeder(session_ttl_ms=60_000)
    entries, enqueues = max(2, count // BATCH), [EnqueueJobs((job,) * BATCH)]
    tracemalloc.start()
    for _ in range(entries):
        feeder.feed(enqueues)
    gc.collect()
    allocated, counted = tracemalloc.get_traced_memory()[0], feeder.store.state_bytes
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
