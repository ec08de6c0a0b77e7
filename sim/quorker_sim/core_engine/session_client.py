"""Simulates a client process of any state machine: the real session, with one connection to any
member.

It stands in for `quorker_transport.client`, and can crash, freeze and lose its connection.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.jobs.commands.outcome import Notice
from quorker_core.packing import Decoded
from quorker_core.session import ClientSession, SessionConfig, SessionState
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.cases.fault_rules import PAUSE_ENDED
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.network.connection import SimConnection
from quorker_sim.core_engine.oracles.prompt_sessions import WatchedSession
from quorker_sim.oracles.replies import Answer, CheckedSession
from quorker_sim.sans_io.recording import inbox_for
from quorker_sim.stories.events import CRASHES, EventKind, Note
from quorker_sim.stories.names import later_name
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import Callback
from quorker_sim.world.randomness import Stream, key
from quorker_sim.world.text import fill, session
from quorker_sim.world.units import MS

TICK_MS_MIN: Final = 5
TICK_MS_MAX: Final = 250
DIAL_AGAIN_NS: Final = 30 * MS


@dataclass(slots=True)
class Dialer:
    """Connects clients. Connections are numbered over the whole run."""

    world: SimWorld
    members: Sequence[MemberNode]
    made: int = 0

    def dial(self, client: SessionClient, member: MemberNode) -> SimConnection:
        self.made += 1
        return SimConnection(self.world, self.made, client, member, near=client.home is not None)


class SessionClient(ABC):
    """Runs one client. It lives in the process of the member `home`, or tries members in turn."""

    def __init__(self, number: int, clock: NodeClock, dialer: Dialer, home: MemberNode | None = None) -> None:
        world = dialer.world
        self.id = number
        self.clock = clock
        self.home = home
        self.incarnation = 0
        self.alive = self.paused = self.waking = self.calm = False
        self._starts = 0
        self.inbox = inbox_for(world.trace.story)
        self.session: ClientSession
        self.idle_ms = 0  # see `SessionConfig`
        self.connection: SimConnection | None = None
        self.seen = 0  # the highest log index that this process knows
        self._world = world
        self._knobs = world.case.of(WithClients).subject.jobs
        self._dialer = dialer
        self._draw = Stream(world.case.seed, "client", number)
        self._member = number
        self._dialed: MemberNode | None = None
        self._received_ms = 0
        self._ticks = 0

    # ------------------------------------------------------------------ for subclasses

    @abstractmethod
    def on_notice(self, notice: Notice) -> None: ...

    @abstractmethod
    def on_answer(self, number: int, index: int, value: Decoded) -> None: ...

    @abstractmethod
    def close(self) -> None:
        """Close the session because the process ends."""

    @abstractmethod
    def _on_started(self) -> None:
        """Do what a new process does before it connects."""

    @abstractmethod
    def _forget(self) -> None:
        """Drop everything that the crashed process held in memory."""

    @abstractmethod
    def _on_lost(self, reason: str) -> None:
        """Handle the end of the session."""

    def _on_sent(self, group: bytes, *, is_new_connection: bool) -> None:  # noqa: B027  # subclasses need not override this
        """Show the oracles a group of commands that is about to be sent."""

    def _on_told(self, answer: Answer) -> None:  # noqa: B027  # subclasses need not override this
        """Show the oracles an answer that a caller is about to get."""

    def _session_jobs(self) -> Mapping[int, str]:
        """Return the ids of the jobs that this client has of its current session, by token."""
        return {}

    @property
    def _has_leases(self) -> bool:
        """Return whether this client must `_give_up` when its lease deadline passes."""
        return False

    def _give_up(self) -> None:  # noqa: B027  # subclasses need not override this
        """Stop everything that depends on the session."""

    # ------------------------------------------------------------------ process

    def start(self) -> None:
        """Start a new process. Its session replaces the previous one, unless the case has `timing`
        and the client is remote."""
        self.alive = True
        if self._world.trace.story is not None:
            self._world.trace.story.started(f"c{self.id}", "starts")
        self._starts += 1
        is_renamed = self._world.subject.timing and not self.home and self._starts > 1
        name = later_name(f"c{self.id}", self._starts) if is_renamed else f"c{self.id}"
        config = SessionConfig(name, self._knobs.ttl_ms, self._knobs.retransmit_ms, idle_ms=self.idle_ms)
        checked = (WatchedSession if self._world.subject.prompt else CheckedSession)(config, 0, self.now_ms)
        checked.who = f"c{self.id}"
        checked.on_answer = self._on_told
        self.session = checked
        self._on_started()
        self._dial()
        self._arm()

    def crash(self, restart_after_ns: int | None, *, how: Note = CRASHES) -> None:
        if not self.alive:
            return
        if self.paused:
            self.note(PAUSE_ENDED)
        self.alive = self.paused = False
        self.incarnation += 1
        self.inbox.clear()
        self._forget()
        if self._world.trace.story is not None:
            self._world.trace.story.crashed(f"c{self.id}", how)
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.break_now()
        if restart_after_ns is not None:
            self._world.kernel.after(restart_after_ns, self._restart, self.incarnation)

    def _restart(self, call: Callback) -> None:
        if not self.alive and call.payload == self.incarnation:
            self.start()

    def pause(self) -> None:
        self.paused = self.alive
        if self.paused and not self._crawls:
            self._narrate("is frozen", EventKind.PAUSE)

    def resume(self) -> None:
        """Handle what arrived while the process was frozen, and then read the clock."""
        if not self.paused:
            return
        self.paused = False
        self.waking = True
        if not self._crawls:
            self._narrate("resumes", EventKind.RESUME)
        inbox = list(self.inbox)
        self.inbox.clear()
        incarnation = self.incarnation
        for arrived in inbox:
            if self.incarnation == incarnation:
                arrived()
        self._tick()
        self.waking = False

    @property
    def _crawls(self) -> bool:
        return self.home is not None and self.home.crawling

    def wall_ms(self) -> int:
        return self.clock.wall_ms(self._world.kernel.now)

    @property
    def now_ms(self) -> int:
        return self.clock.monotonic_ms(self._world.kernel.now)

    def later(self, wait_ms: int, act: Callable[[], object]) -> None:
        """Call `act` after `wait_ms`, unless the process has crashed by then. A frozen process
        makes the call when it resumes."""

        def act_and_send() -> None:
            act()
            self._send_pending()

        self._after(wait_ms * MS, act_and_send)

    def _after(self, delay_ns: int, act: Callable[[], None]) -> None:
        self._world.kernel.after(delay_ns, self._act, (self.incarnation, act))

    def _act(self, call: Callback) -> None:
        incarnation, act = call.payload
        if incarnation != self.incarnation:
            return
        if self.paused:
            self.inbox.append(lambda: self._act(call))
        else:
            act()

    def note(self, what: str) -> None:
        """Record a situation for the coverage report."""
        self._world.note(what)

    def _narrate(self, text: str, kind: EventKind = EventKind.NOTE) -> None:
        if self._world.trace.story is not None:
            self._world.trace.story.begin(f"c{self.id}", kind, text)

    # ------------------------------------------------------------------ the connection

    def _dial(self) -> None:
        """Connect to the member in whose process this client lives, or else to the next member in
        turn."""
        members = self._dialer.members
        self._member += 1
        member = self._dialed = self.home or members[self._member % len(members)]
        self.connection = self._dialer.dial(self, member)
        self._note_received()
        self.session.on_route_changed()
        if self.session.state is SessionState.OPEN:
            jobs = self._session_jobs()
            self.connection.to_member(member.on_attach, self.connection, self.session.session_id, jobs)
        self._flush(is_new_connection=True)

    def on_disconnected(self, connection: SimConnection) -> None:
        if connection is self.connection:
            self.connection = None
            self._after(DIAL_AGAIN_NS, self._dial_again)

    def _dial_again(self) -> None:
        if self.connection is None:
            self._dial()

    def _send_pending(self) -> None:
        self._flush()
        self._arm()

    def _flush(self, *, is_new_connection: bool = False) -> None:
        connection = self.connection
        while connection is not None and connection.up and (group := self.session.take_group()):
            self._on_sent(group, is_new_connection=is_new_connection)
            connection.to_member(connection.member.on_submit, connection, group)

    # ------------------------------------------------------------------ from the member

    def on_opened(self, nonce: int, session_id: int) -> None:
        self._note_received()
        if nonce == self.session.nonce:
            self.session.on_opened(session_id)
            self._narrate(fill("has {}", session(session_id)))
        self._flush()

    def on_reply(self, session_id: int, seq: int, reply: Decoded) -> None:
        self._note_received()
        if session_id and session_id == self.session.session_id:
            self.session.on_reply(seq, reply)
            if self.session.state is SessionState.LOST:
                self._on_lost(self.session.lost_reason)
        self._flush()

    def on_refused(self, refused: ProposeRefused) -> None:
        self.session.now_ms = self.now_ms  # A refusal is no progress, so the silence goes on.
        if refused.session == self.session.session_id or self.session.nonce in refused.seqs:
            self.session.on_refused(refused.seqs, refused.retry_after_ms, refused.reason, refused.leader)
            self._arm()

    def on_route_changed(self) -> None:
        self.session.now_ms = self.now_ms
        self.session.on_route_changed()
        self._flush()

    def _note_received(self) -> None:
        self._received_ms = self.session.now_ms = self.now_ms

    # ------------------------------------------------------------------ the session

    def _open_session(self) -> None:
        nonce = key(self._world.case.seed, "nonce", self.id, self._draw.below(1 << 32)) >> 2
        self.session.open(self.now_ms, nonce)

    @property
    def _is_waiting(self) -> bool:
        """Return whether this client is waiting for an answer from the member."""
        return self.session.unanswered > 0 or self.session.state is SessionState.OPENING

    def _arm(self) -> None:
        """Schedule the next timer tick."""
        self._ticks += 1
        now = self.now_ms
        wait = self.session.next_deadline() - now
        if self._has_leases:
            wait = min(wait, self.session.lease_deadline_ms - now)
        wait = min(max(wait, TICK_MS_MIN), TICK_MS_MAX)
        due_ns = self.clock.true_ns(now + wait)
        self._world.kernel.after(max(due_ns - self._world.kernel.now, 0), self._timer, self._ticks)

    def _timer(self, call: Callback) -> None:
        if call.payload == self._ticks and self.alive and not self.paused:
            if self._world.trace.story is not None:
                self._world.trace.story.timer(f"c{self.id}", "looks at the clock")
            self._tick()

    def _tick(self) -> None:
        now = self.now_ms
        if not self._is_waiting:  # A member that owes no answer is not silent.
            self._received_ms = now
        self.session.tick(now)
        if now >= self.session.lease_deadline_ms and self._has_leases:
            self.note("lease not renewed in time")
            self._give_up()
        self._flush()
        if (
            self.connection is not None
            and self._is_waiting
            and not (self.home and self._world.subject.timing)  # A real client stays with its own member.
            and now - self._received_ms >= self._knobs.stuck_ms
        ):
            self.note("client gives up on a member")
            self._received_ms = now
            self.connection.break_now()
        self._arm()
