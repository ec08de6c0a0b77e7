"""Queries that monitoring repeats cost as much with many waiting jobs as with few.

The cost is counted in executed bytecode, not in time. Copying or sorting an index in one C call
does not count here; `bench/` would show it.
"""

import sys
from functools import cache
from types import FrameType
from typing import Any

import pytest

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, OpenSession, encode
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore

FEW, MANY = 1_000, 20_000
WATCHED: dict[str, dict[str, Any]] = {
    "statistics": {},
    "state_counts": {},
    "history": {"what": "succeeded", "unit": "hour", "count": 24},
    "queues": {"first": 5},
    "servers": {},
    "sessions": {},
    "locks": {},
    "limits": {},
    "health": {},
    "has_waiting": {"queues": ["default"]},
    "queue_counts": {"queue": "default"},
    "enqueued_jobs": {"queue": "default", "count": 50},
    "jobs_by_state": {"state": "Enqueued", "count": 50},
    "search_jobs": {"task": "t", "count": 50},
}


@cache
def store_with(count: int) -> JobStore:
    store = JobStore(level=NEWEST)
    piece = encode(EnqueueJobs(tuple(NewJob("t") for _ in range(1_000))))
    commands = [encode(OpenSession("worker", 60_000)), *[piece] * (count // 1_000)]
    for seq, command in enumerate(commands, 1):
        store.apply(seq, encode_entry(0, 0, [encode_group(0, 0, [(seq, command)])]))
    assert store.query("state_counts", {}) == {"Enqueued": count}
    store.jobs.pack()
    return store


def cost(store: JobStore, name: str) -> int:
    """The number of bytecode instructions that a query takes."""
    executed = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal executed
        frame.f_trace_opcodes = True
        executed += event == "opcode"
        return trace

    before = sys.gettrace()

    sys.settrace(trace)
    try:
        store.query(name, WATCHED[name])
    finally:
        sys.settrace(before)
    return executed


@pytest.mark.parametrize("name", WATCHED)
def test_repeated_queries_cost_the_same_with_many_waiting_jobs(name: str) -> None:
    few, many = cost(store_with(FEW), name), cost(store_with(MANY), name)
    assert 10 < many <= few * 1.1
