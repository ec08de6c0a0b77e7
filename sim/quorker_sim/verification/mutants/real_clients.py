"""Plants bugs in real clients and holders, for the cases of `trials/clients.py` to find."""

# pyright: reportPrivateUsage=false
from pkgutil import resolve_name
from typing import Final

from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.locks import handlers
from quorker_core.member.deliveries import Deliveries
from quorker_core.wire.records import session_of
from quorker_sim.verification.mutants.mutant import (
    Argument,
    Original,
    after,
    always,
    around,
    before,
    bug,
    instead,
    keeping,
)
from quorker_sim.verification.mutants.on_stack import (
    CLIENT,
    LATE_HOLDER,
    LEFT_BEHIND,
    RENEWAL,
    SESSION,
    STALE,
    TRANSACTION,
)
from quorker_sim.workloads.trials import clients as trials

KEPT_FETCH: Final = ("renewals keep a fetch",)
SPARED: Final = ("one failure costs no lease",)
PROBES: Final = "quorker_transport.member.peer_probes.PeerProbes"
HANDLER: Final = "quorker_transport.member.request_handler.RequestHandler"


async def _deny_doubts(submit: Argument, *args: object) -> object:
    try:
        return await submit(*args)
    except Unknown as error:
        raise NotApplied(str(error)) from None


def take_the_session(deliveries: Argument, client: object, group: bytes) -> None:
    if session_id := session_of(group):
        attachment = deliveries._attachment(client, session_id, awaits_grants=False)
        deliveries._sessions[session_id].attached = {client: attachment}


def _keep_expiry(hold: Original, tables: Argument, lock: Argument, *terms: object) -> None:
    expires_lt = lock.expires_lt
    hold(tables, lock, *terms)
    tables.locks.set_expiry(lock, lock.expires_lt or expires_lt)


def _with_any_session(why_lost: Original, connection: Argument, held: Argument) -> object:
    return why_lost(connection, held._replace(session_id=connection.session_id))


def _forget_attempt(settlement: Argument, **_: object) -> None:
    settlement.open_attempts = 0
    settlement.was_refused = True


def _trust_until_the_deadline(lease: Argument) -> bool:
    if not lease._lost and not lease._settlement.was_held:
        lease._lost = resolve_name(RENEWAL).why_lost(lease._connection, lease._granted)
    return bool(lease._lost)


# fmt: off
REAL_CLIENTS: Final = (
    bug("real-client-denies-its-doubts", "A command that was sent and not answered raises NotApplied.",
        around(SESSION, "submit", _deny_doubts), oracles=("honest refusal [C3]",), case=trials.calls_in_doubt),
    bug("real-client-forgets-its-reads", "A client asks its next member only for its own writes, not for what it has read.",
        keeping(CLIENT, "_saw", "seen_index"), oracles=STALE, case=trials.roaming_readers),
    bug("real-lock-inherits-an-expiry", "A lock without a time to live ends when that of the previous holder would have.",
        around(handlers, "_hold", _keep_expiry), oracles=("leases last [T2]",), case=trials.lock_lines),
    bug("real-lock-trusts-the-next-session", "A lock counts as held as long as its connection has any session.",
        around(TRANSACTION, "why_lost", _with_any_session), oracles=LATE_HOLDER, case=trials.ended_sessions),
    bug("real-failed-renewal-is-not-repeated", "After a renewal has timed out, the next one comes too late.",
        instead(RENEWAL, "RETRY_MS", 10_000), oracles=KEPT_FETCH, case=trials.short_outage),
    bug("real-acknowledgement-counts-as-a-loss", "A fetch counts as lost while its acknowledgement has no reply.",
        after(f"{RENEWAL}.Settlement", "begin_attempt", _forget_attempt), oracles=KEPT_FETCH, case=trials.healthy_fetches),
    bug("real-refused-acknowledgement-is-no-loss", "A fetch counts as held although the store has refused its acknowledgement.",
        instead(f"{RENEWAL}.RenewedLease", "is_lost", property(_trust_until_the_deadline)),
        oracles=("lost leases are reported",), case=trials.healthy_fetches),
    bug("real-lost-lock-is-not-released", "A lock that is lost by its local deadline stays with a session that survives.",
        instead("quorker.client.lock_requests", "submit_release", always(None)), oracles=LEFT_BEHIND, case=trials.lapsed_leases),
    bug("real-prefetched-jobs-wait-for-ever", "Prefetched jobs stay with their worker behind a long job.",
        instead("quorker.worker.prefetch_backlog", "HOLD_SECONDS", 60), oracles=("workers keep their bounds",), case=trials.healthy_worker),
    bug("real-late-message-costs-a-grant", "A late command on a replaced connection draws the grants of its session there.",
        before(Deliveries, "on_submit", take_the_session), oracles=("liveness",), case=trials.late_messages),
    bug("real-worker-keeps-returned-jobs", "Jobs that return from a run to the backlog also stay in the run.",
        keeping("quorker.worker.prefetch_backlog.PrefetchRun", "cut_short", "following", lambda jobs: jobs.copy()),
        oracles=("started once", "exception"), case=trials.prefetch_runs),
    bug("real-members-keep-dropped-connections", "Members without a leader wait 15 seconds before they dial each other again.",
        instead(PROBES, "probe_all", always(None)),
        oracles=SPARED, budget=3, case=trials.all_members_dropped, known="quorker 0.11.0"),
    bug("real-leader-keeps-a-dropped-connection", "A member does not test its connection to a peer that has dialled it again.",
        instead(HANDLER, "on_peer_connected", lambda handler, peer: handler._node.links.kick(peer)),
        oracles=SPARED, budget=3, case=trials.one_member_dropped),
)
# fmt: on
