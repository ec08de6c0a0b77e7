"""Draws whole commands from their declarations.

Each seed gives each option its own chance, and turns most options of a job off. The decoder decides
whether the drawn fields fit together. If they do not, the command is drawn again with fewer
options. Special code is needed only where a handler would refuse nearly every random command.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final, get_args

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import ALL_TENANTS, UNTIL_START
from quorker_core.jobs.commands.new_job import UNIQUE_HEADER
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.lifecycle import ENDED, ENQUEUED, SCHEDULED
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.schedules.table import Recurring
from quorker_core.jobs.steps.commands import ENCLOSABLE, KEEPS_CHILDREN, StepKind, StepRecord, StepState
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tenants.handlers import SETTINGS
from quorker_core.replay import UNDO
from quorker_sim.scenario_files.case_codec import TypeHint
from quorker_sim.workloads.store_alone.cases import partner_of
from quorker_sim.workloads.store_alone.declarations import Field, build, fields_of, options_of
from quorker_sim.workloads.store_alone.fitting import (
    completed,
    is_well_formed,
    skipping_if_possible,
    with_own_key,
)
from quorker_sim.workloads.store_alone.values import (
    DURABLE,
    DURATIONS_MS,
    KEYS,
    NAMES,
    QUEUES,
    TASKS,
    StateValues,
)
from quorker_sim.world.randomness import Stream

TRIES_MAX: Final = 8
KINDS_OF_JOBS: Final = 3
OF_DURABLE_JOBS: Final = (c.WriteStep, c.EndRun)
STORAGE_CALLS: Final = [kind for _, kind in sorted(c.COMMANDS.items()) if issubclass(kind, c.StorageCall)]
STEP_STATES: Final[Sequence[StepState]] = ("done", "done", "failed", "waiting")
BRANCHES: Final = ("", "", "", "gather#1/0/", "gather#1/1/")  # the prefixes of the places of step records
FAILURES_EXPIRE: Final = c.RetentionByEnd(failed_ms=24 * 3600 * 1000)
"""A failed job with this retention is removed, and does not move to the history."""
LINKED_FEATURES: Final = ("batches", "commands", "operators", "steps")  # These foci get more chains.
FOCUSED_OPTIONS: Final = {
    "batches": ("retry.attempts", "batch_id", "parent_id", "unique_key"),
    "commands": ("retry.attempts", "unique_ms", "priority", "timeout_ms"),
    "history": ("retry.attempts", "parent_id"),
    "operators": ("retry.attempts", "parent_id", "on", "delay_ms", "unique_ms", "start.within_ms"),
    "steps": ("retry.attempts",),
    "tenants": ("start.tenant", "start.limit", "start.ordered", "start.rate", "start.debounce"),
}
"""Lists the options of a job without which a feature has little to do. With that focus, many
jobs have the first one, and each of the others is more often on than usual."""


_options: Final[Callable[[TypeHint, int], tuple[str, ...]]] = cache(options_of)


def needs_lease(kind: type[c.Command]) -> bool:
    """Return whether commands of this kind name the token of a job's lease."""
    return {field.name for field in fields_of(kind)} & {"token", "resource"} == {"token"}


class DrawnCommands(StateValues):
    """Draws the commands of one run."""

    def __init__(self, store: JobStore, seed: int, *, has_model: bool, focus: str = "") -> None:
        super().__init__(store, seed, has_model=has_model)
        self.features = partner_of(seed, focus), focus
        self._share_ppm = self.draw.choice(
            (50_000, 150_000, 400_000) if focus else (100_000, 250_000, 500_000)
        )
        durable_ppm = 800_000 if "steps" in self.features else self.draw.choice((0, 0, 300_000, 800_000))
        self._durable_ppm = 0 if has_model else durable_ppm
        self._chances_ppm: dict[tuple[type, str], int] = {
            (c.NewJob, name): self.draw.choice((0, 300_000, 800_000) if position else (500_000, 900_000))
            for feature in self.features
            for position, name in enumerate(FOCUSED_OPTIONS.get(feature, ()))
        }
        self._resembles_ppm = self.draw.choice((0, 300_000, 700_000))
        self._contests_keys = Stream(seed, "contests").chance(500_000)
        self._scopes = Stream(seed, "scopes")
        self._scoped_ppm = self._scopes.choice((0, 500_000, 800_000, 1_000_000))
        self._retentions = Stream(seed, "retentions")
        self._has_links = focus in LINKED_FEATURES
        self._links = Stream(seed, "links")
        self._earlier: list[c.NewJob] = []
        self.is_crowded = self.draw.chance(350_000)  # Workers have one slot, so jobs wait for their turn.
        self._failures = 0  # how often the current command was drawn in vain
        self._former_leases: list[Lease] = []
        self._previous: c.NewJob | None = None
        self.sources |= {
            c.NewJob: self._job,
            c.Command: lambda: None,  # `_step` draws the command inside a step record.
            c.StorageCall: lambda: self.record(self.draw.choice(STORAGE_CALLS)),
        }

    def command(self, kind: type[c.Command], *, is_repeated: bool = False) -> c.Command | None:
        """Return a well-formed command of this kind, or None if it has no subject. A repeated
        command has the subject of the previous one."""
        self.is_repeated = is_repeated
        if not is_repeated and not self._choose_subject(kind):
            return None
        for self._failures in range(TRIES_MAX):
            self._previous = None
            command = self._fitted(self.record(kind))
            if is_well_formed(command):
                return command
        return None

    def command_about(self, kind: type[c.Command], job_id: str) -> c.Command | None:
        """Return a command about this job and its lease, or None if none is well-formed."""
        leases = (each for each in self.store.leases.values() if each.job_id == job_id)
        self.lease = self.pick([*leases], None)
        self.job_id = job_id
        return self.command(kind, is_repeated=True)

    def _choose_subject(self, kind: type[c.Command]) -> bool:
        """Choose the job and the lease that the command names. Return False if the command needs a
        lease and there is no suitable one."""
        names = {field.name for field in fields_of(kind)}
        store = self.store
        self.job_id = self.any_job_id()
        self.lease = None
        if kind is c.SignalJob and not self.is_rare():
            running = [lease.job_id for lease in store.leases.values() if lease.job_id in store.steps]
            self.job_id = self.pick(self.draw.choice((running, [*store.steps])), self.job_id)
        if not needs_lease(kind):
            return True
        if self.is_rare():  # The token is outdated, or belongs to another job.
            self.lease = self.pick([*self._former_leases[-3:], *store.leases.values()], None)
            self.job_id = self.lease.job_id if self.lease and self.draw.below(3) else self.job_id
            return True
        wants = "job_id" not in names, issubclass(kind, OF_DURABLE_JOBS)
        leases = [
            lease
            for lease in store.leases.values()
            if (lease.token in store.leases.fetched) == wants[0]
            if (lease.job_id in store.steps) == wants[1] or self.draw.chance(200_000)
        ]
        if kind is c.LendPlace:
            leases = [lease for lease in leases if lease.tenant or lease.limit_key] or leases[:1]
        if leases:
            self.lease = self.draw.choice(leases)
            self.job_id = self.lease.job_id
            self._former_leases.append(self.lease)
        return bool(leases)

    # ------------------------------------------------------------------ any record

    def record[RecordT](self, record_type: type[RecordT]) -> RecordT:
        # A few records have options of a later format level, which the store must refuse.
        level = NEWEST if self.is_rare() and self.is_rare() else self.store.level
        options = [name for name in _options(record_type, level) if self._is_chosen(record_type, name)]
        outer, self.length = self.length, self.draw.choice((1, 1, 2, 2, 3))
        chosen = options if self.is_unusual and self.is_rare() else completed(options)
        record = build(record_type, chosen, partial(self._field, record_type))
        self.length = outer
        return record

    def _is_chosen(self, record_type: type, option: str) -> bool:
        if (record_type, option) not in self._chances_ppm:
            draw = Stream(self._seed, "option", record_type.__name__, option)
            is_on = record_type is not c.NewJob or draw.chance(self._share_ppm)
            chance_ppm = draw.choice((100_000, 300_000, 800_000))
            self._chances_ppm[record_type, option] = chance_ppm if is_on else 0
        return self.draw.chance(self._chances_ppm[record_type, option] >> self._failures // 2)

    def _field(self, record_type: type, field: Field) -> object:
        if field.is_required and field.may_be_none and self.draw.chance(250_000):
            return None
        return self.of(record_type.__name__, field.name, self.draw.choice(field.types), field.default)

    def _job(self) -> c.NewJob:
        """Return a new job. Half of the jobs of a command differ only in their arguments from the
        one before them, or wait for the first one. An app has few kinds of jobs, so many others
        resemble a job of an earlier command."""
        draw = self.draw
        job = self._previous
        if job is None or draw.below(2):
            job = self.record(c.NewJob)
            job = job._replace(task=DURABLE) if draw.chance(self._durable_ppm) else job
            if job.start and job.start.debounce and not self.is_rare():
                job = job._replace(unique_ms=UNTIL_START)
            if job.start and self.has_model:
                job = job._replace(start=with_own_key(job.start))
            if self._earlier and not self._failures and draw.chance(self._resembles_ppm):
                job = self._resembling(job, draw.choice(self._earlier[-KINDS_OF_JOBS:]))
            else:
                self._earlier.append(job)
        if job.unique_key and self.store.level >= 8:
            job = self._with_scope(job)
        if self.store.at_level.keeps_failures and not job.retention_ms and self._retentions.chance(300_000):
            job = job._replace(retention_ms=FAILURES_EXPIRE)
        if self._previous and draw.chance(100_000):
            job = job._replace(parent_id="#0")
        self._previous = job._replace(args=self.unique_bytes())
        return self._previous

    def _with_scope(self, job: c.NewJob) -> c.NewJob:
        """Let a unique key belong to the job's task or to a group, or leave it global."""
        headers = [pair for pair in job.headers if pair[0] != UNIQUE_HEADER]
        if self._scopes.chance(self._scoped_ppm):
            headers.append((UNIQUE_HEADER, self._scopes.choice((job.task, job.task, "shared"))))
        return job._replace(headers=tuple(headers))

    def _resembling(self, job: c.NewJob, earlier: c.NewJob) -> c.NewJob:
        """Give a job nearly all fields of an earlier one. Ids and instants would be outdated."""
        names = (name for name in job._fields if not name.endswith(("_id", "_wt")) and not self.is_rare())
        return job._replace(**{name: getattr(earlier, name) for name in names})

    # ------------------------------------------------------------------ dependent fields

    def _fitted(self, command: c.Command) -> c.Command:
        draw = self.draw
        match command:
            case c.Subscribe():
                return self._subscription(command)
            case c.EnqueueJobs() if (
                self._contests_keys and self.store.queues.tenants.at_quota.head and not draw.below(3)
            ):
                return replace(command, jobs=self._contest_for_a_key())
            case c.EnqueueJobs() if self._is_linked(250_000):
                return replace(command, jobs=self._chain_of_holders())
            case c.EnqueueBatch() if self._is_linked(300_000):
                return self._linked_batch()
            case c.EnqueueJobs() if (children := self._unique_children()) and draw.below(2):
                job = draw.choice(children)._replace(args=self.unique_bytes(), parent_id="", batch_id="")
                return replace(command, jobs=(job,))
            case c.SetLimits():
                return c.SetLimits(self.limits())
            case c.SuspendRecurring() if self.store.recurring and not self.is_rare():
                plan = draw.choice([*self.store.recurring.values()])
                return c.SuspendRecurring(plan.id, plan.revision)
            case c.SetRecurring() if (suspended := self._suspended()) and draw.below(2):
                old = draw.choice(suspended)
                timing = old.cron, old.zone, old.every_ms, old.misfire, old.grace_ms
                job = draw.choice((old.job, command.job))
                if old.start_wt or old.end_wt:
                    return c.SetDatedRecurring(old.id, job, *timing, old.start_wt, old.end_wt)
                return c.SetRecurring(old.id, job, *timing)
            case c.SetRecurring() if not self.is_rare():
                name = draw.choice(("cron", "every_ms"))
                value = self.of("", name, str)
                return replace(command, **{"cron": "", "every_ms": 0, name: value})
            case c.SetRule() if self.has_model or draw.below(5):
                return self._rule(command)
            case c.SetRangeInHash() if draw.chance(600_000):
                return self.special_hash()
            case c.Transaction() if self.store.at_level.follows_api_jobs and draw.chance(250_000):
                return self._life_of_a_job()
            case c.Transaction() if not self.has_model and draw.chance(300_000):
                return c.Transaction((), self.stored_result())
            case c.Transaction() if draw.chance(700_000):  # Several preconditions hardly ever hold at once.
                return replace(command, preconditions=command.preconditions[: draw.choice((0, 1, 1))])
            case c.AdvanceRecurring() if self.store.recurring:
                return c.AdvanceRecurring(tuple(map(self._schedule_step, command.steps)))
            case c.WriteStep():
                return self._step(command)
            case c.EndRun() if not self.is_rare():
                return self._end_of_run(command)
            case _:
                return command

    def _life_of_a_job(self) -> c.Transaction:
        """Return calls that create a job, may add it to a queue, and end it. Single calls hardly
        ever bring a job of the storage API that far."""
        draw = self.draw
        job_id = self.random_job_id()
        create = replace(self.record(c.CreateJob), job_id=job_id, queue=QUEUES[0], expire_in_ms=10**9)
        queue = draw.choice(QUEUES)
        queueing = draw.choice(((), (c.AddToQueue(queue, job_id), c.FetchNext((queue,)))))
        end = c.SetJobState(job_id, draw.choice(sorted(ENDED)), "", ())
        return c.Transaction((), (create, *queueing, end))

    def _contest_for_a_key(self) -> tuple[c.NewJob, ...]:
        """Return a chain of jobs that may end at once, and a job of a tenant at its quota that may
        be a duplicate of one of them. The quota must foresee whether the key is free by then."""
        draw = self.draw
        key = f"key {self.number()}"
        jobs: list[c.NewJob] = []
        for position in range(draw.between(1, 3)):
            parent_id = f"#{draw.below(position)}" if position else self.any_job_id()
            job = self.record(c.NewJob)._replace(start=None, batch_id="", parent_id=parent_id)
            on = draw.choice((job.on, "failure"))
            jobs.append(job._replace(on=on, unique_key=draw.choice((key, key, *KEYS))))
        (tenant,) = draw.choice([*self.store.queues.tenants.at_quota])
        return *jobs, c.NewJob(
            jobs[-1].task,
            self.unique_bytes(),
            unique_key=jobs[-1].unique_key,
            start=c.StartOptions(tenant=tenant),
        )

    def _is_linked(self, ppm: int) -> bool:
        """Return whether to draw jobs that depend on each other in a way that is rare by chance."""
        return self._has_links and self.store.level >= 10 and self._links.chance(ppm)

    def _linked_job(self, **fields: Any) -> c.NewJob:
        delay_ms = self._links.choice((0, max(DURATIONS_MS)))
        return c.NewJob(TASKS[0], self.unique_bytes(), delay_ms=delay_ms)._replace(**fields)

    def _chain_of_holders(self) -> tuple[c.NewJob, ...]:
        """Return a chain of two calls whose unique keys existing jobs hold. Or return two new
        jobs that a later chain can find."""
        held = sorted(each.job_id for each in self.store.unique_keys.values())
        jobs = (job for job in map(self.store.jobs.get, held) if job and job.state not in ENDED)
        holders = [job for job in jobs if job.spec.unique_key]
        if len(holders) < 2 or self._links.below(2):
            delays_ms = (max(DURATIONS_MS), self._links.choice(DURATIONS_MS[:4]))
            return tuple(
                self._linked_job(unique_key=f"link {self.number()}", delay_ms=ms) for ms in delays_ms
            )
        second = min(holders, key=lambda job: (job.state not in (ENQUEUED, SCHEDULED), job.due_wt))
        first = self._links.choice([job for job in holders if job is not second])
        return tuple(
            job.spec._replace(args=self.unique_bytes(), parent_id=parent_id, batch_id="")
            for job, parent_id in ((first, ""), (second, "#0"))
        )

    def _linked_batch(self) -> c.EnqueueBatch:
        """Return a batch with a chain among its jobs, and a callback that others can enqueue
        too."""
        conditions = ("success", "any", "any")
        jobs = (
            self._linked_job(delay_ms=0),
            self._linked_job(delay_ms=max(DURATIONS_MS)),
            self._linked_job(parent_id="#1", on=self._links.choice(conditions), delay_ms=0),
        )
        callback = self._linked_job(unique_key=f"link {self.number()}", on=self._links.choice(conditions))
        return c.EnqueueBatch(NAMES[0], jobs, (callback,))

    def _unique_children(self) -> list[c.NewJob]:
        """Return the unfinished children of durable jobs that a second caller can enqueue too."""
        jobs = (self.store.jobs[job_id] for job_id in sorted(self.store.callers))
        return [job.spec for job in jobs if job.state not in ENDED]

    def _subscription(self, command: c.Subscribe) -> c.Subscribe:
        """Let most workers serve all queues, so that most jobs can run."""
        draw = self.draw
        queues = tuple(draw.sample(QUEUES, draw.choice((1, 2, 3, 3, 3))))
        if not self.is_rare():
            weights, slots = ((each * 3)[: len(queues)] for each in (command.weights, command.slots_by_queue))
            command = replace(command, weights=weights, slots_by_queue=slots)
        durable = () if self.is_rare() else self._durable_tasks(draw.choice((1, 2, 2)))
        return replace(command, queues=queues, slots=0 if self.is_rare() else self._slots(), durable=durable)

    def plain_subscription(self) -> c.Subscribe:
        """Return the subscription of a worker that can run every job."""
        return c.Subscribe(QUEUES, self._slots(), durable=self._durable_tasks(2))

    def _slots(self) -> int:
        return 1 if self.is_crowded else self.draw.choice((1, 2, 3, 5))

    def _durable_tasks(self, version: int) -> tuple[tuple[str, int], ...]:
        return ((DURABLE, version),) if self._durable_ppm and self.store.level >= c.WriteStep.LEVEL else ()

    def _rule(self, command: c.SetRule) -> c.SetRule:
        in_use = self.store.queues.limiters.by_key
        names = (ALL_TENANTS, *NAMES) if command.kind == "tenant" else (*KEYS, *in_use)
        settings = {name: getattr(command, name) for name in SETTINGS[command.kind]}
        is_reset = command.reset and self.draw.chance(400_000)
        return c.SetRule(command.kind, self.draw.choice(names), reset=is_reset, **settings)

    def _suspended(self) -> list[Recurring]:
        return [each for each in self.store.recurring.values() if each.suspended]

    def _schedule_step(self, step: c.ScheduleStep) -> c.ScheduleStep:
        """Return a step that is meant for the current plan of a schedule, as a leader with another
        clock or other time zones could send it."""
        draw = self.draw
        plan = self.draw.choice([*self.store.recurring.values()])
        first_wt = max(0, plan.next_wt)
        instants = [first_wt, plan.last_slot_wt, first_wt + draw.choice(DURATIONS_MS)]
        slots = tuple(draw.choice(instants) for _ in step.slots[draw.below(2) :])
        next_wt = draw.choice((0, step.next_wt, first_wt + max(DURATIONS_MS)))
        return c.ScheduleStep(plan.id, plan.revision, first_wt, slots, next_wt, step.error)

    def _step(self, command: c.WriteStep) -> c.WriteStep:
        """Return the command with a record that a worker could write next, or rarely with any
        record."""
        draw = self.draw
        durable = self.store.steps.of(command.job_id)
        again = [each for each in durable.records.values() if each.state == "due" or self.is_rare()]
        if again:
            old = draw.choice(again)
            record = self._of_kind(StepRecord(old.place, tries=old.tries + draw.choice((0, 1, 1, 1))), ())
            return c.WriteStep(command.job_id, command.token, record)
        prefix = UNDO if bool(durable.progress.closing) != self.is_rare() else draw.choice(BRANCHES)
        place = KEEPS_CHILDREN if self.is_rare() else f"{prefix}call#{self.number()}"
        kinds: list[StepKind] = [*get_args(StepKind), "step", "command", "command", "receive"]
        kind = draw.choice(kinds + kinds[-1:] * 2 * len(durable.mailbox))  # Unread signals ask for a receive.
        children = [child for each in durable.records.values() for child in each.jobs]
        record = self._of_kind(StepRecord(place, kind, tries=1), children)
        record = skipping_if_possible(record, durable.records.values())
        if self.is_rare():
            record = command.record._replace(place=place)
        enclosed = self.record(draw.choice([*ENCLOSABLE.values()]) if draw.below(2) else c.EnqueueJobs)
        if self.store.at_level.spares_shared_children and not draw.below(3):
            key = f"child {self.number()}"
            child = c.NewJob(DURABLE, self.unique_bytes(), unique_key=key, delay_ms=max(DURATIONS_MS))
            enclosed = self._fitted(c.EnqueueJobs((child,)))
        if self._is_linked(300_000):
            enclosed = self._linked_batch()
        is_enclosed = (record.kind == "command") != (self.is_rare() and self.is_rare())
        if isinstance(enclosed, c.SignalJob | c.CancelJob):
            enclosed = replace(enclosed, job_id=self.pick(children, self.any_job_id()).replace("#", "-"))
        return c.WriteStep(command.job_id, command.token, record, enclosed if is_enclosed else None)

    def _of_kind(self, record: StepRecord, children: Sequence[str]) -> StepRecord:
        """Return the step record with the fields that its kind needs."""
        draw = self.draw
        kind = record.kind
        jobs = tuple(draw.sample(children, draw.between(1, 3))) or (self.reference(),)
        delay_ms = draw.choice(DURATIONS_MS)
        if kind in ("step", "sleep") or draw.below(2):
            is_instant = draw.chance(200_000)
            record = (
                record._replace(due_wt=self.wt + delay_ms)
                if is_instant
                else record._replace(delay_ms=delay_ms)
            )
        if kind == "step":
            state = draw.choice(STEP_STATES)
            return record._replace(state=state, has_undo=not draw.below(2))
        if kind == "receive" or (kind == "any" and draw.below(2)):
            unread = [signal.name for signal in self.store.steps.of(self.job_id).mailbox]
            record = record._replace(signals=(draw.choice((*NAMES, *unread * 4)),))
        if kind in ("job", "any", "all", "cancel"):
            record = record._replace(jobs=jobs[:1] if kind == "job" else jobs)
        return record

    def _end_of_run(self, command: c.EndRun) -> c.EndRun:
        durable = self.store.steps.of(command.job_id)
        waits = tuple(place for place, record in durable.records.items() if record.state == "waiting")
        if waits and self.draw.below(5):
            return replace(command, how="park", waits=waits)
        how = "closed" if durable.progress.closing and self.draw.below(4) else command.how
        how = how if durable.progress.closing or self.draw.below(2) else "park"
        return replace(
            command, how=how, waits=tuple(self.draw.sample([*durable.records], len(command.waits)))
        )
