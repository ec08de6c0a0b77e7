"""Plans the runs that leave nothing to a timer, and so test that nobody is left waiting [A4].

With a lease of a second, the next renewal repairs whatever a fault has lost, before anybody can
notice. These runs have leases of minutes, for which `troubles.py` also stretches other timers:

1. Workers run jobs, or wait for a lock or a fetch. Any command of a worker would repair as much as
   a renewal, so each run has only some of these.
2. A few faults strike, of which some never end. Meanwhile, a caller that is no worker enqueues and
   cancels jobs, offers others and releases locks.
3. Nothing happens until the guarantee applies again. Then the caller makes more work of each kind.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from quorker_sim.cases.case import (
    Case,
    ClockKnobs,
    DiskKnobs,
    Fault,
    FaultKind,
    JobsKnobs,
    NetworkKnobs,
    Op,
    OpKind,
    Target,
    by_time,
)
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.cases.real_stack import CALM_NS
from quorker_sim.world.kernel import MS
from quorker_sim.world.randomness import MILLION, Stream

F, K = FaultKind, OpKind
OF_ANY_CLUSTER: Final = (
    F.CLIENT_ISOLATE, F.CLIENT_PAUSE, F.CLIENT_CRASH, F.LINE_RESET, F.LINE_STALL, F.LINE_DROP, F.CRASH,
    F.SILENT_CRASH, F.STOP, F.PAUSE, F.DISK_STALL,
)  # fmt: skip
BETWEEN_MEMBERS: Final = (
    F.CRASH, F.PAUSE, F.ISOLATE, F.DEAF, F.MUTE, F.LINK, F.TRANSFER, F.CONNECTION_RESET, F.POWER_CUT,
)  # fmt: skip
MAY_LAST: Final = (F.CRASH, F.SILENT_CRASH, F.PAUSE, F.ISOLATE, F.DEAF, F.MUTE, F.LINK, F.LINE_STALL)
LEASES_MS: Final = (180_000, 600_000)  # No renewal is due before the run ends.
LENGTHS_MS: Final = ((20, 1_000), (1_000, 6_000), (3_500, 6_000), (14_000, 18_000))
"""A fault ends unnoticed, outlasts a client's patience, or outlasts that of a silent connection."""
START_MS: Final = 6_000  # By then, clients have moved to the leader. The times below count from here.
QUIET_MS: Final = 30_500  # a little more than the guarantee asks for
LATE_MS: Final = 3_000  # for the work that comes after that
DRIFT_PPM: Final = 30_000  # With exact clocks, TCP would repeat on the old and the new connection in step.
RUNNING_JOBS: Final = 3
SLOTS: Final = RUNNING_JOBS + 2


def waits_at_one_address(seed: int) -> Case:
    """Return a run with one member, whose clients have no other address to turn to."""
    return _Trial(seed, 1, OF_ANY_CLUSTER).planned()


def waits_at_three_addresses(seed: int) -> Case:
    """Return a run with three members, of which one may have a worker inside it."""
    return _Trial(seed, 3, OF_ANY_CLUSTER + BETWEEN_MEMBERS).planned()


class _Trial:
    """Builds one run. Times are milliseconds from the first fault."""

    def __init__(self, seed: int, members: int, kinds: Sequence[FaultKind]) -> None:
        self._seed = seed
        self._members = members
        self._draw = Stream(seed, "wait trial")
        self._workers = self._draw.choice((1, 1, 2))
        self._caller = self._workers + 1
        self._ops: list[Op] = []
        self._plan: list[Fault] = []
        self._lasting: list[Fault] = []
        self._healed = 0
        if members == 1 and self._draw.below(2):
            self._outlast_patience()
        else:
            self._add_fault(0, kinds)
        for _ in range(self._draw.choice((0, 0, 1, 2))):
            self._add_fault(self._draw.below(self._healed + 2_000), kinds)
        self._late = self._healed + QUIET_MS
        self._end = self._late + LATE_MS

    def planned(self) -> Case:
        draw = self._draw
        if self._members > 1 and not draw.below(3):
            self._add_snapshots()
        self._add_commands_in_flight()
        if draw.below(3):
            self._add_cancellations()
        if not draw.below(3):
            self._add_locks()
        if not draw.below(5):
            self._add_fetches()
        self._add_jobs()
        chaos_ns = (START_MS + self._end) * MS
        lasting = (replace(each, for_ns=chaos_ns - each.at_ns) for each in self._lasting)
        jobs = JobsKnobs(
            clients=self._caller,
            colocated=int(self._members > 1 and not draw.below(4)),
            visitors=1,
            ttl_ms=draw.choice(LEASES_MS),
            slots=SLOTS,
            work_ms=0,
            reliable=True,
            endless_ppm=MILLION,  # Jobs work until the end, because a report would be a command.
            timing=draw.choice(("default", "default", "fast")),
        )
        case = Case(
            self._seed,
            self._members,
            chaos_ns=chaos_ns,
            calm_ns=CALM_NS,
            network=NetworkKnobs("normal", MS),
            disk=DiskKnobs("normal", MS // 2, files=True, segment_bytes=1 << 16),
            clocks=tuple(ClockKnobs(-draw.below(DRIFT_PPM)) for _ in range(self._members + self._caller)),
            plan=by_time((*self._plan, *lasting)),
            ops=by_time(self._ops),
            jobs=jobs,
            real=True,
        )
        return without_idle_faults(case)

    # ------------------------------------------------------------------ what happens

    def _add_fault(self, at: int, kinds: Sequence[FaultKind]) -> None:
        draw = self._draw
        kind = draw.choice(kinds)
        length = draw.between(*draw.choice(LENGTHS_MS))
        if kind in (F.LINE_RESET, F.LINE_DROP, F.TRANSFER, F.CONNECTION_RESET):
            length = 1
        fault = Fault(
            (START_MS + at) * MS,
            kind,
            length * MS,
            draw.choice((Target.LEADER, Target.ANY)),
            draw.between(1, self._members),
        )
        if kind in OF_CLIENTS:
            fault = replace(fault, target=Target.ANY, client=draw.between(1, self._workers))
        if self._members > 1 and kind in MAY_LAST and not self._lasting and not draw.below(3):
            self._lasting.append(fault)
            length = 0
        else:
            self._plan.append(fault)
        self._healed = max(self._healed, at + length)

    def _outlast_patience(self) -> None:
        """Workers wait for an answer until they dial again, and both connections then get through."""
        self._healed = self._draw.between(3_500, 6_000)
        self._plan.append(Fault(START_MS * MS, F.LINE_STALL, self._healed * MS))
        for worker in range(1, self._caller):
            self._op(1, K.INCREMENT, worker, patience_ms=30_000)

    def _add_snapshots(self) -> None:
        """The members discard the entries that one of them has missed."""
        at_ns = (START_MS + self._healed - 10) * MS
        self._plan += [Fault(at_ns, F.SNAPSHOT, MS, node=node) for node in range(1, self._members + 1)]

    def _add_commands_in_flight(self) -> None:
        """A worker that waits for an answer gives up its connection, which may deliver it later."""
        for worker in range(1, self._caller):
            if self._draw.below(2):
                self._op(self._draw.choice((-1, 1, 300)), K.INCREMENT, worker, patience_ms=30_000)

    # ------------------------------------------------------------------ who waits

    def _add_jobs(self) -> None:
        """The late jobs need every slot, so that one worker cannot stand in for another."""
        if self._draw.below(2):
            self._enqueue(self._moment())
        for _ in range(1 if self._workers == 1 else self._workers * SLOTS):
            self._enqueue(self._late)

    def _add_cancellations(self) -> None:
        for number in range(RUNNING_JOBS):
            self._enqueue(-2_000)
            self._op(self._moment(), K.DELETE, self._caller, job=number)

    def _add_locks(self) -> None:
        for resource, released in enumerate((self._moment(), self._moment(), self._late)):
            self._op(-1_000, K.LOCK, self._caller, resource=resource, hold_ms=1_000 + released)
            self._op(-500, K.LOCK, 1, resource=resource, wait_for_ms=self._end, hold_ms=self._end - released)

    def _add_fetches(self) -> None:
        for offered in (self._moment(), self._late):
            self._op(-500, K.FETCH, 1, wait_for_ms=self._end, work_ms=1)
            self._op(offered, K.OFFER, self._caller)

    def _moment(self) -> int:
        """Return a time during the faults, at their end, soon after it, or long after it."""
        draw = self._draw
        during = draw.below(self._healed + 1)
        after = self._healed + draw.below(draw.choice((200, 3_000)))
        return draw.choice((during, during, after, after, self._late))

    def _enqueue(self, at: int) -> None:
        self._op(at, K.ENQUEUE, self._caller)

    def _op(self, at: int, kind: OpKind, client: int, **fields: Any) -> None:
        self._ops.append(Op((START_MS + at) * MS, kind, client, **fields))
