"""Defines the subjects that run quorker's cluster. `case_keys` describes their settings.

                        on the core engine      on the stack engine
    quorker's tests     BareRaft, JobsOnCore    JobsOnStack, BuiltInApp
    a `Simulation`      SimulationOnCore        SimulationOnStack
    a `[cluster]`                               Deployment

`StoreAlone` needs no engine. The other classes here hold what several subjects share.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, Self, cast

from quorker_core.timing import TIMINGS, Profile, election_range_ms
from quorker_sim.cases.case import CALM_NS
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cases.fault_rules import DAMAGE, HARMFUL, NO_KNOWN_HOLDER, ONLY_HOSTS_ARE_BUSIEST
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SWITCHES, On, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.fields import HOUR_NS
from quorker_sim.cases.subjects import Subject, UsersSimulation
from quorker_sim.cluster.cases.broken_guarantees import breach_label
from quorker_sim.cluster.cases.knobs import (
    DeploymentKnobs,
    JobsKnobs,
    MachineKnobs,
    RaftKnobs,
    RoundTrip,
    SizeKnobs,
    StoreKnobs,
)
from quorker_sim.cluster.cases.operations import (
    HOLD_MS,
    AppOp,
    DeploymentOp,
    FetchOp,
    LockOp,
    MemberOp,
    Move,
    Op,
    RaftOp,
)
from quorker_sim.cluster.cases.oracle_names import OF_RAFT, consequences_of
from quorker_sim.world.process_ids import ProcessId, client_id, member_id
from quorker_sim.world.units import MS
from quorker_sim.world.violation import plain_name

K = FaultKind
OVERLAPPING_ON_STACK: Final = OF_SWITCHES | {
    K.CRASH, K.SILENT_CRASH, K.CLIENT_CRASH, K.POWER_CUT, K.THROTTLE, K.SLOW_PAIR,
}  # fmt: skip
SHORT_WORK_MS: Final = 5_000
LONGEST_WORK_NS: Final = 2 * HOUR_NS  # A deployment is followed for this long after its last line.


OF_ANY_CODE: Final = ("exception", "liveness", "event budget")
"""In a `Simulation`, the user's own code can break these guarantees."""
ONLY_OF_QUORKER: Final = frozenset(map(plain_name, OF_RAFT)) - {"replicas are equal"}
"""These guarantees judge only quorker's code. A user's state machine can make replicas differ."""


class OfQuorker(Subject):
    """Runs quorker's own code, which quorker's oracles judge."""

    @classmethod
    def like(cls, other: object) -> Self:
        """Return a subject with those settings of `other` that it has too."""
        own = {each.name: getattr(other, each.name, None) for each in fields(cast("Any", cls))}
        return cls(**{name: value for name, value in own.items() if value is not None})

    def breach_label(self, oracle: str) -> str:
        return breach_label(oracle)

    def consequences_of(self, oracle: str) -> Sequence[str]:
        return consequences_of(oracle)

    def blames_quorker(self, oracle: str) -> bool:
        return True


@dataclass(frozen=True, kw_only=True)
class StoreAlone(OfQuorker):
    """One job store applies drawn moves, without Raft or a network."""

    store: StoreKnobs = field(default_factory=StoreKnobs)
    moves: tuple[Move, ...] = ()
    sizes: SizeKnobs = field(default_factory=SizeKnobs)

    @property
    def node_count(self) -> int:
        return 1

    @property
    def clients(self) -> int:
        return 0


@dataclass(frozen=True, kw_only=True)
class Members(OfQuorker):
    """Has members, a network and faults in simulated time."""

    voters: int = 3
    spares: int = 0
    machine: MachineKnobs = field(default_factory=MachineKnobs)
    ops: tuple[Op, ...] = ()
    timing: str = ""
    thorough: bool = False
    prompt: bool = False

    @property
    def node_count(self) -> int:
        return self.voters + self.spares

    @property
    @abstractmethod
    def election_timeout_ms(self) -> int: ...

    @property
    def overlapping(self) -> frozenset[FaultKind]:
        """Return the kinds of faults that end with the last of them if they overlap."""
        return frozenset()

    @property
    def processes_of_clients(self) -> list[ProcessId]:
        """Return the process in which each client lives: its member's, such as n1, or its own."""
        return []

    @property
    def process_names(self) -> list[ProcessId]:
        members = map(member_id, range(1, self.node_count + 1))
        return [*dict.fromkeys([*members, *self.processes_of_clients])]

    def ops_of[T: Op](self, record: type[T]) -> list[T]:
        """Return the operations that have this record."""
        return [op for op in self.ops if isinstance(op, record)]

    def waiting_ns(self, calm_ns: int) -> int:
        """Return how much longer than `calm_ns` the recovery may take."""
        return 0

    def request_times(self) -> list[int]:
        return [*super().request_times(), *(op.at_ns for op in self.ops)]

    def retimed(self, new_time: Callable[[int], int]) -> Self:
        ops = tuple(replace(op, at_ns=new_time(op.at_ns)) for op in self.ops)
        return replace(super().retimed(new_time), ops=ops)

    def until(self, end_ns: int) -> Self:
        return replace(super().until(end_ns), ops=tuple(op for op in self.ops if op.at_ns <= end_ns))

    def why_idle(self, fault: Fault, disk: DiskKnobs) -> Iterator[str]:
        yield from self._why_not_offered(fault)
        if fault.kind in DAMAGE and disk.files and self.spares:
            yield (
                f"kind: {fault.kind} strikes no files where the membership can change; "
                "leave spares or disk.files out"
            )

    def _why_not_offered(self, fault: Fault) -> Iterator[str]:
        """Yield a reason if the fault has a step or a target that only users' code has."""
        if fault.waits:
            yield (
                f"step: this {fault.kind} waits for a step of Programs or Hosts; "
                "add their simulation, or leave it out"
            )
        if fault.target is Target.BUSIEST:
            yield ONLY_HOSTS_ARE_BUSIEST
        if fault.host or fault.others:
            yield "host: only the Programs of a simulation have hosts with names; use the numbers of nodes"
        if fault.target is Target.HOLDER and fault.kind not in OF_CLIENTS:
            kinds = ", ".join(sorted(OF_CLIENTS))
            yield (
                f"target: the holder of a job is a client, which {fault.kind} cannot strike; "
                f"use one of: {kinds}"
            )
        elif fault.target is Target.HOLDER and fault.client:
            yield f'target: "holder" contradicts client {fault.client}; leave one of the two out'


@dataclass(frozen=True, kw_only=True)
class WithClients(Members):
    jobs: JobsKnobs = field(default_factory=JobsKnobs)

    @property
    def clients(self) -> int:
        return self.jobs.clients

    @property
    def processes_of_clients(self) -> list[ProcessId]:
        numbers = range(1, self.jobs.clients + 1)
        return [member_id(each) if each <= self.jobs.colocated else client_id(each) for each in numbers]

    def struck_client(self, fault: Fault) -> int:
        """Without `client`, any `node` chooses some client, preferably one that has a process of
        its own."""
        jobs = self.jobs
        return fault.client or 1 + max(fault.node % jobs.clients, min(jobs.colocated, jobs.clients - 1))

    def waiting_ns(self, calm_ns: int) -> int:
        """When all faults end, a worker may have just begun a job, and a dead worker may still
        have its lease. The cluster can only wait for both. Cases with short jobs and short leases
        keep their limits, and so do their saved failures."""
        jobs = self.jobs
        # A new leader renews all sessions, so that of a dead client may last twice its time to
        # live.
        longest_ns = (jobs.work_ms * (1 if jobs.reliable else 4) + 2 * jobs.ttl_ms) * MS
        outlasts_default = longest_ns >= calm_ns == CALM_NS
        fetches = (op.wait_for_ms + max(op.work_ms, HOLD_MS) for op in self.ops_of(FetchOp))
        locks = (op.wait_for_ms + op.hold_ms * (1 + op.wait) for op in self.ops_of(LockOp))
        script_ms = max([0, *fetches, *locks])
        if script_ms > SHORT_WORK_MS:
            return longest_ns + script_ms * MS
        return longest_ns if outlasts_default or jobs.work_ms > SHORT_WORK_MS else 0


@dataclass(frozen=True, kw_only=True)
class SimulationOnCluster(UsersSimulation, WithClients):
    """A user's `Simulation` has quorker's members and clients, or hosts in their places."""

    ops: tuple[MemberOp, ...] = ()

    @property
    def first_nodes(self) -> int:
        return self.voters

    def without_changes(self) -> Self:
        return replace(self, ops=(), spares=0)

    def with_usual_settings(self) -> Self:
        return type(self)(
            voters=self.voters,
            simulation=self.simulation,
            resets_clocks=self.resets_clocks,
            monotonic_restarts=self.monotonic_restarts,
        )

    def waiting_ns(self, calm_ns: int) -> int:
        return 0

    def _why_not_offered(self, fault: Fault) -> Iterator[str]:
        if fault.target is Target.HOLDER:
            yield NO_KNOWN_HOLDER

    def consequences_of(self, oracle: str) -> Sequence[str]:
        return () if oracle in OF_ANY_CODE else super().consequences_of(oracle)

    def blames_quorker(self, oracle: str) -> bool:
        """Another guarantee may have found such a bug too, but only the user knows that."""
        return oracle in ONLY_OF_QUORKER


# ---------------------------------------------------------------------- on the core engine


@dataclass(frozen=True, kw_only=True)
class OnCore(Members):
    raft: RaftKnobs = field(default_factory=RaftKnobs)
    sizes: SizeKnobs = field(default_factory=SizeKnobs)
    dead_in_calm: int = 0
    steady: bool = False

    @property
    def election_timeout_ms(self) -> int:
        return self.raft.election_ms

    def why_idle(self, fault: Fault, disk: DiskKnobs) -> Iterator[str]:
        if On.CORE not in rule_of(fault.kind).on and not fault.waits:
            yield f"kind: {fault.kind} strikes the stack engine only; add real = true, or simulate an App"
        yield from super().why_idle(fault, disk)


@dataclass(frozen=True, kw_only=True)
class BareRaft(OnCore):
    """Raft members without a job store get proposals, reads and changes of their membership."""

    ops: tuple[RaftOp, ...] = ()

    @property
    def clients(self) -> int:
        return 0

    def why_idle(self, fault: Fault, disk: DiskKnobs) -> Iterator[str]:
        yield from super().why_idle(fault, disk)
        reasons = {
            "sessions": "closes sessions, and only a job store has them; add [jobs], or use crash",
            "clients": "is about clients of a job store; add [jobs]",
            "wall clocks": "changes nothing for Raft, which looks at no wall clock; add [jobs]",
        }
        if reason := reasons.get(rule_of(fault.kind).of):
            yield f"kind: {fault.kind} {reason}"


@dataclass(frozen=True, kw_only=True)
class ClientsOnCore(OnCore, WithClients):
    pass


class JobsOnCore(ClientsOnCore):
    """Stand-ins of clients and workers use members with a job store."""


@dataclass(frozen=True, kw_only=True)
class SimulationOnCore(SimulationOnCluster, ClientsOnCore):
    """A user's state machine. A file with `voters` can also be one of `Hosts`."""

    @property
    def overlapping(self) -> frozenset[FaultKind]:
        return OF_SWITCHES


# ---------------------------------------------------------------------- on the stack engine


@dataclass(frozen=True, kw_only=True)
class OnStack(WithClients):
    election_ms: int = 0  # 0: that of the timing profile
    rejoin_if_empty: bool = False
    fast_periods: bool = False

    @property
    def packages(self) -> tuple[str, ...]:
        return *super().packages, "quorker_transport", "quorker"

    def survivable(self, plan: Sequence[Fault]) -> Sequence[Fault]:
        """Real members survive only one loss of data."""
        loss = next((fault for fault in plan if fault.kind in HARMFUL), None)
        return [fault for fault in plan if fault is loss or fault.kind not in HARMFUL]

    @property
    def profile(self) -> Profile:
        return "default" if self.jobs.timing == "default" else "fast"

    @property
    def takes_election_ms(self) -> bool:
        """Return whether real members can use `election_ms`."""
        shortest_ms, longest_ms = election_range_ms(self.profile)
        return bool(self.timing) and shortest_ms <= self.election_ms <= longest_ms

    @property
    def election_timeout_ms(self) -> int:
        return self.election_ms if self.takes_election_ms else TIMINGS[self.profile].election_ms

    @property
    def member_lease_ms(self) -> int:
        """Return the lease of a member with a worker inside. Only a case with `timing` changes that
        of the profile, because other cases have short leases that are meant for the stand-ins."""
        return self.jobs.ttl_ms if self.timing else TIMINGS[self.profile].session_ttl_ms

    @property
    def last_worker(self) -> int:
        """Return the number of the last client with the lease of a worker."""
        return self.clients

    @property
    def skips_missed_faults(self) -> bool:
        """Return whether a fault that finds its process down has no end either."""
        return False


@dataclass(frozen=True, kw_only=True)
class JobsOnStack(OnStack):
    """Real clients send plain commands, and real workers run their jobs."""

    restores: bool = False
    disk_trial: bool = False
    keep_going: bool = False


@dataclass(frozen=True, kw_only=True)
class BuiltInApp(JobsOnStack):
    """An App of the simulator, and an operator, use the public API."""

    ops: tuple[AppOp, ...] = ()


@dataclass(frozen=True, kw_only=True)
class SimulationOnStack(SimulationOnCluster, OnStack):
    """A user's App or `Programs`. Without an App, `voters` counts the hosts."""

    waits_for_servers: bool = False
    counts_calls: bool = False
    loses_commits: bool = False

    @property
    def overlapping(self) -> frozenset[FaultKind]:
        return OVERLAPPING_ON_STACK

    def with_usual_settings(self) -> Self:
        return replace(
            super().with_usual_settings(),
            waits_for_servers=self.waits_for_servers,
            counts_calls=self.counts_calls,
            loses_commits=self.loses_commits,
        )

    def _why_not_offered(self, fault: Fault) -> Iterator[str]:
        if fault.target is Target.BUSIEST:
            yield ONLY_HOSTS_ARE_BUSIEST
        yield from super()._why_not_offered(fault)

    @property
    def skips_missed_faults(self) -> bool:
        return not self.cold_start


@dataclass(frozen=True, kw_only=True)
class Deployment(OnStack):
    """A file with `[cluster]` asks what production will do, and its run does only what it says."""

    ops: tuple[DeploymentOp, ...] = ()
    deployment: DeploymentKnobs = field(default_factory=DeploymentKnobs)
    round_trips: tuple[RoundTrip, ...] = ()
    keep_going: bool = False

    @property
    def overlapping(self) -> frozenset[FaultKind]:
        return OVERLAPPING_ON_STACK | {K.CLOCK_RATE, K.CLIENT_CLOCK_RATE}

    @property
    def imported(self) -> str:
        app = ",".join((self.deployment.app, *self.deployment.versions))
        folder = self.deployment.folder
        return f"{folder}/{app}" if app and folder != "." else app

    @property
    def last_worker(self) -> int:
        return self.clients - 1

    @property
    def without(self) -> tuple[str, ...]:
        return self.deployment.without

    def waiting_ns(self, calm_ns: int) -> int:
        return LONGEST_WORK_NS
