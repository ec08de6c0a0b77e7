"""Plans the runs of the profile `waits`, which leave nothing to a timer [A4].

With a lease of a second, the next renewal repairs whatever a fault has lost, before anybody can
notice. These runs have leases of minutes, for which `run_settings.py` also stretches other timers:

1. Workers run jobs, or wait for a lock or a fetch. Any command of a worker would repair as much as
   a renewal, so each run has only some of these.
2. A few faults strike, of which one may never end. Meanwhile, a caller that is no worker enqueues
   and cancels jobs, offers others and releases locks.
3. Nothing happens until the guarantee applies again. Then the caller makes more work.

`trial` draws all of that. The other cases each arrange one situation, for `quorker sim verify`.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import ClockKnobs, DiskKnobs, NetworkKnobs
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import (
    DrawnOp,
    EnqueueOp,
    FetchOp,
    IncrementOp,
    JobOp,
    LockOp,
    Op,
    OpKind,
)
from quorker_sim.cluster.cases.promised_times import SETTLE_SECONDS, SILENT_SETTLE_SECONDS
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.cluster.generators.on_stack import CALM_NS
from quorker_sim.world.randomness import MILLION, Stream
from quorker_sim.world.units import MS

F = FaultKind
K = OpKind
OF_ANY_CLUSTER: Final = (
    F.CLIENT_ISOLATE, F.CLIENT_PAUSE, F.CLIENT_CRASH, F.LINE_RESET, F.LINE_STALL, F.LINE_DROP, F.CRASH,
    F.SILENT_CRASH, F.STOP, F.PAUSE, F.DISK_STALL,
)  # fmt: skip
BETWEEN_MEMBERS: Final = (
    F.ISOLATE, F.DEAF, F.MUTE, F.LINK, F.TRANSFER, F.CONNECTION_RESET, F.CONNECTION_DROP, F.POWER_CUT,
)  # fmt: skip
DEPOSING: Final = (F.CRASH, F.SILENT_CRASH, F.STOP, F.PAUSE, F.ISOLATE, F.DEAF, F.MUTE)
MAY_LAST: Final = (F.CRASH, F.SILENT_CRASH, F.PAUSE, F.ISOLATE, F.DEAF, F.MUTE, F.LINK, F.LINE_STALL)
INSTANT: Final = (F.LINE_RESET, F.LINE_DROP, F.TRANSFER, F.CONNECTION_RESET, F.CONNECTION_DROP)
AUDIBLE: Final = (
    F.CLIENT_PAUSE, F.CLIENT_CRASH, F.LINE_RESET, F.CRASH, F.STOP, F.PAUSE, F.DISK_STALL, F.TRANSFER,
    F.CONNECTION_RESET, F.POWER_CUT, F.SNAPSHOT,
)  # fmt: skip
"""These faults leave no silent connection behind."""
LEASES_MS: Final = (180_000, 600_000)  # No renewal is due before the run ends.
LENGTHS_MS: Final = ((20, 1_000), (1_000, 6_000), (3_500, 6_000), (14_000, 18_000))
"""A fault ends unnoticed, outlasts a client's patience, or outlasts that of a silent connection."""
START_MS: Final = 6_000  # By then, clients have moved to the leader. The times below count from here.
QUIET_MS: Final = SETTLE_SECONDS * 1000 + 500  # a little more than the guarantee asks for
SILENT_QUIET_MS: Final = SILENT_SETTLE_SECONDS * 1000 + 500
LATE_MS: Final = 3_000  # for the work that comes after that
LOST_MS: Final = 200  # a time within the faults of `lose_messages`
DRIFT_PPM: Final = 30_000  # With exact clocks, TCP would repeat on an old and a new connection in step.
RUNNING_JOBS: Final = 3
SLOTS: Final = RUNNING_JOBS + 2


def trial(seed: int) -> Case:
    """Return a run whose clients have one address or three. A worker may be inside a member."""
    draw = Stream(seed, "kind of wait trial")
    members = draw.choice((1, 3, 3))
    kinds = OF_ANY_CLUSTER + BETWEEN_MEMBERS if members > 1 else OF_ANY_CLUSTER
    plan = _Plan(seed, members, workers=draw.choice((1, 1, 2)))
    if draw.below(2):
        plan.add_drawn_fault(0, kinds, draw.choice((Target.LEADER, Target.ANY)))
    elif members > 1:
        plan.add_drawn_fault(0, DEPOSING, Target.LEADER)
    else:
        plan.outlast_patience()
    for _ in range(draw.choice((0, 0, 1, 2))):
        plan.add_drawn_fault(draw.below(plan.healed + 2_000), kinds, draw.choice((Target.LEADER, Target.ANY)))
    if members > 1 and not draw.below(3):
        plan.add_snapshots()
    if not draw.below(3):
        plan.add_commands_in_flight()
    if draw.below(2):
        plan.add_cancellations([plan.moment() for _ in range(RUNNING_JOBS)])
    if not draw.below(3):
        plan.add_locks()
    if not draw.below(5):
        plan.add_fetches()
    if draw.below(2):
        plan.enqueue(plan.moment())
    return plan.case(is_embedded=members > 1 and not draw.below(4))


def worker_follows_its_leader(seed: int) -> Case:
    """Return a run in which an idle worker moves on, and its former member reports it as gone."""
    plan = _Plan(seed, members=3, workers=1)
    plan.add_fault(0, F.TRANSFER, 1, Target.FOLLOWER)
    return plan.case()


def suspended_twice(seed: int) -> Case:
    """Return a run in which workers go from a frozen leader through a follower to the new leader,
    and both members report them as gone. With an uneven network and a very fast disk, a worker now
    and then reads of the first suspension together with the answer to its renewal."""
    plan = _Plan(seed, members=3, workers=8)
    plan.add_fault(0, F.PAUSE, 5_000, Target.LEADER)
    plan.add_commands_in_flight()
    case = plan.case(timings=("default",))
    disk = replace(case.disk, median_ns=MS // 50)
    return replace(case, network=NetworkKnobs("exponential", MS), disk=disk)


def leader_stays_cut_off(seed: int) -> Case:
    """Return a run in which an idle worker reaches all members, but its own reaches no other."""
    plan = _Plan(seed, members=3, workers=1)
    plan.add_fault(0, F.ISOLATE, SILENT_QUIET_MS + LATE_MS, Target.LEADER)
    plan.healed = 0
    return plan.case()


def cancelled_while_cut_off(seed: int) -> Case:
    """Return a run in which a connection breaks, with the cancellation of a job in it."""
    plan = _Plan(seed, members=1, workers=1)
    plan.lose_messages()
    plan.add_cancellations([LOST_MS])
    return plan.case()


def granted_while_cut_off(seed: int) -> Case:
    """Return a run in which a connection breaks, with the grants of a job and a lock in it."""
    plan = _Plan(seed, members=1, workers=1)
    plan.lose_messages()
    plan.enqueue(LOST_MS)
    plan.add_lock(0, LOST_MS)
    return plan.case()


def replaced_connections(seed: int) -> Case:
    """Return a run in which jobs are cancelled after their workers have replaced a connection."""
    plan = _Plan(seed, members=1, workers=RUNNING_JOBS)
    plan.outlast_patience()
    plan.add_cancellations([plan.healed + 1_000] * RUNNING_JOBS)
    return plan.case()


class _Plan:
    """Collects the faults of one run, and then its operations. Times are milliseconds from the
    first fault. At the time `healed`, the last fault begins or ends."""

    def __init__(self, seed: int, members: int, workers: int) -> None:
        self.healed = 0
        self._seed = seed
        self._members = members
        self._workers = workers
        self._caller = workers + 1
        self._draw = Stream(seed, "wait trial")
        self._ops: list[Op] = []
        self._faults: list[Fault] = []
        self._lasting: Fault | None = None

    def case(
        self, *, is_embedded: bool = False, timings: Sequence[str] = ("default", "default", "fast")
    ) -> Case:
        """Return the run. Its last jobs need every slot, so that each worker must take some."""
        # The caller finds a member that works.
        self._ops.append(IncrementOp(_at(self._late - 10_000), self._caller))
        for _ in range(1 if self._workers == 1 else self._workers * SLOTS):
            self.enqueue(self._late)
        draw = self._draw
        chaos_ns = (START_MS + self._end) * MS
        lasting = [replace(self._lasting, for_ns=chaos_ns - self._lasting.at_ns)] if self._lasting else []
        jobs = JobsKnobs(
            clients=self._caller,
            colocated=int(is_embedded),
            visitors=1,
            ttl_ms=draw.choice(LEASES_MS),
            slots=SLOTS,
            work_ms=0,
            reliable=True,
            endless_ppm=MILLION,  # Jobs work until the end, because a report would be a command.
            timing=draw.choice(timings),
        )
        case = Case(
            JobsOnStack(voters=self._members, ops=by_time(self._ops), jobs=jobs),
            self._seed,
            chaos_ns=chaos_ns,
            calm_ns=CALM_NS,
            network=NetworkKnobs("normal", MS),
            disk=DiskKnobs("normal", MS // 2, files=True, segment_bytes=1 << 16),
            clocks=tuple(ClockKnobs(-draw.below(DRIFT_PPM)) for _ in range(self._members + self._caller)),
            plan=by_time((*self._faults, *lasting)),
        )
        return without_idle_faults(case)

    @property
    def _late(self) -> int:
        is_silent = self._lasting or any(fault.kind not in AUDIBLE for fault in self._faults)
        return self.healed + (SILENT_QUIET_MS if is_silent else QUIET_MS)

    @property
    def _end(self) -> int:
        return self._late + LATE_MS

    # ------------------------------------------------------------------ what happens

    def add_fault(
        self, at: int, kind: FaultKind, length: int, target: Target = Target.ANY, **fields: Any
    ) -> None:
        self._faults.append(Fault((START_MS + at) * MS, kind, length * MS, target, **fields))
        self.healed = max(self.healed, at + length)

    def add_drawn_fault(self, at: int, kinds: Sequence[FaultKind], target: Target) -> None:
        draw = self._draw
        kind = draw.choice(kinds)
        node = draw.between(1, self._members)
        length = 1 if kind in INSTANT else draw.between(*draw.choice(LENGTHS_MS))
        if kind in OF_CLIENTS:
            self.add_fault(at, kind, length, client=draw.between(1, self._workers))
        elif self._members > 1 and kind in MAY_LAST and not self._lasting and not draw.below(3):
            self._lasting = Fault((START_MS + at) * MS, kind, MS, target, node)
            self.healed = max(self.healed, at)
        else:
            self.add_fault(at, kind, length, target, node=node)

    def outlast_patience(self) -> None:
        """Workers wait for an answer until they dial again. Both connections get through."""
        self.add_fault(0, F.LINE_STALL, self._draw.between(3_500, 6_000))
        for worker in range(1, self._caller):
            self._ops.append(IncrementOp(_at(1), worker, patience_ms=30_000))

    def lose_messages(self) -> None:
        """What is sent to the first worker at `LOST_MS` never arrives."""
        self.add_fault(0, F.CLIENT_ISOLATE, 500, client=1)
        self.add_fault(400, F.LINE_RESET, 1)

    def add_snapshots(self) -> None:
        """The members discard the entries that one of them has missed."""
        for node in range(1, self._members + 1):
            self.add_fault(self.healed - 10, F.SNAPSHOT, 1, node=node)

    def add_commands_in_flight(self) -> None:
        for worker in range(1, self._caller):
            self._ops.append(IncrementOp(_at(self._draw.choice((-1, 1, 300))), worker, patience_ms=30_000))

    # ------------------------------------------------------------------ who waits

    def moment(self) -> int:
        """Return a time during the faults, soon after them, or long after them."""
        draw = self._draw
        during = draw.below(self.healed + 1)
        after = self.healed + draw.below(draw.choice((200, 3_000)))
        return draw.choice((during, during, after, after, self._late))

    def enqueue(self, at: int) -> None:
        self._ops.append(EnqueueOp(_at(at), self._caller))

    def add_cancellations(self, times: Sequence[int]) -> None:
        for number, at in enumerate(times):
            self.enqueue(-2_000)
            self._ops.append(JobOp(_at(at), K.DELETE, self._caller, job=number))

    def add_locks(self) -> None:
        for resource, released in enumerate((self.moment(), self.moment(), self._late)):
            self.add_lock(resource, released)

    def add_lock(self, resource: int, released: int) -> None:
        self._ops.append(LockOp(_at(-1_000), self._caller, resource=resource, hold_ms=1_000 + released))
        self._ops.append(
            LockOp(_at(-500), 1, resource=resource, wait_for_ms=self._end, hold_ms=self._end - released)
        )

    def add_fetches(self) -> None:
        for offered in (self.moment(), self._late):
            self._ops.append(FetchOp(_at(-500), 1, wait_for_ms=self._end, work_ms=1))
            self._ops.append(DrawnOp(_at(offered), K.OFFER, self._caller))


def _at(ms: int) -> int:
    return (START_MS + ms) * MS
