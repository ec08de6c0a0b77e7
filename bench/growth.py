"""Checks that work costs no more in a large store: with many jobs, and with many queues.

    python bench/growth.py [--jobs 10000 100000 1000000] [--queues 10 10000]

It measures CPU time of the job store alone, with all stores in turns. Exit code 1 if something
costs more than twice as much in the largest store as in the smallest.
"""

import statistics
import time
from collections.abc import Callable, Sequence
from itertools import count, islice
from typing import Any, Final

from jobs_apply import BATCH, Feeder, completions
from rounds import in_turns, parser_of

from quorker.admin.search import JobSearch, search_page
from quorker.client.operations import Operation
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, Subscribe
from quorker_core.jobs.commands.new_job import JobGrant, StartOptions
from quorker_core.jobs.records.lifecycle import ENQUEUED
from quorker_transport.memory_pauses import tune_gc

ROUNDS: Final = 15
GROWTH_MAX: Final = 2.0
PAGE_ROWS: Final = 50
PLAIN: Final = NewJob("shop.send", b"x" * 200)
SERVED_QUEUES: Final = 8
Figures = dict[str, float]


def microseconds(act: Callable[[], object], each: int = 1) -> float:
    start = time.thread_time()
    act()
    return (time.thread_time() - start) * 1e6 / each


class Store:
    """A job store with waiting jobs, and a worker that holds some."""

    def __init__(self, jobs: int, job_of: Callable[[int], NewJob]) -> None:
        self._feeder = Feeder(session_ttl_ms=600_000)
        self._job_of = job_of
        self._held: list[JobGrant] = []
        coming = map(job_of, range(jobs))
        while some := tuple(islice(coming, JOBS_PER_COMMAND_MAX)):
            self._feeder.feed([EnqueueJobs(some)])
        assert len(self._feeder.store.jobs) == jobs

    def work_on(self, queues: Sequence[str]) -> None:
        self._held = self._feeder.feed([Subscribe(tuple(queues), BATCH)])

    def enqueue(self) -> None:
        self._feeder.feed(
            [EnqueueJobs(tuple(self._job_of(number % SERVED_QUEUES) for number in range(BATCH)))]
        )

    def fetch(self) -> None:
        """Complete the worker's jobs, and fetch the next ones."""
        self._held = self._feeder.feed(completions(self._held))
        assert len(self._held) == BATCH

    def search(self) -> None:
        operation: Operation[Any] = search_page(JobSearch(states=(ENQUEUED,), task=PLAIN.task), PAGE_ROWS)
        try:
            asked: Any = next(operation)
            while True:
                asked = operation.send(self._feeder.store.query(asked.name, asked.args))
        except StopIteration as end:
            rows, _ = end.value
        assert len(rows) == PAGE_ROWS

    def status(self) -> None:
        self._feeder.store.query("statistics", {})
        self._feeder.store.query("queues", {"count": SERVED_QUEUES, "first": 0})

    def measure_jobs(self) -> Figures:
        return {
            "enqueue": microseconds(self.enqueue, BATCH),
            "complete and fetch": microseconds(self.fetch, BATCH),
        }

    def measure_all(self) -> Figures:
        return self.measure_jobs() | {
            "search page": microseconds(self.search),
            "status": microseconds(self.status),
        }


def with_jobs(jobs: int) -> Store:
    """Return a store with this many jobs, and with capacity for those that the measurement
    enqueues."""
    store = Store(jobs - BATCH * (ROUNDS + 1), lambda _: PLAIN)
    store.work_on([PLAIN.queue])
    return store


def with_queues(queues: int) -> Store:
    """Return a store with a fixed number of jobs in this many queues. Each job has a priority, and
    each queue a limit."""
    priorities = count()

    def job_of(number: int) -> NewJob:
        name = f"q{number % queues}"
        return PLAIN._replace(queue=name, priority=next(priorities) % 7, start=StartOptions(name, BATCH))

    store = Store(20_000, job_of)
    for _ in range(2):  # one batch for the worker, and one that waits
        store.enqueue()
    store.work_on([f"q{number}" for number in range(SERVED_QUEUES)])
    return store


def compare(what: str, measures: dict[int, Callable[[], Figures]]) -> bool:
    """Print a table of the measurements. Return False if a cost grows with the size of the
    store."""
    rounds = in_turns(list(measures.values()), ROUNDS)
    print(f"{'microseconds with':20}", *(f"{f'{size:,} {what}':>16}" for size in measures))
    is_level = True
    for name in rounds[0][0]:
        medians = [statistics.median(each[name] for each in column) for column in zip(*rounds, strict=True)]
        grows = medians[-1] > GROWTH_MAX * medians[0]
        is_level &= not grows
        print(f"{name:20}", *(f"{each:16,.1f}" for each in medians), "GROWS" * grows)
    return is_level


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--jobs", type=int, nargs="+", default=[10_000, 100_000, 1_000_000])
    parser.add_argument("--queues", type=int, nargs="+", default=[10, 10_000])
    given = parser.parse_args()
    tune_gc()
    by_jobs = compare("jobs", {jobs: with_jobs(jobs).measure_all for jobs in given.jobs})
    by_queues = compare("queues", {queues: with_queues(queues).measure_jobs for queues in given.queues})
    return 0 if by_jobs and by_queues else 1


if __name__ == "__main__":
    raise SystemExit(main())
