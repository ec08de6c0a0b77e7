"""Checks when a client's session sends, repeats and gives up its commands.

A lost retry rarely breaks a run, because a later timeout repairs it. The caller only waits longer.
This oracle sees the calls of a session's public methods, and checks these promises:

* A command is sent at once when it is new, after a refusal, after the route has changed, and when
  the oldest command was unanswered for `retransmit_ms`. It is sent at no other time.
* After a refusal, only urgent commands are sent until the requested pause is over.
* A caller gets an outcome by its deadline. The outcome is unknown only if a copy was not refused.
* A session is renewed after a third of its time to live, and is closed only when it is idle.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from quorker_core import session
from quorker_core.errors import QuorkerError, Unknown
from quorker_core.jobs.commands.batch import CommandGroup, decode_group
from quorker_core.jobs.commands.catalogue import CloseSession, Command, KeepAlive
from quorker_core.jobs.commands.urgency import may_overtake, needs_no_space
from quorker_core.packing import Decoded
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_core.session import DISK_FULL, NO_LEADER, SessionConfig, SessionState
from quorker_core.session_terms import Resolve
from quorker_sim.oracles.replies import CheckedSession
from quorker_sim.world.phrases import counted, listed
from quorker_sim.world.violation import Violation, call_of

RETRIES: Final = "clients retry on time"
OPEN: Final = SessionState.OPEN
OPENING: Final = SessionState.OPENING


@dataclass(slots=True)
class OpenRequest:
    """Describes a command that has no outcome yet. `sent_ms` has each time at which it was sent,
    and `copies` counts the sent copies that were not refused."""

    op: int
    deadline_ms: int
    sent_ms: tuple[int, ...] = ()
    copies: int = 0


class WatchedSession(CheckedSession):
    """Behaves as a `ClientSession`, but raises a violation if it breaks a promise."""

    def __init__(self, config: SessionConfig, nonce: int, now_ms: int) -> None:
        super().__init__(config, nonce, now_ms)
        self._requests: dict[int, OpenRequest] = {}
        self._due: set[int] = set()  # requests that must be sent
        self._openings_ms: list[int] = []
        self._must_open = self._is_ticking = False
        self._pause_reason = ""
        self._pause_ends_ms = self._urgent_pause_ends_ms = 0
        # These are the send time of the last answered command, and the time at which the last
        # command other than `KeepAlive` was submitted.
        self._confirmed_ms = self._called_ms = 0

    def _broken(self, what: str, *seqs: int) -> Violation:
        """Return a violation about the commands `seqs`, whose names replace "{}" in `what`."""
        calls = [call_of(self.session_id, seq) for seq in seqs]
        return Violation(
            RETRIES,
            f"{self.config.name} {what.format(listed(calls))}",
            call=calls,
            session=self.session_id,
            who=self.config.name,
        )

    # ------------------------------------------------------------------ reasons to send

    def open(self, now_ms: int, nonce: int | None = None) -> None:
        self._must_open = True
        self._openings_ms = []
        super().open(now_ms, nonce)

    def submit(self, command: Command, now_ms: int, deadline_ms: int, resolve: Resolve | None) -> int:
        def resolved(value: Decoded, error: QuorkerError | None) -> None:
            self._on_outcome(seq, error)
            if resolve is not None:
                resolve(value, error)

        if type(command) is not KeepAlive:
            self._called_ms = now_ms
        elif self._is_ticking and (not self._needs_renewal or self._awaits(KeepAlive.OP)):
            raise self._broken("renews its session without need")
        seq = super().submit(command, now_ms, deadline_ms, resolved)
        self._requests[seq] = OpenRequest(command.OP, deadline_ms)
        self._due.add(seq)
        return seq

    def on_route_changed(self) -> None:
        super().on_route_changed()
        self._expect_all()
        if self.state is OPEN and not self._awaits(KeepAlive.OP):
            raise self._broken("does not renew its session on its new route, so the leader takes it for gone")

    def _expect_all(self) -> None:
        self._due = set(self._requests)
        self._must_open = True
        if self._pause_reason == NO_LEADER:
            self._pause_ends_ms = 0

    def on_refused(
        self, seqs: Iterable[int], retry_after_ms: int, reason: str = "", leader: NodeId = NOBODY
    ) -> None:
        super().on_refused(seqs, retry_after_ms, reason, leader)
        refused = self._requests.keys() & seqs
        self._due = self._due | refused
        self._must_open = True
        self._pause_ends_ms = self.now_ms + retry_after_ms
        self._pause_reason = reason
        if all(map(self._is_urgent, refused)):
            self._urgent_pause_ends_ms = self._pause_ends_ms
        for seq in refused:
            self._requests[seq].copies = max(0, self._requests[seq].copies - 1)

    # ------------------------------------------------------------------ sending

    def _is_urgent(self, seq: int) -> bool:
        return (needs_no_space if self._pause_reason == DISK_FULL else may_overtake)(self._requests[seq].op)

    def _may_send(self, seq: int) -> bool:
        if self.state is not OPEN or seq >= next(iter(self._requests)) + session.WINDOW:
            return False
        now = self.now_ms
        return now >= self._pause_ends_ms or (now >= self._urgent_pause_ends_ms and self._is_urgent(seq))

    @property
    def _may_open(self) -> bool:
        return self.state is OPENING and self._must_open and self.now_ms >= self._pause_ends_ms

    def take_group(self) -> bytes | None:
        group = super().take_group()
        if group is not None:
            self._check_group(decode_group(group))
        elif self._due and any(map(self._may_send, self._due)):
            raise self._broken(
                "holds back {}, which it should send", *sorted(filter(self._may_send, self._due))
            )
        elif self.state is OPENING and self._may_open:
            raise self._broken("holds back its request for a session")
        return group

    def _check_group(self, group: CommandGroup) -> None:
        """Check that each command of a group was due, and that all replies are acknowledged."""
        seqs = [seq for seq, _ in group.commands]
        if not group.session:
            if not self._may_open:
                raise self._broken("asks for a session without a reason")
            self._must_open = False
            self._openings_ms.append(self.now_ms)
        # A group of another session only closes an earlier, idle session, and is not checked.
        elif group.session == self.session_id:
            for seq in seqs:
                self._on_copy(seq)
            if group.acked_below != next(iter(self._requests)):
                raise self._broken(
                    f"wrongly acknowledges the replies to its calls below number {group.acked_below}"
                )
        is_paused = self.now_ms < self._pause_ends_ms
        if len(seqs) > (session.OVERTAKING_MAX if is_paused else session.GROUP_COMMANDS_MAX):
            raise self._broken(f"sends {len(seqs)} commands in one group")

    def _on_copy(self, seq: int) -> None:
        if seq not in self._due or not self._may_send(seq):
            raise self._broken("sends {}, although no send or retry is due", seq)
        self._due.remove(seq)
        request = self._requests[seq]
        request.sent_ms += (self.now_ms,)
        request.copies += 1

    # ------------------------------------------------------------------ outcomes

    def on_opened(self, session_id: int) -> None:
        if self.state is OPENING:
            self._confirmed_ms = self._openings_ms[0]
        super().on_opened(session_id)

    def on_reply(self, seq: int, reply: Decoded) -> None:
        request = self._requests.get(seq)
        super().on_reply(seq, reply)
        if request is None or self.state is SessionState.LOST:
            return
        if seq in self._requests:
            raise self._broken("does not pass on the reply to {}", seq)
        self._confirmed_ms = max((self._confirmed_ms, *request.sent_ms[:1]))
        if request.op == KeepAlive.OP:
            is_unused = reply[1] is False and not self._requests
            is_idle = is_unused and 0 < self.config.idle_ms <= self.now_ms - self._called_ms
            if is_idle != (self.state is SessionState.CLOSED):
                raise self._broken("keeps an idle session" if is_idle else "closes a session that is in use")

    def on_lost(self, reason: str) -> None:
        super().on_lost(reason)
        if self._awaits(CloseSession.OP) or any(each.copies for each in self._requests.values()):
            raise self._broken("keeps a command of its lost session")

    def _on_outcome(self, seq: int, error: QuorkerError | None) -> None:
        request = self._requests.pop(seq)
        self._due.discard(seq)
        if self._is_ticking and self.now_ms < request.deadline_ms:
            raise self._broken("gives up {} before its deadline", seq)
        if (self._is_ticking or type(error) is Unknown) and (type(error) is Unknown) != bool(request.copies):
            outcome = "success" if error is None else type(error).__name__
            raise self._broken(
                f"reports `{outcome}` for {{}}, although {counted(request.copies, 'unanswered send')} of it may take effect",
                seq,
            )

    # ------------------------------------------------------------------ time

    def _awaits(self, op: int) -> bool:
        return any(each.op == op for each in self._requests.values())

    @property
    def _needs_renewal(self) -> bool:
        return self.state is OPEN and 3 * (self.now_ms - self._confirmed_ms) >= self.config.ttl_ms

    def tick(self, now_ms: int) -> None:
        self._is_ticking = True
        super().tick(now_ms)
        self._is_ticking = False
        if late := [seq for seq, each in self._requests.items() if each.deadline_ms <= now_ms]:
            raise self._broken("lets {} wait beyond the deadline", *late)
        oldest = next(iter(self._requests.values()), None)
        overdue_ms = now_ms - self.config.retransmit_ms
        if self.state is OPENING:
            self._must_open = self._must_open or self._openings_ms[-1] <= overdue_ms
        elif self.state is OPEN and oldest and oldest.sent_ms and oldest.sent_ms[-1] <= overdue_ms:
            self._expect_resend()
        if self._needs_renewal and not self._can_be_renewed:
            raise self._broken("does not renew its session")
        self._check_timer(oldest)

    def _expect_resend(self) -> None:
        """Expect all unanswered commands to be sent again, unless the oldest already waits to be
        sent."""
        if next(iter(self._requests)) not in self._due:
            self._expect_all()

    @property
    def _can_be_renewed(self) -> bool:
        """Return whether an unanswered command may be sent now, which would renew the session.
        During a pause after a refusal, only urgent commands may be sent."""
        return any(self.now_ms >= self._pause_ends_ms or self._is_urgent(seq) for seq in self._requests)

    def _check_timer(self, oldest: OpenRequest | None) -> None:
        """Check that the session's next deadline is early enough for the work that it has to do."""
        latest = max(self.now_ms, self._pause_ends_ms) + self.config.retransmit_ms
        if oldest is not None:
            latest = min(latest, oldest.deadline_ms)
        elif self.state is OPEN:
            latest = self._confirmed_ms + (self.config.ttl_ms + 2) // 3
        if self.next_deadline() > latest or (self._due and not self.has_unsent):
            raise self._broken(
                f"sleeps for {self.next_deadline() - self.now_ms} ms, although work is due earlier"
            )
