"""Replaces the connections to other members that a firewall has dropped (decision 167).

A connection ends by itself only after 15 seconds of silence, which outlasts the default lease. So a
member *probes* a connection when it has a reason for doubt: it pings the peer, and dials again if
nothing arrives. It probes all peers while it has no leader. It also probes a peer that has just
connected, because each member can replace only the connection on which it sends.

A slow link must not look like a dropped one, or a long message would restart without end. The peer
therefore pings while such a message arrives, and a connection is kept while it may be in use for a
snapshot, or while the answer may wait behind a long message of the peer.
"""

import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from quorker_core.raft.messages import NodeId
from quorker_transport.loggers import get_logger
from quorker_transport.network.peers import PeerLinks
from quorker_transport.network.stream import PROGRESS_SECONDS, FrameStream
from quorker_transport.side_work import SideWork

log = get_logger("quorker.transport.peers")

PATIENCE_SHARE: Final = 0.5  # A probe waits for this share of the election timeout, and a round trip.
SPACING_SECONDS: Final = 15.0  # If a replacement was a mistake, the next connection gets this long.


class PeerProbes:
    """Probes the outgoing connections of one member. `start` runs a coroutine function in the
    node's nursery."""

    def __init__(
        self,
        election_ms: int,
        links: PeerLinks,
        stream_from: Callable[[NodeId], FrameStream | None],
        has_transfer: Callable[[NodeId], bool],
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._patience_seconds = PATIENCE_SHARE * election_ms / 1000
        self._links = links
        self._stream_from = stream_from
        self._has_transfer = has_transfer
        self._start = start
        self._probing = SideWork("a probe of another member", log)
        self._probed = set[FrameStream]()
        self._replaced_at: dict[NodeId, float] = {}

    def probe_all(self) -> None:
        for peer in self._links.peers:
            self.probe(peer)

    def probe(self, peer: NodeId) -> None:
        stream = self._links.stream_to(peer)
        if stream is not None and stream not in self._probed:
            self._probed.add(stream)
            self._start(partial(self._probe, peer, stream))

    async def _probe(self, peer: NodeId, stream: FrameStream) -> None:
        with self._probing:
            await self._ping_until_answered(peer, stream)
        self._probed.remove(stream)

    async def _ping_until_answered(self, peer: NodeId, stream: FrameStream) -> None:
        """Ping the peer until it answers, or until the connection ends or may be replaced."""
        while stream is self._links.stream_to(peer):
            since = trio.current_time() - PROGRESS_SECONDS
            stream.ping()
            await trio.sleep(self._patience_seconds + self._links.expected_rtt_ms(peer) / 1000)
            stream.read_now()  # This process may have been paused.
            if stream.received_at >= since:
                break
            if stream is self._links.stream_to(peer) and self._may_replace(peer, since):
                log.info("node %s did not answer a ping: connecting again", peer)
                self._replaced_at[peer] = trio.current_time()
                stream.close()
                break

    def _may_replace(self, peer: NodeId, since: float) -> bool:
        incoming = self._stream_from(peer)
        sends_long_message = incoming is not None and incoming.slow_frame_at >= since
        was_replaced = trio.current_time() < self._replaced_at.get(peer, -math.inf) + SPACING_SECONDS
        return not (self._has_transfer(peer) or sends_long_message or was_replaced)
