"""Notices a second cluster of the same name, from the handshakes that its members fail."""

from typing import Final

from quorker_core.member.findings import SECOND_CLUSTER, Finding
from quorker_core.wire.handshake import Refusal
from quorker_core.wire.roster import TWO_CLUSTERS
from quorker_transport.clock import monotonic_ms

REMEMBERED_MS: Final = 10_000  # a refused member dials again every second, for as long as it runs


class SecondCluster:
    """Remembers the last refusal between this member and a member with another cluster identity."""

    def __init__(self) -> None:
        self._summary = ""
        self._until_ms = 0

    def on_refusal(self, refusal: Refusal) -> None:
        """Take note of a refused handshake, whichever side dialled or refused."""
        if refusal.detail.startswith(TWO_CLUSTERS):
            self._until_ms = monotonic_ms() + REMEMBERED_MS
            self._summary = refusal.detail

    def findings(self) -> list[Finding]:
        is_recent = self._summary and monotonic_ms() < self._until_ms
        return [SECOND_CLUSTER.found(self._summary)] if is_recent else []
