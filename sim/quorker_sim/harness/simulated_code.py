"""Defines what a `Simulation` needs from the code that it tests, and draws faults for that code."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import replace
from typing import Final, Self

from quorker.isolation.effects import NOTHING_REAL, AllowedReal
from quorker.isolation.error_rule import ExpectedError
from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, UsersCase, by_time
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cases.fault_rules import steps_of, why_unaimed, without_idle_faults
from quorker_sim.cases.fault_table import OF_CLIENTS, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import SimulationOfHosts
from quorker_sim.generators.world import draw_fault
from quorker_sim.harness.director import Part
from quorker_sim.harness.durations import within_duration
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.harness.sparing import Sparing
from quorker_sim.harness.step_drawing import in_bursts
from quorker_sim.scenario_files.formats import check_fault
from quorker_sim.scenario_files.limits import ONLY_OF_HOSTS
from quorker_sim.stories.outline import outline
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

FAULTS_MAX: Final = 8
K = FaultKind
AIMED: Final = (K.CRASH, K.ISOLATE, K.DEAF, K.PAUSE, K.POWER_CUT, K.LINE_STALL, K.CLIENT_CRASH)


class SimulatedCode(ABC):
    """Draws and runs the cases of one kind of code: a state machine, an App, `Hosts` or
    `Programs`."""

    faults: Sequence[FaultKind]
    """The kinds of faults that Hypothesis draws by default."""
    regression_seeds = 100
    """The number of further seeds with which a saved failure is checked by default."""
    is_repeated = False
    """Whether a search repeats some runs, to see that they are deterministic."""
    has_outages = False
    """Whether some default seeds are longer, for a long outage or for requests after the faults."""
    roles: Sequence[str] = (Target.LEADER, Target.FOLLOWER)
    """The words that choose a member by its role."""
    steps: Sequence[Step] = ()
    """The steps of the code for which a fault can wait."""
    sparing = Sparing()
    """Returns a case whose faults keep away from the spared hosts."""
    expected_errors: tuple[ExpectedError, ...] = ()
    """The errors that the `Simulation` has declared."""
    allow_real = NOTHING_REAL
    """The real servers and files that the `Simulation` lets the code use."""

    def declaring(self, expected_errors: tuple[ExpectedError, ...], allow_real: AllowedReal) -> Self:
        """Return a copy with the options of one `Simulation`, as several may share the code."""
        code = copy(self)
        code.expected_errors = expected_errors
        code.allow_real = allow_real
        return code

    @abstractmethod
    def case(self, seed: int, members: int) -> UsersCase:
        """Return the settings and built-in faults that a seed draws."""

    def check(self, case: UsersCase) -> None:
        """Raise `InvalidInput` if the case is one of another kind of code."""
        if isinstance(case.subject, SimulationOfHosts):
            raise InvalidInput(ONLY_OF_HOSTS.format("hosts"))
        if case.subject.monotonic_restarts:
            raise InvalidInput(ONLY_OF_HOSTS.format("monotonic_restarts"))

    def may_shrink(self, case: Case, smaller: Case) -> bool:
        """Return whether shrinking may try this variant of a case."""
        return self.sparing(smaller) == smaller

    def prepare(self, case: UsersCase) -> None:  # noqa: B027
        """Set up what `run` needs. This may take any time, and never counts as a stalled run."""

    @abstractmethod
    def run(
        self, case: UsersCase, trace: Trace, parts: Mapping[str, Part]
    ) -> tuple[RunReport, SimulatedCluster]: ...

    def require(self, fault: Fault) -> None:
        """Raise `InvalidInput` if the fault cannot strike this code."""
        for name in filter(None, (fault.host, *fault.others)):
            raise InvalidInput(f"host is {name!r}, but only Programs have names: give the number instead")

    def resolved(self, fault: Fault) -> Fault:
        """Return the fault as the engine takes it. Raises `InvalidInput`."""
        if fault.host in self.roles and fault.kind not in OF_CLIENTS:
            fault = replace(fault, host="", target=Target(fault.host))
        elif fault.host == Target.ALL and fault.waits:
            fault = replace(fault, host="", target=Target.ALL)
        if fault.target is Target.BUSIEST and fault.target not in self.roles:
            raise InvalidInput("target: only a simulation of Hosts has a busiest host; name a node")
        self.require(fault)
        if fault.waits:
            self._require_step(fault)
        return fault

    def _require_step(self, fault: Fault) -> None:
        if not self.steps:
            raise InvalidInput(f"this {fault.kind} waits for a step, and only Programs and Hosts have steps")
        if problem := why_unaimed(fault):
            raise InvalidInput(problem)
        if (steps := steps_of(fault)) and not {*steps} & {*self.steps}:
            raise InvalidInput(
                f"step: {type(self).__name__} have no step {steps[0]}; one of: {', '.join(self.steps)}"
            )

    def outline(self, story: Story, remedy: str = "") -> str:
        return "\n".join(outline(story, remedy))

    def blind_spots(self, kinds: Sequence[FaultKind] | None) -> list[str]:
        """Return lines about what a search with these kinds of faults cannot find."""
        return []

    def is_gentle(self, seed: int) -> bool:
        """Return whether this seed of a default search gets its faults from `gentle` alone."""
        return False

    def gentle_requests(self, seed: int, most: int) -> int:
        """Return how many of a workload's requests a gentle seed has."""
        return most

    def gentle(self, case: UsersCase) -> UsersCase:
        """Return a case that has its requests with few faults, or with none."""
        return case

    def undisturbed(self, case: UsersCase) -> UsersCase:
        """Return the case for a survey of steps, which has no fault, and overlapping requests."""
        network = replace(case.network, median_ns=min(case.network.median_ns, MS))
        return in_bursts(_with_chosen_faults(replace(case, network=network), ()), longest=2)

    def swept_kind(self, seed: int) -> FaultKind | None:
        """Return the kind of fault that this seed of a default search sweeps over long requests."""
        return None

    def with_faults(self, case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
        """Add the faults at fixed times to a case that has its requests. `kinds` limits them."""
        for fault in (Fault(0, kind, 0) for kind in kinds or ()):
            if fault.waits:
                self._require_step(fault)
        kinds = at_fixed_times(kinds)
        return _with_aimed_faults(case if kinds is None else _with_chosen_faults(case, kinds), kinds)

    def intensified(self, case: UsersCase, kinds: Sequence[FaultKind] | None, duration_ns: int) -> UsersCase:
        """Return the complete case of a seed with its storm or its faults at steps, if this code
        has them. `duration_ns` is 0 unless the user has chosen it."""
        case = self._intensified(case, kinds, duration_ns)
        return within_duration(case) if duration_ns and self.steps else case

    def _intensified(self, case: UsersCase, kinds: Sequence[FaultKind] | None, duration_ns: int) -> UsersCase:
        return case


def at_fixed_times(kinds: Sequence[FaultKind] | None) -> Sequence[FaultKind] | None:
    """Return the user's kinds of faults without those that always wait for a step."""
    return kinds and [kind for kind in kinds if not Fault(0, kind, 0).waits]


def _with_chosen_faults(case: UsersCase, kinds: Sequence[FaultKind]) -> UsersCase:
    """Return the case with a healthy network, true clocks, and faults of the chosen kinds."""
    draw = Stream(case.seed, "chosen faults")
    count = draw.between(1, FAULTS_MAX) if kinds else 0
    case = replace(
        case,
        subject=case.subject.without_changes(),
        traps=(),
        clocks=(),
        network=NetworkKnobs(latency=case.network.latency, median_ns=case.network.median_ns),
        disk=replace(case.disk, files=case.disk.files or any(rule_of(each).of == "files" for each in kinds)),
    )
    plan = by_time(draw_fault(draw, case, kinds) for _ in range(count))
    case = without_idle_faults(replace(case, plan=plan))
    for fault in case.plan:
        check_fault(fault, case, "faults")
    return case


def _with_aimed_faults(case: UsersCase, chosen: Sequence[FaultKind] | None) -> UsersCase:
    """Add up to two faults that strike the leader while a request is under way. Faults at random
    times seldom hit a request."""
    draw = Stream(case.seed, "aimed faults")
    plan = [*case.plan]
    kinds = [kind for kind in AIMED if chosen is None or kind in chosen]
    if kinds:
        for step in draw.sample(case.subject.custom, draw.below(3)):
            at_ns = min(case.chaos_ns, step.at_ns + draw.below(4 * case.network.median_ns))
            plan.append(Fault(at_ns, draw.choice(kinds), draw.between(100, 1_500) * MS, Target.LEADER))
    return without_idle_faults(replace(case, plan=by_time(plan)))
