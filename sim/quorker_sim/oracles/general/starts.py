"""Checks which jobs start, by bounds that hold whatever the scheduler chooses.

No job starts beyond a limit, a rate or a pause [T7]. A job that nothing holds back is *free*. It
does not wait beside a free slot [F2], and only so many other jobs may pass it [F1].

The reference model predicts each grant, but these checks also cover the runs without it. Dispatch
is the last thing that an entry does, so a job that is free after an entry was free for all its
grants.
"""

from collections import Counter, defaultdict
from collections.abc import Container, Iterator
from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.jobs import WOKEN, Job, number_of
from quorker_core.jobs.records.lifecycle import ENDED, ENQUEUED, PROCESSING
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.general.calls import Accepted, enqueued_by
from quorker_sim.oracles.general.job_groups import JobGroups
from quorker_sim.world.phrases import format_duration
from quorker_sim.world.violation import Violation

LIMITED: Final = "within its limit"
PACED: Final = "within its rate"
TURNS: Final = "tenants take turns [F1]"
BUSY: Final = "no slot idles for fairness [F2]"
AT_ONCE: Final = "rules hold at once [F5]"
# Quotas are checked from this format level on, because earlier levels miscount durable jobs that
# woke up.
EXACT_QUOTAS: Final = 6
COUNTS_FREED_KEYS: Final = 8
_ADD_NO_OTHER_JOBS: Final = (c.EnqueueJobs, c.EnqueueBatch, c.KeepAlive, c.CompleteJob, c.CompleteJobs)
_NO_RULES: Final = c.StartOptions()


def _heirs_of_keys(accepted: Accepted) -> Iterator[str]:
    """Yield the tenant of each job that has got the unique key of an earlier continuation of its
    command. Below level 8, a quota does not count such a job."""
    for each in accepted:
        continuations: dict[str, str] = {}
        for spec, job_id in enqueued_by(*each):
            if spec.start and continuations.get(spec.unique_key, job_id) != job_id:
                yield spec.start.tenant
            if spec.unique_key and spec.parent_id:
                continuations[spec.unique_key] = job_id


class Starts:
    """Checks each job start against limits, quotas and fairness. `store` must have applied each log
    entry before the entry is passed to this class."""

    def __init__(self, store: JobStore, foreign: Container[str]) -> None:
        self._store = store
        self._foreign = foreign
        self._first_token = store.first_future_token  # the first token of the next entry
        # This maps each limit key to its rate, and to the time in µs until which earlier job starts
        # have used up that rate.
        self._paces: dict[str, tuple[object, int]] = {}
        self._rules_by_key = defaultdict[str, set[tuple[str, int, int]]](set)  # the tenant, limit and rate
        # For each queued job that nothing holds back, this counts how many jobs of each tenant have
        # started ahead of it.
        self._passed: dict[str, Counter[str]] = {}
        self._has_run: set[str] = set()
        # These are the queued jobs after the last entry. Those of one group meet the same limits.
        self._waiting = JobGroups(store, [ENQUEUED], attrgetter("spec.queue", "spec.priority", "spec.start"))

    def on_entry(self, accepted: Accepted, outcome: ApplyResult) -> None:
        store = self._store
        if any(isinstance(command, c.SetRule) for command, _ in accepted):
            self._paces.clear()
            self._passed.clear()
            self._first_token = store.first_future_token
        else:
            self._check_quotas(accepted)
        grants = [notice.payload for notice in outcome.notices if isinstance(notice.payload, c.JobGrant)]
        if any(isinstance(command, c.LendPlace) and value for command, value in accepted):
            # Skip this entry's job grants. A job that borrows another job's share of a limit may
            # start beyond that limit, and ahead of other tenants.
            grants.clear()
        started = [store.jobs[grant.job_id] for grant in grants if grant.token in store.leases]
        for grant in grants:
            self._check_prefetch(grant)
        for job in started:
            self._check_limits(job)
            self._check_rate(job)
        self._has_run.update(lease.job_id for lease in store.leases.values())
        self._check_waits(started, outcome)

    def _check_quotas(self, accepted: Accepted) -> None:
        """Check that no tenant that got new jobs exceeds its quota of waiting jobs. Entries with
        other commands, such as a requeue, are skipped, because those may exceed the quota."""
        store = self._store
        first_token, self._first_token = self._first_token, store.first_future_token
        if not store.run_rules or store.level < EXACT_QUOTAS:
            return
        if not all(isinstance(command, _ADD_NO_OTHER_JOBS) for command, _ in accepted):
            return
        new = [
            job.spec  # A call with a unique key may be answered with the new job of another tenant.
            for each in accepted
            for _, job_id in enqueued_by(*each)
            if number_of(job_id) >= first_token and (job := store.jobs.get(job_id))
        ]
        uncounted = _heirs_of_keys(accepted) if store.level < COUNTS_FREED_KEYS else ()
        for tenant in sorted({spec.start.tenant for spec in new if spec.start} - {"", *uncounted}):
            quota = store.run_rules.effective("tenant", tenant).waiting_max
            own = (job for job in store.jobs.values() if job.spec.start and job.spec.start.tenant == tenant)
            waiting = [job.id for job in own if not job.deliveries and job.state not in ENDED]
            if 0 < quota < len(waiting):
                raise Violation(
                    AT_ONCE,
                    f"the store accepts {len(waiting)} waiting jobs of the tenant {tenant}, but its quota is {quota}",
                    job=waiting,
                )

    def _rules(self, job: Job) -> c.StartOptions:
        rules = job.spec.start or _NO_RULES
        return self._store.run_rules.effective("limit", rules.key).applied_to(rules) if rules.key else rules

    def _running(self, rules: c.StartOptions, before_token: int = 1 << 63) -> tuple[int, int]:
        """Return how many jobs run with this key, and how many with this tenant."""
        leases = [each for each in self._store.leases.values() if each.token < before_token]
        return sum(each.limit_key == rules.key for each in leases), sum(
            each.tenant == rules.tenant for each in leases
        )

    def _obstacle(self, job: Job, before_token: int = 1 << 63) -> str:
        """Return the limit or pause that forbids a start of the job, or ""."""
        store = self._store
        rules = self._rules(job)
        of_key, of_tenant = self._running(rules, before_token) if job.spec.start else (0, 0)
        if rules.key and 0 < rules.limit <= of_key:
            return f"{of_key} running jobs of the key {rules.key}"
        if rules.tenant and 0 < store.run_rules.effective("tenant", rules.tenant).concurrency <= of_tenant:
            return f"{of_tenant} running jobs of the tenant {rules.tenant}"
        if rules.key and store.run_rules.effective("limit", rules.key).paused:
            return f"the pause of the key {rules.key}"
        queue = store.queues.get(job.spec.queue)
        return f"the pause of the queue {queue.name}" if queue and queue.paused else ""

    # ------------------------------------------------------------------ jobs that start

    def _check_prefetch(self, grant: c.JobGrant) -> None:
        if grant.is_prefetched and (job := self._store.jobs.get(grant.job_id)):
            is_early = job.spec.start or job.spec.unique_ms == UNTIL_START or job.lost or grant.steps
            if is_early:
                if job.lost:
                    why = "lost a worker"
                elif grant.steps:
                    why = "steps"
                else:
                    why = "rules for its start"
                raise Violation(
                    LIMITED,
                    f"job {job.id} is prefetched, but must wait for a free slot, because it has {why}",
                    job=job.id,
                )

    def _check_limits(self, job: Job) -> None:
        if job.id not in self._foreign and (obstacle := self._obstacle(job, job.token)):
            raise Violation(LIMITED, f"job {job.id} starts despite {obstacle}", job=job.id)

    def _may_have_woken(self, job: Job) -> bool:
        """Return whether a job that starts was woken since its previous grant. The storage API may
        have added other states since then, and a job keeps only its newest states."""
        for record in reversed(job.states[:-1]):
            if record.data == WOKEN or "token" in dict(record.data):
                return record.data == WOKEN
        return job.id in self._store.steps and job.id in self._has_run

    def _check_rate(self, job: Job) -> None:
        """Check a start against the job's rate limit, with the generic cell rate algorithm. A
        durable job that wakes up does not count as a new start."""
        rules = self._rules(job)
        now_us = self._store.lt * 1000
        if self._may_have_woken(job):
            return
        pace = rules.rate, rules.rate_ms, rules.burst
        known, spent_us = self._paces.pop(rules.key, (pace, 0))
        if rules.rate:
            spent_us = max(now_us, spent_us if known == pace else 0)
            if (early_us := spent_us - (rules.burst - 1) * rules.interval_us - now_us) > 0:
                raise Violation(
                    PACED,
                    f"job {job.id} starts {format_duration(early_us * 1000)} earlier than its rate of {rules.rate} per {rules.rate_ms} ms with a burst of {rules.burst} allows",
                    job=job.id,
                    key=rules.key,
                )
            self._paces[rules.key] = pace, spent_us + rules.interval_us

    # ------------------------------------------------------------------ jobs that wait

    def _check_waits(self, started: list[Job], outcome: ApplyResult) -> None:
        used_turns = self._turns_without_start(outcome)
        opened_lines = self._lines_opened_by_dispatch(outcome)
        free = [*self._free_groups(started)]
        for first, _ in free:
            self._check_no_slot_is_free(first)
        running = {lease.tenant for lease in self._store.leases.values()}
        passed, self._passed = self._passed, {}
        if not started and not passed:
            return
        for first, others in free:
            rules = first.spec.start or _NO_RULES
            rivals = [] if rules.key in opened_lines else self._rivals(first, started)
            if rules.tenant not in running and (first.spec.queue, rules.tenant) not in used_turns:
                for job in (first, *others):
                    self._count_passing(job, rivals, passed.get(job.id) or Counter())

    def _free_groups(self, started: list[Job]) -> Iterator[tuple[Job, Iterator[Job]]]:
        """Yield the first job of each group that nothing holds back, and the others. Jobs are left
        out if their limit key has a rate, or several limits or tenants, because such jobs may have
        to wait for each other."""
        self._waiting.update()
        groups = [(next(iter(each.values())), each.values()) for each in self._waiting.groups.values()]
        for job in (*(example for example, _ in groups), *started):
            if (rules := self._rules(job)).key:
                self._rules_by_key[rules.key].add((rules.tenant, job.spec.start.limit, rules.rate))  # type: ignore[union-attr]
        for example, jobs in groups:
            if self._has_plain_key(example) and not self._obstacle(example):
                free = filter(self._may_be_next, jobs)
                if first := next(free, None):
                    yield first, free

    def _may_be_next(self, job: Job) -> bool:
        is_behind = job.spec.start and self._store.ordered_keys.first_ahead_of(job)
        return not is_behind and job.id not in self._foreign

    def _has_plain_key(self, job: Job) -> bool:
        rules = job.spec.start or _NO_RULES
        return not rules.key or self._rules_by_key[rules.key] == {(rules.tenant, rules.limit, 0)}

    def _turns_without_start(self, outcome: ApplyResult) -> set[tuple[str, str]]:
        """Return the queue and the tenant of each job that got its turn in this entry, but could
        not start: it was postponed, it expired, or the storage API had queued it after its end.
        Guarantee F1 counts that as a turn, because the tenant waits no longer than if the job had
        run."""
        used: set[tuple[str, str]] = set()
        for job_id in outcome.taken_in_turn:
            kept = self._store.jobs.get(job_id)  # An expired job may have been removed at once.
            if kept and kept.state in (ENQUEUED, PROCESSING):
                continue
            if job := kept or self._waiting.jobs.get(job_id):
                used.add((job.spec.queue, (job.spec.start or _NO_RULES).tenant))
            elif job_id in self._foreign:  # The storage API has queued an id that no job has.
                used.update((queue, "") for queue in self._store.queues)
        return used

    def _lines_opened_by_dispatch(self, outcome: ApplyResult) -> set[str]:
        """Return the ordered keys whose first job ended as it was taken from its queue. The next
        job of such a key could not compete with the jobs that this log entry granted earlier."""
        ended = [job_id for job_id in outcome.taken_in_turn if job_id in outcome.finished]
        jobs = [self._store.jobs.get(job_id) or self._waiting.jobs.get(job_id) for job_id in ended]
        return {job.spec.start.key for job in jobs if job and job.spec.start and job.spec.start.ordered}

    def _check_no_slot_is_free(self, job: Job) -> None:
        queue = self._store.queues.get(job.spec.queue)
        is_left_for_later = not self._store.takes_left and job.spec.queue in self._store.queues.to_dispatch
        if queue and queue.ready and not is_left_for_later:
            raise Violation(
                BUSY,
                f"job {job.id} waits in the queue {queue.name}, although a worker has a free slot for it",
                job=job.id,
            )

    def _rivals(self, job: Job, started: list[Job]) -> list[Job]:
        """Return the jobs that have started ahead of a free job, and check their priorities."""
        rivals = [
            each for each in started if each.spec.queue == job.spec.queue and each.id not in self._foreign
        ]
        for rival in rivals:
            if rival.spec.priority < job.spec.priority:
                raise Violation(
                    TURNS,
                    f"job {rival.id} starts before job {job.id}, which has a higher priority",
                    job=(rival.id, job.id),
                )
        return rivals

    def _count_passing(self, job: Job, rivals: list[Job], passed: Counter[str]) -> None:
        """Check how often other tenants have passed a free job, whose own tenant runs nothing."""
        own = (job.spec.start or _NO_RULES).tenant
        for rival in filter(self._has_plain_key, rivals):
            tenant = (rival.spec.start or _NO_RULES).tenant
            passed[tenant] += rival.spec.priority == job.spec.priority
            if (count := passed[tenant]) > self._weight(tenant) // self._weight(own) + 1:
                raise Violation(
                    TURNS,
                    f"{count} jobs of tenant {tenant!r} start before job {job.id} of tenant {own!r}, which is more than their weights allow",
                    job=(rival.id, job.id),
                )
        if passed:
            self._passed[job.id] = passed

    def _weight(self, tenant: str) -> int:
        return (tenant and self._store.run_rules.effective("tenant", tenant).weight) or 1
