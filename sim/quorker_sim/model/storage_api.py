"""Storage API calls, with which callers build their own lifecycle of jobs.

These calls follow no table of states. Their jobs, queues and locks are the same as those of the
store's own lifecycle, and either side may move them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from quorker_core.jobs.commands import catalogue as c
from quorker_sim.model.jobs import ENDED, ModelJob, ModelLock
from quorker_sim.model.room import ModelRoom


@dataclass
class Fetched:
    """A job that `FetchNext` returned. `session`: 0 for a caller without one."""

    job_id: str
    queue: str
    session: int
    renewed: int
    limit_key: str


class ModelStore(ModelRoom):
    """All rules of jobs. `fetched`: by token, the longest without renewal first."""

    def __init__(self, note: Callable[[str], None]) -> None:
        super().__init__(note)
        self.fetched: dict[int, Fetched] = {}
        self.foreign: dict[str, None] = {}  # jobs that storage API calls moved
        self._told: Any = None  # the store's value of the current call
        self._session = 0
        self._handlers: dict[type[Any], Callable[[Any], Any]] = {
            c.CreateJob: self._create,
            c.SetJobParameter: self._set_parameter,
            c.SetJobState: self._set_state,
            c.AddJobState: self._add_state,
            c.ExpireJob: self._expire,
            c.PersistJob: lambda op: self._set_expiry(op.job_id, 0),
            c.AddToQueue: self._add_to_queue,
            c.FetchNext: self._fetch_next,
            c.AckFetched: lambda op: self._pop_fetched(op.token) is not None,
            c.RequeueFetched: self._requeue,
            c.RenewFetched: self._renew,
            c.TryLock: self._try_lock,
            c.Unlock: self._unlock,
        }

    def knows(self, kind: type[Any]) -> bool:
        return kind in self._handlers

    def perform(self, op: Any, told: Any, session: int) -> Any:
        """The value of one call. `told`: the store's value, for the id or token that only it can
        make."""
        self._told, self._session = told, session
        return self._handlers[type(op)](op)

    def what_forbids(self, job_id: str) -> str:
        """The promise that starting this job would break, or ""."""
        job, rules = self.jobs.get(job_id), self.rules_of(job_id)
        if job_id in self.too_late or (job is not None and 0 < job.start_by <= self.wt):
            return "not too late [J23]"
        if job is None:
            return ""
        if self.holder(job_id) is not None:
            return "one holder [J3]"
        if job.due_wt > self.wt and not 0 < job.due_lt <= self.lt:
            return "not before it is due [T6]"
        if self.is_callback(job) and job.state not in ("Enqueued", "Scheduled"):
            return "callbacks come last [J20]"
        if job.state == "Succeeded":
            return "completed once [J7]"
        if self.is_full(rules):
            return "within its limit [J21]"
        return "" if self.has_capacity(rules) else "within its rate [J22]"

    # ------------------------------------------------------------------ jobs

    def _create(self, op: c.CreateJob) -> str:
        job_id = op.job_id or str(self._told)
        old = self.jobs.get(job_id)
        if old is not None and not op.job_id:
            return f"an id that no job has, unlike {job_id}"
        if old is not None:
            self.revoke(old)
            self.drop(job_id)
        job = ModelJob(job_id, c.NewJob(op.task, op.args, op.queue), "", self.change())
        job.expires = max(1, self.lt + op.expire_in_ms)
        job.parameters = dict(op.parameters)
        self.jobs[job_id] = job
        self.touched[job_id] = self.foreign[job_id] = None
        return job_id

    def _set_parameter(self, op: c.SetJobParameter) -> bool:
        job = self.jobs.get(op.job_id)
        if job is not None:
            job.parameters[op.name] = op.value
            self.touched[op.job_id] = None
        return job is not None

    def _set_state(self, op: c.SetJobState) -> bool:
        self.foreign[op.job_id] = None
        job = self.jobs.get(op.job_id)
        if job is None:
            return False
        if op.state != "Processing":
            self.revoke(job)
            job.token = 0
        self.move(job, op.state)
        job.start_by = 0
        if op.state == "Awaiting" and self.state_of(job.parent) in ENDED:
            self.leave_unresolved(job.parent)
        return True

    def _add_state(self, op: c.AddJobState) -> bool:
        job = self.jobs.get(op.job_id)
        if job is not None:
            self.remember(job, op.state)
        return job is not None

    def _expire(self, op: c.ExpireJob) -> bool:
        self.foreign[op.job_id] = None
        job = self.jobs.get(op.job_id)
        if op.expire_in_ms is not None:
            return self._set_expiry(op.job_id, max(1, self.lt + op.expire_in_ms))
        if job is None or job.state not in self.kept:
            return self._set_expiry(op.job_id, 0)
        return self._set_expiry(op.job_id, self.lt + self.retention(job) or 1)

    def _set_expiry(self, job_id: str, expires: int) -> bool:
        job = self.jobs.get(job_id)
        if job is not None:
            job.expires = expires
        return job is not None

    # ------------------------------------------------------------------ fetched jobs

    def _add_to_queue(self, op: c.AddToQueue) -> None:
        job = self.jobs.get(op.job_id)
        self.place(op.queue, 0 if job is None else job.spec.priority, op.job_id)

    def _fetch_next(self, op: c.FetchNext) -> Any:
        for name in [name for name in op.queues if name not in self.paused]:
            while (place := self.first(name)) is not None:
                self.queues[name].remove(place)
                job = self.jobs.get(place[2])
                if job is not None and not self.is_late(job):
                    return job.id, name, self._lend(job, name)
        return None

    def _lend(self, job: ModelJob, queue: str) -> int:
        token = int(self._told[2]) if self._told else 0
        if token in self.fetched:
            return 0
        self.foreign[job.id] = None
        self.fetched[token] = Fetched(job.id, queue, self._session, self.lt, self.rules_of(job.id).key)
        self.begin(job)
        if self._session:
            self.sessions[self._session].held.append(token)
        return token

    def _pop_fetched(self, token: int) -> Fetched | None:
        lent = self.fetched.pop(token, None)
        if lent is not None and lent.session:
            self.sessions[lent.session].held.remove(token)
        return lent

    def _requeue(self, op: c.RequeueFetched) -> bool:
        lent = self._pop_fetched(op.token)
        if lent is not None:
            self._return(lent)
        return lent is not None

    def _return(self, lent: Fetched) -> None:
        """Puts it at the head of its queue, unless the job ended."""
        job = self.jobs.get(lent.job_id)
        if job is not None and job.state not in ENDED:
            job.expires = 0
            self.put(job, head=True, queue=lent.queue)

    def _renew(self, op: c.RenewFetched) -> bool:
        lent = self.fetched.pop(op.token, None)
        if lent is not None:
            lent.renewed = self.lt
            self.fetched[op.token] = lent
        return lent is not None

    def part_with(self, held: str | int, *, lost: bool) -> None:
        if isinstance(held, str):
            super().part_with(held, lost=lost)
        elif lost:
            self._lose_fetched(held)
        else:
            self._requeue(c.RequeueFetched(held))

    def _lose_fetched(self, token: int) -> None:
        """Its holder is lost, or did not renew it in time."""
        lent = self._pop_fetched(token)
        job = None if lent is None else self.jobs.get(lent.job_id)
        if lent is None or job is None or job.state in ENDED:
            return
        job.lost += 1
        if job.lost < self.lost_max:
            self._return(lent)
        else:
            self.withdraw(job)
            self.enter(job, "Quarantined")

    def reclaim(self, invisibility_ms: int) -> int:
        """Takes back a piece of what was not renewed, the newest first. Returns how many."""
        stale = [token for token, lent in self.fetched.items() if lent.renewed + invisibility_ms <= self.lt]
        piece = stale[: self.piece]
        for token in reversed(piece):
            self._lose_fetched(token)
        return len(piece)

    def holders_of(self, key: str) -> int:
        return super().holders_of(key) + sum(lent.limit_key == key for lent in self.fetched.values())

    def all_held(self) -> set[str | int]:
        return super().all_held() | {lent.job_id for lent in self.fetched.values()}

    # ------------------------------------------------------------------ locks

    def _try_lock(self, op: c.TryLock) -> int:
        self.expire_lock(op.resource)
        lock = self.locks.get(op.resource)
        if lock is None and self.has_all_locks:
            return 0
        if lock is None:
            expires = self.lt + max(1, op.lease_ms)
            lock = ModelLock(0, int(self._told or 0), 0, expires, self.change(), owner=op.owner)
            self.locks[op.resource] = lock
        elif lock.owner != op.owner:
            return 0
        lock.expires = max(lock.expires, self.lt + op.lease_ms)
        return lock.token or -1  # 0 would mean that the lock is taken

    def _unlock(self, op: c.Unlock) -> bool:
        lock = self.locks.get(op.resource)
        if lock is None or lock.owner != op.owner:
            return False
        self.pass_on(op.resource)
        return True
