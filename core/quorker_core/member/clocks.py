"""Compares the wall clocks of members with the leader's.

The log entry of a client's command carries the leader's wall time. If the clocks agree, that time
lies between when this member sent the command and when it got the reply. A member whose clock
differs records the difference in the replicated state, so that every member can report it.
"""

from collections.abc import Iterable
from typing import Final

from quorker_core.jobs.commands.catalogue import SetRangeInHash
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.kernel.clocks import CLOCK_ERROR_MS
from quorker_core.jobs.tables import Tables
from quorker_core.member.replica import Replica, submit_own
from quorker_core.raft.messages import NodeId
from quorker_core.wire.records import group_names

CLOCKS_KEY: Final = "quorker:clocks"
"""This hash says by how many ms each member's clock is ahead of the leader's, or "" if they
agree."""
CHECK_MS: Final = 5_000


def clock_differences(tables: Tables) -> dict[NodeId, int]:
    """Return by how many ms each member's clock is ahead of the leader's, negative if it is behind.
    Members whose clocks differ by at most a second are left out."""
    stored = tables.collections.hashes.entries(CLOCKS_KEY) or {}
    return {int(node): int(ms) for node, ms in stored.items() if ms and _is_number(ms) and _is_number(node)}


def _is_number(text: str) -> bool:
    """Return whether a stored text is a short integer. Any client may write to the hash."""
    digits = text.removeprefix("-")
    return digits.isascii() and digits.isdecimal() and len(digits) < 16


class ClockWatch:
    """Measures how far this member's clock differs from the leader's, by timing one submitted
    command at a time."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._check_at_ms = 0
        self._sent: tuple[int, int, int] | None = None  # session, sequence, wall time
        self._was_wrong = False

    def on_submit(self, group: bytes) -> None:
        replica = self._replica
        if replica.now_ms < self._check_at_ms or not replica.store.at_level.follows_clock:
            return
        session, seqs = group_names(group)
        if session and seqs:
            self._sent = session, seqs[-1], replica.wall_ms
            self._check_at_ms = replica.now_ms + CHECK_MS

    def on_replies(self, replies: Iterable[tuple[int, int, Reply]]) -> None:
        if self._sent is None:
            return
        *names, sent_wt = self._sent
        if any([session, seq] == names for session, seq, _ in replies):
            self._sent = None
            self._judge(sent_wt)

    def _judge(self, sent_wt: int) -> None:
        """Compare our clock with the time of the command's log entry. Record a difference only if
        it is seen twice in a row, because the entry of a resent command may be old."""
        wt = self._replica.store.wt
        ahead_ms = max(0, sent_wt - wt) or min(0, self._replica.wall_ms - wt)
        if abs(ahead_ms) <= CLOCK_ERROR_MS:
            ahead_ms = 0
        if ahead_ms and not self._was_wrong:
            self._was_wrong = True
            self._check_at_ms = 0
            return
        self._was_wrong = bool(ahead_ms)
        known_ms = clock_differences(self._replica.store).get(self._replica.node_id, 0)
        if bool(ahead_ms) != bool(known_ms) or abs(ahead_ms - known_ms) > CLOCK_ERROR_MS:
            self._record(ahead_ms)

    def _record(self, ahead_ms: int) -> None:
        row = f"{self._replica.node_id}", f"{ahead_ms or ''}"
        submit_own(self._replica, SetRangeInHash(CLOCKS_KEY, (row,)))
