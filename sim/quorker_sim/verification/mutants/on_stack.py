"""Plants bugs in the real driver, client, worker and backup, for `real` and `leases` to find."""

# pyright: reportPrivateUsage=false
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from quorker_core.errors import OperationError
from quorker_core.jobs.commands.catalogue import AcquireLock, FetchNext, KeepAlive, RequeueFetched
from quorker_core.jobs.kernel import due
from quorker_core.jobs.store import JobStore
from quorker_core.member import restore
from quorker_core.member.replica import Replica
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import InstallSnapshot
from quorker_core.session import ClientSession, SessionState
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import MachineKnobs
from quorker_sim.cluster.cases.lease_situations import ROUND, Disruption, Held, situation_of
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.oracles.removed_safeguards import write_without_sync
from quorker_sim.verification.mutants.drivers import WRONG_ANSWER, repeat_former_answer
from quorker_sim.verification.mutants.mutant import (
    COMMAND_HANDLERS,
    Argument,
    Change,
    Original,
    after,
    always,
    around,
    before,
    bug,
    instead,
)
from quorker_sim.workloads.profiles import LEASES, REAL, expand, expand_plain
from quorker_sim.workloads.trials.clients import roaming_readers
from quorker_sim.world.crash_states import ForgetfulFileSystem
from quorker_sim.world.units import MS

if TYPE_CHECKING:
    from quorker.worker.reports import Reports

# These classes are named by strings, because the playground loads all mutants and cannot
# import `quorker_transport`.
CLIENT: Final = "quorker_transport.client.client.Client"
CONNECTED_CLIENT: Final = "quorker_transport.member.request_handler.ConnectedClient"
ENQUEUES: Final = "quorker_transport.client.coalescing.Enqueues"
RECEIVER: Final = "quorker_transport.client.session_driver.JobReceiver"
SESSION: Final = "quorker_transport.client.session_driver.SessionDriver"
WORKER: Final = "quorker.worker.worker.Worker"
RENEWAL: Final = "quorker_transport.hangfire_api.renewal"
TRANSACTION: Final = "quorker_transport.hangfire_api.transaction"
ROUTE: Final = "quorker_transport.client.route"
DRIVER: Final = "quorker_transport.member.driver.Driver"
WRITER: Final = "quorker_transport.member.log_writer.LogWriter"

LOST: Final = "acknowledged is not lost"
LATE_HOLDER: Final = ("no overlap [T3]",)
LATE_END: Final = ("leases end in time [T5]",)
LEFT_BEHIND: Final = ("calls leave nothing behind",)
STALE: Final = ("linearizable read [C4]", "reads never go back [C4]", LOST)
FORGOTTEN: Final = (
    "state-machine safety",
    "election safety",
    "replicas are equal [C5]",
    "exception",
    "liveness",
    *STALE,
)


async def _trust_the_index(client: Argument, seen_index: int) -> int:
    return seen_index


def real(seed: int) -> Case[JobsOnStack]:
    return expand_plain(seed, REAL)


def real_restore(seed: int) -> Case:
    case = real(seed)
    return case.with_subject(replace(case.subject, restores=True))


def real_power_cuts(seed: int) -> Case:
    """Return a case in which all members lose their power twice."""
    case = real(seed)
    plan = (Fault(case.chaos_ns * fifths // 5, FaultKind.POWER_CUT, 50 * MS) for fifths in (2, 4))
    return replace(
        case, subject=replace(case.subject, machine=MachineKnobs(), restores=False), plan=tuple(plan)
    )


def trial(seed: int) -> Case:
    return expand(seed, LEASES)


def _trial_of(seed: int, kind: Held | Disruption) -> Case:
    """Return the trials with this kind of holder or disruption, one after another."""
    kinds: list[Held | Disruption] = [*Held] if isinstance(kind, Held) else [*Disruption]
    return trial(seed * len(kinds) + kinds.index(kind))


def fetch_trial(seed: int) -> Case:
    return _trial_of(seed // 2, Held.FETCH if seed % 2 else Held.RENEWED)


def lending_trial(seed: int) -> Case:
    return _trial_of(seed, Held.LENDING)


def new_leader_trial(seed: int) -> Case:
    return _trial_of(seed, Disruption.NEW_LEADER)


def reconnect_trial(seed: int) -> Case:
    return _trial_of(seed, Disruption.RECONNECTED)


def no_worker_trial(seed: int) -> Case:
    return _trial_of(seed, Disruption.NO_WORKER)


def outage_trial(seed: int) -> Case:
    """Return the trials in which a long outage meets locks and fetches, in turn."""
    situation = Held.FETCH if seed % 2 else Held.LOCK, Disruption.LONG_OUTAGE
    return trial(seed // 2 * ROUND + [*map(situation_of, range(ROUND))].index(situation))


def _keep_late_grants(kind: type) -> Change:
    def resolve(original: Original, request: Argument, *outcome: object) -> None:
        if not request._is_abandoned or not isinstance(request._command, kind):
            original(request, *outcome)

    return around("quorker_transport.grants._Request", "_resolve", resolve)


async def _requeue_once(fetched: Argument) -> None:
    """Submit in another task. A shielded wait would be a second bug: a late cancellation."""

    async def submit() -> None:
        with suppress(OperationError):
            await fetched._connection.submit(RequeueFetched(fetched.token))

    resolve_name("trio.lowlevel.spawn_system_task")(submit, context=copy_context())


def _first_timeout_or_fetch(kernel: Argument) -> object:
    first = kernel.leases.deadlines.head
    return first[0] if first else kernel.reclaim_lt()


def _overlook_locks(keep_alive: Original, kernel: Argument, command: object) -> object:
    if kernel.session is None:
        return keep_alive(kernel, command)
    with patch.object(kernel.session, "locks", dict[int, str]()):
        return keep_alive(kernel, command)


def _start_every_job(driver: Argument, grants: object) -> None:
    if driver._last_worker is not None:
        driver._last_worker.on_grants(grants)


def _drop_arrived(receiver: Argument, *_: object) -> None:
    receiver._arrived.clear()


def _stop_unless_shut_down(stop: Original, job: object, *why: object, **how: object) -> object:
    return why == ("the worker shuts down",) or stop(job, *why, **how)


def _trust_the_connection(session: ClientSession) -> None:
    if session.state is SessionState.OPEN and session.now_ms < session.lease_deadline_ms:
        session._renewed_ms = session.now_ms


def _spare_sessions_at_first(maintain: Original, replica: Replica) -> object:
    sessions = replica.store.sessions
    if replica.now_ms >= replica.clock.since_ms + min((each.ttl_ms for each in sessions.values()), default=0):
        return maintain(replica)
    with patch.object(type(sessions), "timed_out", always(())):
        return maintain(replica)


def _sleep_if_alone(set_alarm: Original, driver: Argument) -> object:
    raft = driver.replica.raft
    is_alone = [*raft.conf_state.voters] == [raft.leader]
    return driver.alarm.set(driver._checks_at_ms) if is_alone else set_alarm(driver)


async def _extend_without_renewing(lease: Argument) -> None:
    limits = (await lease._connection.query("store_limits", {})).value
    lease._extend(resolve_name(RENEWAL).monotonic_ms(), limits["invisibility_ms"])


def _forget_the_session(lease: Argument, *_: object) -> None:
    lease._granted = lease._granted._replace(session_id=0)


def _dial_again(route: Argument) -> None:
    if route._avoided:
        route._turn -= 1
    route._avoided = []


def _query_locally(query: Original, *args: object, **_: object) -> object:
    return query(*args)


def _copy_local_state(copy: Callable[..., object], client: object, **_: object) -> object:
    return copy(client, consistency="local")


def _after_the_backup(backup: JobStore, *_: object) -> restore.Position:
    return restore.Position(backup.epoch, backup.applied_index + 1)


def _write_behind(writer: Argument, *_: object) -> None:
    write = writer.disk.write
    kept = list[Persist]()

    def write_earlier(writes: list[Persist]) -> None:
        if kept and any(each.entries for each in writes):
            write(kept[:])
            kept.clear()
        kept.extend(writes)

    writer.disk.write = write_earlier


def _lose_without_subscribing(on_lost: Original, driver: object, reason: str) -> None:
    with patch(f"{RECEIVER}.subscribe", always(None)):
        on_lost(driver, reason)


def _succeed_in_silence(*_: object) -> object:
    return resolve_name("quorker.worker.children.Done")(b"")


def _keep_last_success(reports: Reports) -> None:
    del reports._successes[:-1]


# fmt: off
ON_STACK: Final = (
    bug("real-driver-skips-fsync", "The driver reports writes as durable without an fsync.",
        around(WRITER, "write", write_without_sync), oracles=FORGOTTEN, case=real),
    bug("real-driver-writes-behind", "The driver reports new entries as durable, but writes them only with the next ones.",
        after(WRITER, "__init__", _write_behind), oracles=FORGOTTEN, case=real_power_cuts),
    bug("real-log-stays-in-the-page-cache", "The driver skips the fsync, and a crash loses all that is not synced.",
        around(WRITER, "write", write_without_sync),
        around(ForgetfulFileSystem, "crash_images", lambda images, files, limit, seed: [next(images(files, limit, seed))]),
        oracles=FORGOTTEN, case=real),
    bug("real-driver-sends-no-snapshot", "The driver drops the snapshots that followers need.",
        around(DRIVER, "_send", lambda send, driver, effect: isinstance(effect.message, InstallSnapshot) or send(driver, effect)),
        oracles=("liveness",), case=real),
    bug("real-driver-drops-a-late-write", "Writes that queue up behind a late one count as written with it.",
        around(WRITER, "_on_written", lambda written, writer, _, began: written(writer, writer.unwritten[:], began)),
        oracles=FORGOTTEN, budget=60, case=real),
    bug("real-client-mixes-up-callers", "The callers of joined enqueues get each other's job ids.",
        before(ENQUEUES, "_submit", lambda _, calls: calls.callers.reverse()), oracles=("answers have a place [C1]", LOST), case=real),
    bug("real-callers-get-former-answers", "A caller gets the answer to an earlier command of its session.",
        around(ClientSession, "on_reply", repeat_former_answer), oracles=WRONG_ANSWER, case=real),
    bug("real-client-reads-locally", "The client does not ask for a linearizable read.",
        around(CLIENT, "query", _query_locally), oracles=STALE, case=roaming_readers),
    bug("real-client-ignores-a-restore", "After a restore, reads wait for a log index of the former cluster.",
        instead(CLIENT, "_forget_former_cluster", always(None)), instead(CLIENT, "_on_identity", always(None)),
        instead(CONNECTED_CLIENT, "_index_to_wait_for", _trust_the_index), oracles=("liveness",), case=real),
    bug("real-worker-outlives-its-lease", "A worker keeps running its jobs when its lease ends.",
        instead(WORKER, "on_cancel", always(None)), oracles=LATE_HOLDER, case=trial),
    bug("real-client-redials-a-silent-member", "A client that gives up a member dials it again, and waits for it.",
        before(f"{ROUTE}.Route", "_warn_if_cut_off", _dial_again),
        instead(ROUTE, "NEXT_DIAL_SECONDS", 60), oracles=("one failure costs no lease",), case=new_leader_trial, known="quorker 0.5.0"),
    bug("real-client-keeps-a-dropped-connection", "A client with one address does not dial again when its connection goes silent.",
        around(f"{ROUTE}.Route", "give_up", lambda give_up, route, silent_ms: len(route.addresses) > 1 and give_up(route, silent_ms)),
        oracles=("leases last [T2]", "renewals keep a fetch"), budget=30, case=reconnect_trial, known="quorker 0.9.0"),
    bug("real-cancelled-caller-keeps-its-lock", "A lock stays taken if its reply meets the cancellation of its caller.",
        instead("quorker_transport.grants._Request", "_abandon", lambda call: setattr(call, "_is_abandoned", True)),
        oracles=("calls leave nothing behind",), budget=60, case=trial, known="quorker 0.5.0"),
    bug("real-late-job-is-started", "A job that arrives after the local deadline is started instead of returned.",
        instead(SESSION, "on_grants", _start_every_job), oracles=LATE_HOLDER, case=real),
    bug("real-fetch-outlives-its-limit", "The holder of a fetch trusts it for twice the store's limit.",
        instead(RENEWAL, "local_deadline_ms", lambda sent_ms, ttl_ms: sent_ms + 2 * ttl_ms), oracles=LATE_HOLDER, case=fetch_trial),
    bug("real-fetch-outlives-its-session", "The holder of a fetch forgets that the fetch ends with its session.",
        before(f"{RENEWAL}.RenewedLease", "_extend", _forget_the_session), oracles=LATE_HOLDER, budget=60, case=fetch_trial),
    bug("real-fetch-renewal-is-not-sent", "Any answer of the cluster counts as the renewal of a fetch.",
        instead(f"{RENEWAL}.RenewedLease", "_renew", _extend_without_renewing), oracles=LATE_HOLDER, case=fetch_trial),
    bug("real-fetch-is-renewed-too-late", "A fetch is renewed only after its local deadline.",
        instead(RENEWAL, "RENEW_SHARE", 0.9), oracles=("renewals keep a fetch",), case=fetch_trial),
    bug("real-late-lock-is-kept", "A lock that is granted after its caller has given up stays with the session.",
        _keep_late_grants(AcquireLock), oracles=LEFT_BEHIND, budget=30, case=outage_trial, known="quorker 0.8.0"),
    bug("real-late-fetch-is-kept", "A job that is fetched after its caller has given up stays hidden.",
        _keep_late_grants(FetchNext), oracles=LEFT_BEHIND, budget=30, case=outage_trial, known="quorker 0.8.0"),
    bug("real-requeue-is-given-up", "The requeue at the end of a block is dropped if an outage outlasts its timeout.",
        instead(f"{TRANSACTION}.LeasedJob", "dispose", _requeue_once), oracles=LEFT_BEHIND, case=outage_trial, known="quorker 0.8.0"),
    bug("real-storage-lock-is-never-lost", "The holder of a lock of the storage API is not told of its deadline.",
        instead(TRANSACTION, "why_lost", always("")), oracles=LATE_HOLDER, case=outage_trial),
    bug("real-timeout-hides-a-stale-fetch", "An abandoned fetch is not taken back while a job with a timeout runs.",
        instead(due, "next_time_out", _first_timeout_or_fetch), oracles=LATE_END, budget=30, case=fetch_trial),
    bug("real-lock-holder-counts-as-idle", "A client that holds only a lock is told that its session is unused, and closes it.",
        around(COMMAND_HANDLERS, KeepAlive.OP, _overlook_locks), oracles=("leases last [T2]", *LATE_HOLDER), case=no_worker_trial),
    bug("real-stopping-worker-keeps-new-grants", "Jobs that arrive while a worker stops stay leased to its session.",
        before(RECEIVER, "_on_unsubscribed", _drop_arrived), oracles=("calls leave nothing behind",), budget=30, case=no_worker_trial),
    bug("real-shutdown-releases-running-jobs", "After the grace period, a worker returns its jobs without stopping them.",
        around("quorker.worker.prefetch_backlog.GrantedJob", "stop", _stop_unless_shut_down), oracles=LATE_HOLDER, case=no_worker_trial),
    bug("real-lender-continues-after-a-cancel", "A job that cancels its own wait continues while its permit is lent.",
        instead("quorker.client.lending", "_finish_on_trio", lambda wait: wait.end()), oracles=("within its limit",), budget=30, case=lending_trial),
    bug("real-connection-counts-as-renewal", "A new connection restarts the local deadline, even without a leader.",
        after(ClientSession, "on_reconnected", _trust_the_connection), oracles=LATE_HOLDER, budget=30, case=trial, known="curator 980"),
    bug("real-new-leader-extends-sessions", "A new leader ends no session for one time to live.",
        around(Replica, "_maintain", _spare_sessions_at_first), oracles=LATE_END, budget=30, case=trial, known="etcd 20273"),
    bug("real-lone-leader-oversleeps", "The driver of a leader without followers wakes only once a second.",
        around(DRIVER, "_set_alarm", _sleep_if_alone), oracles=LATE_END, budget=30, case=trial),
    bug("real-worker-subscribes-once", "A worker does not subscribe again in its next session.",
        around(SESSION, "on_lost", _lose_without_subscribing), oracles=("liveness",), case=real),
    bug("real-worker-completes-stopped-jobs", "A job that was stopped or timed out is reported as a success.",
        instead("quorker.worker.attempts", "_timed_out", _succeed_in_silence), oracles=("reports are true",), case=real),
    bug("real-worker-loses-prefetched-results", "Of the successes that wait to share a report, only the last is sent.",
        before("quorker.worker.reports.Reports", "send_successes", _keep_last_success), oracles=("liveness",), budget=60, case=real),
    bug("real-backup-is-stale", "A backup copies whatever the connected member has applied.",
        around(CLIENT, "copy_store", _copy_local_state),
        oracles=(LOST,), budget=60, case=real),
    bug("real-restore-reuses-tokens", "A restored cluster continues at the log position of its backup.",
        instead(restore, "first_position", _after_the_backup), oracles=("tokens grow [C6]", "liveness"), case=real_restore),
)
# fmt: on
