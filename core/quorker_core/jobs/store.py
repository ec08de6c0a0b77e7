"""Applies log entries: turns their bytes into replies and notices, in the same way on every member.

`apply` is total: meaningless bytes have no effect, a bad command is refused, and neither affects
other commands. A command is refused before it changes anything, or carried out as a whole.
`levels` says which function carries out which command.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from hashlib import blake2b
from operator import itemgetter
from typing import Any, Final
from zlib import crc32

import msgpack  # type: ignore[import-untyped]  # no stubs are published

from quorker_core.jobs import maintenance
from quorker_core.jobs.capacity import begin_ages, drop_unused_queues, note_age
from quorker_core.jobs.commands.batch import (
    BadEntry,
    CommandBatch,
    decode_command,
    decode_entry,
    decode_group,
    decode_numbered,
)
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import Command, RecallJobs, Wire
from quorker_core.jobs.commands.outcome import ApplyResult, Deferred, Reply, rejected
from quorker_core.jobs.history.moving import MOVE_EVERY, move_surplus
from quorker_core.jobs.history.recall import CHECKED_FIRST, CHECKED_IF_REFUSED, jobs_on_disk
from quorker_core.jobs.kernel.clocks import carry_over, replan, set_back_ms
from quorker_core.jobs.kernel.dispatch import open_due, settle
from quorker_core.jobs.kernel.enqueue import resolve
from quorker_core.jobs.kernel.sessions import end_session, resume
from quorker_core.jobs.kernel.snapshot import SnapshotView, load, take
from quorker_core.jobs.kernel.transitions import count_ended
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.queries import catalogue as queries
from quorker_core.jobs.records.limits import DEFAULT_LIMITS, Limits
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.tables import EPOCH_MAX, FIRST_LEVEL, INDEX_MAX, ORDINALS_FOR_COMMANDS, Tables
from quorker_core.jobs.workers.prefetch import serve_prefetches

_codec: Any = msgpack
_packer: Any = _codec.Packer(unicode_errors="surrogatepass")
_reply_of: Callable[[tuple[int, int, Reply]], Reply] = itemgetter(2)
CHAIN_BYTES: Final = 16


def link(tables: Tables, data: bytes) -> bytes:
    """Return the chain after this entry: a hash of its bytes, its outcome, and the sizes of the
    tables.

    It omits the texts of faults, which are for people and may differ between versions of Python.
    """
    outcome = tables.outcome
    packed: bytes = _packer.pack(
        (
            tables.chain,
            tables.applied_index,
            crc32(data),
            tables.lt,
            tables.wt,
            tables.order,
            tables.state_bytes,
            len(tables.jobs),
            len(tables.leases),
            len(tables.locks),
            len(tables.sessions),
            list(map(_reply_of, outcome.replies)),
            [(to, payload[:2]) for to, _, payload in outcome.notices] if outcome.notices else [],
            ",".join(outcome.finished),
            len(outcome.faults),
        )
    )
    return blake2b(packed, digest_size=CHAIN_BYTES).digest()


WINDOW: Final = 4096  # from the oldest unacknowledged one; their replies are kept
DEFERRED: Final = rejected("deferred")  # stands for no reply, and is neither stored nor sent


class JobStore(Tables):
    """Holds one member's copy of the job store, and applies log entries to it.

    `limits` are the limits that this member sets while it is the leader. With None, the limits in
    the log stay in effect. `level` defaults to the first level, at which every cluster begins.
    """

    def __init__(self, limits: Limits | None = None, epoch: int = 0, level: int = FIRST_LEVEL) -> None:
        assert 0 <= epoch <= EPOCH_MAX
        super().__init__(LEVELS[level].add_limits(DEFAULT_LIMITS), epoch)
        self.wanted = limits
        self.obey(level)
        self._missing = frozenset[str]()  # the jobs that were not found for the resumed command
        self._next_due: tuple[object, tuple[int | None, int | None]] = None, (None, None)

    def obey(self, level: int) -> None:
        """Switch to the rules of a level."""
        self.level = level
        self.at_level = LEVELS[level]
        self.jobs.row_names = self.at_level.rows
        for table in self.all_tables:
            table.weights = self.at_level.weights
        if self.at_level.makes_room and not self.index.keeps_parents:
            self.index.keep_parents()

    # --- writing ---

    def apply(self, index: int, data: bytes) -> ApplyResult:
        """Apply the log entry at `index`, which must be above all before it. Never fails for any
        `data`."""
        assert self.applied_index < index <= INDEX_MAX
        self.jobs.pack_if_due()
        outcome = ApplyResult()
        self.begin(index, outcome)
        self.applied_index = index
        try:
            entry = decode_entry(data) if data else None
        except BadEntry as error:
            outcome.faults.append(f"entry {index}: {error}")
        else:
            self._apply_entry(entry)
        self.chain = link(self, data)
        return outcome

    def raise_level(self, index: int, level: int) -> None:
        """Apply the entry at `index`, which switches to the rules of `level`. The level never
        falls."""
        assert self.applied_index < index <= INDEX_MAX
        self.begin(index, ApplyResult())
        self.applied_index = index
        followed, has_evicted = self.at_level.follows_clock, self.at_level.makes_room
        self.obey(max(self.level, level))
        self.limits = self.at_level.add_limits(self.limits)
        if self.at_level.follows_clock and not followed:
            carry_over(self)
        if self.at_level.makes_room and not has_evicted:
            begin_ages(self)
        if self.at_level.has_exact_quotas:
            self.queues.tenants.miscounts.clear()
        self.chain = link(self, bytes([level]))

    def _apply_entry(self, entry: CommandBatch | None) -> None:
        order = self.order
        if entry is not None:
            lt, wt, groups = entry
            back_ms = set_back_ms(self, lt, wt)
            if self.at_level.makes_room:
                note_age(self, lt)
            self.lt = max(self.lt, lt)
            self.wt = self.at_level.wall_time(self.wt, wt)
            if back_ms:
                replan(self, back_ms)
            if self.queues.limiters.due.head:
                open_due(self)
            for group in groups:
                self._apply_group(group)
        try:
            self._finish_entry()
            if self.order // MOVE_EVERY != order // MOVE_EVERY and self.at_level.has_history:
                move_surplus(self, MOVE_EVERY + self.order - order)
        except Exception as error:  # noqa: BLE001  any bug at all
            self.prefetches.clear()  # No snapshot has them, so they must not reach the next entry.
            self._report_bug("what follows from it", error)

    def _finish_entry(self) -> None:
        """Resolve continuations, dispatch jobs and update the statistics after an entry's last
        command."""
        if self.unresolved:
            resolve(self, self.limits.piece)
        if self.queues.to_dispatch:
            settle(self)
        if self.prefetches:
            serve_prefetches(self)
        if self.ended_counts or self.left_counts:
            count_ended(self)
        if len(self.queues) > self.limits.max_queues and self.at_level.makes_room:
            drop_unused_queues(self)

    def _apply_group(self, data: bytes) -> None:
        try:
            session_id, acked_below, commands = decode_group(data)
            numbered = decode_numbered(commands)
        except BadEntry as error:
            self.outcome.faults.append(f"group in entry {self.applied_index}: {error}")
            return
        if session_id:
            self._apply_session_commands(session_id, acked_below, numbered)
            return
        self.session = None
        replies = self.outcome.replies
        for seq, wire in numbered:
            replies.append((0, seq, self._perform(seq, wire)))

    def _apply_session_commands(self, session_id: int, acked_below: int, numbered: list[Any]) -> None:
        """Renew a session and apply its commands. A repeated sequence number only gets its stored
        reply."""
        session = self.sessions.get(session_id)
        if session is not None:
            session.expires_lt = max(session.expires_lt, self.lt + session.ttl_ms)
            if acked_below > session.acked_below:
                _forget_replies(session, acked_below)
            if session.suspended:
                resume(self, session)
        replies = self.outcome.replies
        for seq, wire in numbered:
            if (reply := self._answer(session_id, seq, wire)) is not DEFERRED:
                replies.append((session_id, seq, reply))

    def _answer(self, session_id: int, seq: int, wire: Any) -> Reply:
        session = self.sessions.get(session_id)
        if session is None:
            return rejected("session_expired", "")
        reply, acked_below = session.replies.get(seq), session.acked_below
        if reply is not None:
            return reply
        if seq < acked_below:
            return rejected("stale_sequence", f"replies below {acked_below} were acknowledged")
        if seq >= acked_below + WINDOW:
            end_session(self, session, "broke the rules: a sequence is beyond its window", lost=True)
            return rejected("session_expired", f"sequence {seq} is beyond the window of {WINDOW}")
        self.session = session
        if (reply := self._perform(seq, wire)) is not DEFERRED:
            session.replies[seq] = reply
        return reply

    def _perform(self, seq: int, wire: Any) -> Reply:
        try:
            command = self.at_level.decode(wire, self.at_level.commands)
        except BadCommand as error:
            return rejected("bad_command", error.reason)
        if command.MAKES_TOKENS and self.tokens_used > ORDINALS_FOR_COMMANDS:
            return rejected("entry_full", "too much was granted in one log entry: try again")
        self.sequence = seq
        try:
            if self.history.last and type(command) in CHECKED_FIRST and self._defer(command, wire):
                return DEFERRED
            reply = self.at_level.handlers[command.OP](self, command)
            if reply[0] and type(command) in CHECKED_IF_REFUSED and self._defer(command, wire):
                return DEFERRED
            if type(command) is RecallJobs and self.session is None:
                self._resume(command, reply)
        except Exception as error:  # noqa: BLE001  any bug at all
            self._report_bug(type(command).__name__, error)
            return rejected("internal_error", type(error).__name__)
        return reply

    def _defer(self, command: Command, wire: Any) -> bool:
        """Defer a session's command if it needs jobs from the history, and return whether it
        does. `rules/recall.py` explains what happens next."""
        if self.session is None or not self.history.may_have_jobs:
            return False
        job_ids = jobs_on_disk(self, command)
        if self._missing.issuperset(job_ids):
            return False
        self.outcome.deferred.append(Deferred(self.session.id, self.sequence, wire, job_ids))
        return True

    def _resume(self, recall: RecallJobs, reply: Reply) -> None:
        """Apply the deferred command of a recall, or refuse it if the recall was refused. Nothing
        happens if the command has been answered meanwhile, or if its client has given up."""
        session, seq = self.sessions.get(recall.session), recall.sequence
        if session is None or seq in session.replies or not 0 <= seq - session.acked_below < WINDOW:
            return
        if not reply[0]:
            self.session, self._missing = session, frozenset(recall.missing)
            reply = self._perform(seq, decode_command(recall.command)) if recall.command else DEFERRED
            self.session, self._missing = None, frozenset[str]()
        if reply is not DEFERRED:
            session.replies[seq] = reply
            self.outcome.replies.append((session.id, seq, reply))

    def _report_bug(self, what: str, error: Exception) -> None:
        """Record an exception as a fault, so that a bug does not stop all members at the same entry
        forever.

        A bug has the same effect on each member, so they stay equal. Running out of memory or stack
        depends on the machine, so these errors stop this member instead.
        """
        if isinstance(error, MemoryError | RecursionError):
            raise error
        self.outcome.faults.append(
            f"bug in entry {self.applied_index}: {what}: {type(error).__name__}: {error}"[:500]
        )

    # --- time ---

    def due(self, lt_now: int, wt_now: int, *, has_space: bool = True) -> list[Wire]:
        """Return the maintenance commands that the leader should propose now, in wire form.

        If `has_space` is false because the disk is nearly full, the commands create no new jobs.
        """
        wt = self.at_level.wall_time(self.wt, wt_now)
        key, (due_lt, due_wt) = self._next_due
        if key == (self.applied_index, has_space, self.wanted) and not set_back_ms(self, lt_now, wt):
            is_early = due_lt is None or max(lt_now, self.lt) < due_lt
            if is_early and (due_wt is None or wt < due_wt):
                return []
        return maintenance.due_commands(self, self.wanted, lt_now, wt, has_space=has_space)

    def next_due(self, *, has_space: bool = True) -> tuple[int | None, int | None]:
        """Return the earliest (log time, wall time) at which `due` may return a command. A time is
        None if nothing waits for that clock."""
        key = self.applied_index, has_space, self.wanted
        if self._next_due[0] != key:
            self._next_due = key, maintenance.next_due(self, self.wanted, has_space=has_space)
        return self._next_due[1]

    # --- reading ---

    def query(self, name: str, args: dict[str, Any]) -> object:
        """Answer a query by name, with values that msgpack can pack."""
        return queries.run(self, name, args)

    # --- snapshots ---

    def snapshot(self) -> SnapshotView:
        """Return a copy that can be encoded in chunks while this store changes."""
        return take(self)

    def digest(self) -> bytes:
        """Return the SHA-256 of the snapshot, which is equal on members that applied the same
        entries.

        The rows of all jobs are cached from then on, so that tests can call this after every entry.
        """
        self.jobs.cache_rows()
        return take(self).digest()

    @classmethod
    def restore(
        cls,
        chunks: Iterable[bytes],
        limits: Limits | None = None,
        epoch: int | None = None,
    ) -> JobStore:
        """Build a store from the chunks of a snapshot, or raise `BadSnapshot` without a partial
        result.

        When a backup is restored, `epoch` must be above the snapshot's own epoch, so that tokens
        keep increasing.
        """
        store = cls(limits)
        load(store, chunks)
        store.obey(store.level)
        if epoch is not None:
            assert store.epoch < epoch <= EPOCH_MAX
            store.epoch = epoch
        return store


def _forget_replies(session: Session, acked_below: int) -> None:
    """Drop the stored replies that the client has acknowledged."""
    if acked_below - session.acked_below > 1 + len(session.replies) // 2:
        session.replies = {seq: reply for seq, reply in session.replies.items() if seq >= acked_below}
    else:
        for seq in range(session.acked_below, acked_below):
            session.replies.pop(seq, None)
    session.acked_below = acked_below
