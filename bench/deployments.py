"""Runs one queue as users deploy it: its server, a client and workers are separate processes.

A workload ends at its number of jobs or at its time limit, so that a slow queue takes no longer
than a fast one. Only the backlog is always filled completely.
"""

import json
import mmap
import os
import select
import subprocess
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

import psutil
from servers import ENVIRONMENT, started, with_descendants
from systems import QUEUES, System

from quorker_core.jobs.history.table import MEMORY_JOBS

JOBS: Final = 20_000
BACKLOG_JOBS: Final = 200_000  # also the most jobs of the steady load
LONG_SECONDS: Final = 20  # the time limit for running the backlog, and the length of the steady load
STEADY_SNAPSHOTS: Final = 3
STEADY_BATCH: Final = 1000
PATIENCE_SECONDS: Final = 180.0
PROJECT_IMPORTS: Final = "django.db.models django.contrib.admin sqlalchemy.orm"
Figures = dict[str, float]


def _cpu_clock(pid: int) -> int:
    """Return what clock_getcpuclockid(3) returns on Linux. psutil counts only in steps of 10 ms."""
    return ~pid << 3 | 2


def cpu_seconds(pids: Sequence[int]) -> float:
    """Return the CPU time of these processes and all their descendants."""
    total = 0.0
    for process in [each for pid in pids for each in with_descendants(pid)]:
        with suppress(psutil.NoSuchProcess, OSError):
            used = process.cpu_times()
            total += time.clock_gettime(_cpu_clock(process.pid)) + used.children_user + used.children_system
    return total


def _memory_mib(pids: Sequence[int]) -> float:
    """Return the memory (PSS) of these processes and all their descendants."""
    total = 0
    for process in [each for pid in pids for each in with_descendants(pid)]:
        with suppress(psutil.NoSuchProcess):
            total += process.memory_full_info().pss
    return total / 2**20


class Deployment:
    """A server and a client that run until `stack` closes. `scale` multiplies sizes and times."""

    def __init__(self, system: System, programs: Path, folder: Path, scale: float, stack: ExitStack) -> None:
        self._system, self._programs, self._folder, self._scale = system, programs, folder, scale
        self._jobs = max(20, int(JOBS * scale))
        self._backlog = max(200, int(BACKLOG_JOBS * scale))
        self._server = stack.enter_context(system.server(folder))
        memory, clock = _shared_memory(self._backlog, stack), _shared_memory(8, stack)
        self._finished = stack.enter_context(mmap.mmap(memory, 0))
        self._environment = {
            **ENVIRONMENT,
            **self._server.environment,
            "BENCH_URL": self._server.url,
            "BENCH_FINISHED": f"/proc/{os.getpid()}/fd/{memory}",
            "BENCH_STARTED": f"/proc/{os.getpid()}/fd/{clock}",
            "PYTHONPATH": str(QUEUES),
        }
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._is_warm = system.module != "on_quorker"  # the other queues keep no finished jobs
        self._client: Any = stack.enter_context(self._start(f"python -m sender {system.module}", **pipes))
        self._send("concurrently", "parked", 128, 10)  # opens its connections

    def enqueue(self, how: str, seconds: float = 1) -> Figures:
        """Enqueue while no worker runs."""
        self._server.clear()
        pids = [self._client.pid, *self._server.pids]
        before = cpu_seconds(pids)
        sent = self._send(how, "parked", self._jobs, seconds * self._scale)
        return sent | _rates(sent["jobs"], sent["seconds"], cpu_seconds(pids) - before)

    def run_quietly(self) -> Figures:
        """Run ten jobs a second, and then measure the same processes at rest."""
        self._server.clear()
        with self._workers("arriving") as workers:
            pids = [self._client.pid, *self._server.pids, *(each.pid for each in workers)]
            self._send("until_started", "sync", 20, PATIENCE_SECONDS)  # waits until the workers run
            before = cpu_seconds(pids)
            sent = self._send("until_started", "sync", self._jobs, 3 * self._scale)
            cpu_us = (cpu_seconds(pids) - before) / sent["jobs"] * 1e6
            time.sleep(2 * self._scale)
            before, seconds = cpu_seconds(pids), 5 * self._scale
            time.sleep(seconds)
            idle = (cpu_seconds(pids) - before) / seconds * 100
            return {"p50_ms": sent["p50_ms"], "cpu_us": cpu_us, "idle_percent": idle}

    def drain(self, kind: str) -> Figures:
        """Run jobs from a full queue."""
        if kind not in self._system.workers:
            return {}
        self._warm_up()
        self._server.clear()
        jobs = self._send("in_bulk", kind, self._jobs, 2 * self._scale)["jobs"]
        return self._run_waiting(kind, jobs, 1.5)

    def run_backlog(self) -> Figures:
        """Enqueue a large backlog in bulk, and then run its jobs."""
        self._warm_up()
        filled = self._send("in_bulk", "sync", self._backlog, 5 * PATIENCE_SECONDS)
        if filled["jobs"] < self._backlog:
            raise self._failure(f"only {filled['jobs']} of {self._backlog} jobs were enqueued in time")
        full = {
            "fill_per_second": filled["jobs"] / filled["seconds"],
            "full_mib": _memory_mib(self._server.pids),
        }
        return full | self._run_waiting("sync", self._backlog, LONG_SECONDS)

    def _run_waiting(self, kind: str, jobs: float, seconds_max: float) -> Figures:
        """Run the jobs that wait. The start of the workers and the last jobs do not count."""
        stretch = max(1, self._scale)  # Workers start no sooner for a small scale.
        self._server.after_bulk()
        with self._workers(kind) as workers:
            pids = [*self._server.pids, *(each.pid for each in workers)]
            self._require(1, workers)
            self._wait(jobs / 3, stretch, workers)
            before, first, began = cpu_seconds(pids), self._count(), time.perf_counter()
            self._wait(0.95 * jobs, seconds_max * stretch, workers)
            done, seconds = self._count() - first, time.perf_counter() - began
            if not done:
                return {}
            rates = _rates(done, seconds, cpu_seconds(pids) - before)
            return rates | {"server_mib": _memory_mib(self._server.pids)}

    def run_steadily(self) -> Figures:
        """Enqueue by 64 callers as fast as sync workers run the jobs. The callers wait while more
        than two batches are unfinished, so no backlog grows. quorker runs past the time limit until
        a member has saved several snapshots."""
        self._warm_up()
        batch = min(STEADY_BATCH, self._backlog // 10)
        wanted = int(STEADY_SNAPSHOTS * self._scale) if self._system.module == "on_quorker" else 0
        with self._workers("arriving") as workers:
            pids = [self._client.pid, *self._server.pids, *(each.pid for each in workers)]
            self._send("concurrently", "sync", batch, PATIENCE_SECONDS)
            self._require(batch, workers)  # waits until the workers run
            earlier, saved = self._server.snapshots(), set[Path]()
            before, began = cpu_seconds(pids), time.perf_counter()
            for first in range(batch, self._backlog - batch + 1, batch):
                self._require(first - 2 * batch, workers)
                self._send("concurrently", "sync", batch, PATIENCE_SECONDS, first)
                saved |= self._server.snapshots() - earlier
                if time.perf_counter() > began + LONG_SECONDS * self._scale and len(saved) >= wanted:
                    break
            rates = _rates(self._count() - batch, time.perf_counter() - began, cpu_seconds(pids) - before)
        if len(saved) < wanted:
            raise self._failure(f"the steady load ended after {len(saved)} of {wanted} snapshots")
        return rates | {"snapshots": len(saved)}

    def time_first_job(self) -> Figures:
        """Time one worker from its command to its first sync job, as the median of three starts."""
        seconds: list[float] = []
        for _ in range(3):
            self._server.clear()
            self._send("in_bulk", "sync", 20, PATIENCE_SECONDS)
            began = time.perf_counter()
            with self._workers("sync", most=1) as workers:
                self._require(1, workers)
                seconds.append(time.perf_counter() - began)
        return {"seconds": median(seconds)}

    def run_whole(self, kind: str) -> Figures:
        """Enqueue by 64 callers while sync workers run, and measure until the last job has run."""
        self._warm_up()
        self._server.clear()
        # quorker is never cleared, so its orders have a queue in which no drain has left jobs.
        with self._workers("order") as workers:
            pids = [self._client.pid, *self._server.pids, *(each.pid for each in workers)]

            def run(seconds: float) -> Figures:
                self._finished[:] = bytes(self._backlog)
                before, began = cpu_seconds(pids), time.perf_counter()
                jobs = int(self._send("concurrently", kind, self._jobs, seconds * self._scale)["jobs"])
                self._require(jobs, workers)
                return _rates(jobs, time.perf_counter() - began, cpu_seconds(pids) - before)

            run(0.1)  # waits for the first worker process
            run(0.5)  # lets the second one start
            return run(1)

    def run_models(self, kind: str) -> Figures:
        """Run whole jobs whose argument is a model. The other queues only get JSON."""
        return self.run_whole(kind) if self._system.module == "on_quorker" else {}

    def _warm_up(self) -> None:
        """Run jobs until members move a job to the history for each one that finishes, as they do
        in production. Otherwise a slow round would end before that work begins."""
        if not self._is_warm:
            self._is_warm, jobs = True, min(self._jobs, MEMORY_JOBS)
            self._send("in_bulk", "sync", jobs, PATIENCE_SECONDS)
            with self._workers("sync") as workers:
                self._require(jobs, workers)

    def start_ten(self, kind: str) -> Figures:
        """Measure a worker until ten processes run a job of an app with Django and SQLAlchemy."""
        if kind not in self._system.workers:
            return {}
        self._server.clear()
        self._send("in_bulk", kind, 10, 10)
        with self._workers(kind, PROJECT_IMPORTS) as workers:
            self._require(10, workers)
            return {"cpu_s": cpu_seconds([each.pid for each in workers])}

    def _start(
        self, command: str, imports: str = "", **options: Any
    ) -> AbstractContextManager[subprocess.Popen[Any]]:
        program, *arguments = command.split()
        environment = self._environment | {"BENCH_IMPORTS": imports}
        return started([self._programs / program, *arguments], self._folder, env=environment, **options)

    def _send(self, how: str, kind: str, count: int, seconds: float, first: int = 0) -> Figures:
        print(json.dumps([how, kind, first, count, seconds]), file=self._client.stdin, flush=True)
        ready, _, _ = select.select([self._client.stdout], [], [], seconds + PATIENCE_SECONDS)
        if not (line := ready and self._client.stdout.readline()):
            raise self._failure("the client did not answer")
        return json.loads(line)

    @contextmanager
    def _workers(
        self, kind: str, imports: str = "", most: int | None = None
    ) -> Generator[list[subprocess.Popen[Any]]]:
        self._finished[:] = bytes(self._backlog)
        commands = self._system.workers.get(kind, self._system.workers["sync"])[:most]
        with ExitStack() as stack:
            yield [stack.enter_context(self._start(command, imports)) for command in commands]

    def _count(self) -> int:
        return self._finished[:].count(1)

    def _wait(self, jobs: float, seconds: float, workers: list[subprocess.Popen[Any]]) -> None:
        end = time.perf_counter() + seconds
        while self._count() < jobs and time.perf_counter() < end:
            if any(each.poll() is not None for each in workers):
                raise self._failure("a worker has ended")
            time.sleep(0.01)

    def _require(self, jobs: int, workers: list[subprocess.Popen[Any]]) -> None:
        self._wait(jobs, PATIENCE_SECONDS, workers)
        if self._count() < jobs:
            raise self._failure(f"{self._count()} of {jobs} jobs have run")

    def _failure(self, what: str) -> RuntimeError:
        return RuntimeError(
            f"{self._system.module}: {what}. The log ends with:\n{(self._folder / 'log').read_text()[-2000:]}"
        )


def _shared_memory(size: int, stack: ExitStack) -> int:
    descriptor = os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)
    stack.callback(os.close, descriptor)
    os.ftruncate(descriptor, size)
    return descriptor


def _rates(jobs: float, seconds: float, cpu: float) -> Figures:
    return {"jobs": jobs, "per_second": jobs / seconds, "cpu_us": cpu / jobs * 1e6}


WORKLOADS: Final[Mapping[str, Callable[[Deployment], Figures]]] = {
    "quiet": Deployment.run_quietly,
    "paced": partial(Deployment.enqueue, how="paced", seconds=4),
    "enqueue": partial(Deployment.enqueue, how="one_by_one"),
    "callers": partial(Deployment.enqueue, how="concurrently"),
    "drain": partial(Deployment.drain, kind="sync"),
    "asyncio": partial(Deployment.drain, kind="sleep"),
    "json-5": partial(Deployment.run_whole, kind="json-5"),
    "json-200": partial(Deployment.run_whole, kind="json-200"),
    "model-5": partial(Deployment.run_models, kind="model-5"),
    "model-200": partial(Deployment.run_models, kind="model-200"),
    "bulk": partial(Deployment.enqueue, how="in_bulk"),
    "first-job": Deployment.time_first_job,
    "backlog": Deployment.run_backlog,
    "steady": Deployment.run_steadily,
    "start": partial(Deployment.start_ten, kind="hold"),
    "start-fresh": partial(Deployment.start_ten, kind="hold-fresh"),
}
