"""Turns the moves of a case into log entries, in place of clients, workers and the leader."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import product
from typing import Final, NamedTuple, TypeAlias, get_type_hints

from quorker_core.history.archive import Found
from quorker_core.history.recalls import Recall
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.kernel.store import WINDOW
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.jobs import job_id_of
from quorker_core.jobs.records.lifecycle import DELETED, ENDED, ENQUEUED
from quorker_core.jobs.records.limits import DEFAULT_LIMITS, range_of
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.store import JobStore
from quorker_core.member.founding import draw_founding
from quorker_core.packing import Decoded
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.operations import Move
from quorker_sim.cluster.cases.store_moves import COMMANDS, FEATURE_OF
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.workloads.store_alone import relatives
from quorker_sim.workloads.store_alone.cases import weight_of
from quorker_sim.workloads.store_alone.commands import OF_DURABLE_JOBS, DrawnCommands, needs_lease
from quorker_sim.workloads.store_alone.fitting import is_well_formed
from quorker_sim.workloads.store_alone.mistakes import spoiled
from quorker_sim.workloads.store_alone.values import QUEUES
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.randomness import MILLION, Stream


class Raise(NamedTuple):
    """Has the arguments of a log entry that raises the format level."""

    level: int
    founding: bytes


LogItem: TypeAlias = bytes | Raise

FROM_MEMBERS: Final = (
    c.OpenSession, c.ExpireSessions, c.SuspendSessions, c.AdvanceRecurring, c.RecallJobs, c.ClaimDigest,
)  # fmt: skip
"""These commands are sent outside of a session."""
ABOUT_A_JOB: Final = [
    kind for kind in COMMANDS.values() if needs_lease(kind) or "job_id" in get_type_hints(kind)
]
ABOUT_WAITING_JOBS: Final = (
    c.AddToQueue, c.AddToQueue, c.FetchNext, c.SetJobState, c.CreateJob, c.SetRule, c.SetRule, c.SetQueuePaused,
    c.EditJob, c.DeleteJob,
)  # fmt: skip
WITH_REPORTS: Final = (c.PrefetchJobs, c.PrefetchJobs, c.Transaction, c.LendPlace, c.FetchJobs)
"""In some seeds, the workers send one of these commands with most of their reports."""
WAITS_MS: Final = (1, 5, 20, 20, 50, 100, 100, 400, 1_500)
NEAR_MS: Final = 5_000  # Time rarely jumps to a later deadline, because nearly everything ends there.
CLOCK_STEPS_MS: Final = (-5_000, -2_000, -500, 3_000)
# Most runs begin shortly before or after the clocks of Europe go forward or back.
CLOCK_CHANGES_WT: Final = (1_711_846_800_000, 1_729_990_800_000)
BEGINNINGS_WT: Final = (
    *3 * [EPOCH_MS],
    *(change + ms for change in CLOCK_CHANGES_WT for ms in (-600_000, -2_000, 60_000)),
)
REVIVALS_MAX: Final = 8  # If no job starts after this many remedies, the store gets its default limits.
REPEATED: Final = 6  # `repeat` sends one of this many newest groups of commands again.


class Traffic:
    """Makes the log of a case for `store`. The caller applies each item to the store before it asks
    for the next one."""

    def __init__(self, case: Case[StoreAlone], store: JobStore) -> None:
        self.lt = 0
        knobs = case.subject.store
        self.drawn = DrawnCommands(store, case.seed, has_model=knobs.model, focus=knobs.focus)
        self.drawn.wt = self.drawn.draw.choice(BEGINNINGS_WT)
        self._store = store
        self._seed = case.seed
        self._is_known = ReferenceModel().replays if knobs.model else None
        if knobs.model:  # The reference model has no history.
            store.history.assume_empty()
        draw = self.drawn.draw
        self._workers = 1 if self.drawn.is_crowded else draw.choice((1, 2, 2, 3))
        self._punctual_ppm = draw.choice((300_000, 800_000, MILLION))
        self._joins_ppm = draw.choice((0, 300_000, 600_000))
        self._errors_ppm = draw.choice((0, 30_000, 150_000))
        self._revives_ppm = draw.choice((100_000, 500_000))  # after a command that found no subject
        self._revivals = 0  # since the last grant
        self._series_ppm = draw.choice((0, 150_000, 300_000))
        self._backlog = 12 if self.drawn.is_crowded else draw.choice((1, 4))
        self._habits = draw.sample(WITH_REPORTS, draw.below(3))
        self._late_ppm = 0 if knobs.model else draw.choice((0, 100_000, 400_000))
        self.drawn.is_unusual = knobs.small_caps
        self._groups: list[bytes] = []  # of the next entry
        self._late: list[bytes] = []  # the groups that members have made, but not proposed yet
        self._sent: list[bytes] = []
        self._sequences: Counter[int] = Counter()

    def play(self, move: Move) -> Iterator[LogItem]:
        """Yield the log items that are complete after this move. A command may wait for the next
        moves, so that they share an entry."""
        draw = self.drawn.draw = Stream(move.draw, "move")
        if not self._store.applied_index and self._store.at_level.has_identity and self._seed % 2:
            yield self._raise(JobStore(), self._store.level)  # The cluster is founded at this level.
        if move.name not in COMMANDS or not draw.chance(self._joins_ppm):
            yield from self.flush()
        if self._late and draw.below(2):
            self._groups.append(self._late.pop(draw.below(len(self._late))))
        if move.name in COMMANDS:
            yield from self._keep_workers()
            self.drawn.draw = Stream(move.draw, "command")
            self._send(COMMANDS[move.name])
        elif move.name == "work":
            yield from self._work(draw.choice((2, 4, 8)))
        elif move.name == "follow":
            yield from self._follow_job(draw.choice((4, 8, 16)))
        elif move.name == "nest":
            yield from self._nest(draw.choice((2, 4, 8)))
        elif move.name == "crash":
            yield from self._crash(draw.choice((1, 2, 6)))
        elif move.name == "deploy":
            yield from self._deploy(draw.choice((1, 2, 4)))
        elif move.name == "end-relatives":
            yield from self._end_relatives()
        elif move.name == "backlog" and not self.drawn.has_model:
            yield from self._fill_beside_results(draw.choice((2, 4)))
        elif move.name == "wait":
            yield from self._pass(draw.choice(WAITS_MS))
        elif move.name == "deadline":
            yield from self._pass(self._until_deadline_ms())
        elif move.name == "set-clock":
            self.drawn.wt += draw.choice(CLOCK_STEPS_MS)
            yield from self._pass(0)
        elif move.name == "repeat":
            self._groups += draw.sample(self._sent[-REPEATED:], 1)
        elif move.name == "raise-level" and self._store.level < NEWEST and draw.chance(400_000):
            yield self._raise(
                self._store, draw.choice((self._store.level + 1, self._store.level + 1, NEWEST))
            )

    def _raise(self, store: JobStore, level: int) -> Raise:
        return Raise(level, draw_founding(store, level, self._seed, self.drawn.wt))

    def flush(self) -> Iterator[LogItem]:
        """Yield an entry with the commands that wait, if there are any."""
        if self._groups:
            groups, self._groups = self._groups, []
            self._sent += groups
            yield encode_entry(self.lt, self.drawn.wt, groups)
            self._follow(self._store.outcome)

    def _follow(self, outcome: ApplyResult) -> None:
        """Do what a member does after an entry: store history records, and recall jobs."""
        disk = self.drawn.disk
        if any(notice.kind == "job" for notice in outcome.notices):
            self._revivals = 0
        for record in outcome.records:
            if record.job_id:
                disk[record.job_id] = record
            for replaced in [each for each in disk.values() if each.number == record.replaces]:
                del disk[replaced.job_id]
        for deferred in outcome.deferred:
            recall = Recall(self._store, deferred)
            found = Found([disk[job_id] for job_id in recall.job_ids if job_id in disk], not self._errs())
            wire = c.encode(recall.command([found]))
            self._propose([wire] * self.drawn.draw.choice((1, 1, 2)))

    def _propose(self, wires: Sequence[c.Wire]) -> None:
        """Send commands of a member. In some runs, the store may change before they arrive."""
        is_late = self.drawn.draw.chance(self._late_ppm)
        (self._late if is_late else self._groups).append(encode_group(0, 0, [(0, wire) for wire in wires]))

    # ------------------------------------------------------------------ clients

    def _keep_workers(self) -> Iterator[LogItem]:
        """Start a worker if too many sessions have ended. The first one also sends settings."""
        if len(self._store.sessions) < min(self._workers, self._store.limits.max_sessions):
            is_first = not self._sequences
            self._send(c.OpenSession)
            yield from self._greet(c.Subscribe)
            if is_first:
                rules = [c.SetRule] * 3 if "tenants" in self.drawn.features else []
                for kind in (c.SetLimits, c.ConfigureHistory, *rules):
                    self._send(kind)

    def _greet(self, *kinds: type[c.Command]) -> Iterator[LogItem]:
        """Yield the next entry, and send these commands in each session that it opens."""
        known = {*self._store.sessions}
        yield from self.flush()
        for session_id, kind in product(sorted(self._store.sessions.keys() - known), kinds):
            self._send(kind, session_id)

    def _work(self, count: int) -> Iterator[LogItem]:
        """Enqueue and finish jobs, as an app does. Only then do lines advance, tenants
        take turns and batches end."""
        store = self._store
        draw = self.drawn.draw
        for _ in range(count):
            yield from self._keep_workers()
            running = [each for each in store.leases.values() if each.token not in store.leases.fetched]
            lease = self.drawn.pick(running, None)
            if lease is None:
                self._revive()
            elif lease.job_id not in store.steps or draw.chance(200_000):
                failure = c.FailJob(lease.job_id, lease.token, "Error", "it happens", "", final=True)
                report = failure if draw.chance(150_000) else c.CompleteJob(lease.job_id, lease.token)
                self._add(lease.session, c.encode(report))
                for kind in draw.sample(self._habits, 1):
                    self._send(kind, lease.session)
            if store.queues.total_length < self._backlog:
                self._send(c.EnqueueJobs)
            yield from self.flush()

    def _follow_job(self, count: int) -> Iterator[LogItem]:
        """Send a series of commands about one job, or about its relatives, and help it to run. Only
        then does a job fail, undo its steps, get requeued and run again within a short run."""
        store = self._store
        drawn = self.drawn
        draw = self.drawn.draw
        running = [lease.job_id for lease in store.leases.values()]
        job_id = drawn.pick(running if draw.below(3) else (), drawn.any_job_id())
        kinds = self._some_kinds()
        is_patient = draw.chance(500_000)  # Operators leave the job alone until it has ended.
        for _ in range(count):
            yield from self._keep_workers()
            job = store.jobs.get(job_id)
            drawn.job_id = job_id
            subject = drawn.pick(drawn.relatives() if draw.chance(150_000) else (), job_id)
            if job is None and job_id not in drawn.disk:
                return
            if job and not job.token and job.state not in ENDED and draw.below(2):
                yield from self._work(1) if job.state == ENQUEUED else self._pass(self._until_deadline_ms())
            else:
                self._send_about(subject, kinds, is_patient=is_patient)
            yield from self.flush()

    def _nest(self, count: int) -> Iterator[LogItem]:
        """Let running jobs with limits wait for a job with the same limits, which may then do so
        too. Their workers lend their places as real ones do, and other commands get in between."""
        store = self._store
        draw = self.drawn.draw
        kinds = self._some_kinds()
        for _ in range(count):
            yield from self._keep_workers()
            limited = [each for each in store.leases.values() if each.tenant or each.limit_key]
            if not limited:
                yield from self._work(1)
                continue
            lease = draw.choice(draw.choice((limited, limited[-1:])))
            if lease.lent_to not in store.leases:
                yield from self._wait_for_child(lease, kinds)
            elif draw.below(2):
                self._send(draw.choice((c.CompleteJob, c.ReleaseJob)), job_id=lease.job_id)
            else:
                self._send_about(lease.job_id, kinds)
            yield from self.flush()
            for lender in [each for each in store.leases.values() if each.lent_to]:
                self._lend(lender, self.drawn.reference())

    def _wait_for_child(self, lease: Lease, kinds: Sequence[type[c.Command]]) -> Iterator[LogItem]:
        store = self._store
        drawn = self.drawn
        draw = self.drawn.draw
        if (parent := store.jobs.get(lease.job_id)) is None:
            return
        child = c.NewJob(parent.spec.task, drawn.unique_bytes(), draw.choice(QUEUES), start=parent.spec.start)
        command = c.EnqueueJobs((child,))
        if is_well_formed(command):
            self._add(lease.session, c.encode(command))
        yield from self.flush()
        *_, child_id = parent.id, *store.index.states[ENQUEUED].values()
        if not draw.below(3):
            self._send_about(child_id, kinds)
            yield from self.flush()
        self._lend(lease, child_id)

    def _lend(self, lease: Lease, awaited_id: str) -> None:
        """Ask which job could start in the place of a job that waits, and lend it that place."""
        if self._store.level < c.LendPlace.LEVEL:
            return
        about = {"job_id": lease.job_id, "token": lease.token, "awaited_id": awaited_id}
        answer: Decoded = self._store.query("borrower", about)
        if borrower_id := answer["job_id"]:
            self._add(lease.session, c.encode(c.LendPlace(lease.job_id, lease.token, borrower_id)))

    def _crash(self, count: int) -> Iterator[LogItem]:
        """Restart busy workers under their names. Their jobs lose a delivery each time, and so
        become suspects and end in quarantine."""
        draw = self.drawn.draw
        for _ in range(count):
            if busy := [each for each in self._store.sessions.values() if each.leases]:
                self._add(0, c.encode(c.OpenSession(draw.choice(busy).name, 60_000)))
                yield from self._greet(c.ReplaceSessions, c.Subscribe)
            else:
                yield from self._work(1)
            if not draw.below(3):
                yield from self._pass(self._until_deadline_ms())
            yield from self.flush()

    def _fill_beside_results(self, count: int) -> Iterator[LogItem]:
        """Store results as Celery does, and let a backlog fill the store for a while."""
        draw = self.drawn.draw
        yield from self._keep_workers()
        yield from self.flush()
        former = self._store.limits.max_state_bytes
        for _ in range(count):
            size = min(self._store.state_bytes, 10_000) * draw.choice((0, 1, 2, 8))
            yield from self._send_alone(c.Transaction((), self.drawn.stored_result(size)))
        limit = self._store.state_bytes * draw.choice((100, 120, 250)) // 100
        yield from self._limit_bytes(max(limit, range_of("max_state_bytes")[0]))
        for _ in range(count):
            args = self.drawn.unique_bytes().ljust(min(limit // 4, 20_000))
            yield from self._send_alone(c.EnqueueJobs((c.NewJob("backlog", args, delay_ms=1),)))
        yield from self._limit_bytes(former)

    def _limit_bytes(self, size: int) -> Iterator[LogItem]:
        return self._send_alone(c.SetLimits(replace(self._store.limits, max_state_bytes=size).values()))

    def _send_alone(self, command: c.Command) -> Iterator[LogItem]:
        self._add(self.drawn.session_id(), c.encode(command))
        self.lt += 1
        return self.flush()

    def _deploy(self, count: int) -> Iterator[LogItem]:
        """Stop all workers, send a few kinds of commands about the jobs that pile up, and start the
        workers again. Only then does a worker get many jobs at once."""
        store = self._store
        drawn = self.drawn
        draw = self.drawn.draw
        yield from self._keep_workers()
        for session in store.sessions.values():
            self._add(session.id, c.encode(c.Subscribe(QUEUES, 0)))
        kinds = draw.sample(ABOUT_WAITING_JOBS, 2)
        for _ in range(count):
            waiting = [*store.index.states[ENQUEUED].values()]
            if self._is_known is None:  # A caller can also guess the id of the next job.
                waiting.append(job_id_of(store.first_future_token + 1))
            for kind in kinds:
                self._send(kind, job_id=drawn.pick(waiting, drawn.job_id))
            self._send(c.EnqueueJobs)
            yield from self.flush()
        for session_id in [*store.sessions]:
            if draw.below(2):
                self._add(session_id, c.encode(drawn.plain_subscription()))
            else:
                self._send(c.Subscribe, session_id)
            for kind in draw.sample(WITH_REPORTS, 1):
                self._send(kind, session_id)
            yield from self.flush()

    def _end_relatives(self) -> Iterator[LogItem]:
        """Let a new worker enqueue related jobs and run them all. Some of them fail."""
        store = self._store
        draw = self.drawn.draw
        known = {*store.sessions}
        self._add(0, c.encode(c.OpenSession(relatives.QUEUE, 60_000)))
        yield from self.flush()
        for worker in sorted(store.sessions.keys() - known):
            for command in (c.Subscribe((relatives.QUEUE,), 4), *relatives.draw_relatives(draw)):
                self._add(worker, c.encode(command))
            yield from self.flush()
            for _ in range(relatives.JOBS_MAX):
                lease = next((each for each in store.leases.values() if each.session == worker), None)
                if lease is None:
                    break
                job_id = lease.job_id
                token = lease.token
                failure = c.FailJob(job_id, token, "Error", "it happens", "", final=True)
                self._add(worker, c.encode(c.CompleteJob(job_id, token) if draw.below(3) else failure))
                yield from self.flush()
            self._add(worker, c.encode(c.CloseSession()))

    def _some_kinds(self) -> list[type[c.Command]]:
        """Return most kinds of commands about a job. Those of the storage API are often left out,
        because they take a job away from the other features."""
        draw = self.drawn.draw
        uses_api = draw.chance(500_000 if "storage_api" in self.drawn.features else 100_000)
        allowed = [kind for kind in ABOUT_A_JOB if uses_api or FEATURE_OF[kind.__name__] != "storage_api"]
        return [kind for kind in allowed if draw.below(4)]

    def _send_about(self, job_id: str, kinds: Sequence[type[c.Command]], *, is_patient: bool = False) -> None:
        """Send one of these kinds of commands about a job, if the store might accept any."""
        fitting = [kind for kind in kinds if self._fits(kind, job_id, is_patient=is_patient)]
        if weighted := [kind for kind in fitting for _ in range(weight_of(kind.__name__))]:
            self._send(self.drawn.draw.choice(weighted), job_id=job_id)

    def _fits(self, kind: type[c.Command], job_id: str, *, is_patient: bool) -> bool:
        """Return whether the store might accept this kind of command about the job."""
        store = self._store
        job = store.jobs.get(job_id)
        if issubclass(kind, (*OF_DURABLE_JOBS, c.SignalJob)) and job_id not in store.steps:
            return False
        if is_patient and FEATURE_OF[kind.__name__] == "operators" and job and job.state not in ENDED:
            return False
        if kind is c.RestoreJob:
            return job is None or job.state == DELETED
        if not needs_lease(kind):
            return True
        return job_id in store.index.fetched if issubclass(kind, c.StorageCall) else bool(job and job.token)

    def _revive(self) -> None:
        """Remove one possible reason why no job runs. Random commands soon stop all work, with a
        pause, a limit or a worker that serves nothing, and the rest of the run would be wasted."""
        store = self._store
        drawn = self.drawn
        remedies: list[c.Command] = [
            *(c.SetQueuePaused(name, paused=False) for name, queue in store.queues.items() if queue.paused),
            *(c.SetServerPaused(name, paused=False) for name in store.paused_workers),
            *(c.SetRule(*name, reset=True) for name, rule in store.run_rules.items() if rule.paused),
        ]
        self._revivals += 1
        if self._revivals % REVIVALS_MAX == 0:
            self._add(0, c.encode(c.SetLimits(DEFAULT_LIMITS.values()[: len(store.limits.values())])))
        if not store.queues.total_length:
            self._send(c.EnqueueJobs)
        elif any(queue.has_next and not queue.ready for queue in store.queues.values()):
            remedies.append(drawn.plain_subscription())
        if remedies:
            self._add(drawn.session_id(), c.encode(drawn.draw.choice(remedies)))

    def _send(self, kind: type[c.Command], session_id: int = 0, job_id: str = "") -> None:
        drawn = self.drawn
        if self._is_known and not (self._is_known(kind) and kind is not c.AdvanceRecurring):
            return
        if self._store.level < kind.LEVEL and not drawn.is_rare():
            return
        if (command := drawn.command_about(kind, job_id) if job_id else drawn.command(kind)) is None:
            if kind is not c.EnqueueJobs and drawn.draw.chance(self._revives_ppm):
                self._revive()
            return
        if not session_id and issubclass(kind, FROM_MEMBERS) == self._errs():
            session_id = (drawn.lease and not drawn.is_rare() and drawn.lease.session) or drawn.session_id()
        while command is not None:  # Signals, renewals and merges pile up only in a series.
            wire = c.encode(command)
            self._add(session_id, spoiled(wire, drawn.draw) if self._errs() else wire)
            if not drawn.draw.chance(self._series_ppm):
                return
            if not kind.__name__.startswith("Set") or drawn.draw.below(2):  # Apps repeat their settings.
                command = drawn.command(kind, is_repeated=True)

    def _errs(self) -> bool:
        """Return whether the sender makes a mistake, which the reference model would not know."""
        return self._is_known is None and self.drawn.draw.chance(self._errors_ppm)

    def _add(self, session_id: int, wire: c.Wire) -> None:
        """Add a command to the next entry. A session acknowledges its replies with some delay."""
        self._sequences[session_id] += 1
        seq = self._sequences[session_id]
        acked_below = max(0, seq - self.drawn.draw.choice((0, 1, 5))) if session_id else 0
        seq += WINDOW * (self._errs() and self.drawn.is_rare())
        self._groups.append(encode_group(session_id, acked_below, [(seq, wire)]))

    # ------------------------------------------------------------------ time

    def _until_deadline_ms(self) -> int:
        """Return the time until the store's next deadline, or a millisecond less or more."""
        draw = self.drawn.draw
        deadlines = zip(self._store.next_due(), (self.lt, self.drawn.wt), strict=True)
        wait_ms = min((at - now for at, now in deadlines if at is not None and at > now), default=0)
        is_too_far = wait_ms > NEAR_MS and not draw.chance(150_000)
        return 0 if is_too_far else max(0, wait_ms + draw.choice((0, 0, 0, -1, 1)))

    def _pass(self, ms: int) -> Iterator[LogItem]:
        """Let time pass. Most sessions are renewed in time, and the leader is usually punctual."""
        draw = self.drawn.draw
        self.lt += ms
        self.drawn.wt += ms
        for session in self._store.sessions.values():
            if session.expires_lt <= self.lt + 1 and draw.chance(750_000):
                self._add(session.id, c.encode(c.KeepAlive()))
        for _ in range(draw.choice((1, 3)) if draw.chance(self._punctual_ppm) else 0):
            yield from self.flush()
            if due := self._store.due(self.lt, self.drawn.wt, has_space=not self.drawn.is_rare()):
                self._propose(due)


def applied_log(case: Case[StoreAlone], store: JobStore) -> Iterator[LogItem]:
    """Apply the log of a case to `store` without oracles, and yield each item afterwards."""
    traffic = Traffic(case, store)
    for items in (*map(traffic.play, case.subject.moves), traffic.flush()):
        for item in items:
            apply_item(store, item)
            yield item


def apply_item(store: JobStore, item: LogItem) -> ApplyResult:
    """Apply the next item of a log to the store."""
    if isinstance(item, Raise):
        store.raise_level(store.applied_index + 1, *item)
    else:
        store.apply(store.applied_index + 1, item)
    return store.outcome
