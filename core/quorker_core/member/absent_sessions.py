"""Stops granting jobs to sessions whose connection is gone. Such a session keeps its jobs and locks
until it expires, because its process may still be running.

Each member knows its own clients, and the leader knows which member forwards the commands of each
session. A new leader grants nothing to a session until that session has sent a command.

A session without slots may have a command in flight that gives it some: its subscription, or any
command if it is suspended. So it is suspended too, by a command that follows its own in the log.
"""

from collections.abc import Iterable
from typing import Final

from quorker_core.jobs.commands.catalogue import SuspendSessions
from quorker_core.member.replica import Replica, submit_own
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_core.raft.roles import Leader
from quorker_core.timing import NEVER

SESSIONS_MAX: Final = 1000  # the most sessions that one `SuspendSessions` command may name


class Absences:
    """Suspends sessions without a connection. At `check_at_ms`, the leader suspends those that have
    sent nothing since its election, or since their member disconnected."""

    def __init__(self, replica: Replica) -> None:
        self.check_at_ms = NEVER
        self._replica = replica
        self._was_transferring = False
        # The checks go on until this log entry is applied, and until this time.
        self._awaited_index = self._awaited_ms = 0

    def on_gone(self, session_ids: Iterable[int]) -> None:
        """Suspend these sessions, whose connections have ended."""
        store = self._replica.store
        received = self._replica.connected_through
        known = list[int]()
        for each in session_ids:
            received.pop(each, None)  # the session counts as absent until it sends something again
            if each in store.sessions:
                known.append(each)
        level = max(store.level, self._replica.level_to_serve)  # The command waits for a raise.
        if known and store.accepts_workers and level >= SuspendSessions.LEVEL:
            known.sort(key=lambda each: not store.sessions[each].asked)  # Workers come first.
            submit_own(self._replica, SuspendSessions(tuple(known[:SESSIONS_MAX])))
            # Check again later, because nothing else resends the command if the leader refuses it.
            self._check_later()

    def on_member_gone(self, peer: NodeId) -> None:
        """Suspend the sessions that were connected through a member that has disconnected, until
        they reconnect through another member."""
        received = self._replica.connected_through
        self.on_gone([session_id for session_id, through in received.items() if through == peer])

    def on_leader_changed(self) -> None:
        """Suspend all sessions until they send a command: workers may have died with the old
        leader."""
        # The last entry is the one with which this term began.
        self.check(in_flight=self._replica.store_index < self._replica.raft.last_index - 1)
        # Check again later, because entries that are not applied yet may open more sessions.
        self._check_later()

    def _check_later(self) -> None:
        replica = self._replica
        self._was_transferring |= self._is_transferring()
        self._awaited_index = replica.raft.last_index
        self._awaited_ms = replica.now_ms + replica.config.raft.election_timeout
        self.check_at_ms = min(self.check_at_ms, self._awaited_ms) if replica.is_leader else NEVER

    def _is_transferring(self) -> bool:
        leader = self._replica.raft.acting_as
        return isinstance(leader, Leader) and leader.transfer_to != NOBODY

    def check_if_due(self) -> None:
        """Check at `check_at_ms`, or as soon as a leadership transfer has ended. The leader has
        refused its own commands during the transfer, and grants jobs again after a failed one."""
        was_transferring, self._was_transferring = self._was_transferring, self._is_transferring()
        has_ended = was_transferring and not self._was_transferring
        if has_ended:
            self._replica.postpone_maintenance()  # It would grant the jobs that became due meanwhile.
        if has_ended or self._replica.now_ms >= self.check_at_ms:
            self.check()

    def check(self, *, in_flight: bool = False) -> None:
        """Suspend the absent sessions that have slots, or all if commands may be `in_flight`."""
        self.check_at_ms = NEVER
        self._was_transferring = False
        replica = self._replica
        if not replica.is_leader:
            return
        absent = [
            each for each in replica.store.sessions.values() if each.id not in replica.connected_through
        ]
        self.on_gone([each.id for each in absent if each.slots or in_flight])
        if replica.store_index < self._awaited_index:
            self._check_later()
        elif replica.now_ms < self._awaited_ms:
            self.check_at_ms = self._awaited_ms
