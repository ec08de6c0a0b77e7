"""Combines the oracles for one Raft member."""

from quorker_sim.oracles.prompt.elections import WatchedElections
from quorker_sim.oracles.prompt.replication import WatchedReplication
from quorker_sim.oracles.prompt.requests import WatchedRequests


class WatchedRaft(WatchedElections, WatchedReplication, WatchedRequests):
    """Behaves as `Raft`, but raises a violation if it acts too late or without a reason."""
