"""Decides what a member does at once and what can wait, to save wake-ups (decision 13) and to keep
each turn of its event loop short.

Nothing here affects safety. To Raft, a postponed message or apply looks like a slow network or a
slow machine.
"""

from collections.abc import Container, Sequence
from operator import attrgetter
from typing import Final, Protocol

import trio

from quorker_core.jobs.commands.outcome import Notice
from quorker_core.member.deliveries import ClientMessage, Notices, Replies, SendToClient
from quorker_core.member.replica import Replica
from quorker_core.raft.log import entries_bytes
from quorker_core.raft.messages import NOBODY, Entry, NodeId
from quorker_transport.alarm import Alarm
from quorker_transport.clock import monotonic_ms

DEFER_MS: Final = 25
DEFERRED_BYTES: Final = 6_000  # limit of unapplied bytes; applying more at once would delay the next append
EAGER_MS: Final = 250  # for this long after a call, its caller is likely to wait for another commit
PAUSE_MS: Final = 5  # after this long without a reply to a client, no next command is expected
SLICE_MS: Final = 20  # for this long, entries may follow each other in one turn of the loop
QUERY_SLICE_MS: Final = 5  # the same for queries, which share their turn with those entries
SLOW_DISK_MS: Final = 3  # A disk is slow if its last `SLOW_DISK_WRITES` writes each took this long.
SLOW_DISK_WRITES: Final = 50  # so many, because a busy machine makes most writes of a fast disk look slow
SLOW_DISK_ROUNDS: Final = 8  # entries in flight at a leader whose disk is slow
_SESSION: Final = attrgetter("session")


class Recipient(Protocol):
    """Receives the messages for client sessions. It is a client's connection, or stands for the
    callers in this process."""

    def deliver(self, message: ClientMessage) -> None: ...


class EagerFollowers:
    """Lets a leader announce each commit at once to the followers whose clients wait. Other
    followers learn of it with the next append or heartbeat."""

    def __init__(self, replica: Replica) -> None:
        self.until_ms: dict[NodeId, int] = {}
        self._replica = replica

    def add(self, peer: NodeId) -> None:
        if peer not in (NOBODY, self._replica.node_id):
            # Add a heartbeat interval, because a follower whose caller keeps waiting asks again
            # only once in each interval.
            lasts_ms = EAGER_MS + self._replica.config.raft.heartbeat_interval
            self.until_ms[peer] = self._replica.now_ms + lasts_ms

    def on_notices(self, notices: list[Notice]) -> None:
        """Announce commits at once to the followers whose clients get a job or a lock through these
        notices."""
        connected_through = self._replica.connected_through
        if connected_through:
            for session_id in set(map(_SESSION, notices)):
                self.add(connected_through.get(session_id, NOBODY))

    def announce(self) -> None:
        for peer, until_ms in [*self.until_ms.items()]:
            if until_ms > self._replica.now_ms:
                self._replica.announce_commit(peer)
            else:
                del self.until_ms[peer]


class DeferredApplies:
    """Lets a busy follower apply several entries together, which takes half the time. It does so
    only while none of its clients waits for a commit."""

    def __init__(self, alarm: Alarm) -> None:
        self.eager_until_ms = 0
        self.size = 0  # bytes written since the last apply
        self._alarm = alarm

    def on_client_waits(self, now_ms: int) -> None:
        self.eager_until_ms = now_ms + EAGER_MS

    def defer(self, entries: Sequence[Entry], now_ms: int) -> bool:
        """Return whether applying can wait after a write of these entries."""
        if now_ms + DEFER_MS < self._alarm.at_ms:
            self._alarm.set(now_ms + DEFER_MS)
        self.size += entries_bytes(entries)
        return self.size < DEFERRED_BYTES


class SlowDisk:
    """Notices that the disk is slow, and then lets a leader keep more entries in flight, so that a
    command need not wait for an earlier commit. On a fast disk that would only cost CPU time."""

    def __init__(self, replica: Replica) -> None:
        self.is_slow = False
        self.slow_ms: float = SLOW_DISK_MS
        self.slow_writes = 0  # in a row
        self.writes_min = SLOW_DISK_WRITES
        self._replica = replica
        self._usual_rounds = replica.config.rounds_in_flight_max

    def on_written(self, *, was_slow: bool) -> None:
        self.slow_writes = self.slow_writes + 1 if was_slow else 0
        if self.is_slow != (self.slow_writes >= self.writes_min):
            self.is_slow = not self.is_slow
            self._replica.allow_rounds(SLOW_DISK_ROUNDS if self.is_slow else self._usual_rounds)


class Outbox:
    """Holds messages to clients until the driver has sent its pending messages to other members."""

    def __init__(self, deferred: DeferredApplies) -> None:
        self.messages: list[SendToClient[Recipient]] = []
        self._deferred = deferred
        self._sent_ms = 0
        # The recipient of the last messages, if they were a single reply.
        self._only_caller: Recipient | None = None

    def deliver(self, now_ms: int) -> None:
        """Deliver the messages to clients. Replies normally go before notices. If nothing was
        delivered for `PAUSE_MS`, notices go first, because no caller is then waiting to send its
        next command."""
        messages = self.messages
        before_ms, self._sent_ms = self._sent_ms, now_ms
        if type(messages[-1].message) is Notices:
            self._deferred.on_client_waits(now_ms)
        first = messages[0]
        last = messages[-1].client
        count = len(messages)
        is_one_reply = count == 1 and type(first.message) is Replies and len(first.message.replies) == 1
        self._only_caller = last if is_one_reply else None
        if first.client is not last and self._sent_ms > before_ms + PAUSE_MS:
            messages.sort(key=lambda effect: effect.client is not last)
        effects = _with_joined_notices(messages) if count > 2 else messages
        for effect in effects:
            effect.client.deliver(effect.message)
        messages.clear()

    def expects_only(self, caller: Recipient, fsync_ms: float) -> bool:
        """Return whether no other caller is likely to send a command that could share a log entry
        with that of `caller`. That is so if `caller` got the only recent reply, or if no client got
        one for a while. That pause is extended by `fsync_ms`, because `_sent_ms` was read before
        the fsync."""
        return caller is self._only_caller or monotonic_ms() > self._sent_ms + fsync_ms + PAUSE_MS


def _with_joined_notices(messages: list[SendToClient[Recipient]]) -> list[SendToClient[Recipient]]:
    """Join the notices of each session, because the store grants jobs to its workers in turns. The
    order of each client's messages stays the same."""
    joined: list[SendToClient[Recipient]] = []
    last: dict[Recipient, ClientMessage] = {}
    for effect in messages:
        message = effect.message
        before = last.get(effect.client)
        if (
            type(message) is Notices
            and type(before) is Notices
            and message.notices[0].session == before.notices[0].session
        ):
            before.notices.extend(message.notices)
        else:
            last[effect.client] = message
            joined.append(effect)
    return joined


class QueryTurns:
    """Spreads a burst of queries over several turns of the event loop. Each query does bounded
    work, but a thousand in one turn would delay heartbeats and the renewal of leases."""

    def __init__(self) -> None:
        self._until_ms = 0
        self._line = trio.Lock()  # One waiter gets the lock in each turn of the loop.

    async def wait(self, args: Container[str]) -> None:
        """Return when a query with these arguments may be answered. Reading one job is as cheap as
        taking a turn."""
        if "job_id" not in args and monotonic_ms() >= self._until_ms:
            async with self._line:
                self._until_ms = monotonic_ms() + QUERY_SLICE_MS
