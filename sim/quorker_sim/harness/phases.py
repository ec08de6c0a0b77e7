"""Leads each run of a `Simulation` through its phases, whatever code it tests.

    setup      The world is healthy. Once it is ready, the `setup` methods run.
    chaos      Requests and faults begin. Their planned times count from the end of the setup. After
               the duration no fault begins, but the phase waits for the end of injected faults,
               and of those that have struck at a step.
    recovery   All faults end, and all requests must end.
    check      The `check` methods run.

The timeline is one simpy process. Whatever differs between the engines is a method of `Stage`.

A shrunk failure often depends on the exact execution of the first election. So the failures that
0.5.0 and earlier have saved run with `cold_start`: their world is bad, and their times count, from
the start of the run.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, Protocol, TypeAlias

from simpy.events import ProcessGenerator

from quorker_sim.cases.case import by_time
from quorker_sim.cases.fault_rules import PAUSE_ENDED, length_of
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import DURATION_MAX_NS, Fault, FaultKind
from quorker_sim.cases.fields import MANY
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.units import duration_text
from quorker_sim.harness.director import Director, Part
from quorker_sim.harness.evidence import cause_of
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.harness.step_faults import StepFaults
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

POLL_NS: Final = 10 * MS
# Shrinking may leave a chaos phase of a few milliseconds. Its requests can inject faults for this
# long, so that a saved failure does not depend on the latency of a single call.
SHORTEST_NS: Final = 250 * MS
SETUP_NS: Final = 120 * SECOND
SHUTDOWN_NS: Final = 5 * SECOND  # A `stop` counts its time from the end of the process.
HALF_OPEN_NS: Final = 300 * SECOND  # the default timeout of aiohttp, which is among the longest
Resolve: TypeAlias = Callable[[Fault], Fault]
"""Replaces the names in a fault by numbers. Raises `InvalidInput` if the fault cannot strike."""


class Stage(Protocol):
    """Describes what the timeline needs from an engine."""

    starts_cold: bool
    """Whether a run with `cold_start` begins its setup without waiting until the world is ready."""
    write_failure: str
    """The situation that the engine notes when a write fails."""

    def is_undisturbed(self) -> bool:
        """Return whether nothing but faults and requests can disturb the chaos phase."""
        ...

    def unready(self) -> str:
        """Return what the setup must still wait for, or ""."""
        ...

    def begin_chaos(self) -> None:
        """Give the world the bad devices and the operations of the case, other than its faults."""

    def begin_fault(self, fault: Fault, position: int | None) -> None:
        """Begin a fault now, and end it after its duration. `position` is its place in the plan."""

    def recover(self) -> ProcessGenerator:
        """End all faults, and wait until the code under test has recovered. Raises `Violation`."""
        ...


class Timeline:
    """Decides when the parts and the faults of one run act."""

    def __init__(
        self, stage: Stage, cluster: SimulatedCluster, parts: Mapping[str, Part], resolve: Resolve
    ) -> None:
        self.cluster = cluster
        self.director = Director(parts, cluster)
        self._stage = stage
        self._env = cluster.env
        self._case = cluster.case
        self._plan = [*map(resolve, cluster.case.plan)]
        self._origin_ns: int | None = None  # the end of the setup
        self.steps = StepFaults(self._on_step_fault)
        self.on_waiting: Callable[[Fault], None] = lambda _: None  # when a fault begins to wait for a step
        self._faults_until_ns = 0  # the end of the faults that may outlast the duration
        self._takes_faults = True
        self.injected: list[Fault] = []
        self._has_drawn_injection = False
        cluster.stage = stage
        cluster.resolve = resolve
        cluster.on_inject = self._inject

    def run(self) -> ProcessGenerator:
        calm_ns = self._case.calm_ns
        if not (self._case.subject.cold_start and self._stage.starts_cold):
            yield from self.wait_for(self._stage.unready, "no fault has struck")
        yield from self._hooks("setup", self.director.setup(), max(calm_ns, SETUP_NS))
        first = len(self.cluster.history)
        yield from self._chaos()
        yield from self._wait_for_timeouts()
        yield from self._stage.recover()
        self.steps.close()
        evidence = self.cluster.evidence
        evidence.is_fruitless = not any(call.ok for call in self.cluster.history[first:])
        yield from self._hooks("check", self.director.check(), calm_ns)

    def wait_for(self, missing: Callable[[], str], although: str) -> ProcessGenerator:
        """Wait until `missing` returns "". Raise a violation if that takes too long."""
        deadline_ns = self._env.now + self._case.calm_ns
        while problem := missing():
            if self._env.now >= deadline_ns:
                self.cluster.on_stuck()
                raise Violation("liveness", f"{although}, but {problem}")
            yield self._env.timeout(POLL_NS)

    def _hooks(self, name: str, hooks: ProcessGenerator, limit_ns: int) -> ProcessGenerator:
        process = self._env.process(hooks)
        yield process | self._env.timeout(limit_ns)
        if process.is_alive:
            self.cluster.on_stuck()
            limit = f"within {duration_text(limit_ns)}; if it needs longer, raise `wait_seconds`"
            raise Violation("liveness", f"a `{name}` method does not end {limit}")

    def _chaos(self) -> ProcessGenerator:
        env = self._env
        self._origin_ns = origin_ns = 0 if self._case.subject.cold_start else env.now
        self._stage.begin_chaos()
        self.director.start(origin_ns)
        for position, fault in enumerate(self._plan):
            env.process(self._perform(fault, position, origin_ns))
        # A millisecond more lets what is due at the last instant happen first.
        yield env.timeout(self._case.chaos_ns + MS)
        while env.now - self._origin_ns < SHORTEST_NS and self.director.owed():
            yield env.timeout(POLL_NS)
        self._takes_faults = False
        self.steps.clear()
        yield env.until(self._faults_until_ns + MS)

    def _wait_for_timeouts(self) -> ProcessGenerator:
        """After the silent crash of a host, a call may rightly wait until its own timeout or that
        of its library. That time does not count towards the recovery."""
        if any(
            fault.kind is FaultKind.SILENT_CRASH and fault.host for fault in (*self._plan, *self.injected)
        ):
            calls = [*self.cluster.history]
            deadline_ns = self._env.now + HALF_OPEN_NS
            while any(call.returned_ns is None for call in calls) and self._env.now < deadline_ns:
                yield self._env.timeout(SECOND)

    def _perform(self, fault: Fault, position: int, origin_ns: int) -> ProcessGenerator:
        yield self._env.until(origin_ns + fault.at_ns)
        self._begin(replace(fault, for_ns=length_of(fault, self._case)), position)

    def _begin(self, fault: Fault, position: int | None = None) -> None:
        if fault.waits:
            self.steps.add(fault, position)
            self.on_waiting(fault)
            return
        shutdown_ns = SHUTDOWN_NS if fault.kind is FaultKind.STOP else 0
        self.cluster.note_fault(shutdown_ns + fault.for_ns if rule_of(fault.kind).lasts else 0)
        self._stage.begin_fault(fault, position)

    def _on_step_fault(self, fault: Fault, now_ns: int) -> None:
        end_ns = now_ns + (fault.for_ns if rule_of(fault.kind).lasts else 0)
        self.cluster.note_fault(end_ns - self._env.now)
        self._faults_until_ns = max(self._faults_until_ns, end_ns)

    def _inject(self, fault: Fault, call: str) -> None:
        """Begin a fault for `inject`, unless the duration is over. `call` names it in messages."""
        evidence = self.cluster.evidence
        now_ns = self._env.now
        fault = replace(fault, at_ns=0 if self._origin_ns is None else now_ns - self._origin_ns)
        is_drawn = self.director.is_in_step()  # Then one run cannot show that the fault never strikes.
        self._has_drawn_injection |= is_drawn
        demands = evidence.proofs if is_drawn else evidence.orders
        demands.expect(
            f"{call} did not strike, because the duration was over: pass a longer `duration` to Simulation",
            met=self._takes_faults,
        )
        if not self._takes_faults:
            evidence.remarks.add("an injected fault came after the duration, and did not strike")
            return
        if rule_of(fault.kind).lasts:
            if fault.for_ns > max(DURATION_MAX_NS, length_of(fault, self._case)):
                asked = duration_text(fault.for_ns)
                most = duration_text(DURATION_MAX_NS)
                evidence.orders.expect(
                    f"{call} ends with the duration, and not after {asked}: ask for at most {most}"
                )
                fault = replace(fault, for_ns=length_of(fault, self._case))
            self._faults_until_ns = max(self._faults_until_ns, now_ns + fault.for_ns)
        self.injected.append(fault)
        self._begin(fault)

    def concluded(self, report: RunReport) -> tuple[RunReport, SimulatedCluster]:
        """Complete the engine's report and the cluster's evidence, and return both."""
        evidence = self.cluster.evidence
        report = self._with_step_faults(report)
        evidence.steps = self.steps.distinct()
        evidence.struck_steps = self.steps.log.struck
        evidence.surveyed = self.steps if any(fault.nth == MANY for fault in self._plan) else None
        evidence.unknown.update(cause_of(call.error) for call in self.cluster.history if call.unknown)
        for what, count in report.sometimes.items():
            if what.startswith("fault "):
                evidence.struck[what.removeprefix("fault ")] = count
        # These faults wait for a call that may never come.
        for kind, failure in (("fsync-error", "fsync failed"), ("file-error", self._stage.write_failure)):
            evidence.struck[kind] = min(evidence.struck[kind], report.sometimes.get(failure, 0))
        evidence.struck = +evidence.struck
        # Drawn faults may get in the way of an injected one, so a single such run proves nothing.
        is_drawn = self._plan or self._case.traps or self._has_drawn_injection
        demands = evidence.proofs if is_drawn else evidence.orders
        for fault in self.injected:
            has_struck = (fault, None) in self.steps.struck if fault.waits else fault.kind in evidence.struck
            name = f"{fault.kind} at a step" if fault.waits else fault.kind
            demands.expect(no_effect_words(name), met=has_struck)
        if any(fault.kind in (FaultKind.PAUSE, FaultKind.CLIENT_PAUSE) for fault in self.injected):
            evidence.remarks |= {PAUSE_ENDED} & {*report.sometimes}
            demands.expect(
                f"{PAUSE_ENDED}: to try one exact outage, pass faults=[] and inject no crash",
                met=PAUSE_ENDED not in report.sometimes,
            )
        sometimes = {**report.sometimes, **+evidence.sometimes}
        plan = enumerate(self._plan)
        missed = tuple(at for at, fault in plan if at in report.missed or fault.kind not in evidence.struck)
        fails_early = report.violation is not None and self._is_early()
        return replace(
            report, sometimes=sometimes, setup_ns=self._origin_ns or 0, missed=missed, fails_early=fails_early
        ), self.cluster

    def _is_early(self) -> bool:
        """Return whether nothing has acted yet that shrinking could remove."""
        case = self._case
        if self._origin_ns is None:
            return not case.subject.cold_start
        has_acted = self.director.has_begun or self.cluster.faults_end_ns is not None
        return self._stage.is_undisturbed() and self._takes_faults and not has_acted

    def _with_step_faults(self, report: RunReport) -> RunReport:
        """Add the faults that have struck at steps, which the engine has not counted."""
        counts = Counter(f"fault {fault.kind}" for fault, _ in self.steps.struck) + Counter(report.sometimes)
        if any(fault.waits for fault in self._plan):
            report = replace(
                report, simpler_plan=by_time(self.steps.recounted(self._case, self._origin_ns or 0))
            )
        missed = {*report.missed} - {position for _, position in self.steps.struck}
        return replace(report, sometimes=dict(sorted(counts.items())), missed=tuple(sorted(missed)))


def no_effect_words(kind: str) -> str:
    return f"the fault {kind} never had an effect: check that it suits its target, or run more seeds"
