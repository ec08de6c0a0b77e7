"""Plants bugs that leave a healthy worker waiting, for the cases of `trials/waits.py` to find."""

# pyright: reportPrivateUsage=false
from typing import Final

from quorker_core.member import deliveries
from quorker_core.member.deliveries import Deliveries
from quorker_core.member.member import Member
from quorker_core.timing import NEVER
from quorker_core.wire.records import session_of
from quorker_sim.verification.mutants.mutant import Argument, after, always, before, bug, instead
from quorker_sim.verification.mutants.real_clients import take_the_session
from quorker_sim.workloads.trials import waits as trials

LEFT_WAITING: Final = ("nobody is left waiting [A4]",)
RECEIVER: Final = "quorker_transport.client.session_driver.JobReceiver"
LOCK_WAITS: Final = "quorker_transport.lock_waits.LockWaits"


def _send_no_grants(_: Deliveries[object], attachment: Argument) -> None:
    attachment.awaits_grants = False


def _tell_again_after_a_submission(routes: Deliveries[object], _: object, group: bytes) -> None:
    for attachment in routes._attachments(session_of(group)):
        attachment.was_told = False


# fmt: off
WAITS: Final = (
    bug("real-suspended-worker-is-not-told", "A connected worker whose session was suspended idles until its next renewal.",
        instead(Deliveries, "_tell_if_suspended", always(None)),
        oracles=LEFT_WAITING, budget=5, case=trials.worker_follows_its_leader, known="quorker 0.10.0"),
    bug("real-second-suspension-is-not-told", "A worker whose renewal crossed the news of one suspension is not told of the next.",
        instead(deliveries, "_has_own_command", always(False)),
        before(Deliveries, "on_submit", _tell_again_after_a_submission),
        oracles=LEFT_WAITING, budget=12, case=trials.suspended_twice, known="quorker 0.11.0"),
    bug("real-notices-go-to-a-replaced-connection", "After a late message, cancellations and jobs go to a dead connection.",
        before(Deliveries, "on_submit", take_the_session),
        oracles=LEFT_WAITING, budget=5, case=trials.replaced_connections, known="quorker 0.10.0"),
    bug("real-lost-cancellation-is-not-made-up-for", "A job that was cancelled while its worker had no connection keeps running.",
        instead(RECEIVER, "session_grants", always([])), oracles=LEFT_WAITING, budget=5, case=trials.cancelled_while_cut_off),
    bug("real-lost-job-is-not-granted-again", "A job that was granted while its worker had no connection never starts.",
        instead(Deliveries, "_send_grants", _send_no_grants), oracles=LEFT_WAITING, budget=5, case=trials.granted_while_cut_off),
    bug("real-waiter-sleeps-through-a-reconnect", "A lock that was granted while its waiter had no connection stays unused.",
        instead(LOCK_WAITS, "wake_all", always(None)), oracles=LEFT_WAITING, budget=5, case=trials.granted_while_cut_off),
    bug("real-worker-stays-with-a-leaderless-member", "An idle worker stays with a member that is cut off from the others.",
        after(Member, "_on_leader_changed", lambda member, _: setattr(member, "_leaderless_at_ms", NEVER)),
        oracles=LEFT_WAITING, budget=5, case=trials.leader_stays_cut_off, known="quorker 0.10.0"),
)
# fmt: on
