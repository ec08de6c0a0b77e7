"""Opens, renews, subscribes and pauses sessions, and releases what they hold when they end.

A session is the numbered commands of a client and its heartbeat. It ends when it is closed (its
jobs are released), replaced by a restarted process, or expired (its deliveries were lost).
"""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.capacity import check_queue_capacity
from quorker_core.jobs.commands.basic import (
    CloseSession,
    ExpireSessions,
    FetchJobs,
    KeepAlive,
    OpenSession,
    ReplaceSessions,
    Subscribe,
    SuspendSessions,
)
from quorker_core.jobs.commands.new_job import grant_to_wire
from quorker_core.jobs.commands.outcome import NO, OK, YES, ApplyResult, Notice, Reply, Value, done, rejected
from quorker_core.jobs.kernel.dispatch import (
    defer,
    grant,
    held_grants,
    offer_slots,
    take_next,
    withdraw_slots,
)
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.leases import lose, release
from quorker_core.jobs.locks.handlers import release_locks
from quorker_core.jobs.operators.commands import SetServerPaused
from quorker_core.jobs.records.sessions import BUSY_KINDS, LeaseKind, ServerPause, Session, Shares
from quorker_core.jobs.steps.lifecycle import has_version
from quorker_core.jobs.tables import Tables

PAUSES_MAX: Final = 1000  # of workers that are gone
NEEDS_SESSION: Final = rejected("no_session", "this command belongs to a session")


@handles(OpenSession)
def open_session(tables: Tables, command: OpenSession) -> Reply:
    """Open a session and reply with its id. A repeated nonce gets the same session while that
    lives."""
    nonce = tables.sequence
    opened = tables.sessions.by_nonce.get(nonce)
    if opened is not None:
        return done(opened)
    if len(tables.sessions) >= tables.limits.max_sessions:
        return rejected("too_many_sessions", f"there are {len(tables.sessions)}")
    session = Session(tables.next_token(), command.name, nonce, command.ttl_ms, tables.lt, tables.wt)
    tables.sessions.add(session)
    return done(session.id)


@handles(ReplaceSessions)
def replace_sessions(tables: Tables, command: ReplaceSessions) -> Reply:
    """End the older sessions with the caller's name, and reply with their number."""
    own = tables.session
    if own is None:
        return NEEDS_SESSION
    older = [session_id for session_id in tables.sessions.by_name[own.name] if session_id < own.id]
    for session_id in older:
        end_session(tables, tables.sessions[session_id], "replaced by a newer session", lost=True)
    return done(len(older))


@handles(CloseSession)
def close_session(tables: Tables, command: CloseSession) -> Reply:
    if tables.session is None:
        return NEEDS_SESSION
    end_session(tables, tables.session, "closed", lost=False)
    return OK


@handles(KeepAlive)
def keep_alive(tables: Tables, command: KeepAlive) -> Reply:
    """Do nothing: like every command, this one has already renewed its session."""
    return OK if tables.session else NEEDS_SESSION


@handles(KeepAlive, from_level=4)
def keep_alive_saying_if_used(tables: Tables, command: KeepAlive) -> Reply:
    """Reply whether the session holds, awaits or wants anything that would end with it."""
    session = tables.session
    if session is None:
        return NEEDS_SESSION
    return YES if session.asked or session.leases or session.locks or session.waits else NO


@handles(ExpireSessions)
def expire_sessions(tables: Tables, command: ExpireSessions) -> Reply:
    """End the named sessions unless they were renewed since the proposal. Reply with how many
    ended."""
    ended = 0
    for session_id in command.session_ids:
        session = tables.sessions.get(session_id)
        if session is not None and session.expires_lt <= tables.lt:
            end_session(tables, session, "expired", lost=True)
            ended += 1
    return done(ended)


def end_session(tables: Tables, session: Session, reason: str, *, lost: bool) -> None:
    """End a session and release what it holds. Its jobs are requeued newest first, so that the
    oldest ends up at the head."""
    session.slots = 0
    withdraw_slots(tables, session)
    why = f"its session {session.name} {reason}" if lost else f"session {session.name} closed"
    for token in reversed(list(session.leases)):
        if token in session.leases:  # a quarantine may have taken it along
            (lose if lost else release)(tables, tables.leases[token], why)
    release_locks(tables, session)
    tables.sessions.remove(session)
    tables.outcome.notices.append(Notice(session.id, "session_closed", reason))


@handles(SuspendSessions)
def suspend_sessions(tables: Tables, command: SuspendSessions) -> Reply:
    """Stop granting jobs to disconnected sessions, which keep what they hold. Reply with their
    number."""
    found = [tables.sessions[each] for each in command.session_ids if each in tables.sessions]
    taking = [session for session in found if session.slots]
    for session in taking:
        session.suspended = True
        _give_slots(tables, session)
    return done(len(taking))


def resume(tables: Tables, session: Session) -> None:
    """End the suspension of a session that has sent a command."""
    session.suspended = False
    _give_slots(tables, session)


@handles(Subscribe)
def subscribe(tables: Tables, command: Subscribe) -> Reply:
    """Replace the session's subscription. With 0 slots, the session gets no more jobs, but its
    running jobs continue."""
    session = tables.session
    if session is None:
        return NEEDS_SESSION
    if command.slots > tables.limits.max_session_leases:
        return rejected("too_many_slots", f"at most {tables.limits.max_session_leases}")
    queues = dict.fromkeys(command.queues)
    if any(each and len(each) != len(queues) for each in (command.weights, command.slots_by_queue)):
        return rejected(
            "bad_shares", f"{len(queues)} different queues need as many weights and slots, or none"
        )
    refusal = check_queue_capacity(tables, queues)
    if refusal is not None:
        return refusal
    withdraw_slots(tables, session)
    session.queues = tuple(queues)
    session.asked = command.slots if queues else 0
    session.shares = _shares(tables, session, command)
    session.declare(command.tasks)
    session.versions = dict(command.durable)
    _give_slots(tables, session)
    return OK


@handles(SetServerPaused)
def set_worker_paused(tables: Tables, command: SetServerPaused) -> Reply:
    """Pause or resume a worker, and reply whether that changed it. Pausing again replaces reason
    and author."""
    name, pauses = command.name, tables.paused_workers
    before = pauses.get(name)
    if not command.paused:
        if before is not None:
            del pauses[name]
            _give_slots_to_all(tables, name)
        return YES if before else NO
    if before is None and name not in tables.sessions.by_name:
        return rejected("not_found", f"no server {name} is connected")
    pauses[name] = ServerPause(command.reason, command.author, before.since_wt if before else tables.wt)
    if before is None:
        _forget_pauses(tables)
        _give_slots_to_all(tables, name)
    return NO if before else YES


def _forget_pauses(tables: Tables) -> None:
    """Drop the oldest pauses of workers that are gone, so that they do not pile up."""
    gone = [name for name in tables.paused_workers if name not in tables.sessions.by_name]
    for name in gone[: max(0, len(tables.paused_workers) - PAUSES_MAX)]:
        del tables.paused_workers[name]


def _give_slots_to_all(tables: Tables, name: str) -> None:
    for session_id in tables.sessions.by_name.get(name, ()):
        _give_slots(tables, tables.sessions[session_id])


def _give_slots(tables: Tables, session: Session) -> None:
    """Give a session the slots that it requested, or none while it is paused or suspended."""
    is_idle = session.suspended or session.name in tables.paused_workers
    session.slots = 0 if is_idle else session.asked
    withdraw_slots(tables, session)
    offer_slots(tables, session)


def _shares(tables: Tables, session: Session, command: Subscribe) -> Shares | None:
    """Return the shares of a subscription. Running jobs count, even those of queues that it has
    left."""
    if not command.weights and not command.slots_by_queue:
        return None
    shares = Shares(session.queues, command.weights, command.slots_by_queue)
    for lease in [tables.leases[token] for token in session.leases]:
        if lease.kind in BUSY_KINDS:
            shares.count(lease.queue, 1)
    return shares


@handles(FetchJobs)
def fetch_jobs(tables: Tables, command: FetchJobs) -> Reply:
    """Grant up to `limit` jobs that take no slot, trying the queues in order. Reply with the
    grants."""
    session = tables.session
    if session is None:
        return NEEDS_SESSION
    is_paused = session.name in tables.paused_workers
    most = 0 if is_paused else min(command.limit, tables.limits.max_session_leases - len(session.leases))
    granted: list[Value] = []
    for name in command.queues:
        queue = tables.queues.get(name)
        while queue is not None and len(granted) < most and not queue.paused:
            job = take_next(tables, queue)
            if job is None:
                break
            if job.id in tables.steps and not has_version(tables, session, job):
                defer(tables, job)
                continue
            granted += map(grant_to_wire, grant(tables, session, name, [job], LeaseKind.PULLED))
    return done(tuple(granted))


def missed_by(tables: Tables, session_id: int) -> ApplyResult:
    """Return what a client may have missed: its unacknowledged replies and granted jobs, or the
    notice that its session has ended.

    The result is empty if this member has not yet applied the entry that opened the session.
    Reporting that session as ended would make the client open a new session, which would take all
    jobs and locks from the live one.
    """
    session = tables.sessions.get(session_id)
    if session is not None:
        replies = [(session_id, seq, reply) for seq, reply in session.replies.items()]
        return ApplyResult(
            replies, [Notice(session_id, "job", grant) for grant in held_grants(tables, session)]
        )
    if tables.has_come_to(session_id):
        return ApplyResult(notices=[Notice(session_id, "session_closed", "the session has ended")])
    return ApplyResult()
