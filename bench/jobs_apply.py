"""Measures the state machine: CPU time for each command, and for a snapshot.

    python bench/jobs_apply.py [jobs]

It applies log entries with one group of 64 commands, like a follower: from the bytes to the result
and the digest. Time in the garbage collector is counted apart. Compare two versions in turns on the
same machine.
"""

import gc
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from statistics import mean, median
from typing import Any

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import (
    Command,
    CompleteJobs,
    EnqueueJobs,
    KeepAlive,
    NewJob,
    OpenSession,
    SetLimits,
    Subscribe,
    encode,
)
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_transport.memory_pauses import tune_gc

BATCH = 64
STRETCH = 32  # log entries in one measured stretch
WT = 1_700_000_000_000


class Feeder:
    """Applies commands to a new store, in one session. `spent` has the microseconds for a command,
    in the store and in the garbage collector."""

    def __init__(self, session_ttl_ms: int) -> None:
        self.store = JobStore(level=NEWEST)
        self.index = 0
        self.seq = 0
        self.spent: dict[str, list[tuple[float, float]]] = {}
        self.collecting = 0.0
        self.session = 0
        gc.callbacks.append(self.on_collection)
        self.feed([OpenSession("bench", session_ttl_ms)])
        (self.session,) = self.store.sessions

    def on_collection(self, phase: str, _: dict[str, int]) -> None:
        self.collecting += time.thread_time() * (-1 if phase == "start" else 1)

    def entry(self, commands: Sequence[Command]) -> bytes:
        first, self.seq = self.seq + 1, self.seq + len(commands)
        numbered = [(first + at, encode(command)) for at, command in enumerate(commands)]
        group = encode_group(self.session, first if self.session else 0, numbered)
        return encode_entry(self.index, WT + self.index, [group])

    def feed(self, commands: Sequence[Command], what: str = "") -> list[JobGrant]:
        """Apply the commands, and return the dispatched jobs."""
        data = self.entry(commands)
        self.index += 1
        collected, start = self.collecting, time.thread_time()
        outcome = self.store.apply(self.index, data)
        total, collected = time.thread_time() - start, self.collecting - collected
        unit = 1e6 / BATCH
        self.spent.setdefault(what, []).append(((total - collected) * unit, collected * unit))
        return [notice.payload for notice in outcome.notices if isinstance(notice.payload, JobGrant)]

    def report(self) -> None:
        """Print the medians of stretches of entries, because other programs disturb single
        entries."""
        self.spent.pop("", None)
        for what, spent in self.spent.items():
            stretches = [spent[at : at + STRETCH] for at in range(0, len(spent) - STRETCH + 1, STRETCH)]
            own = median(mean(own for own, _ in stretch) for stretch in stretches)
            collected = mean(collected for _, collected in spent)
            print(f"{what:44} {own:8.2f} us per command, and {collected:.2f} in the garbage collector")


def completions(held: Sequence[JobGrant]) -> list[Command]:
    return [CompleteJobs(tuple(grant.token for grant in held), (b"ok",) * len(held))]


def run_jobs(jobs: int) -> JobStore:
    feeder = Feeder(session_ttl_ms=60_000)
    job = NewJob("tasks.send", b"x" * 200)
    enqueues, half = [EnqueueJobs((job,) * BATCH)], [EnqueueJobs((job,) * (BATCH // 2))]
    rounds = range(jobs // BATCH)
    for _ in rounds:
        feeder.feed(enqueues, "enqueue, no worker")
    held = feeder.feed([Subscribe(("default",), BATCH)])
    for _ in rounds:
        held = feeder.feed(completions(held), "complete, and dispatch the next")
    for _ in rounds:
        held = feeder.feed(enqueues, "enqueue, and dispatch to an idle worker")
        feeder.feed(completions(held), "complete")
    for _ in rounds:
        feeder.feed([KeepAlive()] * BATCH, "renew the session")
    held = feeder.feed(half)
    for _ in rounds:
        held = feeder.feed([*half, *completions(held)], "whole jobs: half enqueues, half completions")
    feeder.feed([SetLimits(replace(feeder.store.limits, max_jobs=len(feeder.store.jobs)).values())])
    for _ in rounds:
        held = feeder.feed([*half, *completions(held)], "the same in a full store, which evicts")
    feeder.report()
    return feeder.store


def timed(what: str, action: Callable[[], Any]) -> Any:
    start = time.thread_time()
    result = action()
    print(f"{what:44} {(time.thread_time() - start) * 1e3:8.2f} ms")
    return result


def snapshots(store: JobStore) -> None:
    view = timed(f"snapshot: instant copy of {len(store.jobs)} jobs", store.snapshot)
    chunks: list[bytes] = []
    worst, iterator = 0.0, view.chunks()
    start = time.thread_time()
    while True:
        before = time.thread_time()
        chunk = next(iterator, None)
        worst = max(worst, time.thread_time() - before)
        if chunk is None:
            break
        chunks.append(chunk)
    total = time.thread_time() - start
    print(f"{f'snapshot: {len(chunks)} chunks, {sum(map(len, chunks)) >> 20} MiB':44} {total * 1e3:8.2f} ms")
    print(f"{'snapshot: slowest chunk':44} {worst * 1e3:8.2f} ms")
    timed("restore", lambda: JobStore.restore(chunks))


def main() -> None:
    jobs = int(sys.argv[1]) if len(sys.argv) > 1 else 100_000
    tune_gc()
    snapshots(run_jobs(jobs))


if __name__ == "__main__":
    main()
