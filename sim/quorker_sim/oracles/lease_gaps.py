"""Checks that leases last long enough in true time [T2].

A lease of `d` lasts at least `d / (1 + rho)` after its client sent the last acknowledged command;
`rho` is the error of the fastest clock. Log time is ignored, so its accumulated errors show here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from quorker_core.jobs.commands.outcome import Reply
from quorker_sim.cases.case import Case
from quorker_sim.oracles.checks import Violation
from quorker_sim.world.kernel import MS, ignore

PPM: Final = 1_000_000
ROUNDING_MS: Final = 2  # of the two readings of a clock in whole milliseconds
NOT_APPLIED: Final = frozenset(
    {"session_expired", "stale_sequence", "bad_command", "no_session", "entry_full"}
)


def fastest_ppm(case: Case) -> int:
    """Return how much too fast the monotonic clock of any member of this run ever is, at most."""
    return max(case.rates_ppm)


class LeaseGaps:
    """Checks that no session expires too soon after its client sent the last acknowledged command.
    Times are in ns of true time."""

    def __init__(self, rate_ppm_max: int, note: Callable[[str], None] = ignore) -> None:
        self._rate_ppm = rate_ppm_max
        self._note = note
        self._renewals: set[tuple[int, int]] = set()  # applied
        self._sent: dict[tuple[int, int], int] = {}  # by (session, sequence), or (0, nonce) at its opening
        self._renewed: dict[int, int] = {}
        self._expired: dict[int, tuple[int, int]] = {}  # session -> (time to live in ms, end)

    def on_sent(self, session: int, seqs: Iterable[int], now_ns: int) -> None:
        """Record when commands were first sent. Later copies do not count, because any copy may
        renew the session."""
        for seq in seqs:
            self._sent.setdefault((session, seq), now_ns)

    def on_renewal(self, session: int, seq: int) -> None:
        """Record that the log has a command that only renews its session."""
        self._renewals.add((session, seq))

    def on_reconnected(self, session: int, seqs: Iterable[int]) -> None:
        """Record that a client has reconnected, so that the replies to its earlier commands are
        lost."""
        if not self._renewals.isdisjoint((session, seq) for seq in seqs):
            self._note("renewal lost but applied")

    def on_opened(self, nonce: int, session: int) -> None:
        self._renew(session, self._sent.get((0, nonce), 0))

    def on_reply(self, session: int, seq: int, reply: Reply) -> None:
        """Record that a reply arrived, perhaps after the session ended."""
        if not reply[0] or reply[1] not in NOT_APPLIED:
            self._renew(session, self._sent.get((session, seq), 0))

    def on_expired(self, session: int, ttl_ms: int, now_ns: int) -> None:
        """Check that the lease lasted long enough before the leader made the entry that ends the
        session."""
        self._expired[session] = ttl_ms, now_ns
        self._judge(session)

    def _renew(self, session: int, sent_ns: int) -> None:
        if sent_ns > self._renewed.get(session, -1):
            self._renewed[session] = sent_ns
            if session in self._expired:
                self._judge(session)

    def _judge(self, session: int) -> None:
        renewed_ns = self._renewed.get(session)
        if renewed_ns is None:
            return
        ttl_ms, ended_ns = self._expired[session]
        if (ended_ns - renewed_ns) * (PPM + self._rate_ppm) < (ttl_ms - ROUNDING_MS) * MS * PPM:
            raise Violation(
                "leases last [T2]",
                f"session {session} expired {ended_ns - renewed_ns} ns after its last renewal was sent; "
                f"{ttl_ms} ms are more, even {self._rate_ppm} ppm too fast",
            )
