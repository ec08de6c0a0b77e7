"""What time does: limits, rates and latest starts, and the maintenance that leaders propose.

The next job is found by walking its queue: the first that no limit blocks and that passes no job of
the same key. Rates follow the textbook generic cell rate algorithm.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorker_core.jobs.commands.new_job import StartRules
from quorker_sim.model.batches import ModelBatches
from quorker_sim.model.jobs import ModelJob, ModelSession

CLOCK_ERROR_MS: Final = 1000  # by as much the clocks of healthy members may differ
BEFORE_ITS_START: Final = ("Enqueued", "Scheduled", "Awaiting")


class ModelStarts(ModelBatches):
    """`used_until`: by key, when its rate would have spread all starts, in µs of log time.

    `shut`: keys whose rate blocks starts. `wakes`: by key, when that is checked again.
    """

    def __init__(self, note: Callable[[str], None]) -> None:
        super().__init__(note)
        self.used_until: dict[str, int] = {}
        self.shut: set[str] = set()
        self.wakes: dict[str, int] = {}
        self.too_late: set[str] = set()  # jobs that ended unstarted

    # ------------------------------------------------------------------ limits and rates

    def first(self, queue: str) -> tuple[int, int, str] | None:
        held_up: set[str] = set()
        for place in self.queues[queue]:
            rules = self.rules_of(place[2])
            if not rules.key or (rules.key not in held_up and self.has_capacity(rules)):
                return place
            held_up.add(rules.key)
        return None

    def rules_of(self, job_id: str) -> StartRules:
        job = self.jobs.get(job_id)
        return StartRules() if job is None or job.spec.start is None else job.spec.start

    def has_capacity(self, rules: StartRules) -> bool:
        return not self.is_full(rules) and not (rules.rate and rules.key in self.shut)

    def is_full(self, rules: StartRules) -> bool:
        return 0 < rules.limit <= self.holders_of(rules.key)

    def holders_of(self, key: str) -> int:
        """How many jobs of the key run."""
        held = [held for session in self.sessions.values() for held in session.held if isinstance(held, str)]
        return sum(self.rules_of(job_id).key == key for job_id in held)

    def begin(self, job: ModelJob) -> None:
        """A job starts: it is not late, and its rate may shut its key."""
        job.start_by = 0
        rules = self.rules_of(job.id)
        if job.waited:
            job.waited = False
            self.note("started after waiting for its key")
        if not rules.rate:
            return
        key, now = rules.key, self.lt * 1000
        each = (rules.rate_ms * 1000 + rules.rate - 1) // rules.rate
        is_first = key not in self.used_until
        self.used_until[key] = max(self.used_until.get(key, 0), now) + each
        free = self.used_until[key] - each * (rules.burst - 1)
        if free > now:
            self.shut.add(key)
            self.wakes[key] = (free + 999) // 1000
            if not is_first:
                self.note("rate of a key used up")
        else:
            self.shut.discard(key)
            self.wakes[key] = (self.used_until[key] + 999) // 1000

    def open_keys(self) -> None:
        """Each entry begins by reopening keys whose time has come."""
        rows = sorted((at, key) for key, at in self.wakes.items())[: self.piece]
        for at, key in rows:
            if at > self.lt:
                break
            self.shut.discard(key)
            del self.wakes[key]
            if self.used_until[key] > self.lt * 1000:
                self.wakes[key] = (self.used_until[key] + 999) // 1000

    def grant(self, session: ModelSession, job: ModelJob) -> None:
        super().grant(session, job)
        self.begin(job)
        if self.is_full(self.rules_of(job.id)):
            self.note("limit of a key reached")

    # ------------------------------------------------------------------ too late

    def start(self, job: ModelJob) -> None:
        """Its time to start begins with its first enqueue or schedule."""
        rules = self.rules_of(job.id)
        due = self.wt + job.spec.delay_ms if job.spec.at_wt is None else job.spec.at_wt
        if rules.within_ms and not job.deliveries:
            limit = max(due, self.wt) + rules.within_ms
            job.start_by = min(job.start_by or limit, limit)
        super().start(job)

    def move(self, job: ModelJob, state: str, *, due: int = 0) -> None:
        super().move(job, state, due=due)
        if state not in BEFORE_ITS_START:
            job.start_by = 0

    def revive(self, job: ModelJob) -> None:
        super().revive(job)
        job.start_by = 0

    def is_late(self, job: ModelJob) -> bool:
        if not 0 < job.start_by <= self.wt:
            return False
        self.too_late.add(job.id)
        self.unput(job.id)
        self.enter(job, "Deleted")
        return True

    # ------------------------------------------------------------------ maintenance: returns counts

    def release_due(self) -> int:
        waiting = sorted((job.start_by, job.id) for job in self.jobs.values() if job.start_by)
        late = [job_id for _, job_id in waiting[: self.piece] if self.is_late(self.jobs[job_id])]
        scheduled = [job for job in self.jobs.values() if job.due_wt]
        first = sorted(scheduled, key=lambda job: (job.due_wt, job.entered))[: self.piece]
        due = [job for job in first if job.due_wt <= self.wt]
        delayed = sorted((job for job in scheduled if job.due_lt), key=lambda job: (job.due_lt, job.entered))
        for job in delayed[: self.piece - len(due)]:
            if job.due_lt + CLOCK_ERROR_MS <= self.lt and job not in due:
                self.note("delay ended by log time")
                due.append(job)
        for job in due:
            self.enqueue(job)
        return len(late) + len(due) + self.resolve(self.piece)

    def time_out(self) -> int:
        late = sorted((at, self.jobs[job_id].token, job_id) for job_id, at in self.deadlines.items())
        due = [entry for entry in late[: self.piece] if entry[0] <= self.lt]
        for _, token, job_id in due:
            job = self.jobs[job_id]
            self.withdraw(job)
            self.spend_attempt(job, token, final=False)
        return len(due)

    def evict_jobs(self) -> tuple[int, int]:
        """(jobs, queue places). Continuations of an old job are deleted before it, and count."""
        held = self.all_held()
        free = [job for job in self.jobs.values() if job.expires and job.id not in held]
        rows = sorted((job.expires, job.created, job.id) for job in free)[: self.piece]
        evicted = orphans = spent = 0
        for expires, _, job_id in rows:
            if expires > self.lt or spent >= self.piece or job_id in self.unresolved:
                break
            if self.jobs[job_id].expires != expires:
                continue
            spent += 1 + self.delete_children(job_id, self.piece - spent)
            if self.children(job_id):
                break
            orphans += self.drop(job_id)
            evicted += 1
        return evicted, orphans

    def all_held(self) -> set[str | int]:
        """Jobs with a holder are not evicted."""
        return {held for session in self.sessions.values() for held in session.held}

    def drop(self, job_id: str) -> int:
        """Returns how many queue places it leaves."""
        job = self.jobs.pop(job_id)
        self.touched[job_id] = None
        if self.unique.get(job.spec.unique_key) == (job_id, 0):
            del self.unique[job.spec.unique_key]
        self.bury(job)
        return self.unput(job_id)

    def evict_batches(self) -> int:
        rows = sorted((batch.expires, batch.id) for batch in self.batches.values() if batch.expires)
        evicted = spent = 0
        for expires, batch_id in rows[: self.piece]:
            reference = self.batches[batch_id].reference
            if expires > self.lt or spent >= self.piece or reference in self.unresolved:
                break
            spent += 1 + self.delete_children(reference, self.piece - spent)
            if self.children(reference):
                break
            del self.batches[batch_id]
            evicted += 1
        return evicted

    def delete_children(self, parent_id: str, limit: int) -> int:
        waiting = self.children(parent_id)[:limit]
        for child in waiting:
            self.enter(child, "Deleted")
        return len(waiting)

    def expire_keys(self) -> int:
        due = sorted((held[1], key) for key, held in self.unique.items() if held[1])[: self.piece]
        gone = [key for expires, key in due if expires <= self.lt]
        for key in gone:
            del self.unique[key]
        return len(gone)

    def expire_locks(self) -> int:
        due = sorted((lock.expires, name) for name, lock in self.locks.items() if lock.expires)[: self.piece]
        gone = [name for expires, name in due if expires <= self.lt]
        for name in gone:
            self.pass_on(name)
        return len(gone)
