"""Computes the reply that the store must give to each command.

`promise` names the guarantee that a different answer breaks.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final, Unpack

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.records.limits import DEFAULT_LIMITS, StoreLimits
from quorker_core.packing import Decoded
from quorker_sim.cluster.stories.words import format_record, format_result
from quorker_sim.oracles.model import job_logs, tenants
from quorker_sim.oracles.model.batches import (
    finish_creating,
    join_batch,
    joining_refusal,
    key_refusal,
    parent_refusal,
)
from quorker_sim.oracles.model.collections import ModelCollections
from quorker_sim.oracles.model.control import JOB_CHANGES, cancel_batch
from quorker_sim.oracles.model.differences import OBSTACLES, reply_meaning, with_rivals
from quorker_sim.oracles.model.dispatch import (
    allow_takes,
    give_slots,
    grant_job,
    lend,
    take_next,
    what_forbids,
)
from quorker_sim.oracles.model.eviction import evict_for, evict_surplus, fits
from quorker_sim.oracles.model.leases import (
    complete,
    end_session,
    expire_lock,
    expire_locks,
    fail,
    pass_on,
    postpone,
    release,
    report_refusal,
)
from quorker_sim.oracles.model.lifecycle import decide, enter, make_available
from quorker_sim.oracles.model.limits import is_at_limit
from quorker_sim.oracles.model.maintenance import (
    evict_batches,
    evict_jobs,
    expire_keys,
    reclaim,
    release_due,
    time_out,
)
from quorker_sim.oracles.model.malformed_commands import MALFORMED
from quorker_sim.oracles.model.recurring import ModelRecurring
from quorker_sim.oracles.model.state import ModelBatch, ModelJob, ModelLock, ModelSession, ModelState
from quorker_sim.oracles.model.storage_api import STORAGE_CALLS, perform_call
from quorker_sim.stories.events import LOG
from quorker_sim.world.violation import About, Violation, call_of

ANY_ANSWER: Final = "witness [C1]"
GROWING_CALLS: Final = (
    c.SetJobParameter, c.AddToQueue, c.AddToSet, c.AddRangeToSet, c.InsertToList, c.SetRangeInHash, c.AnnounceServer,
)  # fmt: skip
FULL: Final = (1, "store_full")
WHOLE: Final = "batches are whole"
TOKENS: Final = "tokens grow [C6]"
CROWD: Final = 3
MANY_QUEUES: Final = 256
FENCED_REPORTS: Final = (c.CompleteJob, c.FailJob, c.ReleaseJob)
HISTORY_PAUSES: Final = (c.ConfigureHistory(paused=True), c.ConfigureHistory(paused=False))
"""A real leader submits these when its disk is nearly full. The model keeps no history, but
failed jobs stay in memory during a pause."""


class ModelCommands:
    """Applies commands to the model. `actual` is the store's reply to the current command, and
    supplies the ids and tokens that only the store can create."""

    def __init__(self, note: Callable[[str], None]) -> None:
        self.state = ModelState(note)
        self.collections = ModelCollections()
        self.state.on_failed_evicted = self._count_failed_eviction
        self.recurring = ModelRecurring(self._make_for_slot)
        self.replies: dict[int, dict[int, Reply]] = {}  # by session and sequence number
        self.acked: dict[int, int] = {}
        self.nonces: dict[int, int] = {}
        self.promise = ANY_ANSWER
        self.actual: Reply = (0, None)
        # These are the job grants that the store made in this entry, and that are not checked yet.
        self.grants: list[tuple[int, c.JobGrant]] = []
        self.limits = DEFAULT_LIMITS
        self._newest_tokens: dict[str, int] = {}
        self._session = 0
        self._seq = 0
        self._handlers: dict[type, Callable[[Any], Reply]] = {
            **{kind: partial(rule, self.state) for kind, rule in JOB_CHANGES.items()},
            c.OpenSession: self._open,
            c.ReplaceSessions: self._replace,
            c.CloseSession: self._close,
            c.KeepAlive: self._keep_alive,
            c.ExpireSessions: self._expire_sessions,
            c.SuspendSessions: self._suspend,
            c.Subscribe: self._subscribe,
            c.FetchJobs: self._fetch,
            c.PrefetchJobs: self._prefetch,
            c.LendPlace: self._lend,
            c.EnqueueJobs: self._enqueue,
            c.EnqueueFollowUps: self._enqueue_follow_ups,
            c.EnqueueUnique: self._enqueue_unique,
            c.CompleteJob: self._complete,
            c.CompleteJobs: self._complete_all,
            c.FailJob: self._fail,
            c.ReleaseJob: self._release,
            c.AcquireLock: self._acquire,
            c.ReleaseLock: self._unlock,
            c.ReleaseDue: lambda _: (0, release_due(self.state)),
            c.ExpireRecords: self._expire_records,
            c.Maintain: self._maintain,
            c.SetQueuePaused: self._pause,
            c.SetRule: partial(tenants.set_rule, self.state),
            c.SetLimits: self._limit,
            c.ClaimDigest: lambda _: (0, None),
            c.Transaction: self._transact,
            c.SetRecurring: self._set_recurring,
            c.SetDatedRecurring: self._set_dated_recurring,
            c.RemoveRecurring: lambda command: (0, self.recurring.remove(command.recurring_id)),
            c.TriggerRecurring: self._trigger_recurring,
            c.PauseRecurring: self._pause_recurring,
            c.SuspendRecurring: self._suspend_recurring,
            c.AdvanceRecurring: self._advance_recurring,
            c.EnqueueBatch: self._enqueue_batch,
            c.CancelBatch: self._cancel_batch,
            c.WriteJournal: self._write_job_log,
            c.SetServerPaused: self._pause_worker,
        }

    def replays(self, kind: type) -> bool:
        return kind in self._handlers or kind in STORAGE_CALLS or self.collections.knows(kind)

    def answer(self, session_id: int, seq: int, wire: Decoded, actual: Reply) -> Reply:
        """Return the expected reply. A repeated sequence number gets its first reply again [C2]."""
        self._session = session_id
        self._seq = seq
        self.actual = actual
        self.promise = ANY_ANSWER
        if not session_id:
            return self._perform(wire)
        if session_id not in self.state.sessions:
            if not actual[0] and wire not in MALFORMED and isinstance(c.decode(wire), FENCED_REPORTS):
                self.promise = "fenced [T4]"
            return (1, "session_expired", "")
        if seq < self.acked[session_id]:
            return (1, "stale_sequence", "")
        known = self.replies[session_id].get(seq)
        if known is not None:
            self.promise = "applied once [C2]"
            self.state.note("retry applied once")
            return known
        reply = self._perform(wire)
        self.replies[session_id][seq] = actual
        return reply

    def _perform(self, wire: Decoded) -> Reply:
        if wire in MALFORMED:
            self.state.note("strange command refused")
            return (1, "bad_command", "")
        command = c.decode(wire)
        level = self.state.level
        if level < command.LEVEL or len(wire) - 1 > c.field_count(command.__class__, level):
            return (1, "bad_command", "")
        if level < 5 and tenants.needs_level_5(command):
            return (1, "bad_command", "")
        self._touch(command)
        handler = self._handlers.get(command.__class__)
        if handler is not None:
            return handler(command)
        if command in HISTORY_PAUSES:
            self.state.history_is_paused = command == HISTORY_PAUSES[0]
            return (0, None)
        if self._lacks_capacity_for((command,), (command,)):
            return (*FULL, "")
        return (0, self._operate(command, None if self.actual[0] else self.actual[1]))

    def _touch(self, command: c.Command) -> None:
        """Record the kind of a command and the job that it names, even if it changes nothing."""
        self.state.commands.add(command.__class__)
        if job_id := getattr(command, "job_id", ""):
            self.state.touched[job_id] = None

    def _lacks_capacity_for(self, ops: Sequence[c.Command], naming: Sequence[object]) -> bool:
        """Return whether the store is too full for the jobs that `ops` create. If the jobs fit,
        evict ended jobs as needed, except those that `naming` mentions."""
        created = sum(isinstance(op, c.CreateJob) for op in ops)
        needed = [getattr(part, "job_id", "") for part in naming]
        is_full = created > 0 and self._is_full(created, needed)
        if created and not is_full:
            evict_for(self.state, created, needed)
        elif not created and any(isinstance(op, GROWING_CALLS) for op in ops):
            evict_surplus(self.state, needed)
        return is_full

    def _operate(self, op: c.Command, actual: Decoded) -> object:
        """Return the expected value of a storage API call, given the store's `actual` value."""
        self._touch(op)
        if op.__class__ not in STORAGE_CALLS:
            return self.collections.perform(op)
        if isinstance(op, c.TryLock) and actual:
            self._judge_owned_lock(op.resource, actual)
        if isinstance(op, c.FetchNext):
            if self._session and self._own().name in self.state.paused_workers:
                return None
            if actual:
                self.promise = what_forbids(self.state, actual[0]) or ANY_ANSWER
                self.take_token("fetched jobs", actual[2])
        return perform_call(self.state, op, actual, self._session)

    def _judge_owned_lock(self, resource: str, token: int) -> None:
        """Check the token of a storage API lock. A renewal keeps its token."""
        if not self._is_locked(resource):
            self.take_token(resource, token)
        elif not self.state.locks[resource].owner:
            self.promise = "one holder [T2]"

    def wrong(self, does: str, should: str, promise: str = ANY_ANSWER, **about: Unpack[About]) -> Violation:
        """Return a violation of the store. Its default subject is the current entry."""
        violation = Violation(promise, f"the store {does}, but should {should}", blames=LOG, **about)
        return violation if violation.subjects else violation.about(entry=self.state.index)

    def differ(
        self, what: str, actual: object, expected: object, promise: str = ANY_ANSWER, **about: Unpack[About]
    ) -> Violation:
        return self.wrong(
            f"gives the {what} as {format_record(actual)}",
            f"give {format_record(expected)}",
            promise,
            **about,
        )

    def _wrong_answer(self, right: str, promise: str = ANY_ANSWER) -> Violation:
        call = call_of(self._session, self._seq)
        return self.wrong(f"answers {call} with {format_result(self.actual)}", right, promise, call=call)

    def take_token(self, kind: str, token: int) -> int:
        """Record and return a new token. Raise a violation unless it exceeds all earlier tokens of
        its `kind`, such as sessions, jobs or one lock [C6]."""
        newest = self._newest_tokens.get(kind, 0)
        if token <= newest:
            raise self.wrong(
                f"issues token {token} for {kind} after token {newest}",
                "issue a higher one",
                TOKENS,
                token=(token, newest),
            )
        self._newest_tokens[kind] = token
        return token

    # ------------------------------------------------------------------ sessions

    def _open(self, command: c.OpenSession) -> Reply:
        known = self.nonces.get(self._seq)
        if known in self.state.sessions:
            self.promise = "applied once [C2]"
            return (0, known)
        session_id = self.take_token("sessions", int(self.actual[1]))
        self.nonces[self._seq] = session_id
        self.acked[session_id] = 0
        self.replies[session_id] = {}
        expires = self.state.lt + command.ttl_ms
        self.state.sessions[session_id] = ModelSession(session_id, command.ttl_ms, expires, command.name)
        return (0, session_id)

    def _own(self) -> ModelSession:
        return self.state.sessions[self._session]

    def _replace(self, _: c.ReplaceSessions) -> Reply:
        own = self._own()
        older = [each for each in self.state.sessions.values() if each.id < own.id and each.name == own.name]
        for session in older:
            end_session(self.state, session, lost=True)
        return (0, len(older))

    def _close(self, _: c.CloseSession) -> Reply:
        end_session(self.state, self._own(), lost=False)
        return (0, None)

    def _keep_alive(self, _: c.KeepAlive) -> Reply:
        """From format level 4 on, reply whether the session holds or waits for anything."""
        own = self._own()
        locks = self.state.locks.values()
        has_lock = any(lock.session == own.id and not lock.expires for lock in locks)
        awaits_lock = any(session == own.id for lock in locks for _, session, _ in lock.waiters)
        is_used = bool(own.requested or own.held or has_lock or awaits_lock)
        return (0, is_used if self.state.evicts else None)

    def _expire_sessions(self, command: c.ExpireSessions) -> Reply:
        """Expire sessions, each of which must have been silent for its whole time to live [T2]."""
        self.promise = "not before its time [T2]"
        sessions = map(self.state.sessions.get, dict.fromkeys(command.session_ids))
        silent = [each for each in sessions if each is not None and each.expires <= self.state.lt]
        for session in silent:
            end_session(self.state, session, lost=True)
        return (0, len(silent))

    def _suspend(self, command: c.SuspendSessions) -> Reply:
        """Suspend a session whose connection is gone, so that it gets no jobs."""
        sessions = [self.state.sessions.get(session_id) for session_id in command.session_ids]
        taking = [session for session in sessions if session is not None and session.slots]
        for session in taking:
            session.suspended = True
            give_slots(self.state, session)
        return (0, len(taking))

    def _subscribe(self, command: c.Subscribe) -> Reply:
        session = self._own()
        shares = (command.weights, command.slots_by_queue)
        if any(each and len(each) != len(command.queues) for each in shares):
            return (1, "bad_shares", "")
        session.queues = command.queues
        session.requested = command.slots
        session.tasks = command.tasks
        session.weights, session.slots_by_queue = shares
        session.owed = {}
        give_slots(self.state, session)
        return (0, None)

    def _pause_worker(self, command: c.SetServerPaused) -> Reply:
        paused = self.state.paused_workers
        sessions = [session for session in self.state.sessions.values() if session.name == command.name]
        changes = command.paused != (command.name in paused)
        if command.paused and changes and not sessions:
            return (1, "not_found", "")
        (paused.add if command.paused else paused.discard)(command.name)
        if changes:
            for session in sessions:
                give_slots(self.state, session)
        return (0, changes)

    def _pause(self, command: c.SetQueuePaused) -> Reply:
        paused = self.state.paused
        changes = command.paused != (command.queue in paused)
        (paused.add if command.paused else paused.discard)(command.queue)
        return (0, changes)

    # ------------------------------------------------------------------ jobs

    def _fetch(self, command: c.FetchJobs) -> Reply:
        session = self._own()
        state = self.state
        grants = [c.grant_from_wire(wire) for wire in self.actual[1]]
        if session.name in state.paused_workers:
            return (0, ())
        taken: list[str] = []
        allow_takes(state, command.limit)
        for name in [name for name in command.queues if name not in state.paused]:
            while len(taken) < command.limit and (job := take_next(state, name)) is not None:
                actual = grants[len(taken)].job_id if len(taken) < len(grants) else ""
                if actual != job.id:
                    raise self._wrong_fetch(actual, job.id)
                grant_job(state, session, job)
                self.learn(grants[len(taken)])
                taken.append(job.id)
        if len(grants) > len(taken):
            raise self._wrong_fetch(grants[len(taken)].job_id, "")
        return self.actual

    def _wrong_fetch(self, actual: str, expected: str) -> Violation:
        found, right = (f"job {each}" if each else "no further job" for each in (actual, expected))
        call = call_of(self._session, self._seq)
        does = f"answers {call} with {found}"
        if promise := what_forbids(self.state, actual):
            return self.forbidden_start(does, actual, promise)
        return self.wrong(does, f"answer with {right}", job=(actual, expected), call=call)

    def forbidden_start(self, does: str, job_id: str, promise: str) -> Violation:
        should = f"not start that job, because {OBSTACLES[promise]}"
        return self.wrong(does, should, promise, job=with_rivals(self.state, job_id))

    def _prefetch(self, command: c.PrefetchJobs) -> Reply:
        if self.state.lost_max > 1:
            self.state.prefetches[self._own().id] = command
        return (0, None)

    def _lend(self, command: c.LendPlace) -> Reply:
        return self._report(command, lambda job: self._start_borrower(job, command.borrower_id))

    def _start_borrower(self, lender: ModelJob, borrower_id: str) -> int | None:
        """Start the job `borrower_id` on the share of a concurrency limit that the running job
        `lender` holds, check the store's grant, and return its token. Return None if the job may
        not start."""
        self.promise = "within its limit"
        session = lend(self.state, lender, borrower_id)
        if session is None:
            return None
        to, grant = self.grants.pop(0) if self.grants else (0, None)
        if grant is None or (to, grant.job_id) != (session.id, borrower_id):
            raise self.wrong(
                "grants no job" if grant is None else f"grants job {grant.job_id} to session {to}",
                f"grant job {borrower_id} to session {session.id}, with the permit that job {lender.id} lends",
                job=(borrower_id, lender.id),
            )
        self.learn(grant)
        self.state.lent[lender.token] = grant.token
        return grant.token

    def learn(self, grant: c.JobGrant) -> None:
        """Check a grant of the store against the model's job, and adopt its token."""
        job = self.state.jobs[grant.job_id]
        actual = (grant.attempt, grant.deliveries, grant.batch_id, grant.parent_id)
        expected = (job.failures + 1, job.deliveries, job.spec.batch_id, job.parent)
        if actual != expected:
            raise self.differ(
                f"attempt, number of deliveries, batch and parent in the grant of job {job.id}",
                actual,
                expected,
                job=job.id,
            )
        if tenants.is_debounced(job.spec) and grant.args != job.spec.args:
            detail = f"job {job.id} starts with {format_record(grant.args)}, but its newest arguments are {format_record(job.spec.args)}"
            raise Violation("newest arguments run [F4]", detail, blames=LOG, job=job.id)
        job.token = self.take_token("jobs", grant.token)

    def _is_full(self, jobs: int, needed: Collection[str]) -> bool:
        is_full = not fits(self.state, jobs, needed, actual=self.actual[:2] != FULL)
        if is_full:
            self.state.note("full store refused a job")
        return is_full

    def _count_failed_eviction(self) -> None:
        self.collections.perform(c.IncrementCounter("stats:failed-evicted", 1))
        self.collections.perform(c.IncrementCounter("stats:failed-evicted:recently", 1, 3_600_000))

    def _enqueue(self, command: c.EnqueueJobs) -> Reply:
        parents = [job.parent_id for job in command.jobs]
        if self._is_full(len(parents), parents):
            return (*FULL, "")
        refusal = (
            parent_refusal(self.state, command.jobs)
            or tenants.quota_refusal(self.state, command.jobs)
            or tenants.chain_refusal(self.state, command.jobs)
            or joining_refusal(self.state, command.jobs)
        )
        if refusal is not None:
            return (1, refusal, "")
        if self.actual[0]:
            raise self._wrong_answer("create the jobs")
        made = self._make_all(command.jobs, self.actual[1])
        if len(self.state.queues) > MANY_QUEUES:
            self.state.note("more than 256 queues")
        return (0, made)

    def _enqueue_follow_ups(self, command: c.EnqueueFollowUps) -> Reply:
        usual = self.state.jobs_max
        self.state.jobs_max = (usual * self.state.reserve_percent + 99) // 100
        reply = self._enqueue(command)
        self.state.jobs_max = usual
        return reply

    def _enqueue_unique(self, command: c.EnqueueUnique) -> Reply:
        """Enqueue jobs with unique keys. From format level 5 on, the reply also says which of them
        were not created."""
        actual = self.actual
        known = {*self.state.jobs, *(job_id for job_id, _ in self.state.unique.values())}
        value: Decoded = actual[1]
        self.actual = actual if actual[0] else (0, value[0])
        reply = self._enqueue(command)
        if reply[0]:
            return reply
        ids: Decoded = reply[1]
        existed = tuple(job_id in known or job_id in ids[:position] for position, job_id in enumerate(ids))
        if any(existed):
            self.state.note("enqueue reported an existing job")
        return (0, (ids, existed))

    def _make_all(self, jobs: tuple[c.NewJob, ...], ids: Decoded) -> tuple[str, ...]:
        made: list[str] = []
        evict_for(self.state, len(jobs), [job.parent_id for job in jobs])
        for spec, job_id in zip(jobs, ids, strict=True):
            made.append(self._make(spec, job_id, made))
        return tuple(made)

    def _make(self, spec: c.NewJob, job_id: str, made: list[str], *, by_slot: bool = False) -> str:
        state = self.state
        holder = tenants.holder_for(state, spec)
        is_ordered = tenants.is_debounced(spec) and spec.start is not None and spec.start.ordered
        promise = "in the order of its key [F3]" if is_ordered and not holder else "one job per key"
        if spec.unique_key and not by_slot and job_id != holder and (holder or job_id in state.jobs):
            raise self.wrong(
                f"returns job {job_id} for the unique key {spec.unique_key}",
                f"return job {holder}, which holds the key" if holder else "create a new job",
                promise,
                job=(job_id, holder),
            )
        if holder and tenants.is_debounced(spec):
            tenants.debounce(state, state.jobs[holder], spec)
        if holder:
            return holder
        if job_id in state.jobs:
            raise self.wrong(f"gives a new job the id of job {job_id}", "use a new id", TOKENS, job=job_id)
        parent = made[int(spec.parent_id[1:])] if spec.parent_id[:1] == "#" else spec.parent_id
        job = state.jobs[job_id] = ModelJob(job_id, spec, parent, state.change(), state.term, by_slot)
        state.parents.add(parent)
        tenants.note_new_job(state, job)
        job.start_by = state.start_options_of(job_id).by_wt
        job.waited = is_at_limit(state, state.start_options_of(job_id))
        if spec.unique_key and not tenants.is_firm(state, state.key_holder(state.key_name(spec))):
            state.unique[state.key_name(spec)] = (
                job_id,
                state.lt + spec.unique_ms if spec.unique_ms > 0 else 0,
            )
        join_batch(state, job)
        if not parent:
            make_available(state, job)
        else:
            enter(state, job, "Awaiting")
            parent_state = state.outcome_of(parent)
            # The parent was an existing job with the same unique key, and was evicted.
            if parent_state is None:
                enter(state, job, "Deleted")
            else:
                decide(state, job, parent_state)
        return job_id

    def _enqueue_batch(self, command: c.EnqueueBatch) -> Reply:
        """Create a batch with its members and callbacks. It cannot end before all of them exist."""
        state = self.state
        jobs = (*command.jobs, *command.callbacks)
        if self._is_full(len(jobs), [job.parent_id for job in jobs]):
            return (*FULL, "")
        in_batch = [job._replace(batch_id="new") for job in jobs] if state.level >= 6 else jobs
        refusal = (
            parent_refusal(state, jobs)
            or tenants.quota_refusal(state, in_batch)
            or tenants.chain_refusal(state, in_batch)
            or key_refusal(state, command.jobs, command.callbacks)
        )
        if refusal is not None:
            state.note("batch of jobs refused")
            self.promise = "one job per key" if refusal == "key_held" else WHOLE
            return (1, refusal, "")
        if self.actual[0]:
            raise self._wrong_answer("create the batch")
        batch_id, ids, callback_ids = self.actual[1]
        if (len(ids), len(callback_ids)) != (len(command.jobs), len(command.callbacks)):
            raise self._wrong_answer(f"create all {len(jobs)} jobs of the batch", WHOLE)
        if state.level >= 6:
            evict_for(state, len(jobs), [job.parent_id for job in jobs])
        batch = state.batches[batch_id] = ModelBatch(batch_id, command.name, command.retention_ms)
        members = self._make_all(tuple([job._replace(batch_id=batch_id) for job in command.jobs]), ids)
        waiting = tuple([job._replace(parent_id=batch.reference) for job in command.callbacks])
        callbacks = self._make_all(waiting, callback_ids)
        finish_creating(state, batch)
        return (0, (batch_id, members, callbacks))

    def _cancel_batch(self, command: c.CancelBatch) -> Reply:
        batch = self.state.batches.get(command.batch_id)
        if batch is None:
            return (1, "not_found", "")
        actual: Decoded = (0, None) if self.actual[0] else self.actual[1]
        return (0, cancel_batch(self.state, batch, command.after, actual[1]))

    # ------------------------------------------------------------------ reports

    def _report(
        self,
        command: c.CompleteJob | c.FailJob | c.ReleaseJob | c.WriteJournal | c.LendPlace,
        act: Callable[[ModelJob], object],
    ) -> Reply:
        """Apply a worker's report about a job. Only the holder of a job can end it [T4], and only
        once."""
        refusal = report_refusal(self.state, command.job_id, command.token)
        if refusal is None:
            return (0, act(self.state.jobs[command.job_id]))
        if isinstance(command, FENCED_REPORTS):
            self.state.note("stale report refused")
            has_succeeded = self.state.state_of(command.job_id) == "Succeeded"
            self.promise = "completed once" if has_succeeded else "fenced [T4]"
        return (1, refusal, "")

    def _complete(self, command: c.CompleteJob) -> Reply:
        return self._report(command, lambda job: complete(self.state, job, command.token))

    def _complete_all(self, command: c.CompleteJobs) -> Reply:
        if len(command.tokens) != len(command.results):
            return (1, "bad_command", "")
        refused: list[int] = []
        for token in (command.base + each for each in command.tokens):
            job_id = self.state.job_with(token)
            if self._complete(c.CompleteJob(job_id, token))[0]:
                refused.append(token - command.base)
        return (0, tuple(refused))

    def _fail(self, command: c.FailJob) -> Reply:
        return self._report(command, lambda job: fail(self.state, job, command))

    def _release(self, command: c.ReleaseJob) -> Reply:
        if command.delay_ms:
            return self._report(command, lambda job: postpone(self.state, job, command.delay_ms))
        return self._report(command, lambda job: release(self.state, job))

    def _write_job_log(self, command: c.WriteJournal) -> Reply:
        if not report_refusal(self.state, command.job_id, command.token) and not evict_surplus(self.state):
            return (*FULL, "")
        return self._report(command, lambda job: job_logs.write(job, command))

    # ------------------------------------------------------------------ recurring jobs

    def _make_for_slot(self, spec: c.NewJob, job_id: str) -> tuple[str, bool]:
        evict_for(self.state, 1)
        count = len(self.state.jobs)
        found = self._make(spec, job_id, [], by_slot=True)
        return found, len(self.state.jobs) > count

    def _set_dated_recurring(self, command: c.SetDatedRecurring) -> Reply:
        if command.end_wt and command.end_wt < command.start_wt:
            return (1, "bad_schedule", "")
        return self._set_recurring(command)

    def _set_recurring(self, command: c.SetRecurring) -> Reply:
        if bool(command.cron) == bool(command.every_ms):
            return (1, "bad_schedule", "")
        if not self.recurring.is_declared(command) and self._is_full(0, ()):
            return (*FULL, "")
        return (0, self.recurring.declare(command, self.state.index, self.state.wt, self.state.level))

    def _trigger_recurring(self, command: c.TriggerRecurring) -> Reply:
        if command.recurring_id not in self.recurring.entries:
            return (1, "not_found", "")
        if self._is_full(1, ()):
            return (*FULL, "")
        return (0, self.recurring.trigger(command.recurring_id, str(self.actual[1])))

    def _pause_recurring(self, command: c.PauseRecurring) -> Reply:
        if command.recurring_id not in self.recurring.entries:
            return (1, "not_found", "")
        return (0, self.recurring.pause(command.recurring_id, paused=command.paused, wt=self.state.wt))

    def _suspend_recurring(self, command: c.SuspendRecurring) -> Reply:
        return (0, self.recurring.suspend(command.recurring_id, command.revision, self.state.index))

    def _advance_recurring(self, command: c.AdvanceRecurring) -> Reply:
        """Fire the due slots of recurring jobs. The model decides which slots fire, and takes the
        job ids from the store."""
        if self._session:
            return (1, "leader_only", "")
        actual: Decoded = self.actual[1] if not self.actual[0] else ()
        job_ids = [job_id for _, _, job_id in actual]
        steps = (step for step in command.steps if not step.slots or not self._is_full(len(step.slots), ()))
        fired = [self.recurring.advance(step, self.state.wt, job_ids) for step in steps]
        return (0, tuple(chain.from_iterable(fired)))

    # ------------------------------------------------------------------ locks

    def _is_locked(self, resource: str) -> bool:
        lock = self.state.locks.get(resource)
        return lock is not None and not 0 < lock.expires <= self.state.lt

    def _acquire(self, command: c.AcquireLock) -> Reply:
        """Apply a request for a lock, which has at most one holder [T2]."""
        state = self.state
        expire_lock(state, command.resource)
        lock = state.locks.get(command.resource)
        if lock is None and state.has_all_locks:
            return (*FULL, "")
        if lock is None:
            token = self.take_token(command.resource, self._number("granted", command.resource))
            expires = state.lt + command.ttl_ms if command.ttl_ms else 0
            state.locks[command.resource] = ModelLock(self._session, token, 0, expires, state.change())
            return (0, ("granted", token))
        self.promise = "one holder [T2]"
        if not command.wait:
            return (1, "lock_held", "")
        ticket = self._number("waiting", command.resource)
        lock.waiters.append((ticket, self._session, command.ttl_ms))
        if len(lock.waiters) >= CROWD:
            state.note("three wait for one lock")
        return (0, ("waiting", ticket))

    def _number(self, word: str, resource: str) -> int:
        """Return the token or ticket in the store's reply to a lock request."""
        match self.actual:
            case (0, (said, int(number))) if said == word:
                return int(number)
            case _:
                call = call_of(self._session, self._seq)
                found = reply_meaning(c.AcquireLock(resource), self.actual)
                right = (
                    "grant the free lock" if word == "granted" else "let it wait, because the lock is held"
                )
                raise self.wrong(
                    f"answers {call} for the lock on {resource} with {found}",
                    right,
                    self.promise,
                    lock=resource,
                    call=call,
                )

    def _unlock(self, command: c.ReleaseLock) -> Reply:
        lock = self.state.locks.get(command.resource)
        if lock is None:
            return (1, "lease_lost", "")
        if any(waiter[0] == command.token for waiter in lock.waiters):
            lock.waiters = [waiter for waiter in lock.waiters if waiter[0] != command.token]
            return (0, True)
        if not command.token or command.token not in (lock.token, lock.ticket):  # 0 is no ticket
            self.promise = "one holder [T2]"
            return (1, "lease_lost", "")
        pass_on(self.state, command.resource)
        return (0, True)

    # ------------------------------------------------------------- maintenance and transactions

    def _expire_records(self, _: c.ExpireRecords) -> Reply:
        state = self.state
        records = sum(evict_jobs(state)) + expire_keys(state) + expire_locks(state) + evict_batches(state)
        return (0, records + self.collections.expire(state.chunk_size))

    def _maintain(self, command: c.Maintain) -> Reply:
        """Run maintenance. The model cannot count dropped queues, so it copies that number."""
        state = self.state
        evicted, orphans = evict_jobs(state)
        expire_keys(state)
        collections = self.collections.expire(state.chunk_size)
        locks = expire_locks(state)
        reclaimed = reclaim(state, command.invisibility_ms) + time_out(state)
        return (0, (evicted, orphans, reclaimed, locks, collections, self.actual[1][5]))

    def _limit(self, command: c.SetLimits) -> Reply:
        limits = self.limits = StoreLimits.from_values(command.values, self.limits)
        state = self.state
        state.chunk_size = limits.piece
        state.transitions_max = limits.history_max
        state.reserve_percent = limits.reserve_percent
        state.grace_ms = limits.timeout_grace_ms
        state.jobs_max = limits.max_jobs
        state.locks_max = limits.max_locks
        state.lost_max = limits.max_lost_deliveries
        state.untaken_ms = limits.untaken_ms or state.untaken_ms
        state.kept["Succeeded"] = limits.succeeded_ttl_ms
        state.kept["Deleted"] = limits.deleted_ttl_ms
        state.kept["Failed"] = limits.failed_ttl_ms
        return (0, None)

    def _transact(self, command: c.Transaction) -> Reply:
        """Apply all calls of a transaction, or none."""
        if not all(map(self._holds, command.preconditions)):
            return (1, "precondition_failed", "")
        if self._lacks_capacity_for(command.ops, (*command.preconditions, *command.ops)):
            return (*FULL, "")
        actual: Decoded = self.actual[1] if not self.actual[0] else ()
        if len(actual) != len(command.ops):
            raise self._wrong_answer(f"return a value for each of its {len(command.ops)} operations")
        return (0, tuple([self._operate(op, value) for op, value in zip(command.ops, actual, strict=True)]))

    def _holds(self, precondition: c.Precondition) -> bool:
        state = self.state
        match precondition:
            case c.JobInState(job_id, states):
                return job_id in state.jobs and state.jobs[job_id].state in states
            case c.JobMissing(job_id):
                return job_id not in state.jobs
            case c.LockHeld(resource, token):
                return self._is_locked(resource) and state.locks[resource].token == token
            case c.LeaseHeld(token):
                return token in state.fetched or token in {job.token for job in state.jobs.values()} - {0}
            case _:
                return self.collections.holds(precondition)
