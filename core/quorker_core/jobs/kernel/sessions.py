"""Opens, renews and subscribes sessions, and releases what they hold when they end.

A session tracks a client's numbered commands, and whether the client is alive. It ends when it is
closed (its jobs are released), replaced by a restarted process, or expired (its deliveries were
lost).
"""

from typing import Final

from quorker_core.jobs.commands.basic import (
    CloseSession,
    KeepAlive,
    OpenSession,
    ReplaceSessions,
    Subscribe,
    SuspendSessions,
)
from quorker_core.jobs.commands.outcome import NO, OK, YES, ApplyResult, Notice, Reply, done, rejected
from quorker_core.jobs.kernel.dispatch import offer_slots, withdraw_slots
from quorker_core.jobs.kernel.enqueue import check_queue_capacity
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.leases import lose, release
from quorker_core.jobs.kernel.state import Kernel
from quorker_core.jobs.records.sessions import BUSY_KINDS, Session, Shares

NEEDS_SESSION: Final = rejected("no_session", "this command belongs to a session")


@handles(OpenSession)
def open_session(kernel: Kernel, command: OpenSession) -> Reply:
    """Open a session and reply with its id. A retry with the same sequence number gets the same
    session, unless that session has ended."""
    nonce = kernel.sequence
    opened = kernel.sessions.by_nonce.get(nonce)
    if opened is not None:
        return done(opened)
    if len(kernel.sessions) >= kernel.limits.max_sessions:
        return rejected("too_many_sessions", f"there are {len(kernel.sessions)}")
    session = Session(kernel.next_token(), command.name, nonce, command.ttl_ms, kernel.lt, kernel.wt)
    kernel.sessions.add(session)
    return done(session.id)


@handles(ReplaceSessions)
def replace_sessions(kernel: Kernel, command: ReplaceSessions) -> Reply:
    """End the older sessions that have the same name as the caller's, and reply with how many
    ended."""
    own = kernel.session
    if own is None:
        return NEEDS_SESSION
    older = [session_id for session_id in kernel.sessions.by_name[own.name] if session_id < own.id]
    for session_id in older:
        end_session(kernel, kernel.sessions[session_id], "replaced by a newer session", lost=True)
    return done(len(older))


@handles(CloseSession)
def close_session(kernel: Kernel, command: CloseSession) -> Reply:
    if kernel.session is None:
        return NEEDS_SESSION
    end_session(kernel, kernel.session, "closed", lost=False)
    return OK


@handles(KeepAlive)
def keep_alive(kernel: Kernel, command: KeepAlive) -> Reply:
    """Do nothing: like every command, this one has already renewed its session."""
    return OK if kernel.session else NEEDS_SESSION


@handles(KeepAlive, from_level=4)
def keep_alive_saying_if_used(kernel: Kernel, command: KeepAlive) -> Reply:
    """Reply whether the session is in use: it has requested slots, holds a job or a lock, or waits
    for a lock."""
    session = kernel.session
    if session is None:
        return NEEDS_SESSION
    return YES if session.asked or session.leases or session.locks or session.waits else NO


def end_session(kernel: Kernel, session: Session, reason: str, *, lost: bool) -> None:
    """End a session and release what it holds. Its jobs are requeued newest first, so that the
    oldest ends up at the head."""
    session.slots = 0
    withdraw_slots(kernel, session)
    why = f"its session {session.name} {reason}" if lost else f"session {session.name} closed"
    for token in reversed(list(session.leases)):
        if token in session.leases:  # Quarantining a job ends all its leases.
            (lose if lost else release)(kernel, kernel.leases[token], why)
    kernel.on_session_end(session)
    kernel.sessions.remove(session)
    kernel.outcome.notices.append(Notice(session.id, "session_closed", reason))


@handles(SuspendSessions)
def suspend_sessions(kernel: Kernel, command: SuspendSessions) -> Reply:
    """Stop granting jobs to disconnected sessions, which keep what they hold. Reply with their
    number."""
    found = [kernel.sessions[each] for each in command.session_ids if each in kernel.sessions]
    taking = [session for session in found if session.slots]
    for session in taking:
        session.suspended = True
        give_slots(kernel, session)
        kernel.outcome.suspended.append(session.id)
    return done(len(taking))


def resume(kernel: Kernel, session: Session) -> None:
    """End the suspension of a session that has sent a command."""
    session.suspended = False
    give_slots(kernel, session)


@handles(Subscribe)
def subscribe(kernel: Kernel, command: Subscribe) -> Reply:
    """Replace the session's subscription. With 0 slots, the session gets no more jobs, but its
    running jobs continue."""
    session = kernel.session
    if session is None:
        return NEEDS_SESSION
    if command.slots > kernel.limits.max_session_leases:
        return rejected("too_many_slots", f"at most {kernel.limits.max_session_leases}")
    queues = dict.fromkeys(command.queues)
    if any(each and len(each) != len(queues) for each in (command.weights, command.slots_by_queue)):
        return rejected(
            "bad_shares", f"{len(queues)} different queues need as many weights and slots, or none"
        )
    refusal = check_queue_capacity(kernel, queues)
    if refusal is not None:
        return refusal
    withdraw_slots(kernel, session)
    session.queues = tuple(queues)
    session.asked = command.slots if queues else 0
    session.shares = _shares(kernel, session, command)
    session.declare(*command.abilities)
    give_slots(kernel, session)
    return OK


def give_slots(kernel: Kernel, session: Session) -> None:
    """Give a session the slots that it requested, or none while it is paused or suspended."""
    is_idle = session.suspended or session.name in kernel.paused_workers
    session.slots = 0 if is_idle else session.asked
    withdraw_slots(kernel, session)
    offer_slots(kernel, session)


def _shares(kernel: Kernel, session: Session, command: Subscribe) -> Shares | None:
    """Return how a subscription divides its slots among queues, or None for strict order. The
    session's running jobs count as busy, even in queues that it no longer subscribes to."""
    if not command.weights and not command.slots_by_queue:
        return None
    shares = Shares(session.queues, command.weights, command.slots_by_queue)
    for lease in [kernel.leases[token] for token in session.leases]:
        if lease.kind in BUSY_KINDS:
            shares.count(lease.queue, 1)
    return shares


def missed_by(kernel: Kernel, session_id: int) -> ApplyResult:
    """Return what a client may have missed: its unacknowledged replies, or the notice that its
    session has ended. `held_grants` returns the jobs that it may have missed.

    The result is empty if this member has not yet applied the entry that opened the session.
    Reporting that session as ended would make the client open a new session, which would take all
    jobs and locks from the live one.
    """
    session = kernel.sessions.get(session_id)
    if session is not None:
        return ApplyResult([(session_id, seq, reply) for seq, reply in session.replies.items()])
    if kernel.has_come_to(session_id):
        return ApplyResult(notices=[Notice(session_id, "session_closed", "the session has ended")])
    return ApplyResult()
