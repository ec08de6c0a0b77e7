"""Plans the runs of the profile `leases`, which are called trials.

A fault at a random time seldom meets a busy holder. So each trial arranges one situation of
`lease_situations.py`, and draws only its details:

1. Client 1 takes something, and works until it is stopped. Client 2 is its rival.
2. The disruption begins. Meanwhile, the rival causes news that client 1 can miss, such as a grant.
3. In some trials, a second event falls inside the first one, or the rival has other leases.
4. The run continues, so that a holder which should have stopped is seen.
"""

from dataclasses import replace
from typing import Any, Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import FASTEST_PPM, ClockKnobs
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import MOMENTS, OF_CLIENTS
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.lease_situations import (
    BRIEF_HOLDS_MS,
    CALL_SECONDS,
    Disruption,
    Held,
    situation_of,
)
from quorker_sim.cluster.cases.numbered_ops import op_from_number
from quorker_sim.cluster.cases.operations import EnqueueOp, LeasedLockOp, LockOp, Op, OpKind, PlainOp, UseOp
from quorker_sim.cluster.cases.subjects import BuiltInApp, JobsOnStack
from quorker_sim.cluster.cases.variants import turned_into, with_jobs, with_ops
from quorker_sim.cluster.generators.on_stack import draw_fault
from quorker_sim.world.randomness import MILLION, Stream
from quorker_sim.world.units import MS, SECOND

F = FaultKind
K = OpKind
OF_ONE_MEMBER: Final = (
    *3 * (F.SILENT_CRASH, F.PAUSE), F.CRASH, F.STOP, F.ISOLATE, F.DEAF, F.MUTE, F.LINE_STALL, F.DISK_STALL,
)  # fmt: skip
SECOND_FAULTS: Final = (
    *2 * (F.CLIENT_ISOLATE, F.CLIENT_PAUSE, F.LINE_RESET), F.LINE_STALL, F.CLIENT_CRASH, F.CLIENT_CLOCK_RATE,
    F.CLIENT_WALL_JUMP, F.CRASH, F.SILENT_CRASH, F.PAUSE, F.DISK_STALL, F.WALL_JUMP,
)  # fmt: skip
TIMINGS: Final = (*3 * (("default", 10_000),), ("fast", 5_000))  # each with its usual lease
SETTLED_NS: Final = 5 * SECOND  # By then, clients with the default timing have moved to the leader.
LEASE_MS: Final = 1_000  # the shortest lease that a client can have
DROPPED_LEASES_MS: Final = (3_000, 3_000, 5_000, 10_000)  # These leave time for even a slow handshake.
FETCHES: Final = ("fetch", "renewed-fetch", "renewed-fetch")
FETCH_PERCENTS: Final = (50, 50, 100, 400)  # A fetch may end before its session, with it or after it.
OUTAGE_TIMEOUTS: Final = (1, 1, 1, 2, 2, 2, 3, 8)
"""An outage outlasts this many timeouts. The clean-up after a failed call has its own timeout, and
a lock of the App waits for 30 seconds."""
OF_CALLERS: Final = (Held.LOCK, Held.FETCH, Held.RENEWED)  # A process needs no worker for these.
IDLE_MS: Final = 100  # An unused session is closed at its first renewal.
SHUTDOWN_MS: Final = 5_500  # A worker has given up on its jobs so long after their grace period.
DISTANT_MS: Final = 15  # With this latency, a request and its answer have clearly different times.
AUDIT_EVERY: Final = 16  # The audit takes a third of a run, and other profiles always have it.
HOLDER = 1
RIVAL = 2
BRIEF_CALLERS: Final = 10  # With so many, an outage meets most steps of a call.
CROWD: Final = 4  # the number of clients when one member fails
APP_PERCENT: Final = {
    Held.RUNNING: 50,
    Held.FETCH: 50,
    Held.LOCK: 80,
    Held.PREFETCHED: 100,
    Held.LENDING: 100,
    Held.ARRIVING: 80,
    Held.RENEWED: 100,
}
"""The share of trials with an App. The others send plain commands, and the model judges them."""


def trial(like: Case[JobsOnStack]) -> Case[JobsOnStack]:
    """Return the trial for the seed of the case `like`, whose latencies and clocks it may use."""
    return _Trial(like).planned()


class _Trial:
    """Builds one trial. Times are milliseconds from the start of the disruption, which lasts for
    `_length`. Holders then work on for `_aftermath`, which is twice the lease that they may
    lose."""

    def __init__(self, like: Case[JobsOnStack]) -> None:
        self._held, self._disruption = situation_of(like.seed)
        self._draw = draw = Stream(like.seed, "trial")
        self._length = LEASE_MS
        self._may_add_event = True
        self._aftermath = 2 * LEASE_MS
        self._fetch_percents: tuple[int, ...] = FETCH_PERCENTS
        self._has_app = draw.below(100) < APP_PERCENT[self._held] or self._disruption is Disruption.NO_WORKER
        self._case = replace(
            like,
            subject=replace(
                like.subject,
                ops=(),
                restores=False,
                machine=MachineKnobs(),
                jobs=JobsKnobs(clients=2, colocated=0, work_ms=20, grace_ms=draw.choice((100, 3_000, 3_000))),
            ),
            plan=(),
            network=replace(like.network, median_ns=MS),
            disk=replace(like.disk, median_ns=min(like.disk.median_ns, MS), segment_bytes=1 << 16),
            clocks=3 * like.clocks,
        )
        self._set(audit=not draw.below(AUDIT_EVERY))

    def planned(self) -> Case[JobsOnStack]:
        disruptions = {
            Disruption.CUT_OFF: self._cut_off, Disruption.CANCELLED: self._cancelled,
            Disruption.NEW_LEADER: self._new_leader, Disruption.FROZEN: self._frozen,
            Disruption.RECONNECTED: self._reconnected, Disruption.SHUT_DOWN: self._shut_down,
            Disruption.SNAPSHOT: self._snapshot, Disruption.KILLED: self._killed,
            Disruption.NO_LEADER: self._no_leader, Disruption.NO_WORKER: self._no_worker,
            Disruption.LONG_OUTAGE: self._long_outage,
        }  # fmt: skip
        holds = {
            Held.LOCK: self._lock, Held.RUNNING: self._running, Held.PREFETCHED: self._prefetched,
            Held.FETCH: self._fetch, Held.LENDING: self._lending, Held.ARRIVING: self._arriving,
            Held.RENEWED: self._renewed,
        }  # fmt: skip
        disruptions[self._disruption]()
        holds[self._held]()
        if self._jobs.clients == CROWD:
            self._keep_all_busy()
        elif self._has_app and self._disruption is not Disruption.NO_WORKER:
            self._vary_company()
        if self._may_add_event and self._draw.below(2):
            self._second_event()
        elif not self._has_app and self._disruption not in (Disruption.CANCELLED, Disruption.SHUT_DOWN):
            self._cancel_last_calls()
        if self._disruption is Disruption.CUT_OFF and self._held not in (Held.PREFETCHED, Held.ARRIVING):
            self._vary_distance()
        case = turned_into(self._case, BuiltInApp if self._has_app else JobsOnStack)
        if self._draw.below(2):  # These clocks leave a holder the least time to stop.
            fast = ClockKnobs(FASTEST_PPM)
            slow = ClockKnobs(-FASTEST_PPM)
            case = replace(case, clocks=case.subject.voters * (fast,) + self._jobs.clients * (slow,))
        elif self._draw.below(2):  # With exact clocks, the bounds on time are checked most tightly.
            case = replace(case, clocks=())
        start_ns = self._ready_ns() - min(case.subject.ops[0].at_ns, *(each.at_ns for each in case.plan), 0)
        plan = by_time(replace(each, at_ns=start_ns + each.at_ns) for each in case.plan)
        ops = tuple(replace(each, at_ns=start_ns + each.at_ns) for each in case.subject.ops)
        chaos_ns = start_ns + (self._length + self._aftermath) * MS
        return without_idle_faults(
            replace(case, subject=replace(case.subject, ops=ops), plan=plan, chaos_ns=chaos_ns)
        )

    def _ready_ns(self) -> int:
        """Return a time at which the cluster works, anywhere between two renewals of a lease."""
        jobs = self._jobs
        elected_ns = SECOND if self._case.subject.voters > 1 else 400 * MS
        return (SETTLED_NS if jobs.timing == "default" else elected_ns) + self._draw.below(
            jobs.ttl_ms // 3
        ) * MS

    def _vary_company(self) -> None:
        """The holder may have no worker, whose timers and slots would hide a mistake. The rival may
        have leases of other kinds, so that the leader must watch several times at once."""
        if self._held in OF_CALLERS and not self._draw.below(3):
            self._stop_worker(-200, HOLDER)
        if self._held is not Held.PREFETCHED and not self._draw.below(2 if self._held in OF_CALLERS else 4):
            if self._held not in (Held.FETCH, Held.RENEWED):
                self._set(invisibility_ms=self._jobs.ttl_ms)
            for action in ("timed-work", "free-lock", "eventful-fetch", "fetch"):
                self._use(-self._draw.between(30, 150), action, RIVAL)

    def _vary_distance(self) -> None:
        """The network may be slow. The calls that come before the disruption then begin earlier."""
        if self._draw.below(2):
            case = self._case
            lead_ns = 20 * DISTANT_MS * MS
            ops = (replace(op, at_ns=op.at_ns - lead_ns) if op.at_ns < 0 else op for op in case.subject.ops)
            self._case = replace(
                case,
                subject=replace(case.subject, ops=tuple(ops)),
                network=replace(case.network, median_ns=DISTANT_MS * MS),
            )

    # ------------------------------------------------------------------ what happens

    def _cut_off(self) -> None:
        if not self._draw.below(6):  # The holder is a member, and so has the lease of its profile.
            self._three_members(colocated=1, ttl_ms=dict(TIMINGS)["fast"])
        self._outlast_lease(F.CLIENT_ISOLATE)

    def _frozen(self) -> None:
        self._outlast_lease(F.CLIENT_PAUSE)

    def _outlast_lease(self, kind: FaultKind) -> None:
        """The session expires, or survives its local deadline: because the fault ends just in time,
        or because the only member is down, so that log time stands still."""
        percent = self._draw.between(*self._draw.choice(((55, 90), *3 * ((110, 160),))))
        self._length = self._jobs.ttl_ms * percent // 100
        self._aftermath = 2 * self._jobs.ttl_ms
        self._fault(0, kind, self._length)
        if self._case.subject.voters == 1 and not self._draw.below(4):
            self._fault(40, F.CRASH, self._length - 100)

    def _reconnected(self) -> None:
        """The connection breaks with messages in it or is dropped, or its member fails."""
        if self._case.seed % 3 == 0:  # So each round has a drop, and three rounds have one for each holder.
            self._drop_connections()
            return
        if not self._draw.below(6):
            self._one_member_fails(Target.FOLLOWER)
            return
        stall = self._draw.log_uniform(40, 600)
        self._fault(0, self._draw.choice((F.CLIENT_ISOLATE, F.CLIENT_PAUSE)), stall)
        if self._draw.below(2):
            self._length = stall
            self._fault(stall - 1, F.LINE_RESET, 1)
        else:  # The session outlasts its local deadline, and its member repeats the grants.
            self._fault(30, F.CRASH, self._length - 30)

    def _drop_connections(self) -> None:
        """The connections to the only member go silent, which alone must cost no lease."""
        self._length = self._draw.choice(DROPPED_LEASES_MS)
        self._aftermath = LEASE_MS
        self._may_add_event = not self._draw.below(2)
        self._set(ttl_ms=self._length)
        self._fault(0, F.LINE_DROP, 1)

    def _shut_down(self) -> None:
        """The process shuts down, and may lose its lease while it waits for its jobs. If only its
        worker does, the session stays, and with it every job that the worker forgets."""
        if self._held not in OF_CALLERS and self._draw.below(2):
            self._outlast_shutdown()
        if self._has_app and self._held not in OF_CALLERS and self._draw.below(2):
            self._set(grace_ms=100)
            self._use(0, "restart-worker")
            at = self._draw.between(-5, 110)
            stall = self._draw.between(20, 400)
            self._fault(at, F.CLIENT_ISOLATE, stall)
            if self._draw.below(2):  # The member repeats the grants of the former worker.
                self._fault(at + stall - 1, F.LINE_RESET, 1)
            return
        self._add(PlainOp(0, K.CLOSE, HOLDER))
        if not self._draw.below(3):
            self._may_add_event = False
        else:
            kind = self._draw.choice((F.CLIENT_ISOLATE, F.CLIENT_ISOLATE, F.CLIENT_PAUSE))
            self._fault(self._draw.choice((-1, 30, 90)), kind, 3 * LEASE_MS // 2)

    def _outlast_shutdown(self) -> None:
        """Jobs work on until the shutdown has taken its last step."""
        self._set(grace_ms=self._draw.choice((100, 800)))
        self._aftermath = SHUTDOWN_MS

    def _no_worker(self) -> None:
        self._stop_worker(0, HOLDER)
        self._may_add_event = not self._draw.below(2)  # The end of a session hides what was left behind.
        if self._held in OF_CALLERS:
            self._stop_worker(0, RIVAL)
            return
        self._outlast_shutdown()
        if self._held is not Held.ARRIVING:
            for at in (-2, -1):  # Grants cross the worker's stop.
                self._use(at, "work", RIVAL)

    def _killed(self) -> None:
        """The process restarts within its lease, or the lease must end on time under new leaders. A
        lone member that restarts is the cheapest new leader."""
        if not self._draw.below(3):
            self._fault(0, F.CLIENT_CRASH, self._draw.between(60, 150))
            self._may_add_event = False
            return
        self._length = 5 * LEASE_MS // 2
        self._aftermath = LEASE_MS // 2
        self._fault(0, F.CLIENT_CRASH, self._length)
        if not self._draw.below(4):
            self._three_members()
        for at in self._draw.sample((200, 500, 900), self._draw.choice((0, 1, 1, 2))):
            self._fault(at, self._draw.choice((F.CRASH, F.STOP)), 100, target=Target.LEADER)

    def _no_leader(self) -> None:
        """Two members of three fail, and connections break before and after the local deadline."""
        self._three_members()
        self._length = self._draw.between(1_000, 1_400)
        self._aftermath = LEASE_MS
        for node in self._draw.sample((1, 2, 3), 2):
            self._fault(0, self._draw.choice((F.ISOLATE, F.ISOLATE, F.CRASH)), self._length, node=node)
        for node in (1, 2, 3):
            self._fault(self._inside(), F.LINE_RESET, 1, node=node)

    def _long_outage(self) -> None:
        """Calls time out or are cancelled while they acquire, hold or release something."""
        draw = self._draw
        self._length = int(draw.choice(OUTAGE_TIMEOUTS) * CALL_SECONDS * 1_100) + draw.between(100, 900)
        self._aftermath = LEASE_MS
        self._fetch_percents = (1_000,)  # An expiry would hide a leftover.
        self._may_add_event = not draw.below(2)  # So would the end of a session.
        self._interrupt_service()
        if self._held in OF_CALLERS:
            self._has_app = True
            action = "brief-locks" if self._held is Held.LOCK else "brief-fetches"
            for _ in range(BRIEF_CALLERS):
                self._use(-draw.between(1, BRIEF_HOLDS_MS - 5), action)
        elif self._has_app and draw.below(2):
            self._use(draw.choice((-2, 20, self._inside())), draw.choice(("restart-worker", "stop-worker")))

    def _interrupt_service(self) -> None:
        """The holder's session survives, because it is longer than the outage, or because log time
        stands still without a majority."""
        self._set(ttl_ms=dict(TIMINGS)["fast"])
        match self._draw.below(3):
            case 0:
                self._set(ttl_ms=3 * self._length // 2)
                self._fault(0, F.CLIENT_ISOLATE, self._length)
            case 1:
                self._fault(0, self._draw.choice((F.CRASH, F.SILENT_CRASH)), self._length)
            case _:  # If member 1 leads, it takes commands that it can commit only after the outage.
                self._three_members(colocated=self._draw.below(2))
                self._fault(-400, F.TRANSFER, 1, node=self._draw.choice((1, 1, 2)))
                kind = self._draw.choice((F.CRASH, F.ISOLATE))
                self._fault(0, kind, self._length, node=2)
                self._fault(0, kind, self._length + self._aftermath, node=3)

    def _cancelled(self) -> None:
        """Jobs are deleted, or calls are cancelled at one moment after another."""
        self._set(colocated=self._draw.choice((0, 0, 1)))
        if self._held is Held.ARRIVING:  # The grants and their cancellations arrive together.
            self._fault(-10, F.CLIENT_PAUSE, 100)
        if self._held not in OF_CALLERS:
            self._has_app = True
            self._use(0, "revoke", RIVAL)
            self._use(self._inside(), self._draw.choice(("revoke", "restart-worker")))
            return
        self._has_app = self._held is not Held.LOCK or not self._draw.below(2)
        self._may_add_event = not self._draw.below(2)  # The end of a session hides what was left behind.
        for moment in range(MOMENTS[0], MOMENTS[1] + 1):
            at = 60 * (moment - 1)
            self._fault(at, F.CLIENT_CANCEL, 50, amount=moment)
            if self._held is not Held.LOCK:
                self._use(at + 10, self._draw.choice(FETCHES))
                continue
            if not self._draw.below(3):
                self._take_lock(at + 1, RIVAL, 2, 20)
            self._take_lock(at + 10, HOLDER, 2, 30)
            self._take_free_lock(at + 20, 10)

    def _new_leader(self) -> None:
        if self._draw.below(4):
            self._one_member_fails(Target.LEADER)
        else:
            self._three_members()
            self._fault(0, self._draw.choice(OF_ONE_MEMBER), self._length, target=Target.LEADER)

    def _one_member_fails(self, target: Target) -> None:
        """One member fails for as long as the usual lease, which must cost no other lease."""
        timing, self._length = self._draw.choice(TIMINGS)
        self._three_members(timing=timing, ttl_ms=self._length, clients=CROWD, colocated=self._draw.below(2))
        self._fault(
            0, self._draw.choice(OF_ONE_MEMBER), self._length, target=target, node=self._draw.between(1, 3)
        )
        self._may_add_event = False

    def _keep_all_busy(self) -> None:
        """Each client has its own connection and times of renewal, and so its own risk of losing
        its lease. A loss is seen only if the client holds something."""
        if self._held is not Held.PREFETCHED:  # Workers prefetch only after short jobs.
            self._set(endless_ppm=MILLION)
        for client in range(1, CROWD + 1):
            self._take_free_lock(-200, self._length + self._aftermath, client)

    def _snapshot(self) -> None:
        """The holder's member follows another one, and misses entries that the leader discards."""
        self._three_members(colocated=1)
        self._length = self._draw.between(300, 700)
        self._fault(-300, F.TRANSFER, 1, node=2)
        self._fault(0, self._draw.choice((F.DEAF, F.ISOLATE)), self._length + 100)
        self._fault(self._length, F.CONNECTION_RESET, 1)
        self._fault(self._length + 30, F.SNAPSHOT, 1, target=Target.LEADER)

    def _second_event(self) -> None:
        at = self._inside()
        draw = self._draw
        if draw.below(3):
            fault = draw_fault(draw, self._case, SECOND_FAULTS)
            self._fault(at, fault.kind, draw.between(100, 1_500), target=fault.target, amount=fault.amount)
        elif self._has_app and draw.below(3):
            self._use(at, *draw.choice((("restart-worker", HOLDER), ("revoke", RIVAL))))
        else:
            self._add(PlainOp(at * MS, K.CLOSE, HOLDER))

    def _cancel_last_calls(self) -> None:
        """Cancel requests for locks at the end of the run. Without an App, a request runs in its
        caller's task, so that the cancellation can meet the reply."""
        for moment in range(MOMENTS[0], MOMENTS[1] // 2 + 1):
            at = self._length + self._aftermath - 30 * moment
            self._fault(at, F.CLIENT_CANCEL, 20, amount=moment)
            self._take_free_lock(at + 10, 10)

    # ------------------------------------------------------------------ who holds or waits

    def _running(self) -> None:
        """Both workers are busy, and have slots for the jobs that come during the disruption."""
        self._set(slots=4, endless_ppm=0 if self._has_app else 800_000)
        for at in (-100, -100, -100, self._in_flight(), 20, self._inside(), self._length + 200):
            if self._has_app:
                self._use(at, "work", RIVAL)
            else:
                self._add(EnqueueOp(at * MS, RIVAL if at > 0 else HOLDER))

    def _arriving(self) -> None:
        """Jobs come a millisecond apart, so the disruption meets each step of a grant. The
        rival takes none of them."""
        self._set(slots=8, endless_ppm=800_000)
        if not self._has_app:
            self._set(visitors=1)
        elif self._jobs.clients < CROWD:
            self._stop_worker(-100, RIVAL)
        for at in (-6, -4, -3, -2, -2, -1, -1, 1):
            if self._has_app:
                self._use(at, "work", RIVAL)
            else:
                self._add(EnqueueOp(at * MS, RIVAL))

    def _prefetched(self) -> None:
        self._set(slots=1)
        # A client learns the level for prefetching when it connects.
        if self._disruption is Disruption.NO_LEADER:
            for node in self._case.nodes:
                self._fault(-500, F.LINE_RESET, 1, node=node)
        self._use(-self._draw.between(70, 130), "prefetch", RIVAL)

    def _lending(self) -> None:
        """The disruption meets a job that waits, or whose wait has ended and needs its place."""
        if self._disruption is Disruption.CANCELLED:  # Lenders must be among the revoked jobs.
            self._use(1, "revoke", RIVAL)
        if not self._draw.below(3):
            self._set(endless_ppm=MILLION)
            self._use(-self._draw.choice((200, 1_000, 1_400)), "lend", RIVAL)
            return
        self._set(slots=4, endless_ppm=300_000)
        at = -self._draw.choice((150, 300, 600))
        self._use(at, "lend-mutex", RIVAL)
        self._use(at + 20, "lend", RIVAL)

    def _lock(self) -> None:
        """Each client waits for a lock of the other. The rival's is released during the
        disruption."""
        if self._disruption is Disruption.NO_WORKER:  # One session has only a lock, the other only a ticket.
            self._set(endless_ppm=MILLION)
            self._use(-150, "session-lock")
            self._use(-80, "session-lock", RIVAL)
            return
        is_brief = self._has_app and self._disruption is Disruption.CANCELLED
        self._set(endless_ppm=0 if is_brief else 700_000)
        endless = self._length + self._aftermath
        self._take_lock(-150, HOLDER, 0, endless)
        self._take_lock(-120, RIVAL, 1, 120 + self._inside())
        self._take_lock(-80, RIVAL, 0, endless)
        self._take_lock(-60, HOLDER, 1, endless)
        for at in (-100, *3 * (self._in_flight(),)):
            self._take_free_lock(at, endless)
        self._take_lock(self._inside(), HOLDER, 4, self._draw.choice((20, endless)))
        if self._has_app:
            self._use(-self._draw.between(20, 300), "lock-line")
            self._use(-110, "storage-lock")
            self._use(self._draw.choice((-130, -70, -70)), "storage-lock", RIVAL)

    def _fetch(self) -> None:
        """Callers of the storage API fetch jobs, and renew them by hand, in the background or not
        at all."""
        times = (-120, -90, -40, self._in_flight(), self._inside())
        if self._has_app:
            percent = self._draw.choice(self._fetch_percents)
            self._set(endless_ppm=700_000, invisibility_ms=self._jobs.ttl_ms * percent // 100)
            for at in times:
                self._use(at, self._draw.choice(FETCHES))
            self._use(-100, "renewed-fetch", RIVAL)
            self._use(self._inside(), self._draw.choice(FETCHES), RIVAL)
            return
        self._set(invisibility_ms=self._draw.choice((150, 400, 900)))
        latest = self._length + min(self._aftermath, LEASE_MS)
        for at in times:
            self._drawn_op(-200, K.OFFER, RIVAL)
            self._drawn_op(at, K.FETCH, HOLDER)
            self._drawn_op(2 * self._inside() % latest, K.FETCH, RIVAL)
        self._drawn_op(-50, K.OWNED_LOCK, HOLDER)
        self._add(LeasedLockOp(-50 * MS, HOLDER))

    def _renewed(self) -> None:
        """Blocks of `renewing()` are in all their states."""
        percent = self._draw.choice(self._fetch_percents)
        self._set(endless_ppm=700_000, invisibility_ms=self._jobs.ttl_ms * percent // 100)
        self._use(-self._draw.between(60, 300), "renewed-fetch")
        for at in (-120, -90, -self._draw.between(5, 30)):
            self._use(at, "eventful-fetch")
        self._use(self._inside(), "eventful-fetch", RIVAL)

    # ------------------------------------------------------------------ parts of the case

    @property
    def _jobs(self) -> JobsKnobs:
        return self._case.subject.jobs

    def _in_flight(self) -> int:
        """Return the time for a call whose answer meets the disruption. With an App, a fault waits
        for the command of an action that has its time."""
        return (
            0
            if self._has_app and self._disruption not in (Disruption.SHUT_DOWN, Disruption.NO_WORKER)
            else -1
        )

    def _inside(self) -> int:
        return self._draw.between(1, self._length)

    def _set(self, **knobs: Any) -> None:
        self._case = with_jobs(self._case, **knobs)

    def _three_members(self, **knobs: Any) -> None:
        self._case = with_jobs(self._case.with_subject(replace(self._case.subject, voters=3)), **knobs)

    def _fault(self, at: int, kind: FaultKind, length: int, **fields: Any) -> None:
        fault = Fault(at * MS, kind, length * MS, client=HOLDER if kind in OF_CLIENTS else 0, **fields)
        self._case = replace(self._case, plan=(*self._case.plan, fault))

    def _add(self, op: Op) -> None:
        self._case = with_ops(self._case, [op])

    def _drawn_op(self, at: int, kind: OpKind, client: int) -> None:
        self._add(op_from_number(at * MS, kind, client, self._draw.below(1 << 16)))

    def _use(self, at: int, action: str, client: int = HOLDER) -> None:
        self._add(UseOp(at * MS, client, action=action, draw=self._draw.below(DRAW_MAX)))

    def _stop_worker(self, at: int, client: int) -> None:
        self._set(idle_ms=IDLE_MS)
        self._use(at, "stop-worker", client)

    def _take_lock(self, at: int, client: int, resource: int, hold_ms: int) -> None:
        """Plan a call that takes a lock. An App draws the lock and its options itself."""
        if self._has_app:
            self._use(at, "lock", client)
        else:
            self._add(LockOp(at * MS, client, resource=resource, wait=True, hold_ms=hold_ms))

    def _take_free_lock(self, at: int, hold_ms: int, client: int = HOLDER) -> None:
        if self._has_app:
            self._use(at, "free-lock", client)
        else:
            self._add(LockOp(at * MS, client, resource=10 + len(self._case.subject.ops), hold_ms=hold_ms))
