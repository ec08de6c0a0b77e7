"""Records a member's recent events: changes of leader and their reasons, lost members, and the
state of its disk.

The record begins with the process and is bounded. The dashboard reads it from each member.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from quorker_core.counts import Histogram
from quorker_core.raft.effects import ConfigChanged, LeaderChanged, Role, RoleChanged
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_transport.clock import monotonic_ms, wall_ms
lazy from quorker_core.member.member import Member
lazy from quorker_transport.member.pacing import Recipient

QUERY: Final = "member_history"  # Released clients ask for the events by this name.
EVENTS_MAX: Final = 500
MINUTES: Final = 60
MINUTE_MS: Final = 60_000
SLOW_SECONDS: Final = 0.5  # a disk write or a pause of the event loop counts as slow from here on


@dataclass(frozen=True, slots=True)
class MemberEvent:
    """Something that happened to a member. `kind` says which fields are set:

    * "start": none.
    * "role": the member took the role `text` in `term`. A former leader says `why` it stepped down.
    * "leader": `node` leads `term` after `other`, with no leader in between for `lasted_ms`.
    * "connected" and "lost": the connection to `node` began or ended.
    * "members": `text` names the voters.
    * "snapshot": a snapshot at `index` has `size` bytes and took `lasted_ms`.
    * "slow write" and "pause": the disk or the process did nothing for `lasted_ms`.
    """

    at_wt: int
    kind: str
    node: NodeId = NOBODY
    term: int = 0
    text: str = ""
    why: str = ""
    lasted_ms: int = 0
    other: NodeId = NOBODY
    index: int = 0
    size: int = 0


class RecentEvents:
    """Records a member's recent events. `trouble_with` returns why a peer is unreachable, or ""."""

    def __init__(self, member: Member[Recipient], trouble_with: Callable[[NodeId], str]) -> None:
        self.events = deque([MemberEvent(wall_ms(), "start")], EVENTS_MAX)
        self.handed_over = ""  # why this member gives up the lead
        self._replica = member.replica
        self._disk_speed = member.disk_speed
        self._trouble_with = trouble_with
        self._role = Role.FOLLOWER
        self._leader = (NOBODY, 0)  # the last known leader and its term
        self._contact_ms = 0
        self._was_handed_over = False
        self._minute_ms = 0
        self._writes = deque[tuple[int, ...]](maxlen=MINUTES + 1)  # counts at the end of each minute

    def add(self, kind: str, **about: Any) -> None:
        self.events.append(MemberEvent(wall_ms(), kind, **about))

    # ------------------------------------------------------------------ elections

    def on_role(self, changed: RoleChanged) -> None:
        former, self._role = self._role, changed.role
        # Only a handover skips the pre-vote and goes straight from follower to candidate.
        if changed.role is Role.CANDIDATE:
            self._was_handed_over = former is Role.FOLLOWER
        why = self._why_not_leading(changed.term) if former is Role.LEADER else ""
        self.add("role", text=changed.role.value, term=changed.term, why=why)
        self.handed_over = ""

    def _why_not_leading(self, term: int) -> str:
        if self.handed_over:
            return self.handed_over
        if not self._replica.has_space:  # This comes first, because a full disk also stalls writes.
            return "its disk is nearly full"
        if self._replica.raft.disk_stalled or self._disk_speed.is_slow(self._replica.now_ms):
            return "its disk did not keep up"
        return "it reached no majority" if term == self._leader[1] else ""

    def on_leader(self, changed: LeaderChanged) -> None:
        """Record a new leader, or the time at which this member lost its leader."""
        raft = self._replica.raft
        if changed.leader == NOBODY:
            # Note when the time without a leader began: now if this member was the leader, and
            # otherwise at the last contact with the leader.
            has_led = self._leader[0] == raft.node_id
            self._contact_ms = self._contact_ms or (raft.now if has_led else raft.last_leader_contact)
            return
        former = self._leader
        found = (changed.leader, changed.term)
        if found != former:
            silent_ms = monotonic_ms() - (self._contact_ms or monotonic_ms())
            why = self._why_changed(former[0]) if former[0] not in (NOBODY, changed.leader) else ""
            self._leader = found
            self.add(
                "leader",
                node=changed.leader,
                term=changed.term,
                other=former[0],
                lasted_ms=silent_ms if former[0] else 0,
                why=why,
            )
        self._contact_ms = 0

    def _why_changed(self, former: NodeId) -> str:
        if former == self._replica.node_id:
            return ""  # the event about this member's change of role has the reason
        if self._role is not Role.LEADER:
            return self._trouble_with(former)
        return (
            "handed over" if self._was_handed_over else self._trouble_with(former) or "connected, but silent"
        )

    def on_members(self, changed: ConfigChanged) -> None:
        self.add("members", text=", ".join(map(str, changed.conf_state.voters)), index=changed.index)

    # ------------------------------------------------------------------ this machine

    def on_slow_write(self, took_ms: int) -> None:
        if took_ms >= SLOW_SECONDS * 1000:
            self.add("slow write", lasted_ms=took_ms)

    def check(self, now_ms: int, late_ms: int, writes: Histogram) -> None:
        """Record what has changed since the last call. Call this often; `late_ms` is how much later
        than planned the call comes."""
        if late_ms >= SLOW_SECONDS * 1000:
            self.add("pause", lasted_ms=late_ms)
        if now_ms - self._minute_ms >= MINUTE_MS:
            self._minute_ms = now_ms
            self._writes.append(tuple(writes.counts))

    def read(self, writes: Histogram) -> dict[str, Any]:
        """Return the answer to the query. `fsync_ms` has the 99th percentile of each minute
        including the current one, or None for a minute without writes."""
        marks = [*self._writes, tuple(writes.counts)]
        minutes = [
            [now - before for now, before in zip(*pair, strict=True)]
            for pair in zip(marks[1:], marks, strict=False)
        ]
        hour = [now - before for now, before in zip(marks[-1], marks[0], strict=True)]
        return {
            "events": [asdict(event) for event in self.events],
            "fsync_ms": [_percentile_ms(counts, writes.bounds) for counts in minutes],
            "fsync_hour_ms": _percentile_ms(hour, writes.bounds),
        }


def _percentile_ms(counts: Sequence[int], bounds: Sequence[float]) -> float | None:
    """Return the 99th percentile, interpolated between two bounds of a histogram."""
    left = 0.99 * sum(counts)
    if not left:
        return None
    lows = (0.0, *bounds)
    highs = (*bounds, bounds[-1])
    for count, low, high in zip(counts, lows, highs, strict=True):
        if left <= count:
            return round(1000 * (low + (high - low) * left / count), 2)
        left -= count
    return round(1000 * bounds[-1], 2)  # only reached through a rounding error
