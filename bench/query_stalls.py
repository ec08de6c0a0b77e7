"""Measures how long the queries behind the dashboard hold a member's loop when the store is full.

    python bench/query_stalls.py [ARGUMENT_BYTES]

It fills a store to its default limits, with 10,000 queues and up to 100,000 tasks, limit keys
and tenants.

Each figure is the CPU time of a query and of packing its answer, the longest of three runs. A
scrape of the metrics takes turns with the member, so its figure is its longest step.
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from itertools import pairwise, product
from typing import Any, Final

from quorker.admin.reads import QUEUES_AT_A_TIME
from quorker.client.operations import PAGE_ROWS
from quorker.telemetry.metrics import Registry
from quorker.telemetry.prometheus import exposition
from quorker.telemetry.samples import counted_samples, queue_samples
from quorker_core.counts import LABELS_MAX
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, encode
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.job_counts import JobCounts
from quorker_core.member.store_health import QueueRotation, store_findings
from quorker_core.wire.records import pack
from quorker_transport.memory_pauses import tune_gc

NAMES: Final = 100_000
NOW_WT: Final = 1_767_225_600_000
QUERIES: Final[list[tuple[str, dict[str, Any]]]] = [
    ("statistics", {}),
    ("health", {}),
    ("queues", {"count": QUEUES_AT_A_TIME, "first": 0}),
    *((name, {"count": PAGE_ROWS}) for name in ("tasks", "limits", "limit_rules", "tenants", "search_jobs")),
    ("enqueued_jobs", {"queue": "default", "count": PAGE_ROWS}),
    ("jobs_by_state", {"state": "Enqueued", "count": PAGE_ROWS}),
    ("search_jobs", {"args_hold": [b"absent"]}),
    ("search_jobs", {"task": "*absent*"}),
    ("search_jobs", {"count_by": ["task", "queue", "error"]}),
    ("task_figures", {"task": "common"}),
    ("activity", {"state": "Enqueued"}),
]


def full_store(size: int) -> JobStore:
    """Return a store that refuses more jobs. A tenth of its jobs have a task, a limit key and a
    tenant of their own."""
    store, common = JobStore(level=NEWEST), NewJob("common", bytes(size))
    count = max(1, min(500, 500_000 // size))

    def rare(number: int) -> NewJob:
        name, queue = f"name{number * 7919 % NAMES}", f"q{number % (store.limits.max_queues - 1)}"
        return common._replace(task=name, queue=queue, start=StartOptions(key=name, limit=1, tenant=name))

    while True:
        stored, index = len(store.jobs), store.applied_index + 1
        first = len(store.queues.limiters.by_key)
        jobs = (common,) * count if index % 10 else tuple(map(rare, range(first, first + count)))
        store.apply(index, encode_entry(0, NOW_WT, [encode_group(0, 0, [(0, encode(EnqueueJobs(jobs)))])]))
        if len(store.jobs) == stored:
            return store


def cpu_ms(call: Callable[[], object]) -> float:
    start = time.process_time()
    call()
    return (time.process_time() - start) * 1000


def scrape_steps_ms(store: JobStore) -> list[float]:
    """Return the CPU time of each step of a scrape, with a counter for every queue and task."""
    counts, registry, labels = JobCounts(), Registry(), [*map(str, range(LABELS_MAX))]
    counts.ended.update(product(labels, labels, ("Succeeded", "Failed")))
    registry.sources = {"queues": partial(queue_samples, store), "jobs": partial(counted_samples, counts)}
    times = [time.process_time(), *(time.process_time() for _ in exposition(registry)), time.process_time()]
    return [(end - start) * 1000 for start, end in pairwise(times)]


def main(size: int = 200) -> None:
    def answer(name: str, args: dict[str, Any]) -> bytes:
        return pack(store.query(name, args))

    tune_gc()  # tune the garbage collector as `quorker node` does
    store = full_store(size)
    print(f"{len(store.jobs):,} jobs, {len(store.queues):,} queues, {store.state_bytes >> 20:,} MiB")
    calls: dict[str, Callable[[], object]] = {
        f"{name} {args}": partial(answer, name, args) for name, args in QUERIES
    }
    calls["findings"] = partial(store_findings, store, NOW_WT, QueueRotation())
    for title, call in calls.items():
        print(f"{max(cpu_ms(call) for _ in range(3)):7.1f} ms  {title}")
    steps = scrape_steps_ms(store)
    print(f"{max(steps):7.1f} ms  metrics, of {sum(steps):,.0f} ms in all")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
