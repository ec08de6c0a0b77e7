"""Simulates a client process: the real session and worker, with one connection to any member.

It stands in for `quorker_transport.client`, and can crash, freeze and lose its connection. Some of
its jobs report after they were stopped, as those of a frozen process would. It reports the jobs and
locks that it believes to hold to the oracle `Beliefs`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_group
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancelled, LockGrant, Notice
from quorker_core.jobs.rules.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.session import ClientSession, SessionConfig, SessionState
from quorker_core.wire.requests import ProposeRefused
from quorker_core.worker import Worker
from quorker_sim.cases.case import QUEUES, JobsKnobs, Op, OpKind
from quorker_sim.clients.aimed_requests import AimedRequests
from quorker_sim.clients.drawn_requests import DrawnRequests
from quorker_sim.clients.job_requests import JobRequests
from quorker_sim.clients.ordering import PLAIN, POISON, OrderingClient
from quorker_sim.clients.requests import OUTCOME_MS, Resolve, StoreRequests, handler_of
from quorker_sim.clients.storage_api_requests import StorageApiRequests
from quorker_sim.oracles.beliefs import Beliefs
from quorker_sim.oracles.job_checks import JobOracles, Order
from quorker_sim.oracles.prompt.sessions import WatchedSession
from quorker_sim.runs.replica_node import ReplicaNode
from quorker_sim.stories.recording import inbox_for
from quorker_sim.stories.story import Kind
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.connection import SimConnection
from quorker_sim.world.kernel import MS, Call
from quorker_sim.world.randomness import Stream, key, mix
from quorker_sim.world.trace import What
from quorker_sim.world.world import World

TICK_MS_MIN: Final = 5
TICK_MS_MAX: Final = 250
RETRY_TICK_MS: Final = 20
IDLE_MS: Final = 100
DIAL_AGAIN_NS: Final = 30 * MS
SHUTDOWN_NS: Final = 500 * MS
GRANTED: Final = -1  # in place of the ticket, once the lock is granted
REBORN_NS: Final = 40 * MS
FAIL, RELEASE = 8, 9  # ways to report a job, of ten; the others complete it
RELIABLE: Final = 256  # the draw of a job that takes `work_ms` and succeeds
POSTPONE_MS: Final = (0, 0, 30)  # delays of released jobs, in turn
RETRY_MS: Final = (None, 0, 10)  # delays of retries, in turn


@dataclass(slots=True)
class Dialer:
    """Connects clients. Connections are numbered over the whole run."""

    world: World
    members: Sequence[ReplicaNode]
    made: int = 0

    def dial(self, client: SimClient, member: ReplicaNode) -> SimConnection:
        self.made += 1
        return SimConnection(self.world, self.made, client, member, near=client.home is not None)


class SimClient(OrderingClient):
    """Runs one client. It lives in the process of the member `home`, or tries members in turn."""

    def __init__(
        self,
        number: int,
        clock: NodeClock,
        dialer: Dialer,
        jobs: JobOracles,
        beliefs: Beliefs,
        home: ReplicaNode | None = None,
    ) -> None:
        world = dialer.world
        self.id = number
        self.clock = clock
        self.home = home
        self.oracles = jobs
        self.incarnation = 0
        self.alive = self.paused = self.waking = self.calm = False
        self.inbox = inbox_for(world.trace.story)
        self.session: ClientSession
        self.worker: Worker
        self.connection: SimConnection | None = None
        self.known_jobs: list[str] = []
        self.takes_jobs = False
        self.declares_tasks = False
        self.seen = 0  # the highest log index that this process knows
        self.store_requests = StoreRequests(self, world.case)
        self._requests = (
            self.store_requests,
            JobRequests(self, world.case),
            StorageApiRequests(self, world.case),
            DrawnRequests(self, world.case),
            AimedRequests(self, world.case),
        )
        self._world = world
        self._knobs = world.case.jobs or JobsKnobs()
        self._dialer = dialer
        self._beliefs = beliefs
        self._draw = Stream(world.case.seed, "client", number)
        self._work_key = key(world.case.seed, "work", number)
        self._member = number
        self._dialed: ReplicaNode | None = None
        self._executing: dict[int, JobGrant] = {}
        self._completed: list[int] = []  # tokens that will be reported together
        self._locks: dict[str, int] = {}  # resource -> token
        self._wanted: dict[str, int] = {}  # resource -> ticket; 0 until it is known
        self._leaving = False  # it has closed its session
        self._ends = False  # its process ends, so it opens no other session
        self._received_ms = 0
        self._ticks = 0

    # ------------------------------------------------------------------ process

    def start(self) -> None:
        """Start a new process, whose session replaces the previous one."""
        knobs = self._knobs
        self.alive, self.takes_jobs = True, not 0 <= knobs.clients - self.id < knobs.visitors
        self._leaving = self._ends = False
        if self._world.trace.story is not None:
            self._world.trace.story.started(f"c{self.id}", "starts")
        self.worker, self._completed = Worker(), []
        idle_ms = 0 if self.takes_jobs else IDLE_MS
        config = SessionConfig(f"c{self.id}", knobs.ttl_ms, knobs.retransmit_ms, idle_ms=idle_ms)
        self.session = (WatchedSession if self._world.case.prompt else ClientSession)(config, 0, self.now_ms)
        self._open()
        if self.id == 1 and self._knobs.least_retention_ms:
            least = ((LEAST_RETENTION, str(self._knobs.least_retention_ms)),)
            self.submit(c.SetRangeInHash(SETTINGS_KEY, least), self._knobs.ttl_ms)
        self._dial()
        self._arm()

    def crash(self, restart_after_ns: int | None) -> None:
        if not self.alive:
            return
        self.alive = self.paused = False
        self.incarnation += 1
        for memory in (self.inbox, self._executing, self._locks, self._wanted):
            memory.clear()
        for requests in self._requests:
            requests.forget()
        self._beliefs.forget(self)
        if self._world.trace.story is not None:
            self._world.trace.story.crashed(f"c{self.id}", "crashes")
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.break_now()
        if restart_after_ns is not None:
            self._world.kernel.after(restart_after_ns, self._restart, self.incarnation)

    def _restart(self, call: Call) -> None:
        if not self.alive and call.payload == self.incarnation:
            self.start()

    def pause(self) -> None:
        self.paused = self.alive
        if self.paused and not self._crawls:
            self._narrate("is frozen", Kind.PAUSE)

    def resume(self) -> None:
        """Handle what arrived while the process was frozen, and then read the clock."""
        if not self.paused:
            return
        self.paused = False
        self.waking = True
        if not self._crawls:
            self._narrate("resumes", Kind.RESUME)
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

    @property
    def in_hand(self) -> Sequence[JobGrant]:
        """Return the jobs that run here."""
        return tuple(self._executing.values())

    @property
    def may_have_expired(self) -> bool:
        """Return whether another client may already hold what the session was granted."""
        return self.now_ms >= self.session.lease_deadline_ms

    def later(self, wait_ms: int, act: Callable[[], None]) -> None:
        """Call `act` after `wait_ms`, unless the process has crashed by then. A frozen process
        makes the call when it resumes."""

        def act_and_send() -> None:
            act()
            self._send_pending()

        self._after(wait_ms * MS, act_and_send)

    def _after(self, delay_ns: int, act: Callable[[], None]) -> None:
        self._world.kernel.after(delay_ns, self._act, (self.incarnation, act))

    def _act(self, call: Call) -> None:
        incarnation, act = call.payload
        if incarnation != self.incarnation:
            return
        if self.paused:
            self.inbox.append(lambda: self._act(call))
        else:
            act()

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
            self.connection.to_member(member.on_attach, self.connection, self.session.session_id)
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
        connection, gaps = self.connection, self.oracles.lease_gaps
        while connection is not None and connection.up and (group := self.session.take_group()):
            sent = decode_group(group)
            seqs = [seq for seq, _ in sent.commands]
            gaps.on_sent(sent.session, seqs, self._world.kernel.now)
            if is_new_connection:
                gaps.on_reconnected(sent.session, seqs)
            connection.to_member(connection.member.on_submit, connection, group)

    # ------------------------------------------------------------------ from the member

    def on_opened(self, nonce: int, session_id: int) -> None:
        self._note_received()
        if nonce == self.session.nonce:
            self.oracles.lease_gaps.on_opened(nonce, session_id)
            self.session.on_opened(session_id)
            self._narrate(f"has session {session_id}")
        self._flush()

    def on_reply(self, session_id: int, seq: int, reply: Any) -> None:
        self._note_received()
        if session_id and session_id == self.session.session_id:
            self.oracles.lease_gaps.on_reply(session_id, seq, reply)
            self.session.on_reply(seq, reply)
            if self.session.state is SessionState.LOST:
                self._on_lost(self.session.lost_reason)
        self._flush()

    def on_notice(self, notice: Notice) -> None:
        self._note_received()
        if notice.session != self.session.session_id:
            return
        match notice.payload:
            case JobGrant() as grant:
                self.on_grant(grant)
            case Cancelled(token, _, _):
                self._stop(token)
            case LockGrant(resource, token, ticket):
                self.store_requests.on_locked(ticket)
                if (
                    self._wanted.get(resource) == ticket
                ):  # else it no longer waits; restarted members repeat this
                    self._wanted[resource] = GRANTED
                    self._on_locked(resource, token)
            case str() as reason:
                self._on_lost(reason)
        self._flush()

    def on_refused(self, refused: ProposeRefused) -> None:
        self._note_received()
        if refused.session == self.session.session_id or self.session.nonce in refused.seqs:
            self.session.on_refused(refused.seqs, refused.retry_after_ms, refused.reason, refused.leader)
            self._arm()

    def on_route_changed(self) -> None:
        self._note_received()
        self.session.on_route_changed()
        self._flush()

    def on_answer(self, number: int, index: int, value: Any) -> None:
        del value  # judged where it was read
        self._note_received()
        self.store_requests.on_answer(number, index)

    def _note_received(self) -> None:
        self._received_ms = self.session.now_ms = self.now_ms

    # ------------------------------------------------------------------ the session

    def _open(self) -> None:
        """Open a session and subscribe to jobs."""
        self._open_session()
        self.subscribe()

    def _open_session(self) -> None:
        nonce = key(self._world.case.seed, "nonce", self.id, self._draw.below(1 << 32)) >> 2
        self.session.open(self.now_ms, nonce)

    def subscribe(self) -> None:
        """Declare how many jobs this client takes, of any task."""
        self.declares_tasks = False
        slots = self._knobs.slots if self.takes_jobs else 0
        self.submit(c.Subscribe(QUEUES, slots), OUTCOME_MS)

    def _on_lost(self, reason: str) -> None:
        self._narrate(f"loses its session: {reason}")
        self.oracles.reported_ends.on_reported(f"c{self.id}", self.session.session_id, reason)
        self._leaving = False
        self.session.on_lost(reason)
        self._give_up()
        if not self._ends:
            self._open()
            self._arm()

    def submit(self, command: c.Command, patience_ms: int, resolve: Resolve | None = None) -> None:
        """Send a command through the session. The `RealTime` oracle checks that it takes effect
        after every command that was already answered."""
        if self.session.state is SessionState.CLOSED:
            self._open_session()
        now, real_time = self.now_ms, self.oracles.real_time
        floor = real_time.newest

        def resolved(value: Any, error: QuorkerError | None) -> None:
            if error is None:
                self.seen = max(self.seen, real_time.on_answered(self.session.session_id, seq, floor))
            if resolve is not None:
                resolve(value, error)

        seq = self.session.submit(command, now, now + patience_ms, resolved)

    def _arm(self) -> None:
        """Schedule the next timer tick."""
        self._ticks += 1
        now = self.now_ms
        wait = self.session.next_deadline() - now
        if self._executing or self._locks:
            wait = min(wait, self.session.lease_deadline_ms - now)
        wait = min(max(wait, TICK_MS_MIN), RETRY_TICK_MS if self.session.has_unsent else TICK_MS_MAX)
        due_ns = self.clock.true_ns(now + wait)
        self._world.kernel.after(max(due_ns - self._world.kernel.now, 0), self._timer, self._ticks)

    def _timer(self, call: Call) -> None:
        if call.payload == self._ticks and self.alive and not self.paused:
            if self._world.trace.story is not None:
                self._world.trace.story.timer(f"c{self.id}", "looks at the clock")
            self._tick()

    def _tick(self) -> None:
        now = self.now_ms
        self.session.tick(now)
        if now >= self.session.lease_deadline_ms and (self._executing or self._locks):
            self.note("lease not renewed in time")
            self._give_up()
        self._flush()
        waits = self.session.unanswered > 0 or self.session.state is SessionState.OPENING
        if self.connection is not None and waits and now - self._received_ms >= self._knobs.stuck_ms:
            self.note("client gives up on a member")
            self._received_ms = now
            self.connection.break_now()
        self._arm()

    # ------------------------------------------------------------------ working

    def on_grant(self, grant: JobGrant) -> None:
        if self._leaving:
            return
        for started in self.worker.on_granted((grant,)):
            if self.may_have_expired or not self.takes_jobs:
                late = "grant learned too late"
                self.note(late if self.takes_jobs else "job granted to one who had given up")
                self.worker.on_finished(started.token)
                self.submit(c.ReleaseJob(started.job_id, started.token), OUTCOME_MS)
            else:
                self._execute(started)
        self._arm()

    def _execute(self, grant: JobGrant) -> None:
        self._beliefs.hold(grant.job_id, grant.token, self)
        self._executing[grant.token] = grant
        self._narrate(f"starts {grant.job_id} by {grant.token}")
        word = RELIABLE if self._knobs.reliable else mix(self._work_key ^ grant.token)
        work_ns = MS if self.calm else self._knobs.work_ms * MS * (word & 1023) >> 8
        if grant.timeout_ms:  # it stops in time, whatever its clock says
            work_ns = min(work_ns, grant.timeout_ms * MS * 8 // 10)
        self._after(work_ns, lambda: self._worked(grant, word))

    def _worked(self, grant: JobGrant, word: int) -> None:
        if grant.task == POISON and self.home is None:
            self.note("killed by a job")
            self.crash(REBORN_NS)
            return
        stopped = self._executing.pop(grant.token, None) is None
        self._beliefs.let_go(grant.job_id, grant.token)
        if not self.worker.on_finished(grant.token):
            return
        if stopped and word >> 10 & 1:  # some are stopped too late and report anyway
            self._report(grant, RELEASE)
        else:
            self._report(grant, (word >> 12) % 10 if not self.calm else 0)

    def _report(self, grant: JobGrant, way: int) -> None:
        command: c.Command = c.CompleteJob(grant.job_id, grant.token, b"done")
        if way == FAIL:
            retry_ms = RETRY_MS[grant.token % len(RETRY_MS)]
            if retry_ms is None and grant.args.startswith(PLAIN):
                retry_ms = 20  # they have no policy of their own, and the store's takes long
            command = c.FailJob(grant.job_id, grant.token, "Error", "it happens", "", delay_ms=retry_ms)
        elif way == RELEASE:
            command = c.ReleaseJob(grant.job_id, grant.token, POSTPONE_MS[grant.token % len(POSTPONE_MS)])
        elif self.id % 2 and not self._knobs.reliable and self._knows(c.CompleteJobs):
            self._completed.append(grant.token)
            self._after(MS, self._report_completed)
            return
        self.submit(command, OUTCOME_MS)
        self._send_pending()

    def _knows(self, kind: type[c.Command]) -> bool:
        member = self.connection and self._dialed
        return bool(member and member.raft and kind.OP in member.replica.store.rules.commands)

    def _report_completed(self) -> None:
        tokens, self._completed = tuple(self._completed), []
        if tokens:
            self.submit(c.CompleteJobs(tokens, (b"done",) * len(tokens)), OUTCOME_MS)
            if self._knows(c.PrefetchJobs):
                self.submit(c.PrefetchJobs(len(tokens) + 1, ("task",)), OUTCOME_MS)
            self._send_pending()

    def _stop(self, token: int) -> None:
        """Stop a job whose lease this client no longer holds."""
        grant = self._executing.pop(token, None)
        if grant is not None:
            self._beliefs.let_go(grant.job_id, token)

    def _give_up(self) -> None:
        """Stop everything that depends on the session."""
        for token in self.worker.give_up():
            self._stop(token)
        for resource, token in self._locks.items():
            self._beliefs.let_go(f"lock {resource}", token)
        self._locks.clear()

    # ------------------------------------------------------------------ requests

    def perform(self, op: Op) -> None:
        """Perform an operation of the case, if the process runs."""
        if not self.alive or self.paused:
            return
        self._world.trace.record(self._world.kernel.now, What.CLIENT, self.id, op.draw)
        if self._world.trace.story is not None:
            self._world.trace.story.enter(f"c{self.id}", Kind.OPERATION, f"is asked to {op.kind}")
        own = {OpKind.ENQUEUE: self.enqueue, OpKind.LOCK: self._lock, OpKind.CLOSE: self._close}
        way = own.get(op.kind) or handler_of(self._requests, op.kind)
        way(op)
        self._send_pending()

    def probe(self) -> Order:
        """Enqueue a job to check that the cluster makes progress."""
        order = self.enqueue(Op(0, OpKind.ENQUEUE, self.id, priority=-1))
        self._send_pending()
        return order

    def _lock(self, op: Op) -> None:
        resource = f"resource {op.resource}"
        if resource in self._wanted:
            return
        self._wanted[resource] = 0

        def on_answer(value: Any, error: QuorkerError | None) -> None:
            if error is not None:
                del self._wanted[resource]
                return
            state, ticket = value
            self._wanted[resource] = ticket
            if state == "granted":
                self._on_locked(resource, ticket)
            # The ticket ends the wait, or releases a lock granted meanwhile.
            self._after(op.hold_ms * MS, lambda: self._unlock(resource, ticket))

        self.submit(c.AcquireLock(resource, wait=op.wait), OUTCOME_MS, on_answer)

    def _on_locked(self, resource: str, token: int) -> None:
        if not self.may_have_expired and not self._leaving:
            self._beliefs.hold(f"lock {resource}", token, self)
            self._locks[resource] = token
            self._arm()

    def _unlock(self, resource: str, token: int) -> None:
        del self._wanted[resource]
        held = self._locks.pop(resource, None)
        if held is not None:
            self._beliefs.let_go(f"lock {resource}", held)
        self.submit(c.ReleaseLock(resource, token), OUTCOME_MS)
        self._flush()

    def _close(self, _: Op) -> None:
        """Close the session. After a while the process ends, even without an answer."""
        if self.session.state is SessionState.OPEN:
            self._close_session()
            self._world.kernel.after(SHUTDOWN_NS, self._leave, self.incarnation)

    def close(self) -> None:
        """Close the session because the process ends."""
        self._ends = True
        self._close_session()
        self._send_pending()

    def _close_session(self) -> None:
        self._leaving = True
        self._give_up()
        self.session.close(self.now_ms)

    def _leave(self, call: Call) -> None:
        if call.payload == self.incarnation and self._leaving:
            self.crash(0)

    def note(self, what: str) -> None:
        """Record a situation for the coverage report."""
        self._world.note(what)

    def _narrate(self, text: str, kind: Kind = Kind.NOTE) -> None:
        if self._world.trace.story is not None:
            self._world.trace.story.begin(f"c{self.id}", kind, text)
