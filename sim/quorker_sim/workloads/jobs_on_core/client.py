"""Simulates a client process of the job store, with the real session and the real worker.

Without `jobs.reliable`, some of its jobs report an outcome after they were stopped, as the jobs of
a frozen process would. The client tells the oracle `Beliefs` what it believes that it holds.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from quorker_core.errors import NotApplied, QuorkerError
from quorker_core.jobs.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_group
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancellation, LockGrant, Notice
from quorker_core.packing import Decoded
from quorker_core.running_jobs import RunningJobs
from quorker_core.session import SessionState
from quorker_core.session_terms import Resolve
from quorker_sim.client_requests.enqueues import PLAIN, POISON, EnqueuingClient, is_cut_short
from quorker_sim.client_requests.recorder import CallRecorder
from quorker_sim.client_requests.scripts import disturbs_fetches
from quorker_sim.client_requests.storage_api import StorageApiRequests
from quorker_sim.client_requests.store import OUTCOME_MS, StoreRequests
from quorker_sim.cluster.cases.long_work import CUT_SHORT
from quorker_sim.cluster.cases.operations import (
    QUEUES,
    DrawnOp,
    EnqueueOp,
    FetchOp,
    LockOp,
    Op,
    OpKind,
    PlainOp,
)
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import lock_on
from quorker_sim.cluster.stories.words import asked_to
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.session_client import Dialer, SessionClient
from quorker_sim.oracles.applied_entries import JobOracles, Order
from quorker_sim.oracles.overlapping_holders import Beliefs
from quorker_sim.oracles.replies import Answer
from quorker_sim.oracles.true_answers import SimQuery
from quorker_sim.stories.calls import NEEDLESS
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.trace import What
from quorker_sim.workloads.job_requests import JobRequests
from quorker_sim.workloads.jobs_on_core.aimed_requests import AimedRequests
from quorker_sim.workloads.jobs_on_core.scripted_fetch import ScriptedFetch
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import Callback
from quorker_sim.world.randomness import key, mix
from quorker_sim.world.text import Tag, fill, tagged
from quorker_sim.world.units import MS

IDLE_MS: Final = 100
SHUTDOWN_NS: Final = 500 * MS
# This replaces a lock's ticket (its number in the waiting list) once the lock is granted.
GRANTED: Final = -1
REBORN_NS: Final = 40 * MS
# The outcome of a job is drawn as one of ten numbers. The other eight mean success.
FAIL: Final = 8
RELEASE: Final = 9
# With `jobs.reliable`, this replaces a job's random number, so that the job takes `work_ms` and
# succeeds.
RELIABLE: Final = 256
POSTPONE_MS: Final = (0, 0, 30)  # the delays with which jobs are released
RETRY_MS: Final = (None, 0, 10)  # the delays that failed jobs ask for


class SimClient(SessionClient, EnqueuingClient):
    """Enqueues jobs, runs them and takes locks."""

    def __init__(
        self,
        number: int,
        clock: NodeClock,
        dialer: Dialer,
        jobs: JobOracles,
        beliefs: Beliefs,
        home: MemberNode | None = None,
    ) -> None:
        super().__init__(number, clock, dialer, home)
        world = dialer.world
        case = world.case.of(JobsOnCore)
        self.oracles = jobs
        self.recorder = CallRecorder(world.trace.story, number)
        self.worker: RunningJobs
        self.known_jobs: list[str] = []
        self.fetches: list[ScriptedFetch] = []
        self.is_disturbed = disturbs_fetches(case)
        self.takes_jobs = False
        self.declares_tasks = False
        self.store_requests = StoreRequests(self, case)
        self.drawn_requests = AimedRequests(self, case)  # a subclass of `DrawnRequests`
        self._requests = (
            self.store_requests,
            JobRequests(self, case),
            StorageApiRequests(self, case),
            self.drawn_requests,
        )
        self._ways = {kind: way for group in self._requests for kind, way in group.ways().items()}
        self._ways |= {OpKind.ENQUEUE: self.enqueue, OpKind.LOCK: self._lock, OpKind.CLOSE: self._close}
        if self._knobs.reliable:
            self._ways[OpKind.FETCH] = self._fetch
        self._beliefs = beliefs
        self._work_key = key(world.case.seed, "work", number)
        # In runs with drawn jobs, this worker also asks for more jobs whenever its slots are full.
        self._prefetches = any(op.kind in (OpKind.JOBS, OpKind.BLEND) for op in world.subject.ops)
        self._executing: dict[int, JobGrant] = {}
        # The tokens of the current session. `worker` also has jobs of ended ones, which it reports.
        self._session_tokens: set[int] = set()
        # The tokens of completed jobs, which will be reported in one command.
        self._completed: list[int] = []
        self._locks: dict[str, int] = {}  # the token for each resource
        # This maps each requested lock to its ticket (its number in the waiting list), or to 0
        # until the reply arrives.
        self._wanted: dict[str, int] = {}
        self._on_grant: dict[str, Callable[[int], None]] = {}  # for each lock that `wait_for` awaits
        self._leaving = False  # true once the client has closed its session
        self._ends = False  # true if the process ends, and so opens no other session

    # ------------------------------------------------------------------ process

    def start(self) -> None:
        self.takes_jobs = not 0 <= self._knobs.clients - self.id < self._knobs.visitors
        self._leaving = self._ends = False
        self.worker = RunningJobs()
        self._completed = []
        self.idle_ms = 0 if self.takes_jobs else IDLE_MS
        super().start()

    def _on_started(self) -> None:
        self._open()
        if self.id == 1 and self._knobs.least_retention_ms:
            least = ((LEAST_RETENTION, str(self._knobs.least_retention_ms)),)
            self.submit(c.SetRangeInHash(SETTINGS_KEY, least), self._knobs.ttl_ms)

    def _forget(self) -> None:
        for memory in (self._executing, self._locks, self._wanted, self._on_grant, self.fetches):
            memory.clear()
        for requests in self._requests:
            requests.forget()
        self._beliefs.forget(self)

    @property
    def in_hand(self) -> Sequence[JobGrant]:
        """Return the jobs that run here."""
        return tuple(self._executing.values())

    @property
    def may_have_expired(self) -> bool:
        """Return whether the session may have expired, so that another client may already hold its
        jobs and locks."""
        return self.now_ms >= self.session.lease_deadline_ms

    # ------------------------------------------------------------------ the connection

    def _session_jobs(self) -> Mapping[int, str]:
        return {
            token: grant.job_id
            for token, grant in self.worker.running.items()
            if token in self._session_tokens
        }

    def _on_sent(self, group: bytes, *, is_new_connection: bool) -> None:
        sent = decode_group(group)
        gaps = self.oracles.lease_gaps
        seqs = [seq for seq, _ in sent.commands]
        gaps.on_sent(sent.session, seqs, self._world.kernel.now)
        if is_new_connection:
            gaps.on_reconnected(sent.session, seqs)

    # ------------------------------------------------------------------ from the member

    def _on_told(self, answer: Answer) -> None:
        self.oracles.replies.on_answer(answer)

    def on_opened(self, nonce: int, session_id: int) -> None:
        if nonce == self.session.nonce:
            self.oracles.lease_gaps.on_opened(nonce, session_id)
        super().on_opened(nonce, session_id)

    def on_reply(self, session_id: int, seq: int, reply: Decoded) -> None:
        if session_id and session_id == self.session.session_id:
            self.oracles.lease_gaps.on_reply(session_id, seq, reply)
        super().on_reply(session_id, seq, reply)

    def on_notice(self, notice: Notice) -> None:
        self._note_received()
        if notice.session != self.session.session_id:
            return
        match notice.payload:
            case JobGrant() as grant:
                self.on_grant(grant)
            case Cancellation(token, _, _):
                self._stop(token)
            case LockGrant(resource, token, ticket):
                self.store_requests.on_locked(ticket)
                # The ticket must match, because a restarted member sends old lock grants again.
                if self._wanted.get(resource) == ticket:
                    self._wanted[resource] = GRANTED
                    self._on_locked(resource, token)
            case str() as reason:
                self._on_lost(reason)
        self._flush()

    def on_answer(self, number: int, index: int, value: Decoded) -> None:
        self._note_received()
        self.store_requests.on_answer(number, index, value)

    # ------------------------------------------------------------------ the session

    def _open(self) -> None:
        """Open a session and subscribe to jobs."""
        self._session_tokens.clear()
        self._open_session()
        self.subscribe()

    def subscribe(self) -> None:
        """Declare how many jobs this client takes, of any task."""
        self.declares_tasks = False
        slots = self._knobs.slots if self.takes_jobs else 0
        self.submit(c.Subscribe(QUEUES, slots), OUTCOME_MS)

    def send_query(self, query: SimQuery) -> bool:
        """Send a query to the member, or return False if there is no connection."""
        if connection := self.connection:
            connection.to_member(connection.member.on_query, connection, query)
        return connection is not None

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
        now = self.now_ms
        real_time = self.oracles.real_time
        floor = real_time.newest
        record = self.recorder.begin_command(command)

        def resolved(value: Decoded, error: QuorkerError | None) -> None:
            record(value, error)
            if error is None:
                self.seen = max(self.seen, real_time.on_answered(self.session.session_id, seq, floor))
            if resolve is not None:
                resolve(value, error)

        seq = self.session.submit(command, now, now + patience_ms, resolved)

    def later(self, wait_ms: int, act: Callable[[], object]) -> None:
        super().later(wait_ms, self.recorder.continued(act))

    @property
    def _has_leases(self) -> bool:
        return bool(self._executing or self._locks) or any(each.has_deadline for each in self.fetches)

    # ------------------------------------------------------------------ working

    def on_grant(self, grant: JobGrant) -> None:
        if self._leaving:
            return
        for started in self.worker.on_granted((grant,)):
            self._session_tokens.add(started.token)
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
        self._narrate(
            fill("starts {} with {}", tagged(Tag.JOB, grant.job_id), tagged(Tag.TOKEN, grant.token, "token "))
        )
        word = RELIABLE if self._knobs.reliable else mix(self._work_key ^ grant.token)
        work_ns = MS if self.calm else self._knobs.work_ms * MS * (word & 1023) >> 8
        if self.calm and is_cut_short(grant, self._knobs, self.oracles):
            self.note(CUT_SHORT)
        if grant.timeout_ms:  # The job stops in time, even with a wrong clock.
            work_ns = min(work_ns, grant.timeout_ms * MS * 8 // 10)
        self.recorder.on_work(grant.token, work_ns)
        self._after(work_ns, lambda: self._worked(grant, word))
        if self._prefetches and len(self._executing) == self._knobs.slots and not self.calm:
            self._after(work_ns // 2, partial(self._prefetch, 2))

    def _prefetch(self, count: int) -> None:
        if self._knows(c.PrefetchJobs):
            self.submit(c.PrefetchJobs(count, ("task",)), OUTCOME_MS)
        self._send_pending()

    def _worked(self, grant: JobGrant, word: int) -> None:
        if grant.task == POISON and self.home is None:
            self.note("killed by a job")
            self.crash(REBORN_NS)
            return
        stopped = self._executing.pop(grant.token, None) is None
        self._beliefs.let_go(grant.job_id, grant.token)
        if not self.worker.on_finished(grant.token):
            return
        if stopped and word >> 10 & 1:  # Some jobs report an outcome although they were stopped.
            self._report(grant, RELEASE)
        else:
            self._report(grant, (word >> 12) % 10 if not self.calm else 0)

    def _has_slow_retries(self, grant: JobGrant) -> bool:
        """Return whether the job has the store's default retry policy, whose delays outlast a run.
        The arguments alone do not tell, because a debounced call replaces them."""
        job = self.oracles.model and self.oracles.model.state.jobs.get(grant.job_id)
        return grant.args.startswith(PLAIN) or bool(job and job.spec.retry is None)

    def _report(self, grant: JobGrant, way: int) -> None:
        command: c.Command = c.CompleteJob(grant.job_id, grant.token, b"done")
        if way == FAIL:
            retry_ms = RETRY_MS[grant.token % len(RETRY_MS)]
            if retry_ms is None and self._has_slow_retries(grant):
                retry_ms = 20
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
        return bool(member and member.raft and kind.OP in member.replica.store.at_level.commands)

    def _report_completed(self) -> None:
        tokens = tuple(self._completed)
        self._completed = []
        if tokens:
            member = self.connection and self._dialed
            level = member.replica.store.level if member and member.raft else 0
            self.submit(c.CompleteJobs.shortened(tokens, (b"done",) * len(tokens), level), OUTCOME_MS)
            self._prefetch(len(tokens) + 1)

    def _stop(self, token: int) -> None:
        """Stop a job whose lease this client no longer holds."""
        grant = self._executing.pop(token, None)
        if grant is not None:
            self._beliefs.let_go(grant.job_id, token)
            if self._knobs.reliable:  # As in a real worker, a stopped job reports no outcome.
                self.worker.on_finished(token)

    def _give_up(self) -> None:
        """Stop everything that depends on the session."""
        if (story := self._world.trace.story) is not None and not self._leaving:
            facts_of(story).given_up.update(self._executing, self._locks.values())
        may_release = self.session.state is SessionState.OPEN and not self._leaving
        for token in self.worker.give_up():
            if self._knobs.reliable and may_release:
                self.submit(c.ReleaseJob(self.worker.running[token].job_id, token), OUTCOME_MS)
            self._stop(token)
        for resource, token in self._locks.items():
            self._beliefs.let_go(lock_on(resource), token)
        self._locks.clear()
        for fetch in [each for each in self.fetches if each.has_deadline]:
            fetch.give_up()

    # ------------------------------------------------------------------ requests

    def perform(self, op: Op) -> None:
        """Perform an operation of the case, if the process runs."""
        if not self.alive or self.paused:
            self.recorder.skip(op.kind, f"the client was {'frozen' if self.alive else 'down'}")
            return
        draw = op.draw if isinstance(op, DrawnOp) else 1
        self._world.trace.record(self._world.kernel.now, What.CLIENT, self.id, draw)
        if self._world.trace.story is not None:
            self._world.trace.story.enter(f"c{self.id}", EventKind.OPERATION, asked_to(op))
        self.recorder.perform(op.kind, partial(self._ways[op.kind], op))
        self._send_pending()

    def probe(self) -> Order:
        """Enqueue a job to check that the cluster makes progress."""
        order = self.enqueue(EnqueueOp(0, self.id, priority=-1))
        self.recorder.on_probe(order)
        self._send_pending()
        return order

    def _fetch(self, op: FetchOp) -> None:
        ScriptedFetch(self, op, self._knobs, self._beliefs).start()

    def _lock(self, op: LockOp) -> None:
        resource = f"resource {op.resource}"
        if resource in self._wanted:
            self.recorder.skip(op.kind, NEEDLESS)
            return
        self._wanted[resource] = 0
        if op.wait_for_ms:
            self._wait_for_lock(resource, op)
            return

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if error is not None:
                del self._wanted[resource]
                return
            state, ticket = value
            self._wanted[resource] = ticket
            if state == "granted":
                self._on_locked(resource, ticket)
            # Unlocking with the ticket ends the wait, or releases the lock if it was granted
            # meanwhile.
            self._after(op.hold_ms * MS, lambda: self._unlock(resource, ticket))

        self.submit(c.AcquireLock(resource, wait=op.wait), OUTCOME_MS, on_answer)

    def _wait_for_lock(self, resource: str, op: LockOp) -> None:
        """Take a lock in one call that ends with the grant, and hold it from then on."""
        record = self.recorder.begin("AcquireLock")
        until_ms = self.now_ms + op.wait_for_ms

        def on_grant(token: int) -> None:
            record(token, None)
            self._after(op.hold_ms * MS, lambda: self._unlock(resource, token))

        def stop_waiting(ticket: int) -> None:
            if self._on_grant.get(resource) is on_grant:
                del self._on_grant[resource]
                record(None, NotApplied("the lock was not free in time"))
                self._unlock(resource, ticket)

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if error is not None:
                del self._wanted[resource]
                record(None, error)
                return
            state, ticket = value
            self._wanted[resource] = ticket
            self._on_grant[resource] = on_grant
            if state == "granted":
                self._on_locked(resource, ticket)
            self._after(max(0, until_ms - self.now_ms) * MS, lambda: stop_waiting(ticket))

        self.recorder.perform(
            "", partial(self.submit, c.AcquireLock(resource, wait=True), OUTCOME_MS, on_answer)
        )

    def _on_locked(self, resource: str, token: int) -> None:
        if on_grant := self._on_grant.pop(resource, None):
            on_grant(token)
        if not self.may_have_expired and not self._leaving:
            self._beliefs.hold(lock_on(resource), token, self)
            self._locks[resource] = token
            self._arm()

    def _unlock(self, resource: str, token: int) -> None:
        del self._wanted[resource]
        held = self._locks.pop(resource, None)
        if held is not None:
            self._beliefs.let_go(lock_on(resource), held)
        self.submit(c.ReleaseLock(resource, token), OUTCOME_MS)
        self._flush()

    def _close(self, _: PlainOp) -> None:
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

    def _leave(self, call: Callback) -> None:
        if call.payload == self.incarnation and self._leaving:
            self.crash(0)
