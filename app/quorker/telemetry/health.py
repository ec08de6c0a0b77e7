"""Decides whether a process is ready, and says why not in one line.

Liveness is a separate question: only a blocked event loop fails it, because a restart fixes neither
a missing leader nor a full disk.
"""

from __future__ import annotations

from typing import Final

from quorker_core.raft.messages import NOBODY
from quorker_transport.client.client import Client
from quorker_transport.connection import Status
from quorker_transport.network.reachability import out_of_reach

LAG_MAX: Final = 1_000  # log entries


def why_member_not_ready(status: Status) -> str:
    """Return why a member is not ready, or "" if it knows a leader, votes and is up to date."""
    node = status.node_id
    if status.faulted:
        return f"it stops: {status.faulted}"
    if status.leader == NOBODY:
        missing = out_of_reach(status)
        return f"it knows no leader{missing and f': {missing}'}"
    if status.rejoining or node in status.awaiting_vote:
        return "it has no vote until it has caught up"
    if node not in (*status.members, *status.learners):
        return f"it is not a member yet: run `quorker member add {node}`"
    if status.lag is None or status.lag >= LAG_MAX:
        return f"it lags by {status.lag} log entries"
    return ""


def why_client_not_ready(client: Client) -> str:
    """Return why a client is not ready, or "" if it is connected and, as a worker, takes jobs."""
    if not client.route.is_up:
        return "it is not connected to the cluster"
    worker = client.driver.worker
    if worker is not None and not worker.takes_jobs:
        return "it takes no jobs: it is starting or stopping"
    return ""
