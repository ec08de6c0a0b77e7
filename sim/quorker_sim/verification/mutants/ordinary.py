"""Defines mutants that the ordinary seeds of a profile must find. Only three of them have
cases of their own."""

# pyright: reportPrivateUsage=false
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Final

from quorker_core.disk import storage_open
from quorker_core.disk.recovery import RecoveredLog
from quorker_core.jobs import capacity
from quorker_core.jobs.batches import handlers as batches
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.debounce import merging as debounce
from quorker_core.jobs.history import failures, moving, recall
from quorker_core.jobs.kernel import enqueue, leases, snapshot
from quorker_core.jobs.levels import LEVEL_5
from quorker_core.jobs.locks import handlers as locks
from quorker_core.jobs.locks.table import LockState
from quorker_core.jobs.operators import control
from quorker_core.jobs.options import enqueue as enqueue_options
from quorker_core.jobs.options.tables import StartDeadlines, UniqueKeys
from quorker_core.jobs.records.jobs import ID_CHARS, Job
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.ordered import Numbered
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.steps import lifecycle as step_lifecycle
from quorker_core.jobs.storage_api import commands as storage_calls
from quorker_core.jobs.storage_api import fetching
from quorker_core.jobs.storage_api.notes import ApiNotes
from quorker_core.jobs.storage_api.table import Collections
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants import lending, ordered_keys, turns
from quorker_core.jobs.tenants.counts import Tenant
from quorker_core.jobs.tenants.limiters import Limiters
from quorker_core.jobs.tenants.turns import Turns
from quorker_core.member.deliveries import Deliveries
from quorker_core.member.reads import Waits
from quorker_core.member.replica import Replica
from quorker_core.member.snapshot_plan import SnapshotPlan
from quorker_core.raft import election, replication
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import Heartbeat
from quorker_core.raft.progress import InflightWindow
from quorker_core.raft.roles import Leader
from quorker_core.raft.state import RaftState
from quorker_core.session import ClientSession
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import MachineKnobs
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.cases.variants import with_jobs
from quorker_sim.cluster.generators.cases import jobs_case, raft_case
from quorker_sim.cluster.generators.clients import after_warm_up
from quorker_sim.cluster.generators.settings import compared
from quorker_sim.core_engine.oracles.prompt_members import ANSWERS
from quorker_sim.core_engine.oracles.prompt_sessions import RETRIES
from quorker_sim.oracles.bounds import BOUNDED, MEMORY, WORK
from quorker_sim.oracles.expiry import EXPIRES
from quorker_sim.oracles.general.calls import ACCOUNTED, IN_ORDER
from quorker_sim.oracles.general.copies import CONTINUES, DRAINED, SAME_ANSWERS
from quorker_sim.verification.mutants.cases import FILES_TRIO, bursting, steps_with_tenants, store_alone
from quorker_sim.verification.mutants.jobs import FENCED
from quorker_sim.verification.mutants.mutant import (
    COMMAND_HANDLERS,
    DIFFERENT,
    MODEL,
    Original,
    always,
    around,
    before,
    bug,
    instead,
    keeping,
    when_restored,
)
from quorker_sim.workloads.bare_raft.promptness import ELECTIONS, REPLICATION, REQUESTS
from quorker_sim.workloads.profiles import CHURN, FEATURES, JOBS, SHORT, TENANTS, expand, expand_plain
from quorker_sim.world.units import MS

# ------------------------------------------------------------ real settings, small sizes and bounds


def ordinary(seed: int) -> Case:
    return expand(seed, SHORT)


def ordinary_jobs(seed: int) -> Case[JobsOnCore]:
    return compared(jobs_case(seed, JOBS))


def small_store(seed: int) -> Case[JobsOnCore]:
    return with_jobs(ordinary_jobs(seed), max_bytes=8_000)


def small_pieces(seed: int) -> Case[JobsOnCore]:
    """Return a case in which an entry may change only one record. Its byte limit turns off the
    reference model, which would otherwise report the bug before the intended oracle does."""
    return with_jobs(small_store(seed), piece=1)


def spoiled_snapshot(seed: int) -> Case:
    case = raft_case(seed, FILES_TRIO)
    spoil = Fault(case.chaos_ns - MS, FaultKind.SPOIL_SNAPSHOT, MS, amount=seed)
    return replace(
        case,
        subject=replace(case.subject, dead_in_calm=0, machine=MachineKnobs(snapshot_every=4)),
        plan=(spoil,),
    )


def _announce_by_heartbeat(raft: Raft, peer: int) -> None:
    if raft.leader == raft.node_id and peer in raft.progress:
        raft.send(Heartbeat(raft.node_id, peer, raft.term, raft.commit_index, 0, raft.progress[peer].session))


def _split_one_late(split: Original, rows: Numbered[object], at: int, grows_at_end: bool) -> None:
    split(rows, at, grows_at_end)
    rows._starts[at + 1] += 1


def _due_by_entries(is_due: Original, plan: SnapshotPlan) -> bool:
    replica = plan._replica
    is_long = replica.raft.applied_index - plan.index >= replica.config.snapshot_after_entries
    return bool((is_long or replica.raft.wants_snapshot) and is_due(plan))


def _only_newest_snapshot(choose: Original, fs: object, cluster_id: bytes, log: RecoveredLog) -> object:
    shape = log.shape.copy()
    shape.snapshots = shape.snapshots[-1:]
    return choose(fs, cluster_id, replace(log, shape=shape))


SETTINGS: Final = (
    bug("commit-is-announced-beyond-the-match", "A lazy leader announces entries that the follower may lack.",
        instead(Raft, "announce_commit", _announce_by_heartbeat),
        oracles=("undamaged disks lose nothing", "state-machine safety"), budget=30, case=ordinary),
    bug("acknowledged-bytes-stay-in-flight", "An acknowledgement frees its append, but not the bytes.",
        keeping(InflightWindow, "free_to", "bytes"),
        oracles=("invariant", "liveness", "event budget"), budget=70, case=ordinary),
    bug("applying-stays-paused", "A member that reached its limit of unapplied bytes never applies again.",
        keeping(Raft, "applied", "applying_paused"),
        oracles=("invariant", "liveness", "event budget"), case=ordinary),
    bug("store-ignores-its-bytes", "A store has room as long as it has few jobs.",
        instead(capacity, "has_capacity", lambda tables, jobs: len(tables.jobs) + jobs <= tables.limits.max_jobs),
        oracles=(MEMORY,), budget=10, case=small_store),
    bug("dispatch-has-no-bound", "One entry grants as many jobs as there are free slots.",
        instead(StoreLimits, "dispatch_max", 10**9), oracles=(BOUNDED,), budget=20, case=small_pieces, known="quorker 0.3.0"),
    bug("snapshots-are-not-spaced", "A large store saves snapshots as often as a small one.",
        instead(Replica, "space_snapshots", always(None)), oracles=(WORK,), case=ordinary_jobs),
    bug("failed-snapshot-never-ends", "After a failed snapshot, a member believes that it is still saving.",
        keeping(Replica, "snapshot_failed", "saving"), oracles=(WORK,), budget=30, case=ordinary_jobs),
    bug("log-bytes-cause-no-snapshot", "Only the number of entries makes a snapshot due.",
        around(SnapshotPlan, "is_due", _due_by_entries), oracles=(WORK,), budget=30, case=ordinary_jobs),
    bug("log-waits-for-a-snapshot", "The log in memory is not trimmed between two snapshots.",
        instead(Raft, "trim", always(None)), oracles=(MEMORY,), budget=80, case=ordinary_jobs),
    bug("split-hides-an-item", "After a chunk is split, the first item of the new chunk cannot be found.",
        around(Numbered, "_split", _split_one_late),
        oracles=("exception", "entries make sense", "store invariant", *DIFFERENT, *MODEL), case=ordinary_jobs),
    bug("start-deadlines-are-late", "A job may start one millisecond after its deadline.",
        around(StartDeadlines, "put", lambda put, deadlines, job_id, at: put(deadlines, job_id, at and at + 1)),
        oracles=MODEL, case=ordinary_jobs),
    bug("collections-wake-no-leader", "Expired collections go only when another record expires.",
        instead(Collections, "next_expiry", always(None)), oracles=(EXPIRES,), case=ordinary_jobs),
    bug("older-snapshot-is-not-tried", "A member whose newest snapshot is damaged discards all its data.",
        around(storage_open, "_choose_snapshot", _only_newest_snapshot),
        oracles=("redundant copies are used",), case=spoiled_snapshot),
)  # fmt: skip


# ---------------------------------------------------------------------- bursts of operations


def _serve_third_first(_: Tables, lock: LockState) -> None:
    if len(lock.waiters) >= 3:
        lock.waiters = dict(reversed(lock.waiters.items()))


def _keep_transfer(tick: Original, raft: RaftState, leader: Leader) -> None:
    successor = leader.transfer_to
    tick(raft, leader)
    leader.transfer_to = successor


def _one_lock_more(acquire: Original, tables: Tables, command: c.AcquireLock) -> object:
    limits = tables.limits
    tables.limits = replace(limits, max_locks=limits.max_locks + 1)
    reply = acquire(tables, command)
    tables.limits = limits
    return reply


def _keep_256_queues(store: JobStore) -> None:
    for name in [*store.queues][256:]:
        del store.queues[name]


def _overlapping(chunks: Iterable[bytes]) -> Iterator[bytes]:
    last = b""
    for chunk in chunks:
        yield last[-1:] + chunk
        last = chunk


def _held_by_any_call(tables: Tables, command: c.CompleteJob) -> object:
    lease = tables.leases.get(command.token)
    return None if lease is None else (lease, tables.jobs[lease.job_id])


BURSTS: Final = (
    bug("long-lines-are-served-from-the-end", "A lock with three waiters goes to the last of them.",
        before(locks, "pass_on", _serve_third_first), oracles=MODEL, budget=80, case=bursting),
    bug("confirmed-reads-do-not-wait", "A member answers a linearizable read before it has applied its index.",
        around(Waits, "on_confirmed", lambda confirm, waits, read: confirm(waits, replace(read, index=0))),
        oracles=("linearizable read", "as new as it says [C4]"), budget=40, case=bursting),
    bug("transfers-never-end", "A leader takes no commands while it waits for a successor that has died.",
        around(election, "_tick_leader", _keep_transfer), oracles=("liveness",), budget=120, case=bursting),
    bug("one-lock-too-many", "A store takes one lock more than its limit allows.",
        around(COMMAND_HANDLERS, c.AcquireLock.OP, _one_lock_more), oracles=MODEL, budget=80, case=bursting),
    bug("new-jobs-always-fit", "A full store accepts new jobs.",
        around(enqueue_options, "evict_for", lambda evict, tables, jobs, needed: evict(tables, jobs, needed) or True),
        oracles=MODEL, budget=150, case=bursting),
    bug("queues-are-counted-in-a-byte", "A store that is restored from a snapshot has at most 256 queues.",
        when_restored(_keep_256_queues), oracles=(*DIFFERENT, "store invariant"), budget=250, case=bursting),
    bug("chunks-overlap", "The last byte of each chunk of a snapshot is read again with the next one.",
        around(snapshot, "_verified", lambda verify, chunks: verify(_overlapping(chunks))),
        oracles=("exception",), case=bursting),
    bug("granted-jobs-are-acknowledged", "Calls for fetched jobs accept the token of a granted one.",
        instead(fetching, "_fetched", lambda tables, token: tables.leases.get(token)),
        oracles=("entries make sense", *MODEL), case=bursting),
    bug("fetched-jobs-are-reported", "Reports for granted jobs accept the token of a fetched one.",
        instead(leases, "held_by", _held_by_any_call), oracles=FENCED, case=bursting),
)  # fmt: skip


# ---------------------------------------------------------------------- bulk enqueues and surveys


BUSY_CLIENTS: Final = (
    bug("cursors-repeat-a-row", "The next page begins with the last row of the page before it.",
        around(Numbered, "before", lambda before, timeline, number: before(timeline, number + 1)),
        oracles=("queries match the records",), budget=6, case=store_alone("operators")),
    bug("bulk-jobs-share-their-arguments", "Plain jobs of one command all get the arguments of the first.",
        around(enqueue, "place", lambda place, tables, ids, specs:
            place(tables, ids, specs if specs[0].retry else specs[:1] * len(specs))),
        oracles=(ACCOUNTED, *MODEL), budget=10, case=store_alone("operators")),
)  # fmt: skip


# ---------------------------------------------------------------------- features that meet


def features(seed: int) -> Case:
    return expand(seed, FEATURES)


def _lower_deliveries_on_a_copy(
    begin_run: Callable[..., Job], tables: Tables, session: Session, job: Job
) -> Job:
    if job.is_woken:
        return replace(job, deliveries=job.deliveries - 1)
    begun: Job = begin_run(tables, session, job)
    return begun


COMBINATIONS: Final = (
    bug("woken-jobs-leave-the-quota-twice", "Each wake-up of a durable job lowers its tenant's count of waiting jobs.",
        around(step_lifecycle, "begin_run", _lower_deliveries_on_a_copy),
        oracles=("store invariant", "entries make sense", CONTINUES), case=store_alone("steps"), known="quorker 0.3.0"),
    bug("wake-ups-widen-the-quota", "A running store has a wider quota than one that is loaded from its snapshot.",
        keeping(step_lifecycle, "note_wake_up", "at_level", always(LEVEL_5)),
        oracles=(CONTINUES, "replicas are equal [C5]", "rules hold at once [F5]"), budget=100, case=steps_with_tenants, known="quorker 0.3.0"),
    bug("debounced-calls-overtake", "A debounced call merges into a job that is ahead of earlier calls of its key.",
        instead(debounce, "would_overtake", always(answer=False)),
        oracles=(IN_ORDER, "in the order of its key [F3]", "one job per key", *MODEL), budget=20, case=features,
        known="quorker 0.3.0"),
    bug("places-are-lent-at-any-time", "A job starts with the permit of a waiting job although it is not its turn.",
        instead(lending, "_is_ready", lambda tables, job, rules: job.state == "Enqueued"),
        oracles=("within its limit", IN_ORDER, *MODEL), case=store_alone("tenants")),
    bug("edits-change-no-arguments", "An edit of a job is acknowledged, and the job runs with its former arguments.",
        instead(control, "replace_call", lambda tables, job, call: job),
        oracles=(ACCOUNTED, *MODEL), budget=12, case=store_alone("operators")),
    bug("requeues-skip-the-history", "A requeue does not look for its job on disk.",
        instead(recall, "CHECKED_FIRST", recall.CHECKED_FIRST - {c.RequeueJob}),
        oracles=(SAME_ANSWERS,), case=store_alone("operators")),
    bug("awaited-failures-expire", "A failed job expires, and takes the jobs with it that wait for it.",
        instead(failures, "is_awaited_failure", always(answer=False)),
        oracles=MODEL, budget=35, case=store_alone("batches"), known="quorker 0.11.0"),
    bug("awaited-failed-batches-expire", "A batch with a failed job expires, and takes its waiting callbacks with it.",
        instead(batches, "is_awaited_failed_batch", always(answer=False)),
        oracles=MODEL, budget=35, case=store_alone("batches"), known="quorker 0.11.0"),
    bug("failed-jobs-skip-the-history", "A failed job is removed at the end of its retention.",
        instead(failures, "stays_in_history", always(answer=False)),
        oracles=MODEL, budget=35, case=store_alone("batches"), known="quorker 0.11.0"),
    bug("failed-jobs-outlive-their-own-retention", "A failed job moves to the history although its `retention` removes it.",
        instead(failures, "own_ttl_ms", always(0)), oracles=MODEL, budget=35, case=store_alone("batches")),
    bug("failed-jobs-never-return", "A failed job in the history counts as expired when a command needs it.",
        around(recall, "_load", lambda load, tables, number, job, rows:
            job.expires_lt and load(tables, number, job, rows)),
        oracles=(SAME_ANSWERS,), budget=35, case=store_alone("operators")),
    bug("history-forgets-the-queue", "The history's record of a job of the storage API lacks its queue.",
        instead(ApiNotes, "rows_of", always(())), oracles=(SAME_ANSWERS,), budget=35, case=store_alone("storage_api")),
    bug("storage-api-jobs-skip-the-history", "A full store drops the finished jobs that a transaction has created.",
        around(moving, "is_history_id", lambda is_history_id, tables, job_id:
            is_history_id(tables, job_id) and len(job_id) == ID_CHARS),
        oracles=MODEL, budget=35, case=store_alone("storage_api"), known="quorker 0.11.0"),
    bug("requeues-forget-the-queue", "A job of the storage API is requeued in another queue than it was in.",
        instead(JobStore, "queue_of", lambda store, job: job.spec.queue),
        oracles=MODEL, budget=35, case=store_alone("storage_api"), known="quorker 0.11.0"),
    bug("requeues-guess-the-queue", "A job of the storage API that was in no queue is requeued in the default queue.",
        instead(control, "check_queue_is_known", always(None)),
        oracles=MODEL, budget=35, case=store_alone("storage_api"), known="quorker 0.11.0"),
    bug("ended-jobs-count-as-requeued", "The requeue of a fetched job that has ended reports a success.",
        instead(storage_calls, "NOT_REQUEUED", value=True),
        oracles=MODEL, budget=35, case=store_alone("storage_api"), known="quorker 0.11.0"),
    bug("signal-keys-never-expire", "The unique key of a signal stays forever.",
        around(UniqueKeys, "add", lambda add, keys, key, job_id, expires_lt:
            add(keys, key, job_id, 0 if str(key).startswith("quorker:signal:") else expires_lt)),
        oracles=(DRAINED,), budget=12, case=store_alone("steps")),
)  # fmt: skip


# ---------------------------------------------------------------------- tenants

IDLE: Final = "no slot idles for fairness [F2]"


def with_tenants(seed: int) -> Case:
    return after_warm_up(expand_plain(seed, TENANTS))


FAIRNESS: Final = (
    bug("turns-are-not-counted", "A tenant that starts a job keeps its turn.",
        instead(Turns, "serve_first", always(None)),
        oracles=("tenants take turns [F1]",), budget=50, case=store_alone("tenants")),
    bug("weights-are-ignored", "A tenant's weight gives it no larger share of the slots.",
        around(turns, "rank_of", lambda rank, party, urgency, position, served, share:
            rank(party, urgency, position, served, share._replace(weight=1))),
        oracles=("tenants take turns [F1]",), budget=40, case=with_tenants),
    bug("weights-are-limits", "A tenant runs no more jobs than its weight, although slots are free.",
        instead(Tenant, "is_blocked", property(lambda tenant:
            tenant.running >= (tenant.rule.concurrency or tenant.rule.weight or 1))),
        oracles=(IDLE, "tenants take turns [F1]", *MODEL), case=store_alone("tenants")),
    bug("retries-lose-their-place", "An ordered job leaves the queue of its key while it waits for a retry.",
        around(ordered_keys, "keeps_place", lambda keeps, rules, state: state != "Scheduled" and keeps(rules, state)),
        oracles=("in the order of its key [F3]", "calls keep their order [F3]", "store invariant", *MODEL),
        case=store_alone("tenants")),
    bug("debounce-keeps-the-first-arguments", "A debounced enqueue only delays the waiting job.",
        instead(debounce, "replace_call", lambda tables, job, call: job),
        oracles=("newest arguments run [F4]", ACCOUNTED, *MODEL), case=store_alone("tenants")),
    bug("rules-miss-the-backlog", "A limit key that has jobs keeps its former rule.",
        instead(Limiters, "set_rule", always(None)),
        oracles=("rules hold at once [F5]", IDLE, "store invariant", *MODEL), case=store_alone("tenants")),
    bug("quotas-are-ignored", "A tenant gets new jobs beyond its quota.",
        instead(enqueue_options, "check_quotas", always(None)), oracles=("rules hold at once [F5]", *MODEL), case=store_alone("tenants")),
)  # fmt: skip


# -------------------------------------------------------------------- delays that a timeout repairs


def watched(seed: int) -> Case:
    case = expand_plain(seed, CHURN)
    return case.with_subject(replace(case.subject, prompt=True))


def watched_jobs(seed: int) -> Case:
    case = expand_plain(seed, JOBS)
    return case.with_subject(replace(case.subject, prompt=True))


DELAYS: Final = (
    bug("heartbeats-reset-no-timer", "A follower campaigns although its leader is alive.",
        keeping(election, "heed_leader", "timer_base"), oracles=(ELECTIONS,), budget=5, case=watched),
    bug("entries-wait-for-a-heartbeat", "An acknowledgement frees the window, but no append follows.",
        instead(replication, "request_rest", always(None)), oracles=(REPLICATION,), budget=10, case=watched),
    bug("membership-changes-vanish", "A proposed membership change is neither appended nor refused.",
        instead(Raft, "propose_config", always(None)), oracles=(REQUESTS,), budget=5, case=watched),
    bug("new-leader-is-kept-secret", "Clients are not told to resend their commands to a new leader.",
        instead(Deliveries, "on_route_changed", always(None)), oracles=(ANSWERS,), budget=5, case=watched_jobs),
    bug("pause-outlasts-the-election", "A client that found no leader keeps pausing when there is one.",
        keeping(ClientSession, "on_route_changed", "_retry_at_ms"), oracles=(RETRIES,), budget=5, case=watched_jobs),
)  # fmt: skip
