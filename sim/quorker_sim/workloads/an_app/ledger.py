"""Collects what the processes of a run have asked for and seen, and what the log has done."""

from collections import Counter
from collections.abc import Callable, Container, Generator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple, TypeAlias

import trio

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.history.moving import decode_record
from quorker_core.jobs.kernel.state import INDEX_MAX
from quorker_core.jobs.levels import LEVEL_3
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENQUEUED, FAILED, PROCESSING
from quorker_core.jobs.store import JobStore
from quorker_sim.cluster.cases.lease_situations import DISTURBING
from quorker_sim.cluster.cases.operations import OpKind, UseOp
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.workloads.an_app.calls import Features
from quorker_sim.workloads.an_app.timeline import (
    AS_DECLARED,
    IN_BOUNDS,
    AppliedEntry,
    Intents,
    JobTimeline,
    name_of,
    require,
)
from quorker_sim.world.phrases import listed

FAST_NS: Final = 1_000_000
HELD_SECONDS: Final = 0.3  # twice as long as a worker holds a prefetched job
STEP_TRIES: Final = 2
UNLIMITED_BYTES: Final = 1 << 30  # a size limit that the history never reaches
Fact: TypeAlias = Callable[[JobTimeline], object]
Facts: TypeAlias = list[tuple[int, Fact]]
"""Lists facts, each with the commit index at which it happened. A fact is a function that updates
or checks the timeline."""


def position_of(store: JobStore) -> int:
    """Return a log index that keeps growing across restores from a backup."""
    return store.epoch * (INDEX_MAX + 1) + store.applied_index


class Ledger:
    """Applies each observed fact to the `JobTimeline`. The facts are kept, so that the timeline can
    be rebuilt when a backup is restored.

    `era` counts the restores. An answer is not checked if a restore came between it and its
    request.
    """

    def __init__(self, world: StackWorld) -> None:
        case = world.case
        self.world = world
        self.features = Features(case.seed)
        self.has_default_sizes = any(op.action == "fill" for op in case.subject.ops_of(UseOp))
        self.intents = Intents(
            is_quiet=not case.plan
            and not case.subject.spares
            and not case.subject.machine.snapshot_failure_ppm
        )
        self.intents.is_quiet &= all(op.action not in DISTURBING for op in case.subject.ops_of(UseOp))
        self.intents.is_fast = all(
            each.median_ns <= FAST_NS and each.latency != "heavy" for each in (case.network, case.disk)
        )
        if case.subject.voters == 1 and case.subject.jobs.colocated:
            # A single member can commit its own client's commands without I/O. The simulator sees
            # such commits late, so it cannot judge delays.
            self.intents.is_fast = False
        self.timeline = JobTimeline(self.intents)
        self.store = JobStore()  # the store after the newest entry
        self.era = 0
        self.ended_by_restore: list[trio.CancelScope] = []
        self.removed: list[Job] = []  # the jobs that the newest entry has removed from memory
        self.level = 0
        self.executions = Counter[str]()  # how often each step and undo has run
        # The era, token, job id and limit of each piece of a task's code that is at work.
        self.at_work: list[tuple[int, int, str, object]] = []
        self.changed_at: dict[str, float] = {}  # the true time at which a job last changed
        self.returned_at: dict[int, float] = {}  # the true time at which a task returned, by token
        # True if all members may lack the same records of the history.
        self.may_have_gaps = bool(case.subject.spares and case.plan)
        self.has_small_disks = any(op.action == "fail-jobs" for op in case.subject.ops_of(UseOp))
        self._is_limited = False  # A size limit may remove jobs from the history.
        self._prefetches = Prefetches(
            {f"{host}{op.node}" for op in case.subject.ops if op.kind is OpKind.CLOSE for host in "cn"}
        )
        self._facts: Facts = []
        self._watchers: list[Callable[[], None]] = []
        self._order = self._lt = self._wt = 0

    @property
    def is_history_whole(self) -> bool:
        """Return whether each member has all records of the history, and no clock went back."""
        return self.intents.is_quiet and not self.may_have_gaps

    def record(self, fact: Fact) -> None:
        """Apply a fact to the timeline, which checks it, and keep the fact. A violation ends the
        run, without passing through the code under test."""
        try:
            fact(self.timeline)
        except Exception as error:  # noqa: BLE001  # reported as a violation
            self.world.fail(error)
        self._facts.append((self.timeline.index, fact))

    def on_applied(self, store: JobStore, outcome: ApplyResult) -> None:
        """Record the jobs that the newest entry of `store` has changed."""
        self.store = store
        changed: list[Job] = [
            store.jobs[job_id]
            for jobs in store.index.states.values()
            for _, job_id in jobs.after(self._order)
        ]
        moved = (each for each in outcome.records if each.job_id and each.changed > self._order)
        changed += [decode_record(each.data)[0] for each in moved]
        # Without a history, a full store can evict a job in the same entry in which it has ended.
        known = {job.id for job in changed}
        changed += [job for job in self.removed if job.order > self._order and job.id not in known]
        self.removed.clear()
        changed = sorted((job for job in changed if name_of(job)), key=lambda job: job.order)
        elapsed_ms = max(0, store.lt - self._lt, store.wt - self._wt) if self._wt else 0
        self._order = store.order
        self._lt = store.lt
        self._wt = store.wt
        self.level = store.level
        applied = AppliedEntry(
            position_of(store), elapsed_ms, changed, outcome.records, outcome.evicted, store.level
        )
        for job in changed:
            self._check_delay(job)
            self._check_tries(store, job)
        self.record(lambda timeline: timeline.on_applied(applied))
        if self.intents.is_quiet:
            self._prefetches.on_applied(self.timeline, changed, outcome, self.intents.moved)
        was_limited, self._is_limited = self._is_limited, store.history.max_bytes < UNLIMITED_BYTES
        if was_limited or self._is_limited:
            self.record(lambda timeline: timeline.excuse([*timeline.on_disk]))
        if self.has_small_disks:  # A lack of space may remove any job that has not failed.
            routine = [each.job_id for each in outcome.records if each.state != FAILED]
            self.record(lambda timeline: timeline.excuse(routine))
        if not store.history.max_bytes and (purged := [*self.timeline.on_disk.values()]):
            self.record(lambda timeline: timeline.purged.update(each.number for each in purged))
        self.changed_at |= dict.fromkeys((job.id for job in changed), self.world.seconds())
        for look in self._watchers:
            look()

    @contextmanager
    def watching(self, process: Process, look: Callable[[], None]) -> Generator[None]:
        """Call `look` now, and after each log entry that is committed during the block."""
        if not process.is_dead:
            process.on_io()
        look()
        self._watchers.append(look)
        try:
            yield
        finally:
            if not process.is_dead:
                process.on_io()
            self._watchers.remove(look)

    def on_level_raised(self, store: JobStore) -> None:
        """Record what a raise from format level 3 does to delayed jobs. The raise adds `due_lt` to
        their current state and keeps their order, so `on_applied` does not see them as changed."""
        if self.level == LEVEL_3.level:
            index = position_of(store)
            due_lts = {job_id: due_lt for due_lt, _, job_id in store.index.delays}
            self.record(lambda timeline: timeline.on_delays_derived(index, due_lts))

    def _check_delay(self, job: Job) -> None:
        """Check that a worker did not keep a job too long without starting it, or a result without
        reporting it."""
        old = self.timeline.jobs.get(job.id)
        intents = self.intents
        if (
            old is None
            or not old.token
            or old.token == job.token
            or not (intents.is_quiet and intents.is_fast)
        ):
            return
        now = self.world.seconds()
        if not self.timeline.has_started(old.token):
            held = now - self.changed_at[job.id]
            problem = f"a worker keeps {job.id} for {held:.3f} s, instead of starting or returning it"
            require(held <= HELD_SECONDS, IN_BOUNDS, problem, token=old.token)
        late = now - self.returned_at.get(old.token, now)
        problem = f"a worker reports {job.id} only {late:.3f} s after its task has ended"
        require(late <= HELD_SECONDS, IN_BOUNDS, problem, token=old.token)

    def _check_tries(self, store: JobStore, job: Job) -> None:
        for record in store.steps.of(job.id).records.values():
            if record.place.rpartition("/")[2].startswith(("reserve", "look_up")):
                is_right = (
                    record.tries == STEP_TRIES if record.state == "failed" else record.tries <= STEP_TRIES
                )
                problem = f"is {record.state} in try {record.tries} of {STEP_TRIES}"
                require(is_right, AS_DECLARED, f"step {record.place} of {job.id} {problem}", job=job.id)

    def facts_until(self, index: int) -> Facts:
        return [each for each in self._facts if each[0] <= index]

    def timeline_of(self, facts: Facts) -> JobTimeline:
        timeline = JobTimeline(self.intents)
        for _, fact in facts:
            fact(timeline)
        return timeline

    def go_back(self, facts: Facts, backup: JobStore, restored: JobStore) -> None:
        """Reset the ledger to the time of a restored backup. `facts` are those that were recorded
        up to that backup."""
        self.era += 1
        while self.ended_by_restore:
            self.ended_by_restore.pop().cancel()
        self.intents.is_quiet = False
        self._facts = [*facts]
        self.timeline = self.timeline_of(facts)
        self._order = backup.order
        self._lt = backup.lt
        self._wt = backup.wt
        self.on_applied(restored, ApplyResult())


# --------------------------------------------------------------------- the order of prefetched jobs


class HeldJob(NamedTuple):
    token: int
    # The order is checked only among jobs with the same worker, queue and priority that one log
    # entry returned to the queue.
    together: tuple[object, ...]


class Prefetches:
    """Checks, in a run without faults, that prefetched jobs which a worker returns are granted
    again in their original order. Workers in `closing` may return jobs in any order."""

    def __init__(self, closing: Container[object]) -> None:
        self._closing = closing
        self._held: dict[str, HeldJob] = {}
        self._returned: dict[str, HeldJob] = {}

    def on_applied(
        self, timeline: JobTimeline, changed: Sequence[Job], outcome: ApplyResult, moved: Container[str]
    ) -> None:
        """Check the order of the job grants in a log entry. Jobs in `moved` are skipped, because an
        operator has requeued or rescheduled them."""
        for job in changed:
            held = self._held.pop(job.id, None)
            if job.state not in (ENQUEUED, PROCESSING) or job.id in moved:
                self._returned.pop(job.id, None)
            elif held and not timeline.has_started(held.token):
                self._returned[job.id] = held._replace(together=(*held.together, timeline.index))
        jobs = {job.id: job for job in changed}
        for notice in outcome.notices:
            if isinstance(grant := notice.payload, JobGrant) and grant.job_id in jobs:
                self._on_granted(grant, jobs[grant.job_id])

    def _on_granted(self, grant: JobGrant, job: Job) -> None:
        if own := self._returned.pop(job.id, None):
            ahead = [
                job_id
                for job_id, each in self._returned.items()
                if each.together == own.together and each.token < own.token
            ]
            problem = f"{job.id} overtakes {listed(ahead)}, which the worker had prefetched before it"
            require(not ahead, IN_BOUNDS, problem, job=(job.id, *ahead))
        worker = dict(job.current.data).get("worker") if job.current else None
        if grant.is_prefetched and worker not in self._closing:
            self._held[job.id] = HeldJob(grant.token, (worker, job.spec.queue, job.spec.priority))
