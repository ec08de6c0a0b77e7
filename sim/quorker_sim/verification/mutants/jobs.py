"""Defines mutants of the job store: jobs, sessions, locks, batches, schedules, limits and job
logs."""

from collections.abc import Callable
from dataclasses import replace
from operator import itemgetter
from types import SimpleNamespace
from typing import Any, Final

from quorker_core.jobs import capacity, maintenance
from quorker_core.jobs import store as joined
from quorker_core.jobs.batches import handlers as batches
from quorker_core.jobs.batches import members
from quorker_core.jobs.batches.table import MEMBER_COUNTS, JobBatch
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.commands.outcome import ApplyResult, Reply, done
from quorker_core.jobs.kernel import dispatch, due, enqueue, leases, sessions, transitions
from quorker_core.jobs.kernel import store as job_store
from quorker_core.jobs.kernel.queue_table import QueueTable
from quorker_core.jobs.kernel.session_table import Leases
from quorker_core.jobs.kernel.state import Kernel
from quorker_core.jobs.kernel.store import KernelStore
from quorker_core.jobs.operators import control
from quorker_core.jobs.options import deadlines, key_scopes, unique_keys
from quorker_core.jobs.options import enqueue as enqueue_options
from quorker_core.jobs.options import tables as option_tables
from quorker_core.jobs.options.continuations import make_available
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.level import Level
from quorker_core.jobs.records.lifecycle import ENDED, ENQUEUED, STATES, TAKEABLE
from quorker_core.jobs.records.sessions import Lease, LeaseKind, Session
from quorker_core.jobs.schedules import handlers as recurring
from quorker_core.jobs.schedules import plan as recurring_plan
from quorker_core.jobs.schedules.table import Recurring
from quorker_core.jobs.storage_api import fetching
from quorker_core.jobs.storage_api import handlers as storage_api
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.limiters import FairQueue, Limiter, Limiters
from quorker_core.packing import Decoded
from quorker_sim.oracles.general.parents import PARENTS_FIRST
from quorker_sim.verification.mutants import cases
from quorker_sim.verification.mutants.mutant import (
    COMMAND_HANDLERS,
    DIFFERENT,
    MODEL,
    Argument,
    Change,
    Original,
    after,
    always,
    around,
    before,
    bug,
    instead,
    keeping,
    when_restored,
)


def _unfenced(kind: type[c.Command]) -> Change:
    """Return a change that accepts a command as if the job's current holder had sent it."""

    def judge(handle: Callable[..., Reply], tables: Tables, command: c.CompleteJob) -> Reply:
        job = tables.jobs.get(command.job_id)
        reply: Reply = handle(tables, replace(command, token=job.token) if job and job.token else command)
        return reply

    return around(COMMAND_HANDLERS, kind.OP, judge)


# ---------------------------------------------------------------------- jobs, queues and snapshots


def _take_and_leave(tables: Tables, queue: FairQueue) -> Job | None:
    while queue.has_next:
        job = tables.jobs.get(tables.queues.pop_next(queue))
        if job is not None and job.state in TAKEABLE:
            if tables.applied_index % 8 == 3:
                tables.return_to_queue(queue.name, job.spec.priority, job.id)
            return job
    return None


def _take_deleted(tables: Tables, queue: FairQueue) -> Job | None:
    while queue.has_next:
        job = tables.jobs.get(tables.queues.pop_next(queue))
        if job is not None and not job.token:
            return job
    return None


def _drop_some(tables: Tables, command: c.EnqueueJobs) -> Reply:
    reply: Reply = enqueue.enqueue_jobs(tables, command)
    if reply[0] == 0 and tables.applied_index % 16 == 3:
        for job_id in reply[1]:
            if tables.jobs[job_id].state == "Enqueued":
                tables.remove_job(tables.jobs[job_id])
    return reply


def _leased_as(change: Callable[[Lease], Lease]) -> Change:
    return around(Leases, "add", lambda add, table, added: add(table, map(change, added)))


def _time_out_early(lease: Lease) -> Lease:
    given_ms = max(0, lease.deadline_lt - lease.since_lt)
    return lease._replace(deadline_lt=lease.deadline_lt and lease.since_lt + given_ms // 8)


def _revoke_only(tables: Tables, job: Job, reason: str) -> Job:
    leases.revoke(tables, job, reason)
    return tables.jobs[job.id]


def _complete_or_release(complete: Original, tables: Tables, command: c.CompleteJob) -> object:
    if tables.applied_index % 4 == 3:
        return leases.release_job(tables, c.ReleaseJob(command.job_id, command.token))
    return complete(tables, command)


def _sort_replies(apply: Callable[..., ApplyResult], store: JobStore, index: int, data: bytes) -> object:
    outcome = apply(store, index, data)
    outcome.replies.sort(key=itemgetter(slice(2)))
    return outcome


def _view_later(take: Callable[..., Argument], store: JobStore) -> SimpleNamespace:
    def chunks(size: int) -> object:
        return take(store).chunks(size)

    return SimpleNamespace(chunks=chunks)


FENCED: Final = ("fenced [T4]",)
ONE_HOLDER: Final = "one holder"
UNFINISHED: Final = ("liveness", "store invariant")
EVICTION: Final = ("only ended jobs make room",)

STORE: Final = (
    bug("stale-reports-are-accepted", "A completion is accepted from any former holder of the job.",
        _unfenced(c.CompleteJob), oracles=FENCED, case=cases.busy_at_level_3, known="River, Oban, Faktory, NATS 4786"),
    bug("stale-reports-among-others-pass", "A worker that completes many jobs is not told which were no longer its own.",
        around(COMMAND_HANDLERS, c.CompleteJobs.OP, lambda complete, tables, command: (complete(tables, command)[0], ())),
        oracles=FENCED, budget=150, case=cases.bursting),
    bug("stale-failures-are-accepted", "A failure is accepted from any former holder of the job.",
        _unfenced(c.FailJob), oracles=FENCED, budget=100, case=cases.busy, known="River 1302, Oban"),
    bug("what-the-worker-says-of-a-retry-is-dropped", "A retry ignores the delay that the worker asked for.",
        around(COMMAND_HANDLERS, c.FailJob.OP, lambda fail, tables, command: fail(tables, replace(command, delay_ms=None))),
        oracles=MODEL, budget=100, case=cases.busy),
    bug("stale-releases-are-accepted", "Any former holder can release a job.",
        _unfenced(c.ReleaseJob), oracles=FENCED, budget=100, case=cases.busy, known="Faktory, asynq 1089"),
    bug("granted-jobs-stay-in-the-queue", "A granted job stays in its queue, for the next worker.",
        instead(dispatch, "take_next", _take_and_leave),
        oracles=(ONE_HOLDER, "not too late"), case=cases.busy),
    bug("tokens-are-used-again", "Entries share their tokens with their neighbours in the log.",
        around(Tables, "begin", lambda begin, tables, index, outcome: begin(tables, index & ~1, outcome)),
        oracles=("tokens grow [C6]", "started once", "real time [C1]"),  # The bug also gives sessions the same ids.
        case=cases.busy, known="locks without fences"),
    bug("requeued-jobs-are-not-revoked", "A running job that is requeued is not taken from its worker.",
        instead(control, "revoke", always(None)), oracles=(ONE_HOLDER, *FENCED, *MODEL), case=cases.busy),
    bug("acknowledged-jobs-are-dropped", "Some jobs whose enqueue was acknowledged are missing.",
        instead(COMMAND_HANDLERS, c.EnqueueJobs.OP, _drop_some),
        oracles=("acknowledged is not lost", *MODEL), case=cases.busy, known="dkron 998, NATS 7549"),
    bug("lost-jobs-are-not-put-back", "A job whose worker vanished does not return to its queue.",
        instead(sessions, "lose", lambda tables, lease, _: leases.free(tables, lease)),
        oracles=(*UNFINISHED, *MODEL), case=cases.busy, known="dkron 1210: jobs stop after an election"),
    bug("slots-leak", "A slot that has become free is not offered again: after a while no worker gets a job.",
        instead(leases, "offer_slots", always(None)),
        oracles=(*UNFINISHED, *MODEL), case=cases.busy, known="NATS 4736 and 7680, stuck consumers"),
    bug("new-jobs-wake-nobody", "A job that comes into a queue wakes no worker.",
        keeping(QueueTable, "add_new", "to_dispatch", lambda queues: dict(queues)),
        oracles=(*UNFINISHED, *MODEL), case=cases.busy),
    bug("scheduled-jobs-never-start", "The leader does not see that scheduled jobs are due.",
        instead(due, "next_start", always(None)),
        oracles=UNFINISHED, case=cases.busy, known="dkron 998: jobs stop after an election"),
    bug("scheduled-jobs-start-early", "Scheduled jobs start when the next maintenance comes, due or not.",
        keeping(COMMAND_HANDLERS, c.ReleaseDue.OP, "wt", always(1 << 52)),
        oracles=("not before it is due [T6]",), case=cases.busy_at_level_3),
    bug("timeouts-come-early", "A job times out long before the time that it was given.",
        _leased_as(_time_out_early),
        oracles=("no overlap [T3]", *MODEL, "within its limit"),  # The next job of its key starts too early.
        budget=100, case=cases.busy),
    bug("unique-keys-are-not-looked-up", "A unique key is not looked up: each request makes a new job.",
        instead(enqueue_options, "holder_for", always(None)), oracles=("one job per key",), budget=100, case=cases.busy),
    bug("tenants-share-unique-keys", "A unique key returns the job of another tenant.",
        instead(key_scopes, "tenant_of", always("")), oracles=("one job per key", *MODEL), budget=100,
        case=cases.store_alone("tenants")),
    bug("global-keys-miss-scoped-keys", "A key of an older client does not see the same key of a newer client.",
        around(key_scopes.KeyMap, "met_by", lambda met_by, keys, level, spec:
            [name for name in met_by(keys, level, spec) if name in (spec.unique_key, key_scopes.key_name(level, spec))]),
        oracles=("one job per key", *MODEL), budget=100, case=cases.store_alone("batches")),
    bug("started-jobs-keep-their-key", "A unique key of waiting jobs is kept while its job runs.",
        around(unique_keys, "release_key", lambda release, tables, job:
            job.state in ENDED and release(tables, job)),
        oracles=("one job per key", *MODEL), budget=100, case=cases.busy,
        known="sidekiq-unique-jobs: locks that are left behind"),
    bug("deleted-jobs-run", "A deleted job stays in its queue, and runs anyway.",
        instead(QueueTable, "remove_job", always(0)), instead(dispatch, "take_next", _take_deleted),
        oracles=("entries make sense", *MODEL, "not too late"),  # The job may have been deleted because it expired.
        budget=250, case=cases.busy, known="a queue and a record that are changed apart"),
    bug("deleted-jobs-stay-in-the-queue", "A deleted job keeps its entry in the queue, and has two when it is requeued.",
        instead(control, "withdraw", _revoke_only),
        oracles=("not before it is due [T6]", *MODEL), budget=100, case=cases.busy),
    bug("failures-are-not-in-snapshots", "A store restored from a snapshot does not know past failures.",
        when_restored(lambda store:
            store.jobs.update({job_id: replace(job, failures=0) for job_id, job in store.jobs.items()})),
        oracles=(*DIFFERENT, *MODEL), case=cases.busy_at_level_3),
    bug("snapshots-are-not-copies", "A snapshot is encoded while the store continues.",
        around(KernelStore, "snapshot", _view_later),
        oracles=DIFFERENT, case=cases.busy, known="etcd 13766: a state that is newer than its index"),
    bug("completed-jobs-run-again-unwatched", "Some completions count as releases, so the job runs again.",
        around(COMMAND_HANDLERS, c.CompleteJob.OP, _complete_or_release),
        oracles=("completed once",), case=cases.busy),
    bug("replies-are-sorted", "The replies of an entry are sorted by session, not by command.",
        around(KernelStore, "apply", _sort_replies), oracles=("answers in order",), case=cases.busy),
    bug("waiting-jobs-make-room", "A full store evicts jobs that have not ended.",
        instead(capacity, "_candidates", lambda tables, most, _, __: [each for each in tables.jobs.values() if not each.token][:most]),
        oracles=EVICTION, case=cases.crowded, known="Redis as a broker: eviction under maxmemory"),
    bug("the-least-retention-is-ignored", "A full store evicts jobs that have just ended.",
        instead(capacity, "_is_old", always(True)), oracles=EVICTION, case=cases.crowded),
    bug("results-that-are-needed-make-room", "A full store evicts a job whose result its continuation may read.",
        instead(option_tables, "_reads_parent", always(False)), oracles=(*EVICTION, *MODEL), case=cases.crowded),
    bug("first-entries-are-not-found", "The queue entry that a job got when it was created cannot be removed.",
        instead(QueueTable, "entries_of", lambda queues, job: queues.tracked.get(job.id, ())),
        oracles=("entries make sense", *UNFINISHED, *MODEL), budget=40, case=cases.editing),
    bug("running-jobs-are-edited", "A job gets other arguments while a worker runs it with its old ones.",
        instead(control, "WAITING", STATES), oracles=MODEL, case=cases.editing),
)  # fmt: skip

# ---------------------------------------------------------------------- the storage API


def _fetch_missing(tables: Tables, command: c.FetchNext) -> object:
    for name in command.queues:
        queue = tables.queues.get(name)
        if queue is not None and queue.has_next and not queue.paused:
            job_id = tables.queues.pop_next(queue)
            token = tables.next_token()
            holder = tables.session.id if tables.session else 0
            tables.leases.add([Lease(token, job_id, name, holder, LeaseKind.FETCHED, tables.lt, tables.wt)])
            return job_id, name, token
    return None


def _return_ended(
    take_back: Original, tables: Tables, lease: Lease, reason: str, *, lost: bool = False
) -> None:
    take_back(tables, lease, reason, lost=lost)
    if not lost and (job := tables.jobs.get(lease.job_id)) and job.state in ENDED:
        tables.jobs.change(job, replace(job, expires_lt=0))
        tables.return_to_queue(lease.queue, job.spec.priority, job.id)


def _keep_places(create: Callable[..., str], tables: Tables, command: c.CreateJob) -> object:
    old = tables.jobs.get(command.job_id)
    entries = tables.queues.entries_of(old) if old else ()
    job_id = create(tables, command)
    for entry in entries:
        tables.append_to_queue(entry.queue, entry.priority, job_id)
    return job_id


def _give_away_lock(tables: Tables, command: c.TryLock | c.Unlock) -> None:
    lock = tables.locks.get(command.resource)
    if lock is not None and lock.owner:
        lock.owner = command.owner


CONTRACT: Final = (
    bug("ended-jobs-are-requeued", "A fetched job that has ended returns to its queue, and never expires.",
        around(fetching, "take_back", _return_ended),
        oracles=(*MODEL, "completed once"), budget=200, case=cases.by_contract,
        known="Hangfire storages that requeue by queue row alone"),
    bug("renewals-are-forgotten", "A fetched job times out as if it had never been renewed.",
        instead(storage_api.HANDLERS, c.RenewFetched.OP, lambda tables, command: command.token in tables.leases.fetched),
        oracles=MODEL, case=cases.by_contract,
        known="Hangfire storages with a fixed invisibility timeout: long jobs run twice"),
    bug("jobs-that-are-gone-are-fetched", "An entry of a queue is handed out although its job is gone.",
        instead(storage_api.HANDLERS, c.FetchNext.OP, _fetch_missing), oracles=MODEL, case=cases.by_contract),
    bug("replaced-jobs-keep-their-places", "A job that replaces another one inherits its entries in queues.",
        around(storage_api.HANDLERS, c.CreateJob.OP, _keep_places),
        oracles=MODEL, budget=60, case=cases.by_contract),
    bug("moved-jobs-stay-with-their-workers", "A job that the storage API moves stays with its worker.",
        instead(storage_api, "revoke", always(None)),
        oracles=(*MODEL, "store invariant"), budget=50, case=cases.by_contract),
    bug("locks-have-any-owner", "An owner that asks for a lock is given that of another owner.",
        before(storage_api.HANDLERS, c.TryLock.OP, _give_away_lock), oracles=MODEL, case=cases.by_contract),
    bug("locks-are-let-go-by-anybody", "Any owner can release a lock.",
        before(storage_api.HANDLERS, c.Unlock.OP, _give_away_lock),
        oracles=MODEL, case=cases.by_contract, known="Redis recipes: DEL without comparing the value"),
    bug("kept-collections-expire", "A list or a hash that is to be kept expires anyway.",
        instead(storage_api.HANDLERS, c.PersistList.OP, lambda tables, call: call.key in tables.collections.lists),
        instead(storage_api.HANDLERS, c.PersistHash.OP, lambda tables, call: call.key in tables.collections.hashes),
        oracles=MODEL, budget=500, case=cases.by_contract),
)  # fmt: skip

# ---------------------------------------------------------------------- recurring jobs


def _too_late(next_time: Original, kernel: Kernel) -> object:
    instant: Argument = next_time(kernel)
    return instant and instant + 2_100


def _resume_from_start(pause: Original, tables: Tables, command: c.PauseRecurring) -> object:
    reply = pause(tables, command)
    entry = tables.recurring.get(command.recurring_id)
    if entry is not None and not entry.paused and reply == (0, True):
        tables.recurring.put(entry._replace(plan_wt=entry.anchor_wt))
    return reply


def _resume_from_now(changed: Original, tables: Tables, old: Recurring | None, command: object) -> object:
    entry: Any = changed(tables, old, command)
    return entry._replace(plan_wt=tables.wt, next_wt=0) if old and old.suspended else entry


ONCE: Final = "a slot fires once"
REAL: Final = "only slots of its schedule"
AS_DECLARED: Final = "missed slots as declared"
EARLY_MS: Final = 40

RECURRING: Final = (
    bug("steps-are-not-compared", "A slot that was found due fires, whatever has been declared since.",
        instead(recurring, "_fits", lambda tables, entry, step: entry.is_live()),
        oracles=(ONCE, REAL, AS_DECLARED, *MODEL), case=cases.keeping_time),
    bug("a-new-plan-begins-now", "Slots that passed while no member led are lost: a new plan begins now.",
        instead(recurring_plan, "_each", lambda first, wt, limit, after:
            ((first,), after(wt)) if first <= wt else ((), first)),
        oracles=(AS_DECLARED,), case=cases.keeping_time,
        known="dkron, and every scheduler that keeps its plan in memory"),
    bug("once-fires-all", "Each missed slot makes a job, where one job should stand for all of them.",
        instead(recurring_plan, "_latest", lambda first, _, __: first),
        oracles=(AS_DECLARED,), case=cases.keeping_time, known="celery beat after a long stop"),
    bug("wall-time-never-goes-back", "Once a clock was ahead, schedules stop until real time has caught up.",
        instead(Level, "wall_time", lambda _, known, latest: max(known, latest)),
        oracles=("due jobs do not wait [T6]",), case=cases.wrong_for_good, known="quorker 0.1.0, celery 4920"),
    bug("delays-end-late", "The leader asks for due jobs 2.1 seconds late.",
        around(due, "next_start", _too_late), around(due, "next_delay", _too_late),
        oracles=("due jobs do not wait [T6]",), budget=3, case=cases.timed_delays),
    bug("pauses-are-forgotten", "A paused entry keeps firing.",
        instead(Recurring, "is_live", lambda entry: not entry.error),
        oracles=(REAL, *MODEL, "store invariant"), case=cases.keeping_time),
    bug("resumed-entries-begin-anew", "A resumed entry starts from the beginning: slots fire twice.",
        around(COMMAND_HANDLERS, c.PauseRecurring.OP, _resume_from_start),
        oracles=(ONCE, REAL), case=cases.keeping_time),
    bug("suspended-entries-fire", "A suspended entry keeps firing.",
        instead(Recurring, "is_live", lambda entry: not (entry.paused or entry.error or entry.has_ended())),
        oracles=(REAL, *MODEL), budget=100, case=cases.store_alone("commands")),
    bug("suspended-slots-are-lost", "A declaration resumes a suspended entry without its missed slots.",
        around(recurring, "_changed", _resume_from_now),
        oracles=(AS_DECLARED, *MODEL), budget=100, case=cases.store_alone("commands")),
    bug("a-change-restarts-the-interval", "A schedule counts anew when only its job or misfire rule changes.",
        around(recurring, "_changed", lambda changed, tables, old, command: changed(tables, old, command)._replace(
            anchor_wt=c.dates_of(command)[0] or tables.wt, plan_wt=tables.wt, next_wt=0)),
        oracles=(REAL, AS_DECLARED, *MODEL), case=cases.keeping_time, known="quorker 0.4.0"),
    bug("end-dates-are-ignored", "A recurring job keeps firing after its end date.",
        instead(Recurring, "has_ended", always(False)),
        instead(Recurring, "is_within_dates", always(True)),
        around(recurring_plan, "_step", lambda step, entry, wt, limit, after, fired:
            step(entry._replace(end_wt=0), wt, limit, after, fired)),
        oracles=(REAL, *MODEL), case=cases.keeping_dates),
    bug("slots-fire-early", "Slots fire a little before their time.",
        around(maintenance, "due_steps", lambda due_steps, tables, wt: due_steps(tables, wt + EARLY_MS)),
        keeping(recurring, "_fits", "wt", lambda wt: wt + EARLY_MS),
        oracles=("no slot before it is due",), case=cases.keeping_time),
)  # fmt: skip

# ---------------------------------------------------------------------- sessions and locks


def _expire_unchecked(tables: Tables, command: c.ExpireSessions) -> Reply:
    named = [tables.sessions[name] for name in command.session_ids if name in tables.sessions]
    for session in named:
        sessions.end_session(tables, session, "expired", lost=True)
    return done(len(named))


def _renew_if_new(
    talk: Original, store: JobStore, session_id: int, acked_below: int, numbered: list[tuple[int, Decoded]]
) -> None:
    session = store.sessions.get(session_id)
    expires_lt = session.expires_lt if session is not None else 0
    is_new = session is not None and any(seq not in session.replies for seq, _ in numbered)
    talk(store, session_id, acked_below, numbered)
    if session is not None and not is_new:
        session.expires_lt = expires_lt


def _set_expiry(store: JobStore, session_id: int, share: int) -> None:
    session = store.sessions.get(session_id)
    if session is not None:
        session.expires_lt = store.lt + session.ttl_ms // share


def _release_for_anybody(release: Original, tables: Tables, command: c.ReleaseLock) -> object:
    lock = tables.locks.get(command.resource)
    is_holder = lock is not None and command.token not in lock.waiters
    return release(tables, replace(command, token=lock.token) if lock and is_holder else command)


def _forget_nonce(tables: Tables, _: c.OpenSession) -> None:
    nonce = tables.sequence
    tables.sessions.by_nonce.pop(nonce, None)
    for session in tables.sessions.values():
        session.nonce = nonce + session.id if session.nonce == nonce else session.nonce
        tables.sessions.by_nonce.setdefault(session.nonce, session.id)


def _forget_replies(store: JobStore) -> None:
    for session in store.sessions.values():
        session.replies.clear()


APPLIED_ONCE: Final = ("applied once [C2]",)
TOO_SHORT: Final = ("not before its time [T2]", "no overlap [T3]")

SESSIONS: Final = (
    bug("repeats-apply-again", "A command that comes again is applied again.",
        before(KernelStore, "_answer", lambda store, session_id, seq, _:
            session_id in store.sessions and store.sessions[session_id].replies.pop(seq, None)),
        oracles=(*APPLIED_ONCE, *MODEL), case=cases.busy, known="summitdb 5, ra 145; counters that drift in Hangfire"),
    bug("replies-are-not-in-snapshots", "Snapshots hold no replies, so a repeated command applies again.",
        when_restored(_forget_replies),
        oracles=DIFFERENT, case=cases.busy, known="openraft 2096, svix 1321"),
    bug("too-many-replies-are-forgotten", "All replies are forgotten when the client has seen some of them.",
        after(job_store, "_forget_replies", lambda session, _: session.replies.clear()),
        oracles=(*APPLIED_ONCE, "honest refusal [C3]", *MODEL), budget=100, case=cases.busy,
        known="etcd before its leases were idempotent"),
    bug("sessions-live-half-their-time", "Sessions live half of the time that was promised.",
        after(KernelStore, "_apply_session_commands", lambda store, session_id, _, __: _set_expiry(store, session_id, 2)),
        oracles=TOO_SHORT, case=cases.cut_off),
    bug("expiry-is-not-checked-again", "A session that was renewed after its end was proposed ends anyway.",
        instead(COMMAND_HANDLERS, c.ExpireSessions.OP, _expire_unchecked),
        oracles=TOO_SHORT, budget=60, case=cases.unanswered,
        known="Hangfire.Raft: a reclaim that is decided before and not checked again"),
    bug("repeats-do-not-renew", "Only commands that are new renew their session.",
        around(KernelStore, "_apply_session_commands", _renew_if_new), oracles=TOO_SHORT, budget=150, case=cases.cut_off),
    bug("anybody-releases-locks", "Any session can release a lock.",
        around(COMMAND_HANDLERS, c.ReleaseLock.OP, _release_for_anybody),
        oracles=("one holder [T2]", "no overlap [T3]", *MODEL), budget=320, case=cases.cut_off,
        known="Hangfire.Raft: locks without a fence"),
    bug("the-dead-wait-for-locks", "A session that ends stays in the queue for a lock.",
        before(JobStore, "on_session_end", lambda tables, session: session.waits.clear()),
        oracles=("entries make sense", "store invariant"), budget=40, case=cases.contending),
    bug("locks-outlive-their-session", "A session that ends keeps its locks for ever.",
        before(JobStore, "on_session_end", lambda tables, session: session.locks.clear()),
        oracles=("store invariant", *MODEL), budget=40, case=cases.cut_off),
    bug("the-dead-are-given-jobs", "A session that ends is still given jobs.",
        instead(sessions, "withdraw_slots", lambda tables, session: setattr(session, "turn", 0)),
        oracles=("entries make sense", "store invariant"), case=cases.busy_at_level_3),
    bug("sessions-open-twice", "A request that opens a session opens another one each time it comes.",
        before(COMMAND_HANDLERS, c.OpenSession.OP, _forget_nonce), oracles=APPLIED_ONCE, case=cases.busy),
    bug("what-is-unknown-here-has-ended", "A lagging member takes an unknown session for an ended one.",
        instead(Kernel, "has_come_to", always(True)),
        oracles=("told ends are true",), budget=80, case=cases.busy),
    bug("renewals-may-shorten", "A renewal sets the end of a session, instead of only moving it away.",
        before(KernelStore, "_apply_session_commands", lambda store, session_id, _, __: _set_expiry(store, session_id, 1)),
        case=cases.busy, known="Hangfire.Raft: a delayed renewal shortens a lease",
        equivalent="Log time never goes back and a session's time to live never changes, so the later of two renewals is "
        "always the longer one."),
)  # fmt: skip

# ---------------------------------------------------------------------- batches


def _release_before_last(tables: Tables, batch_id: str, _: str, __: str) -> None:
    batch = tables.batches.get(batch_id)
    if batch is not None and batch.pending == 1 and batch.succeeded:
        for job_id in list(tables.continuations.children.get(batch.reference, ())):
            make_available(tables, tables.jobs[job_id], "all but one have ended")


def _release_again(tables: Tables, batch_id: str, _: str, after: str) -> None:
    batch = tables.batches.get(batch_id)
    if batch is None or batch.pending or MEMBER_COUNTS.get(after) is None:
        return
    callbacks = [tables.jobs[job_id] for job_id in batch.callbacks if job_id in tables.jobs]
    for job in [job for job in callbacks if job.state == "Succeeded"]:
        transitions.enter(tables, job, ENQUEUED, "its batch has ended again")
        tables.append_to_queue(job.spec.queue, job.spec.priority, job.id)


def _make_first(make: Callable[..., Reply], tables: Tables, command: c.EnqueueBatch) -> object:
    reply = make(tables, command)
    if reply[0] and reply[1] == "key_held":
        enqueue_options.make_jobs(tables, tuple([job for job in command.jobs if not job.unique_key][:1]))
    return reply


def _uncount(tables: Tables, batch_id: str, state: str) -> None:
    batch = tables.batches.get(batch_id)
    kind = MEMBER_COUNTS.get(state, "pending")
    if batch is not None:
        members.settle_batch(tables, batch, batch._replace(**{kind: getattr(batch, kind) - 1}))


def _forget_failed(tables: Tables, old: JobBatch, new: JobBatch) -> None:
    if new.failed > old.failed:
        tables.unresolved.pop(new.reference, None)


LAST: Final = "callbacks come last"

BATCHES: Final = (
    bug("callbacks-come-early", "The callbacks start when all members but one have ended.",
        after(joined, "recount", _release_before_last), oracles=(LAST, *MODEL), case=cases.in_batches,
        known="celery 5612, 1881, 2324, 1662: chords that fire early or never"),
    bug("callbacks-never-come", "A batch whose last member fails leaves its callbacks waiting.",
        after(members, "settle_batch", _forget_failed),
        oracles=("callbacks come", *MODEL, "store invariant", "liveness"), case=cases.in_batches),
    bug("callbacks-come-again", "A batch that ends again after a retry starts its callbacks again.",
        after(joined, "recount", _release_again),
        oracles=(LAST, *MODEL), budget=60, case=cases.in_batches),
    bug("refused-batches-are-half-made", "A refused batch leaves the members that were made before.",
        around(COMMAND_HANDLERS, c.EnqueueBatch.OP, _make_first),
        oracles=("batches are whole", *MODEL), budget=60, case=cases.in_batches),
    bug("expired-members-do-not-count", "An expired member no longer counts: a failed batch succeeds.",
        instead(capacity, "forget_member", _uncount),
        oracles=(LAST, *MODEL, "store invariant"), budget=200, case=cases.in_batches),
    bug("members-are-stood-for-by-others", "A member may share a key with a job outside of its batch.",
        instead(batches, "check_batch_keys", always(None)),
        oracles=(*MODEL, "one job per key"), budget=60, case=cases.in_batches),
    bug("chains-are-torn-apart", "A later job of a chain merges into a job that does not wait for the chain.",
        instead(enqueue_options, "check_chains", always(None)),
        oracles=(*MODEL, PARENTS_FIRST), case=cases.store_alone("commands")),
    bug("continuations-lose-their-parents", "A continuation merges into a job that does not wait for its parent.",
        instead(enqueue_options, "_has_decided", always(True)),
        oracles=(*MODEL, PARENTS_FIRST), case=cases.store_alone("commands")),
)  # fmt: skip

# ---------------------------------------------------------------------- when jobs start


def _keep_start_deadlines(grant: Callable[..., list[c.JobGrant]], tables: Tables, *args: object) -> object:
    deadlines = tables.start_by.copy()
    grants = grant(tables, *args)
    for each in grants:
        tables.start_by.put(each.job_id, deadlines.get(each.job_id, 0))
    return grants


def _hold_key(tables: Tables, lease: Lease) -> None:
    if lease.session and lease.limit_key and not tables.sessions[lease.session].slots:
        tables.queues.limiters.acquire(lease.limit_key)


def _forget_rates(store: JobStore) -> None:
    for limiter in store.queues.limiters.by_key.values():
        limiter.closed = False


LIMIT: Final = ("within its limit",)
RATE: Final = ("within its rate",)
LATE: Final = ("not too late",)
STUCK: Final = ("liveness", "store invariant", *MODEL)

STARTS: Final = (
    bug("limits-are-off-by-one", "A limit lets one more run than it says.",
        around(Limiter, "refusal", lambda refusal, limiter, limit, rated: refusal(limiter, limit and limit + 1, rated)),
        oracles=LIMIT, case=cases.limited, known="off by one; Sidekiq and Solid Queue count before they add"),
    bug("pulled-jobs-do-not-count", "Jobs that are pulled do not count under their key.",
        _leased_as(lambda lease: lease._replace(limit_key="") if lease.kind is LeaseKind.PULLED else lease),
        oracles=(*LIMIT, *MODEL, "store invariant"), case=cases.limited),
    bug("lines-are-not-opened", "The queue of an ordered key is not checked when a lease ends.",
        instead(Limiters, "release", lambda limiters, key:
            setattr(limiters.by_key[key], "holders", limiters.by_key[key].holders - 1)),
        oracles=STUCK, case=cases.limited,
        known="Solid Queue: blocked executions that only a sweep releases"),
    bug("dead-holders-go-on-counting", "A lease that ends with its session still counts under its key.",
        before(leases, "free", _hold_key),
        oracles=(*STUCK, *DIFFERENT), case=cases.limited,
        known="semaphores that leak with a dead worker (Solid Queue, gue, sidekiq-limit_fetch)"),
    bug("bursts-are-free", "A start counts from when it comes, not from when it was allowed.",
        before(Limiters, "spend", lambda limiters, rules, lt: setattr(limiters.of(rules.key), "tat_us", 0)),
        oracles=(*RATE, *MODEL), case=cases.limited),
    bug("intervals-are-rounded-down", "The time between two starts is a millisecond too short.",
        instead(StartOptions, "interval_us", property(lambda rules: max(1, rules.rate_ms * 1000 // rules.rate - 1000))),
        oracles=(*RATE, *MODEL), case=cases.limited),
    bug("rates-are-not-in-snapshots", "A snapshot does not hold how much of a rate is used up.",
        when_restored(_forget_rates),
        oracles=(*DIFFERENT, "store invariant", *RATE, *MODEL), case=cases.limited),
    bug("late-jobs-start", "Only maintenance checks whether a job is too late.",
        instead(deadlines, "expire_if_late", always(False)),
        oracles=LATE, case=cases.limited,
        known="Celery: expires is checked by the worker, after the job was taken"),
    bug("late-jobs-are-not-ended", "Late jobs that no worker takes wait for ever.",
        instead(deadlines, "expire_late", always(0)), oracles=MODEL, case=cases.limited),
    bug("retries-are-too-late", "A job that has started once can still be too late: its retry is discarded.",
        around(dispatch, "grant", _keep_start_deadlines),
        oracles=(*MODEL, "store invariant"), case=cases.limited,
        known="Hangfire LatencyTimeout: each state election counts from the creation"),
    bug("put-off-is-a-start", "A job that its worker put off loses its key and its deadline.",
        instead(JobStore, "undo_start", always(None)), oracles=(*LATE, *MODEL), budget=100, case=cases.limited),
)  # fmt: skip

# ---------------------------------------------------------------------- job logs and paused workers


def _give_asked_slots(tables: Tables, _: c.Subscribe) -> None:
    session: Session | None = tables.session
    if session is not None and session.asked != session.slots:
        session.slots = session.asked
        dispatch.offer_slots(tables, session)


WORKERS: Final = (
    bug("journals-take-lines-from-anybody", "Any former holder of a job can write in its journal.",
        _unfenced(c.WriteJournal), oracles=MODEL, budget=25, case=cases.working),
    bug("a-new-subscription-ends-a-pause", "A server that subscribes anew takes jobs although it is paused.",
        after(COMMAND_HANDLERS, c.Subscribe.OP, _give_asked_slots), oracles=MODEL, case=cases.working),
)  # fmt: skip
