"""Checks that a leader grants no new job to the sessions of a member that it knows to be gone [T5].

These sessions keep their running jobs until their leases end. A session gets jobs again after its
next command.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from quorker_core.jobs.commands.catalogue import SuspendSessions
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_core.raft.roles import Leader
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.late_ends import AMPLE_BYTES

AMPLE_GROUPS: Final = 1_000
ON_THE_WAY: Final = 3
"""The leader may append this many entries of clients before the entry that stops the grants.
Maintenance entries do not count."""


def may_refuse(replica: Replica) -> bool:
    """Return whether the leader's limits are so low that it may refuse the command that suspends
    sessions, which is then repeated later."""
    config = replica.config
    return config.reserved_groups < AMPLE_GROUPS or 0 < config.raft.max_uncommitted_bytes < AMPLE_BYTES


class AbsentSessions:
    """Remembers for each session when its member disconnected, in which term, and how many entries
    of clients followed."""

    def __init__(self) -> None:
        self._gone: dict[int, tuple[int, int, int]] = {}
        self._ways: dict[int, tuple[Replica, NodeId]] = {}  # the leader, and the member that is gone

    def on_member_gone(self, replica: Replica, peer: NodeId, now_ns: int) -> None:
        """Record that `replica` has noticed that `peer` is gone."""
        leader, store = replica.raft.acting_as, replica.store
        if not isinstance(leader, Leader) or leader.transfer_to != NOBODY:  # it would add nothing
            return
        if may_refuse(replica):
            return
        if SuspendSessions.OP not in store.at_level.commands:
            return
        for session_id, through in replica.connected_through.items():
            session = store.sessions.get(session_id)
            if through == peer and session is not None and session.slots:
                self._gone[session_id] = (now_ns, replica.raft.term, 0)
                self._ways[session_id] = replica, peer

    def on_forwarded(self, replica: Replica, session_id: int) -> None:
        """Record that a session has reached the leader again, perhaps through the same member."""
        if session_id in self._gone and self._ways[session_id][0] is replica:
            del self._gone[session_id]

    def _came_another_way(self, session_id: int) -> bool:
        """Return whether the session has reached the leader by another route. It then counts as
        connected, even if its commands were refused."""
        leader, peer = self._ways[session_id]
        return leader.connected_through.get(session_id, peer) != peer

    def on_entry(self, made_ns: int, term: int, spoke: Collection[int], granted: Iterable[int]) -> None:
        """Check the grants of an entry. `spoke` lists the sessions with commands in it, with 0 for
        the leader, and `granted` those that got a job."""
        for session_id, (gone_ns, gone_term, followed) in list(self._gone.items()):
            if session_id in spoke or term != gone_term or self._came_another_way(session_id):
                del self._gone[session_id]
            elif made_ns > gone_ns and any(spoke):
                self._gone[session_id] = (gone_ns, gone_term, followed + 1)
        for session_id in granted:
            if self._gone.get(session_id, (0, 0, 0))[2] > ON_THE_WAY:
                raise Violation("no job for who is gone [T5]", f"session {session_id} got one")
