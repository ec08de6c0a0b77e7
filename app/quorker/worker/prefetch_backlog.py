"""Tracks the jobs that a worker has received and not started, and how many it prefetches.

A job that was granted for a free slot starts at once. A prefetched job is held until another job
ends. Three rules keep a held job from waiting behind a long one:

* The worker prefetches only tasks whose latest `STREAK_MIN` jobs were all short.
* It prefetches as many jobs as it has finished in its last `WINDOW_SECONDS` of work. So at its
  present speed, it starts each of them within that time. Idle time does not count, because a worker
  that mostly waits for a slow disk would otherwise never prefetch enough to stop waiting.
* If a job is still held after `HOLD_SECONDS`, all held jobs return to their queues, and the worker
  measures its speed anew.

Free slots of other workers are filled first. A held job returns to the front of its queue, and no
attempt is counted. If a worker process dies, only the job that was running uses up an attempt. The
guide to workers lists the jobs that are never prefetched.
"""

import math
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import trio

from quorker.context import JobContext
from quorker.durable.run import BodyRun
from quorker.worker.timeouts import ReusedScope
from quorker_core.jobs.commands.catalogue import PrefetchJobs
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_transport.machine import this_machine

SHORT_SECONDS: Final = 0.1
STREAK_MIN: Final = 16
WINDOW_SECONDS: Final = 0.05
HOLD_SECONDS: Final = 0.15
PREFETCH_MAX: Final = 256
TASKS_MAX: Final = 64  # This many task names always fit into a command.


@dataclass(slots=True, eq=False)
class GrantedJob:
    """A job from its arrival at the worker to its report. Times are from `time.monotonic()`."""

    grant: JobGrant
    arrived: float
    shutdown: threading.Event  # Set when the worker shuts down.
    make_context: Callable[[GrantedJob], JobContext]
    began: float | None = None
    ended: float | None = None  # Set if the outcome has waited in the pipe of a worker process.
    scope: ReusedScope | trio.CancelScope | None = None  # Set while the attempt runs or waits.
    interrupt: trio.CancelScope | None = None  # Set while a task runs that can get a grace period.
    stop_reason: str = ""
    has_lost_lease: bool = False
    on_lost_lease: tuple[Callable[[], None], ...] = ()
    postpone_ms: int = 0
    knows_time_is_up: bool = False
    arguments: bytes | None = None  # These two are set if they were loaded before the hooks of filters.
    body_run: BodyRun | None = None
    _context: JobContext | None = None

    def context(self) -> JobContext:
        """Return what `current_job` shows. It is made on first use, as most jobs never read it."""
        if self._context is None:
            self._context = self.make_context(self)
        return self._context

    @property
    def is_cancelled(self) -> bool:
        return bool(self.stop_reason)

    @property
    def is_shutting_down(self) -> bool:
        return self.shutdown.is_set()

    def on_time_up(self) -> None:
        self.knows_time_is_up = True

    def lose_lease(self) -> None:
        self.has_lost_lease = True
        for notify in self.on_lost_lease:
            notify()

    def stop(self, reason: str, *, with_grace: bool = False) -> None:
        """Cancel the attempt, or with `with_grace` begin its grace period if it can have one. If
        this is called twice, the first reason is kept."""
        self.stop_reason = self.stop_reason or reason
        if with_grace and self.interrupt is not None:
            self.interrupt.cancel()
        elif self.scope is not None:
            self.scope.cancel()


class Backlog:
    """Decides which job starts next. The caller of `take` must decrement `busy` when the job's slot
    is free again."""

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.busy = 0
        self.held: deque[GrantedJob] = deque()
        self._ready: deque[GrantedJob] = deque()
        self._share = 0  # The number of prefetched jobs per slot, computed when the latest jobs arrived.

    def add(self, jobs: Iterable[GrantedJob]) -> None:
        for job in jobs:
            (self.held if job.grant.is_prefetched else self._ready).append(job)
        self._share = len(self.held) // max(1, self.slots)

    @property
    def startable(self) -> int:
        """Return the number of jobs that have a slot now."""
        ready = len(self._ready)
        return max(ready, min(ready + len(self.held), self.slots - self.busy)) if self.held else ready

    @property
    def release_at(self) -> float:
        """Return the time at which the oldest prefetched job has waited too long to start."""
        return self.held[0].arrived + HOLD_SECONDS if self.held else math.inf

    def take(self, now: float) -> GrantedJob | None:
        """Return the next job and occupy a slot with it, or return None if no job can start."""
        if self._ready:
            self.busy += 1
            return self._ready.popleft()
        if self.held and self.busy < self.slots and now < self.held[0].arrived + HOLD_SECONDS:
            self.busy += 1
            return self.held.popleft()
        return None

    def take_similar(self, grant: JobGrant, count_max: int) -> list[GrantedJob]:
        """Take the next prefetched jobs as long as they have the same task and timeout as `grant`.
        Take at most one slot's share, so that jobs remain for the other slots."""
        held = self.held
        taken = list[GrantedJob]()
        if not self.slots or this_machine().job_clock.monotonic() >= self.release_at:
            return taken
        count = min(count_max, self._share, len(held))
        while len(taken) < count and _is_similar(held[0].grant, grant):
            taken.append(held.popleft())
        return taken

    def put_back(self, jobs: Iterable[GrantedJob]) -> None:
        """Return prefetched jobs to the backlog, in the order in which they were granted."""
        self.held = deque(sorted([*jobs, *self.held], key=lambda job: job.grant.token))


def _is_similar(one: JobGrant, other: JobGrant) -> bool:
    return one.task == other.task and one.timeout_ms == other.timeout_ms


class PrefetchRun:
    """Holds the prefetched jobs that were sent to a worker process in the same message as the
    current job, and that run after it in the same slot. The pool adds these jobs, and may return
    them to the backlog. For the next jobs that have already succeeded, it puts the result and the
    time of the end into `gathered`."""

    def __init__(self, backlog: Backlog, on_put_back: Callable[[], None]) -> None:
        self.following: deque[GrantedJob] = deque()
        self.gathered: list[tuple[bytes, float]] = []
        self._backlog = backlog
        self._on_put_back = on_put_back

    def extend(self, first: JobGrant, count_max: int) -> list[JobGrant]:
        """Add prefetched jobs that can follow the job `first`, and return their grants."""
        self.following += self._backlog.take_similar(first, count_max)
        return [job.grant for job in self.following]

    def take_succeeded(self, began: float | None) -> Iterator[tuple[GrantedJob, bytes]]:
        """Remove the following jobs that have succeeded, and yield each with its result. The first
        one began at `began`. Each later job, including the next one that stays, began when the job
        before it ended."""
        gathered, self.gathered = self.gathered, []
        for result, ended in gathered:
            job = self.following.popleft()
            job.began = began
            job.ended = ended
            began = ended
            yield job, result
        self.following[0].began = began

    def cut_short(self) -> None:
        """Return the following jobs to the backlog, once it is certain that they will not start."""
        if self.following:
            self._backlog.put_back(self.following)
            self.following.clear()
            self._on_put_back()


class RecentJobs:
    """Tracks the jobs that ended recently, to decide which jobs the worker should prefetch."""

    def __init__(self, slots: int = 1) -> None:
        # Jobs that start together also end together, and then each slot needs its next job at once.
        self._count_max = max(PREFETCH_MAX, slots)
        self.forget()

    def forget(self) -> None:
        """Forget the jobs that have ended so far, and measure the worker's speed from the start."""
        self._worked = 0.0  # This clock advances only while the worker has jobs.
        self._latest_end = -math.inf
        self._short_ends: deque[float] = deque(maxlen=self._count_max)  # times on the clock `_worked`
        self._streaks: dict[str, int] = {}

    def add(self, task: str, arrived: float, began: float, ended: float) -> None:
        self._worked += ended - max(arrived, self._latest_end)
        self._latest_end = ended
        if ended - began < SHORT_SECONDS:
            self._short_ends.append(self._worked)
            # Insert the key again, so that the task that ran most recently comes last in the dict.
            self._streaks[task] = self._streaks.pop(task, 0) + 1
        else:
            self._streaks.pop(task, None)

    def prefetch_request(self) -> PrefetchJobs | None:
        """Return the command that requests jobs beyond the worker's slots, or None."""
        since = self._worked - WINDOW_SECONDS
        while self._short_ends and self._short_ends[0] < since:
            self._short_ends.popleft()
        tasks = [task for task, streak in self._streaks.items() if streak >= STREAK_MIN]
        count = len(self._short_ends)
        return PrefetchJobs(count, tuple(tasks[-TASKS_MAX:])) if tasks and count > 1 else None
