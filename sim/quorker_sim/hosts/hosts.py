"""Defines `Hosts`, which draws and runs the cases of a user's sans-IO protocol."""

from collections.abc import Mapping, Sequence
from dataclasses import fields, replace
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import NODES_MAX, UsersCase
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import On, kinds_on
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import SimulationOfHosts, UsersSimulation
from quorker_sim.harness.director import Part
from quorker_sim.harness.durations import with_long_run
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.harness.sparing import Sparing, numbers_of
from quorker_sim.harness.step_drawing import at_steps, in_bursts, with_crashes, with_holds
from quorker_sim.hosts.clocks import with_jumps
from quorker_sim.hosts.drawing import draw_case
from quorker_sim.hosts.expiries import with_clocks_set_back
from quorker_sim.hosts.host import Host
from quorker_sim.hosts.host_run import HostRun
from quorker_sim.hosts.storms import with_storm
from quorker_sim.stories.trace import Trace
from quorker_sim.world.randomness import Stream

OUTLIVE_PPM: Final = 750_000
K = FaultKind
KINDS: Final = kinds_on(On.HOSTS)
"""Lists the kinds of faults that strike hosts of any protocol."""
SWEPT_EVERY: Final = 50  # seeds; more sweeps would displace the few mixes of faults without a storm
SWEPT: Final = {20: K.HOLD, 45: K.CRASH}  # These seeds have neither a storm nor a long outage.


class Hosts(SimulatedCode):
    """Describes the hosts of a sans-IO protocol for a `Simulation`.

    Args:
        *classes: The subclasses of `Host` that hosts 1, 2 and so on run.
        connections: Whether messages arrive in order and once, as over TCP, where a broken
            connection loses some. Otherwise messages may also be duplicated and reordered.
        spared: The numbers of the hosts at which seeds aim no fault, such as a stand-in for a
            reliable store. Such a host never crashes, and has a true clock, so no `power-cut` is
            drawn.
            Faults of other hosts and of the whole network can still delay or lose its messages, and
            `inject` can strike it by its number.
    """

    faults = KINDS
    is_repeated = True
    roles = (Target.BUSIEST,)
    steps = (Step.BEFORE_SEND, Step.AFTER_SEND, Step.AFTER_WRITE, Step.BEFORE_SYNC, Step.AFTER_SYNC)

    def __init__(self, *classes: type[Host], connections: bool = True, spared: Sequence[int] = ()) -> None:
        if not 1 <= len(classes) <= NODES_MAX or not all(map(_is_host, classes)):
            raise InvalidInput(f"the hosts are {classes!r}: pass 1 to {NODES_MAX} subclasses of Host")
        self.classes = classes
        self.connections = connections
        self.sparing = Sparing(numbers_of(spared, range(1, len(classes) + 1)))

    def case(self, seed: int, members: int) -> UsersCase:
        return draw_case(seed, len(self.classes))

    def check(self, case: UsersCase) -> None:
        if len(case.nodes) != len(self.classes):
            key = "hosts" if isinstance(case.subject, SimulationOfHosts) else "voters"
            raise InvalidInput(
                f"{key}: this case has {len(case.nodes)}; set it to {len(self.classes)}, for the hosts"
            )

    def swept_kind(self, seed: int) -> FaultKind | None:
        return SWEPT.get(seed % SWEPT_EVERY)

    def with_faults(self, case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
        if kinds is None:
            return case
        for kind in kinds:
            self.require(Fault(0, kind, 0))
        traps = case.traps if K.CRASH in kinds else ()
        draw = Stream(case.seed, "hosts of faults")
        case = super().with_faults(case, kinds)
        plan = tuple(replace(fault, target=Target.ANY, node=draw.choice(case.nodes)) for fault in case.plan)
        return without_idle_faults(replace(case, plan=plan, traps=traps))

    def _intensified(self, case: UsersCase, kinds: Sequence[FaultKind] | None, duration_ns: int) -> UsersCase:
        if self.connections:
            case = replace(case, network=replace(case.network, outlive_ppm=OUTLIVE_PPM))
        if not duration_ns and (long := with_long_run(case, kinds)):
            case = long
            has_holds = False
        elif stormy := with_storm(case, kinds, duration_ns):
            case = stormy
            has_holds = False
        else:
            has_holds = kinds is None and case.seed % 3 == 1
            case = in_bursts(case) if case.seed % 2 else case
            case = with_crashes(case, self.steps) if K.CRASH in at_steps(kinds) and not has_holds else case
        if has_holds or K.HOLD in (kinds or ()):
            case = with_holds(case, case.chaos_ns)
        return with_clocks_set_back(with_jumps(case) if kinds is None else case, kinds)

    def require(self, fault: Fault) -> None:
        super().require(fault)
        if fault.kind not in KINDS:
            raise InvalidInput(f"{fault.kind} strikes only members of quorker; use {', '.join(KINDS)}")

    def run(
        self, case: UsersCase, trace: Trace, parts: Mapping[str, Part]
    ) -> tuple[RunReport, SimulatedCluster]:
        if trace.story is not None:
            trace.story.is_of_hosts = True
        own = case.with_subject(_as_hosts(case.subject))
        run = HostRun(self, self.classes, own, trace, parts, connections=self.connections)
        return run.timeline.concluded(replace(run.report(), case=case))


def _as_hosts(subject: UsersSimulation) -> SimulationOfHosts:
    """A file with `voters` instead of `hosts` does not say that it is one of `Hosts`."""
    shared = {each.name: getattr(subject, each.name) for each in fields(UsersSimulation)}
    return SimulationOfHosts(hosts=subject.node_count, client_count=subject.clients, **shared)


def _is_host(candidate: object) -> bool:
    return isinstance(candidate, type) and issubclass(candidate, Host)
