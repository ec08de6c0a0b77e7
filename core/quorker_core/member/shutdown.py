"""Stops a member: releases the jobs and locks of its process, then hands leadership over."""

from collections.abc import Collection, Iterable
from typing import Final, Protocol

from quorker_core.member.member import Member
from quorker_core.raft.messages import NodeId
from quorker_core.session import ClientSession, SessionState

STOP_MS: Final = 5_000
OPENING_MS: Final = 1_000  # how long to wait for sessions that are being opened, so that they can be closed


class SessionOwner(Protocol):
    """Describes an object that owns a client session in the member's process."""

    session: ClientSession

    def close(self) -> None:
        """Close the session permanently."""
        ...


class Shutdown:
    """Closes the sessions of this process, then hands leadership over.

    A driver asks `is_over` every few milliseconds until the process may end. Without a majority,
    nothing can be committed, so the process may end at once.
    """

    def __init__[ClientT](self, member: Member[ClientT], owners: Iterable[SessionOwner], now_ms: int) -> None:
        self._member = member
        self._owners = list(owners)
        self._closing: list[int] = []
        self._began_ms = now_ms
        self._leads_until_ms = 0

    def is_over(self, connected: Collection[NodeId], now_ms: int) -> bool:
        """Take the next step, and return whether the process may end. `connected` has the members
        that this one can reach."""
        if now_ms - self._began_ms >= STOP_MS or not self._member.sees_majority(connected):
            return True
        return not self._keeps_sessions(now_ms) and not self._is_handing_over(connected, now_ms)

    def _keeps_sessions(self, now_ms: int) -> bool:
        for owner in [each for each in self._owners if each.session.state is SessionState.OPEN]:
            self._owners.remove(owner)
            self._closing.append(owner.session.session_id)
            owner.close()
        may_open = bool(self._owners) and now_ms - self._began_ms < OPENING_MS
        return may_open or any(each in self._member.replica.store.sessions for each in self._closing)

    def _is_handing_over(self, connected: Collection[NodeId], now_ms: int) -> bool:
        """Start to hand leadership over, and return whether this member still leads and should wait
        for another member to take over."""
        replica = self._member.replica
        if replica.is_leader and not self._leads_until_ms and self._member.hand_over(connected):
            self._leads_until_ms = now_ms + replica.config.raft.election_timeout
        return replica.is_leader and now_ms < self._leads_until_ms
