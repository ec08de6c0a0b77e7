"""Defines planted bugs that only cost time or messages, because a timeout repairs them."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from quorker_core.member.member import Member
from quorker_core.raft import election, replication
from quorker_core.raft.core import Raft
from quorker_core.session import ClientSession
from quorker_sim.cases.case import Case
from quorker_sim.cases.expansion import CHURN, JOBS, expand_plain
from quorker_sim.mutants.mutant import always, bug, instead, keeping
from quorker_sim.oracles.prompt.elections import ELECTIONS
from quorker_sim.oracles.prompt.members import ANSWERS
from quorker_sim.oracles.prompt.replication import REPLICATION
from quorker_sim.oracles.prompt.requests import REQUESTS
from quorker_sim.oracles.prompt.sessions import RETRIES


def watched(seed: int) -> Case:
    return replace(expand_plain(seed, CHURN), prompt=True)


def watched_jobs(seed: int) -> Case:
    return replace(expand_plain(seed, JOBS), prompt=True)


DELAYS: Final = (
    bug("heartbeats-reset-no-timer", "A follower campaigns although its leader is alive.",
        keeping(election, "heed_leader", "timer_base"), oracles=(ELECTIONS,), budget=5, case=watched),
    bug("entries-wait-for-a-heartbeat", "An acknowledgement frees the window, but no append follows.",
        instead(replication, "request_rest", always(None)), oracles=(REPLICATION,), budget=10, case=watched),
    bug("membership-changes-vanish", "A proposed membership change is neither appended nor refused.",
        instead(Raft, "propose_config", always(None)), oracles=(REQUESTS,), budget=5, case=watched),
    bug("new-leader-is-kept-secret", "Clients are not told to resend their commands to a new leader.",
        instead(Member, "_notify_route_changed", always(None)), oracles=(ANSWERS,), budget=5, case=watched_jobs),
    bug("pause-outlasts-the-election", "A client that found no leader keeps pausing when there is one.",
        keeping(ClientSession, "on_route_changed", "_retry_at_ms"), oracles=(RETRIES,), budget=5, case=watched_jobs),
)  # fmt: skip
