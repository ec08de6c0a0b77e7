"""Measures how long two processes believe to hold one job when a wall clock is wrong.

A worker with a slow wall clock is cut off while it works. With log time, wall clocks decide
nothing. With submitter time, as in job stores on SQL, commands carry the sender's wall clock and
the leader compares it with its own. The worker stops by its monotonic clock, at `LEASE_SHARE` of
the lease after its last renewal.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from enum import StrEnum
from itertools import product
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.jobs.kernel.store import KernelStore
from quorker_core.member.replica import Replica
from quorker_core.packing import Decoded
from quorker_core.session_terms import LEASE_SHARE
from quorker_core.wire.records import group_names
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.network.connection import SimConnection
from quorker_sim.oracles.overlapping_holders import Beliefs, Believer
from quorker_sim.stories.ending import collection_paused
from quorker_sim.stories.trace import Trace
from quorker_sim.verification.mutants.mutant import Original, around
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.units import MS

LEASE_MS: Final = 1_000
LEASE_MAX_MS: Final = 60_000
CUTS: Final = 4
LEASES_PER_CUT: Final = 3
HOLDER: Final = 3  # the member that is cut off with its client


class LeaseTime(StrEnum):
    """Selects the clock by which leases expire: log time, or the wall clock of the command's
    sender."""

    LOG = "log"
    SUBMITTER = "submitter"


@dataclass(frozen=True, slots=True)
class Overlap:
    """Holds the result of one lease experiment. `overlap_ms` is the longest time for which two
    running processes both believed that they held the same job."""

    lease_time: LeaseTime
    skew_ms: int
    seed: int
    overlap_ms: float
    handovers: int
    lease_ms: int = LEASE_MS


def bound_ms(lease_time: LeaseTime, skew_ms: int, lease_ms: int = LEASE_MS) -> float:
    """Return the longest time for which two processes can believe that they hold the same job, if
    the holder's wall clock is `skew_ms` behind.

    If leases use the sender's wall clock, the lease ends `lease - skew` after its renewal, but the
    holder keeps working for `LEASE_SHARE` of the lease. With log time the holder always stops
    before the lease ends.
    """
    if lease_time is LeaseTime.LOG:
        return 0.0
    believed = lease_ms * LEASE_SHARE
    return max(0.0, believed - max(0, lease_ms - skew_ms))


def measure(
    lease_time: LeaseTime, skews_ms: Iterable[int], seeds: Iterable[int], lease_ms: int = LEASE_MS
) -> Iterator[Overlap]:
    """Run the lease experiment for each clock skew with each seed. For each run, yield how long two
    processes both believed that they held the same job.

    Args:
        lease_time: The clock by which leases expire.
        skews_ms: How far the wall clock of the first holder is behind.
        seeds: The seeds of the runs.
        lease_ms: The lease, from one second to one minute. The other times grow with it.
    """
    if not LEASE_MS <= lease_ms <= LEASE_MAX_MS:
        raise InvalidInput(f"lease_ms is {lease_ms}: it must be from {LEASE_MS} to {LEASE_MAX_MS}")
    for skew_ms, seed in product(skews_ms, seeds):
        yield measure_one(lease_time, skew_ms, seed, lease_ms)


def measure_one(lease_time: LeaseTime, skew_ms: int, seed: int, lease_ms: int = LEASE_MS) -> Overlap:
    case = holder_cut_off(skew_ms, seed, lease_ms)
    expiry_rule = nullcontext() if lease_time is LeaseTime.LOG else submitter_time()
    with expiry_rule, collection_paused():
        cluster = JobsCluster(case, Trace())
        cluster.jobs.judges_time = False  # these checks assume log time, which this experiment replaces
        cluster.jobs.model = cluster.jobs.late_ends = None
        beliefs = cluster.beliefs = MeasuredBeliefs(cluster.world)
        cluster.jobs.on_revoked = beliefs.revoke
        cluster.suffer()
    return Overlap(lease_time, skew_ms, seed, beliefs.longest_ns / MS, beliefs.handovers, lease_ms)


def holder_cut_off(skew_ms: int, seed: int, lease_ms: int = LEASE_MS) -> Case[JobsOnCore]:
    """Return a case of three members with a client each. One member is cut off repeatedly while its
    client works."""
    lease_ns = lease_ms * MS
    cut_ns = LEASES_PER_CUT * lease_ms * MS
    start_ns = lease_ns + 4 * skew_ms * MS  # The clock skew only affects leases that are old enough.
    cuts = tuple(
        Fault(start_ns + number * 2 * cut_ns, FaultKind.ISOLATE, cut_ns, Target.ANY, HOLDER)
        for number in range(CUTS)
    )
    end_ns = start_ns + 2 * CUTS * cut_ns
    jobs = tuple(EnqueueOp(at, 1, priority=-1) for at in range(lease_ns // 2, end_ns, lease_ns // 4))
    return Case(
        JobsOnCore(
            raft=RaftKnobs(election_ms=lease_ms * 15 // 100, heartbeat_ms=lease_ms * 3 // 100),
            ops=jobs,
            jobs=JobsKnobs(
                clients=3,
                colocated=3,
                ttl_ms=lease_ms,
                retransmit_ms=lease_ms * 15 // 100,
                stuck_ms=lease_ms * 4 // 10,
                slots=4,
                work_ms=lease_ms * 4 // 10,
            ),
        ),
        seed=seed,
        chaos_ns=end_ns,
        events_max=1_000_000,
        clocks=tuple(ClockKnobs(0, -skew_ms if node == HOLDER else 0) for node in (1, 2, 3)),
        plan=cuts,
    )


class MeasuredBeliefs(Beliefs):
    """Measures for how long two processes both believe that they hold the same lease, instead of
    raising a violation."""

    def __init__(self, world: SimWorld) -> None:
        super().__init__(world)
        self.longest_ns = 0
        self.handovers = 0
        # When each holder got its lease, by resource and token.
        self._believed: dict[str, dict[int, int]] = {}
        self._tokens: dict[str, int] = {}

    def hold(self, what: str, token: int, holder: Believer, *, may_overlap: bool = False) -> None:
        del holder, may_overlap
        if what in self._tokens:
            self.handovers += 1
        self._tokens[what] = token
        self._believed.setdefault(what, {})[token] = self._world.run_ns()

    def revoke(self, what: str, token: int) -> None:
        self.let_go(what, token)

    def let_go(self, what: str, token: int) -> None:
        """Record that a holder has given up its lease. Until now it has overlapped with every later
        holder."""
        held = self._believed.get(what, {})
        since = held.pop(token, None)
        if since is None:
            return
        for later in held.values():
            self.longest_ns = max(self.longest_ns, self._world.run_ns() - max(later, since))

    def forget(self, holder: Believer) -> None:
        del holder


# ---------------------------------------------------------------------- submitter time


@contextmanager
def submitter_time() -> Generator[None]:
    """Make leases expire by wall clocks in this block. The sender's clock dates each renewal, and
    the leader's clock decides when the lease has expired."""
    stamps: dict[tuple[int, int], int] = {}

    def on_submit(submit: Original, self: MemberNode, connection: SimConnection, group: bytes) -> None:
        session_id, seqs = group_names(group)
        wall_ms = self.clock.wall_ms(self.world.kernel.now) - EPOCH_MS
        for seq in seqs:
            stamps.setdefault((session_id, seq), wall_ms)
        submit(self, connection, group)

    def apply_commands(
        renew: Original, self: KernelStore, session_id: int, acked_below: int, numbered: Decoded
    ) -> None:
        session = self.sessions.get(session_id)
        before = None if session is None else session.expires_lt
        renew(self, session_id, acked_below, numbered)
        session = self.sessions.get(session_id)
        if session is not None and before is not None:
            sent = max((stamps.get((session_id, seq), 0) for seq, _ in numbered), default=0)
            session.expires_lt = max(before, sent + session.ttl_ms)

    def latest_stamp(stamp: Callable[..., tuple[int, int]], self: Replica) -> tuple[int, int]:
        lt, wt = stamp(self)
        return max(lt, self.wall_ms - EPOCH_MS), wt

    with ExitStack() as undo:
        around(MemberNode, "on_submit", on_submit).apply(undo)
        around(KernelStore, "_apply_session_commands", apply_commands).apply(undo)
        around(Replica, "_latest_stamp", latest_stamp).apply(undo)
        yield
