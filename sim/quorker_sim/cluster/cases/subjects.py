"""Defines the subjects, of which each case has exactly one. `case_keys` describes their settings.

                        on the core engine      on the stack engine
    quorker's tests     BareRaft, JobsOnCore    JobsOnStack, BuiltInApp
    a `Simulation`      SimulationOnCore        SimulationOnStack
    a `[cluster]`                               Deployment

`StoreAlone` needs no engine. The other classes here hold what several subjects share.
"""

from dataclasses import dataclass, field
from typing import Final, TypeVar

from quorker_core.timing import TIMINGS, Profile, election_range_ms
from quorker_sim.cases.case import (
    CALM_NS,
    HOUR_NS,
    Case,
    CustomStep,
    DeploymentKnobs,
    FaultKind,
    JobsKnobs,
    MachineKnobs,
    Move,
    Op,
    RaftKnobs,
    RoundTrip,
    SizeKnobs,
    StoreKnobs,
    Subject,
    Trap,
)
from quorker_sim.cases.fault_table import OF_SWITCHES
from quorker_sim.world.units import MS

K = FaultKind
SHORT_WORK_MS: Final = 5_000
LONGEST_WORK_NS: Final = 2 * HOUR_NS  # A deployment is followed for this long after its last line.


@dataclass(frozen=True, kw_only=True)
class StoreAlone(Subject):
    """One job store applies drawn moves, without Raft or a network."""

    store: StoreKnobs = field(default_factory=StoreKnobs)
    moves: tuple[Move, ...] = ()
    sizes: SizeKnobs = field(default_factory=SizeKnobs)

    has_cluster = False


@dataclass(frozen=True, kw_only=True)
class Members(Subject):
    voters: int = 3
    spares: int = 0
    machine: MachineKnobs = field(default_factory=MachineKnobs)
    ops: tuple[Op, ...] = ()
    timing: str = ""
    thorough: bool = False
    prompt: bool = False


@dataclass(frozen=True, kw_only=True)
class WithClients(Members):
    jobs: JobsKnobs = field(default_factory=JobsKnobs)  # pyright: ignore[reportIncompatibleVariableOverride]

    def waiting_ns(self, calm_ns: int) -> int:
        """When all faults end, a worker may have just begun a job, and a dead worker may still
        have its lease. The cluster can only wait for both. Cases with short jobs and short leases
        keep their limits, and so do their saved failures."""
        jobs = self.jobs
        # A new leader renews all sessions, so that of a dead client may last twice its time to
        # live.
        longest_ns = (jobs.work_ms * (1 if jobs.reliable else 4) + 2 * jobs.ttl_ms) * MS
        outlasts_default = longest_ns >= calm_ns == CALM_NS
        script_ms = max(
            (op.wait_for_ms + max(op.work_ms, op.hold_ms * (1 + op.wait)) for op in self.ops), default=0
        )
        if script_ms > SHORT_WORK_MS:
            return longest_ns + script_ms * MS
        return longest_ns if outlasts_default or jobs.work_ms > SHORT_WORK_MS else 0


@dataclass(frozen=True, kw_only=True)
class UsersSimulation(WithClients):
    simulation: str = ""
    custom: tuple[CustomStep, ...] = ()
    cold_start: bool = False
    resets_clocks: bool = False
    monotonic_restarts: bool = False

    has_users_code = True

    def waiting_ns(self, calm_ns: int) -> int:
        return 0


# ---------------------------------------------------------------------- on the core engine


@dataclass(frozen=True, kw_only=True)
class OnCore(Members):
    raft: RaftKnobs = field(default_factory=RaftKnobs)
    sizes: SizeKnobs = field(default_factory=SizeKnobs)
    traps: tuple[Trap, ...] = ()
    dead_in_calm: int = 0
    steady: bool = False

    @property
    def election_timeout_ms(self) -> int:
        return self.raft.election_ms


class BareRaft(OnCore):
    """Raft members without a job store get proposals, reads and changes of their membership."""

    has_job_store = False


@dataclass(frozen=True, kw_only=True)
class ClientsOnCore(OnCore, WithClients):
    pass


class JobsOnCore(ClientsOnCore):
    """Stand-ins of clients and workers use members with a job store."""


@dataclass(frozen=True, kw_only=True)
class SimulationOnCore(ClientsOnCore, UsersSimulation):
    """A user's state machine or `Hosts`."""

    has_job_store = False
    overlapping = OF_SWITCHES


# ---------------------------------------------------------------------- on the stack engine


@dataclass(frozen=True, kw_only=True)
class OnStack(WithClients):
    election_ms: int = 0  # 0: that of the timing profile
    rejoin_if_empty: bool = False
    fast_periods: bool = False

    has_production_code = True
    restores = False
    disk_trial = False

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
    def skips_missed_faults(self) -> bool:
        """Return whether a fault that finds its process down has no end either."""
        return False


@dataclass(frozen=True, kw_only=True)
class JobsOnStack(OnStack):
    """Real clients send plain commands, and real workers run their jobs."""

    restores: bool = False
    disk_trial: bool = False
    keep_going: bool = False


class BuiltInApp(JobsOnStack):
    """An App of the simulator, and an operator, use the public API."""


@dataclass(frozen=True, kw_only=True)
class SimulationOnStack(OnStack, UsersSimulation):
    """A user's App or `Programs`. Without an App, `voters` counts the hosts."""

    waits_for_servers: bool = False
    counts_calls: bool = False
    loses_commits: bool = False

    overlapping = OF_SWITCHES | {
        K.CRASH,
        K.SILENT_CRASH,
        K.CLIENT_CRASH,
        K.POWER_CUT,
        K.THROTTLE,
        K.SLOW_PAIR,
    }

    @property
    def skips_missed_faults(self) -> bool:
        return not self.cold_start


@dataclass(frozen=True, kw_only=True)
class Deployment(OnStack):
    """A file with `[cluster]` asks what production will do, and its run does only what it says."""

    deployment: DeploymentKnobs = field(default_factory=DeploymentKnobs)
    round_trips: tuple[RoundTrip, ...] = ()
    keep_going: bool = False

    predicts_production = True
    callers = 1
    overlapping = SimulationOnStack.overlapping | {K.CLOCK_RATE, K.CLIENT_CLOCK_RATE}

    @property
    def imported(self) -> str:
        app = ",".join((self.deployment.app, *self.deployment.versions))
        folder = self.deployment.folder
        return f"{folder}/{app}" if app and folder != "." else app

    @property
    def without(self) -> tuple[str, ...]:
        return self.deployment.without

    def waiting_ns(self, calm_ns: int) -> int:
        return LONGEST_WORK_NS


CoreCaseT = TypeVar("CoreCaseT", bound=Case[OnCore])
StackCaseT = TypeVar("StackCaseT", bound=Case[OnStack])
