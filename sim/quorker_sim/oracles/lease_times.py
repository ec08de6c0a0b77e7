"""Checks that leases last neither too long nor too briefly, in true time.

`LateEnds` checks that a job does not stay with a lost holder for too long [T5].
A session of `d` ends within `d / (1 - rho)` after its last renewal, plus a bound for the leader,
plus the time without a leader. Two checks add up to that:

* **Log time passes.** Between two entries of one leader, and from its takeover to its first entry,
  log time keeps up with the slowest clock, less 3 ms of rounding. It stands still between the last
  entry of the old leader and the takeover.
* **The leader acts.** It proposes the end of a session within the maintenance interval, one
  heartbeat and 3 ms, and nothing else before. It is excused while it hands over, is removed, has
  applied no entry of its term, was frozen, or has all rounds or maintenance in flight. Each batch
  of maintenance restarts the time, so the last of n batches may be n intervals and rounds late.

`LeaseGaps` checks that leases last long enough [T2].
A lease of `d` lasts at least `d / (1 + rho)` after its client sent the last acknowledged command;
`rho` is the error of the fastest clock. Log time is ignored, so its accumulated errors show here.

`AbsentSessions` checks that a leader grants no job to the sessions of a member that is gone [T5].
These sessions keep their running jobs until their leases end. A session gets jobs again after its
next command, but not after one that the leader already had when the member disconnected.
"""

# pyright: reportPrivateUsage=false
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Protocol

from quorker_core.jobs.commands.batch import decode_entry, decode_group
from quorker_core.jobs.commands.catalogue import (
    AdvanceRecurring,
    ExpireRecords,
    ExpireSessions,
    Maintain,
    ReleaseDue,
    SetLimits,
    SuspendSessions,
)
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.member import entry_work
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import NOBODY, Entry, EntryKind, NodeId
from quorker_core.raft.roles import Leader
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import RaftKnobs
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.cluster.cases.variants import rates_ppm
from quorker_sim.stories.events import LOG
from quorker_sim.world.kernel import ignore
from quorker_sim.world.phrases import format_duration, format_instant
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

PPM: Final = 1_000_000
ROUNDING_MS: Final = 3  # the error of reading clocks in whole milliseconds
AMPLE_BYTES: Final = 1 << 20
"""With a lower limit on uncommitted bytes than this, one entry may block the next."""
UPKEEP: Final = frozenset(
    each.OP for each in (ExpireSessions, ReleaseDue, ExpireRecords, Maintain, SetLimits, AdvanceRecurring)
)


class Lived(Protocol):
    """Describes an open session by its time to live and the log time at which it expires."""

    ttl: int
    expires: int


@dataclass(slots=True)
class WatchedLeader:
    """Tracks one leader. Nothing has blocked its maintenance since `free_ns`.

    `under_way` has the leader's own unapplied entries, each with the time of its creation.
    """

    term: int
    since_ns: int
    free_ns: int
    hindered_ns: int = -(1 << 62)  # when it last could not propose entries or see what maintenance is due
    under_way: dict[int, tuple[Entry, int]] = field(default_factory=dict[int, tuple[Entry, int]])


@dataclass(frozen=True, slots=True)
class Pace:
    """Describes the members' timing. `slow_ppm` is the error of the slowest clock. A leader reads
    its clock at least once per heartbeat."""

    slow_ppm: int
    interval_ms: int
    heartbeat_ms: int
    rounds: int

    @property
    def patience_ms(self) -> int:
        return self.interval_ms + self.heartbeat_ms + ROUNDING_MS


def slowest_ppm(case: Case[WithClients]) -> int:
    """Return how much too slow the monotonic clock of any member of this run ever is, at most."""
    return -min(rates_ppm(case))


def pace_of(case: Case[WithClients], interval_ms: int, raft: RaftKnobs) -> Pace:
    rounds = case.subject.jobs.rounds if raft.max_uncommitted_bytes >= AMPLE_BYTES else 1
    return Pace(slowest_ppm(case), interval_ms, raft.heartbeat_ms, rounds)


class LateEnds:
    """Checks that expired sessions end in time. `sessions` has the open sessions of the reference
    model."""

    def __init__(self, pace: Pace, sessions: Mapping[int, Lived]) -> None:
        self._pace = pace
        self._sessions = sessions
        self._took_over_ns: dict[int, int] = {}  # when the leader of each term took over
        self._last = (0, 0, 0)  # term, log time and true time of the newest batch
        self._maintained_ns = -(1 << 62)  # when the last applied maintenance was proposed

    # ------------------------------------------------------------------ the log, once

    def on_batch(self, term: int, lt: int, written_ns: int) -> None:
        """Check, when an entry is first applied, that log time has advanced since the previous
        entry or the election."""
        last_term, last_lt, last_ns = self._last
        since_ns = last_ns if term == last_term else self._took_over_ns.get(term, written_ns)
        least_ms = self._least_ms(written_ns - since_ns)
        if last_term and lt - last_lt < least_ms:
            raise Violation(
                "log time is fast enough [T5]",
                f"the leader advances the log's clock by only {lt - last_lt} ms, but at least {least_ms} ms have passed",
                term=term,
            )
        self._last = term, lt, written_ns

    def on_maintenance(self, written_ns: int) -> None:
        """Record that a maintenance entry of the leader has ended something that was due."""
        self._maintained_ns = written_ns

    # ------------------------------------------------------------------ a leader

    def on_takeover(self, term: int, now_ns: int) -> WatchedLeader:
        self._took_over_ns[term] = now_ns
        return WatchedLeader(term, now_ns, now_ns)

    def on_made(self, leadership: WatchedLeader, entries: Iterable[Entry], now_ns: int) -> None:
        """Check that no session is overdue when the leader proposes `entries`, because the leader
        should have proposed to end that session first."""
        for entry in entries:
            if entry.kind is EntryKind.NORMAL and entry.data and entry.term == leadership.term:
                self._judge_order(leadership, entry, now_ns)
                leadership.under_way[entry.index] = entry, now_ns

    def _judge_order(self, leadership: WatchedLeader, entry: Entry, now_ns: int) -> None:
        excused_ns = max(leadership.hindered_ns, self._maintained_ns, leadership.since_ns)
        if now_ns - excused_ns <= self._patience_ns:
            return
        late = self._late(leadership, now_ns)
        if late is not None and not self._is_blocked(leadership) and not is_maintenance(entry):
            self._reject(late, "another entry is proposed before its end")

    def on_applied(self, leadership: WatchedLeader, index: int, now_ns: int) -> None:
        """Record that the leader has applied an entry, after which it looks for due maintenance.

        If the entry was slow to commit, the leader may only now learn of a session that has already
        expired.
        """
        made = leadership.under_way.pop(index, None)
        if made is not None:
            leadership.free_ns = now_ns
            shortest_ms = min((each.ttl for each in self._sessions.values()), default=0)
            # A session may have expired while the entry was in flight, but only if that took at
            # least half of the shortest time to live, even on a fast clock.
            half_ns = shortest_ms * MS // 2
            if now_ns - made[1] >= half_ns:
                leadership.hindered_ns = now_ns

    def check(self, leadership: WatchedLeader, now_ns: int, *, hindered: bool) -> None:
        """Check that no session is overdue when the leader has done all its work and reads its
        clock.

        A `hindered` leader is excused, because it is transferring leadership, was removed, or has
        applied no entry of its term.
        """
        if hindered:
            leadership.free_ns = leadership.hindered_ns = now_ns
            return
        late = self._late(leadership, now_ns)
        if late is None:
            return
        if self._is_blocked(leadership):
            leadership.free_ns = now_ns
        elif now_ns - leadership.free_ns > self._patience_ns:
            self._reject(
                late, f"nothing has blocked its end for {format_duration(now_ns - leadership.free_ns)}"
            )

    # ------------------------------------------------------------------ how

    @property
    def _patience_ns(self) -> int:
        return self._pace.patience_ms * MS * PPM // (PPM - self._pace.slow_ppm)

    def _least_ms(self, elapsed_ns: int) -> int:
        """Return the least number of milliseconds by which any clock advances in `elapsed_ns`."""
        return elapsed_ns * (PPM - self._pace.slow_ppm) // PPM // MS - ROUNDING_MS

    def _late(self, leadership: WatchedLeader, now_ns: int) -> tuple[int, int] | None:
        """Return the session that is most overdue, and by how much."""
        term, lt, written_ns = self._last
        if term > leadership.term:
            return None  # Only the log time of the newest leader counts.
        since_ns = written_ns if term == leadership.term else leadership.since_ns
        lt += self._least_ms(now_ns - since_ns)
        ends = [(each.expires, session) for session, each in self._sessions.items()]
        end_lt, session = min(ends, default=(lt, 0))
        return (session, lt - end_lt) if lt - end_lt > self._pace.patience_ms else None

    def _is_blocked(self, leadership: WatchedLeader) -> bool:
        """Return whether the leader cannot propose maintenance, because it has the maximum number
        of entries in flight, or one of them is maintenance."""
        under_way = leadership.under_way
        return len(under_way) >= self._pace.rounds or any(
            is_maintenance(entry) for entry, _ in under_way.values()
        )

    def _reject(self, late: tuple[int, int], why: str) -> None:
        session, late_ms = late
        raise Violation(
            "leases end in time [T5]",
            f"session {session} expired {late_ms} ms ago, but the leader has not ended it: {why}",
            session=session,
        )


def is_maintenance(entry: Entry) -> bool:
    """Return whether the entry has a maintenance command of the leader."""
    for data in decode_entry(entry.data).groups:
        group = decode_group(data)
        if not group.session and any(wire[0] in UPKEEP for _, wire in group.commands):
            return True
    return False


# ---------------------------------------------------------------------- leases last long enough

GAP_ROUNDING_MS: Final = 2  # the error of two readings in whole milliseconds
NOT_APPLIED: Final = frozenset(
    {"session_expired", "stale_sequence", "bad_command", "no_session", "entry_full"}
)


def fastest_ppm(case: Case[WithClients]) -> int:
    """Return how much too fast the monotonic clock of any member of this run ever is, at most."""
    return max(rates_ppm(case))


class LeaseGaps:
    """Checks that no session expires too soon after its client sent the last acknowledged command.
    Times are in ns of true time."""

    def __init__(self, rate_ppm_max: int, note: Callable[[str], None] = ignore) -> None:
        self._rate_ppm = rate_ppm_max
        self._note = note
        self._renewals: set[tuple[int, int]] = set()  # the renewals that the log has applied
        # When each command was first sent, by session and sequence number. A command that opens a
        # session has the key (0, nonce).
        self._sent: dict[tuple[int, int], int] = {}
        self._renewed: dict[int, int] = {}
        self._expired: dict[int, tuple[int, int]] = {}  # each session's time to live in ms, and its end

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
        if (ended_ns - renewed_ns) * (PPM + self._rate_ppm) < (ttl_ms - GAP_ROUNDING_MS) * MS * PPM:
            raise Violation(
                "leases last [T2]",
                f"session {session} is ended by the leader only {format_duration(ended_ns - renewed_ns)} after its last renewal was sent at {format_instant(renewed_ns)}, "
                f"but should last {format_duration(ttl_ms * MS)}",
                session=session,
            )


# ---------------------------------------------------------------- sessions of a member that is gone

AMPLE_GROUPS: Final = 1_000
SUSPENSION_BYTES: Final = 200  # enough for a command that suspends all sessions of a run
ON_THE_WAY: Final = 3
"""After a member disconnects, the leader may append this many entries with client commands before
it must stop granting jobs to that member's sessions. Maintenance entries do not count."""


def may_refuse(replica: Replica) -> bool:
    """Return whether the leader's limits are so low that it may refuse the command that suspends
    sessions, which is then repeated later."""
    config = replica.config
    return config.reserved_groups < AMPLE_GROUPS or 0 < config.raft.max_uncommitted_bytes < AMPLE_BYTES


class AbsentSessions:
    """Checks that the sessions of a disconnected member get no more jobs. For each such session, it
    remembers the time and term of the disconnection, and how many entries with client commands
    followed."""

    def __init__(self) -> None:
        self._gone: dict[int, tuple[int, int, int]] = {}
        self._ways: dict[int, tuple[Replica, NodeId]] = {}  # the leader, and the member that is gone

    def on_member_gone(self, replica: Replica, peer: NodeId, now_ns: int) -> None:
        """Record that `replica` has noticed that `peer` is gone."""
        leader = replica.raft.acting_as
        store = replica.store
        # A follower, or a leader that is handing over, cannot propose to suspend the sessions.
        if not isinstance(leader, Leader) or leader.transfer_to != NOBODY:
            return
        if may_refuse(replica):
            return
        if SuspendSessions.OP not in store.at_level.commands:
            return
        # Commands that are already waiting are appended first. If they do not fit into one entry,
        # each may need its own entry.
        waiting = [decode_group(group.bytes) for group in replica._groups]
        work = [
            entry_work.work_of(store, each.session, wire) for each in waiting for _, wire in each.commands
        ]
        if sum(work) >= entry_work.ENTRY_WORK_MAX - entry_work.COMMAND_WORK:
            entries_ahead = len(work)
        else:
            entries_ahead = len(waiting) if replica._groups_bytes > replica.config.batch_bytes_max else 0
        # In a full queue, the suspension overtakes the waiting commands, which then undo it.
        config = replica.config
        size = replica._groups_bytes + SUSPENSION_BYTES
        is_full = len(waiting) >= config.pending_groups_max or size > config.pending_bytes_max
        overtaken = {each.session for each in waiting if is_full}
        for session_id, through in replica.connected_through.items():
            if through == peer and session_id in store.sessions and session_id not in overtaken:
                self._gone[session_id] = (now_ns, replica.raft.term, -entries_ahead)
                self._ways[session_id] = replica, peer

    def on_heard(self, replica: Replica, session_id: int) -> None:
        """Record that a session has reached the leader again, perhaps through the same member."""
        if session_id in self._gone and self._ways[session_id][0] is replica:
            del self._gone[session_id]

    def _is_paused(self, session_id: int) -> bool:
        """Return whether the worker was paused before its suspension, which then has no effect."""
        store = self._ways[session_id][0].store
        session = store.sessions.get(session_id)
        return session is not None and session.name in store.paused_workers and not session.suspended

    def on_entry(self, made_ns: int, term: int, spoke: Collection[int], granted: Iterable[int]) -> None:
        """Check that a log entry grants no job to a session whose member is gone. `spoke` lists the
        sessions with commands in the entry, with 0 for the leader, and `granted` those that got a
        job."""
        for session_id, (gone_ns, gone_term, followed) in list(self._gone.items()):
            if term != gone_term or self._is_paused(session_id):
                del self._gone[session_id]
            elif made_ns > gone_ns and any(spoke):
                self._gone[session_id] = (gone_ns, gone_term, followed + 1)
        for session_id in granted:
            if self._gone.get(session_id, (0, 0, 0))[2] > ON_THE_WAY:
                raise Violation(
                    "no job for who is gone [T5]",
                    f"the store grants a job to session {session_id}, although the leader knows that its member n{self._ways[session_id][1]} is disconnected",
                    blames=LOG,
                    session=session_id,
                )
