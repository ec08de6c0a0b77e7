"""Converts between the cases of quorker's cluster and the keys of scenario files and replay tokens.

A file has the keys of its world and of its subject side by side, and some of them together say
which subject it has. Only the reader knows that. It checks the keys with `limits`, and hands a
`Case` to everything else.
"""

from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from typing import Any

from quorker_sim.cases.case import CALM_NS, EVENTS_LIMIT, EVENTS_MAX, OF_WORLD, SEED_MAX, Case
from quorker_sim.cases.devices import ClockKnobs, DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import Fault, Trap
from quorker_sim.cases.fields import HOUR_NS, FieldValues, within
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.cluster.cases.knobs import (
    DeploymentKnobs,
    JobsKnobs,
    MachineKnobs,
    RaftKnobs,
    RoundTrip,
    SizeKnobs,
    StoreKnobs,
)
from quorker_sim.cluster.cases.operations import IN_DEPLOYMENTS, EnqueueOp, Move, Op, op_with
from quorker_sim.cluster.cases.subjects import (
    BareRaft,
    BuiltInApp,
    Deployment,
    JobsOnCore,
    JobsOnStack,
    OfQuorker,
    OnStack,
    SimulationOnCore,
    SimulationOnStack,
    StoreAlone,
)
from quorker_sim.world.units import SECOND


@dataclass(frozen=True)
class CaseKeys:
    """Holds the keys of a file that describe its case, which may contradict each other."""

    seed: int = within(0, 0, SEED_MAX)  # decides every random draw; with several runs, the first seed
    voters: int = 3
    spares: int = 0  # nodes outside the first configuration, for changes of the membership
    chaos_ns: int = within(SECOND, 1, HOUR_NS)  # how long things go wrong; if omitted, it fits the plan
    calm_ns: int = within(CALM_NS, 1, HOUR_NS)  # how long recovery may take; long work adds to it
    events_max: int = within(EVENTS_MAX, 1, EVENTS_LIMIT)  # ends an endless run; if omitted, it fits the run
    raft: RaftKnobs = field(default_factory=RaftKnobs)
    network: NetworkKnobs = field(default_factory=NetworkKnobs)
    disk: DiskKnobs = field(default_factory=DiskKnobs)
    machine: MachineKnobs = field(default_factory=MachineKnobs)
    clocks: tuple[ClockKnobs, ...] = ()
    plan: tuple[Fault, ...] = ()
    traps: tuple[Trap, ...] = ()
    ops: tuple[Op, ...] = ()
    dead_in_calm: int = 0  # this many members stay down during the recovery
    thorough: bool = False  # check every invariant of the core after every step
    jobs: JobsKnobs | None = None
    steady: bool = False  # after the recovery, check that a healthy leader stays and a failed one is replaced
    sizes: SizeKnobs = field(default_factory=SizeKnobs)
    real: bool = False  # run the real members, clients and workers instead of their stand-ins
    restores: bool = False  # with `real`: take backups, and restore one of them after the recovery
    application: bool = False  # with `real`: clients run an App, and their operations are `use` and `close`
    prompt: bool = False  # check that members and clients act as soon as they should, and not without need
    simulation: str = ""  # your own simulation, as FILE.py or FILE.py:NAME, relative to the scenario file
    custom: tuple[CustomStep, ...] = ()
    store: StoreKnobs | None = None
    moves: tuple[Move, ...] = ()
    cold_start: bool = False  # a simulation's times count from its start, and not from the end of its setup
    resets_clocks: bool = False  # when all faults end, correct the clocks of `Programs` or jumps of `Hosts`
    waits_for_servers: bool = False  # with `Programs`: a connection in `setup` waits until its server listens
    counts_calls: bool = False  # with `Programs`: the step "any" includes the calls of the storage API
    fast_periods: bool = False  # with `real`: the network is fast in the second half of each second
    keep_going: bool = False  # with `real`: go on after a violation until `chaos` ends, to show its harm
    timing: str = ""  # "default" or "fast": timeouts that are not given are those of this real profile
    rejoin_if_empty: bool = False  # with `real`: the first members start with --rejoin-if-empty
    disk_trial: bool = False  # with `real`: lower the limits of snapshots and slow disks, and check each disk
    deployment: DeploymentKnobs | None = None
    round_trips: tuple[RoundTrip, ...] = ()
    monotonic_restarts: bool = False  # with `Hosts`: a monotonic clock begins anew when its host loses power
    loses_commits: bool = False  # with `Programs`: a loss of power undoes commits that SQLite has not synced

    @classmethod
    def of(cls, case: Case) -> CaseKeys:
        subject = case.subject
        values: FieldValues = {"voters": subject.node_count, **vars(subject)}  # A store counts as one.
        values |= {name: getattr(case, name) for name in OF_WORLD}
        if isinstance(subject, OnStack):
            values |= {"real": True, "application": isinstance(subject, BuiltInApp)}
            values["raft"] = RaftKnobs(values.pop("election_ms") or RaftKnobs().election_ms)
        return cls(**values)

    def with_jobs(self, **knobs: Any) -> CaseKeys:
        """Return the keys with these settings in `[jobs]`, if they have that table."""
        return replace(self, jobs=self.jobs and replace(self.jobs, **knobs))

    @property
    def election_ms(self) -> int:
        """Return the election timeout of real members, or 0 if the file has none."""
        return 0 if self.raft.election_ms == RaftKnobs().election_ms else self.raft.election_ms

    @property
    def delayed(self) -> list[EnqueueOp]:
        return [op for op in self.ops if isinstance(op, EnqueueOp) and op.delay_ms]

    @cached_property
    def case(self) -> Case[OfQuorker]:
        """Return the case, without the keys that its subject does not have."""
        keys = replace(self, ops=tuple(map(_in_deployment, self.ops))) if self.deployment else self
        return Case(self._kind().like(keys), *(getattr(self, name) for name in OF_WORLD))

    def _kind(self) -> type[OfQuorker]:
        if self.store:
            return StoreAlone
        if self.deployment:
            return Deployment
        if self.simulation:
            return SimulationOnStack if self.real else SimulationOnCore
        if self.real:
            return BuiltInApp if self.application else JobsOnStack
        return JobsOnCore if self.jobs else BareRaft


def _in_deployment(op: Op) -> Op:
    record = IN_DEPLOYMENTS[op.kind]
    return op if isinstance(op, record) else op_with(record, asdict(op))
