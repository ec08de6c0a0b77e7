"""Defines `Simulation`, which draws cases for a user's workloads, oracles and faults, runs them,
and shrinks a failure."""

import inspect
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain, islice
from pathlib import Path
from types import FrameType
from typing import Any
from weakref import ref

lazy from hypothesis.strategies import SearchStrategy

from quorker.isolation.effects import AllowedReal, RealThings
from quorker.isolation.error_rule import ExpectedErrors, expected_classes
from quorker.isolation.not_tested import require_assertions, require_tested
from quorker.isolation.stored_clocks import expect_subject
from quorker_core import self_checks
from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import NODES_MAX, Case, UsersCase, by_time, with_custom, with_reference
from quorker_sim.cases.faults import DURATION_MAX_NS, FaultKind
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import CustomStep, UsersSimulation
from quorker_sim.cases.units import duration_text
from quorker_sim.generators.nearby_schedules import SCHEDULES, nearby
from quorker_sim.harness.base_classes import CustomFault, Workload
from quorker_sim.harness.director import Part, named
from quorker_sim.harness.durations import (
    DURATION_MIN_NS,
    as_it_happens,
    stretched,
    with_long_faults,
    with_outage,
    within_duration,
)
from quorker_sim.harness.evidence import Evidence
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.harness.injection import Duration, fault_kind, read_duration
from quorker_sim.harness.phases import no_effect_words
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.harness.step_survey import Survey, with_probes, without_breakpoints
from quorker_sim.harness.step_sweeps import Sweeps
from quorker_sim.harness.summary import harmless
from quorker_sim.scenario_files.changed_course import (
    CourseChanged,
    lost_faults,
    warn_of_another_course,
    warn_of_other_sources,
)
from quorker_sim.scenario_files.formats import format_of, is_meaningful
from quorker_sim.scenario_files.limits import checked_seed
from quorker_sim.scenario_files.replay_tokens import PREFIX, case_of
from quorker_sim.scenario_files.scenario import Scenario, is_handwritten, load
from quorker_sim.scenario_files.simulation_files import import_variable, reference_to, split, variable_of
from quorker_sim.scenario_files.untested import untested, untested_by_run
from quorker_sim.simulation.hypothesis_examples import is_in_example, require_plugin
from quorker_sim.simulation.pytest_steering import STEERING, read_seconds
from quorker_sim.simulation.run import NO_SUCCESS, SHRINK_SECONDS, UNDECIDED, UNNAMED, SimulationRun
from quorker_sim.simulation.search import SEEDS, SEEDS_MIN, Result, Search
from quorker_sim.simulation.seed_runs import Budget, SeedRuns, seed_range, stop_after
from quorker_sim.simulation.stalls import watched
from quorker_sim.simulation.undone_fix import UndoneFix, check_with_bug, lost_bug
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import warn
lazy from quorker import App
lazy from quorker_core.member.state_machine import StateMachine
lazy from quorker_sim.generators.strategies import custom_cases
lazy from quorker_sim.programs.app import SimulatedApp
lazy from quorker_sim.state_machines.machine import SimulatedMachine


class Simulation:
    """Tests a state machine, an App, ordinary programs or a sans-IO protocol under faults.

    `target` is a subclass of `StateMachine`, an `App`, `Programs` or `Hosts`. `members` is the size
    of the cluster, if there is one. Each of the `parts` is a `Workload`, an `Oracle`, a
    `CustomFault`, or a generator function that takes the cluster and runs as a simpy process. Pass
    a class, or an instance that each run copies. `faults` names the built-in faults that seeds may
    draw. By default they draw all kinds that suit the target, and also a bad network and crashes at
    particular steps. `wait_seconds` is the simulated time that requests get after the faults have
    ended; raise it if a workload waits for a long lease.

    `duration` is the simulated time in which requests and faults begin: seconds, a `timedelta`, or
    a text such as "2m", from 0.1 seconds to 10 minutes. Drawn faults grow with it. By default it is
    at most 3 seconds, except in the seeds that have a long outage. `sometimes`
    names situations that must occur in at least one run of `check`; see
    `SimulatedCluster.sometimes`. With `require_determinism`, a search repeats some runs, and fails
    if two runs of one seed differ. For `Programs` and `Hosts`, it warns of that by default. Raises
    `InvalidInput`.

    `expected_errors` names the classes of errors that the code raises on purpose. They add to those
    of `Programs`. The code is kept from real servers, files and processes. `allow_real` names the
    exceptions: servers as "host:port" or "host", and files or folders as `Path`s or absolute paths.
    Every run really uses them, and no fault strikes them.

    The default duration is 1.5 to 3 seconds for a state machine, 0.3 to 3 for `Hosts`, and 1.8 to
    3 for an App or `Programs`. The recovery and the check may each take 15, 10 and 30 seconds for
    these targets, and the setup 120 seconds. `wait_seconds` raises these limits. All planned times
    count from the end of the setup, also in scenario files, so a slow setup does not weaken the
    search. The times in a story count from the start of the run. While requests are under way, the
    duration is at least 250 ms, also in a shrunk case.
    """

    def __init__(
        self,
        target: type[StateMachine] | App | SimulatedCode,
        *parts: Part,
        members: int = 3,
        faults: Iterable[str] | None = None,
        wait_seconds: int | None = None,
        duration: Duration | None = None,
        sometimes: Iterable[str] = (),
        require_determinism: bool = False,
        expected_errors: ExpectedErrors = (),
        allow_real: RealThings = (),
    ) -> None:
        expected = expected_classes(expected_errors)
        self.subject = _code_of(target).declaring(expected, AllowedReal.read(allow_real))
        if type(members) is not int or not 1 <= members <= NODES_MAX:
            raise InvalidInput(f"members is {members!r}: it must be from 1 to {NODES_MAX}")
        for name, names in (("faults", faults), ("sometimes", sometimes)):
            if isinstance(names, str):
                raise InvalidInput(f"{name} is the text {names!r}: pass a list, such as [{names!r}]")
        self._duration_ns = 0 if duration is None else read_duration(duration, "duration")
        if duration is not None and not DURATION_MIN_NS <= self._duration_ns <= DURATION_MAX_NS:
            given, least, most = map(duration_text, (self._duration_ns, DURATION_MIN_NS, DURATION_MAX_NS))
            raise InvalidInput(f"duration is {given}: it must be from {least} to {most}")
        if wait_seconds is not None and (type(wait_seconds) is not int or wait_seconds < 1):
            raise InvalidInput(f"wait_seconds is {wait_seconds!r}: it must be a whole number from 1")
        if not parts:
            raise InvalidInput("this simulation tests nothing: pass a Workload after the code to test")
        self._parts = named(parts)
        self._members = members
        self._faults = None if faults is None else tuple(map(fault_kind, faults))
        self._sweeps: dict[tuple[FaultKind, ...] | None, Sweeps] = {}  # by the kinds of faults
        self._sometimes = tuple(sometimes)
        self.requires_determinism = require_determinism
        self._wait_ns = (wait_seconds or 0) * SECOND
        caller = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
        self._globals = caller.f_globals
        # Another process must get the same from its import, or it would run another simulation.
        self.fingerprint = repr(
            (_lines_of_call(caller), [*self._parts], members, self._faults, self._duration_ns)
        )
        self._first_directory = Path.cwd()
        self.imported_from: tuple[Path, str] | None = None  # the file and the variable that a command named

    # ------------------------------------------------------------------ cases

    def case(self, seed: int) -> UsersCase:
        """Return the settings, faults and requests that a seed draws.

        The default mixes gentle and harsh seeds, because some faults hide other bugs. For example,
        at most half of the seeds have `client-cancel`, `client-isolate` or `silent-crash`, which
        hide the bugs of calls that complete. Name these kinds in `faults` to let every seed draw
        them.

        The default seeds of `Programs` go from gentle to harsh, and begin again after 1,000. Eight
        of the first 20 are harsh, and three in four of the others. Only harsh seeds can have a slow
        network. With `faults=[]` and a `Postgres` or a `Redis`, a slow network is fast for half of
        each second, so that a call with hundreds of round trips ends in time.

        Most drawn faults last less than three seconds. With the default faults and duration, some
        seeds of `Programs` also make requests after the last fault. Others have one crash, pause or
        partition of 6 to 65 seconds, which exceeds the usual timeouts of libraries. If a program's
        retries pile up meanwhile, such a seed can take many seconds of CPU time. Beside an App, or
        for longer timeouts, set `duration`.

        For `Programs` and `Hosts`, this method may run the code once without faults, to count the
        steps of a request. One such run serves 50 consecutive seeds. If a request has many steps,
        consecutive seeds spread their faults over all of them, and last as long as that takes.
        """
        return self.subject.sparing(self._drawn(checked_seed(seed, "seed"), self._faults, self._members))

    def _drawn(self, seed: int, faults: tuple[FaultKind, ...] | None, members: int) -> UsersCase:
        case = self._with_faults(seed, faults, members)
        if not self.subject.steps:
            return case
        if faults not in self._sweeps:
            survey = partial(self._survey, faults)
            self._sweeps[faults] = Sweeps(self.subject, faults, self._workloads(), survey)
        return self._sweeps[faults].aimed(case, may_last_longer=not self._duration_ns)

    def _survey(self, faults: tuple[FaultKind, ...] | None, seed: int) -> Survey:
        """Run the requests of a seed without faults. This run is no part of a search."""
        case = self._with_requests(seed, self._members, is_gentle=True)
        requests = tuple(step for step in case.subject.custom if step.name in self._workloads())
        case = self.subject.undisturbed(with_custom(case, requests))
        with without_breakpoints():
            report, cluster = self._run(with_probes(case, self.subject.steps, faults), Trace())
        return Survey(cluster, report.setup_ns)

    def _with_requests(self, seed: int, members: int, *, is_gentle: bool) -> UsersCase:
        case = self.subject.case(seed, members)
        case = replace(
            stretched(case, self._duration_ns or case.chaos_ns), calm_ns=max(case.calm_ns, self._wait_ns)
        )
        steps = by_time(self._draw_steps(case, is_gentle=is_gentle))
        return with_reference(with_custom(case, steps), self.reference)

    def _with_faults(self, seed: int, faults: tuple[FaultKind, ...] | None, members: int) -> UsersCase:
        is_gentle = faults is None and self.subject.is_gentle(seed)
        case = self._with_requests(seed, members, is_gentle=is_gentle)
        if is_gentle:
            case = self.subject.gentle(case)
            return as_it_happens(within_duration(with_long_faults(case)) if self._duration_ns else case)
        case = self.subject.with_faults(case, faults)
        if self._duration_ns:
            case = with_long_faults(case)
        elif self.subject.has_outages and faults is None:
            case = with_outage(case)
        return as_it_happens(self.subject.intensified(case, faults, self._duration_ns))

    def _case_like(self, saved: UsersCase, seed: int) -> UsersCase:
        """Return a case with the requests of a seed, and the kinds of faults of a saved case. Those
        include its network, its clocks and its crashes at steps."""
        kinds = tuple(dict.fromkeys(fault.kind for fault in saved.plan))
        case = self._drawn(seed, kinds, saved.subject.first_nodes)
        alike = replace(case, network=saved.network, clocks=saved.clocks, traps=saved.traps)
        return self.subject.sparing(alike if is_meaningful(alike) else case)

    def cases(self) -> SearchStrategy[UsersCase]:
        """Return a Hypothesis strategy for cases, which shrinks to few faults and requests."""
        kinds = self.subject.faults if self._faults is None else self._faults
        return custom_cases(
            self.case(0),
            self._counts(),
            tuple(kinds),
            has_steps=bool(self.subject.steps),
        ).map(self.subject.sparing)

    def _counts(self) -> dict[str, int]:
        """Return, by name, how often a case may run each workload and each custom fault at most."""
        counts: dict[str, int] = {}
        for name, part in self._parts.items():
            kind = _class_of(part)
            if issubclass(kind, Workload | CustomFault):
                counts[name] = getattr(part, "requests" if issubclass(kind, Workload) else "strikes")
        return counts

    def _workloads(self) -> dict[str, int]:
        counts = self._counts().items()
        return {name: most for name, most in counts if issubclass(_class_of(self._parts[name]), Workload)}

    def _draw_steps(self, case: UsersCase, *, is_gentle: bool) -> Iterator[CustomStep]:
        # A short run gives its faults a head start.
        first_ms = 0 if self._duration_ns else case.chaos_ns // MS // 4
        for name, most in self._counts().items():
            draw = Stream(case.seed, "custom", name)
            count = draw.between(most // 2, most)
            if issubclass(_class_of(self._parts[name]), Workload):
                count = self.subject.gentle_requests(case.seed, most) if is_gentle else count or most
            for _ in range(count):
                at_ns = draw.between(first_ms, case.chaos_ns // MS - 1) * MS
                yield CustomStep(at_ns, name, draw.between(1, case.subject.clients), draw.below(DRAW_MAX))

    @property
    def reference(self) -> str:
        # This is how a command in the current directory finds the simulation.
        return self._reference_from(Path())

    @property
    def printed_reference(self) -> str:
        # A test may have left the directory in which people type their commands.
        return self._reference_from(self._first_directory)

    def _reference_from(self, folder: Path) -> str:
        variable = self.imported_from or variable_of(self, self._globals)
        return reference_to(*variable, folder) if variable else UNNAMED

    # ------------------------------------------------------------------ runs

    def run(self, what: int | Case | str | Path = 0) -> SimulationRun:
        """Run a seed, a case, a replay token or a scenario file once. A violation is stored in the
        returned run, and only its `check` raises. A saved failure may warn with `CourseChanged`."""
        case: Case
        saved = None
        change = ""
        if isinstance(what, str) and what.startswith(PREFIX):
            case, change = case_of(what)
        elif isinstance(what, str | Path):
            saved = load(what)
            case = saved.case
        else:
            case = what if isinstance(what, Case) else self.case(what)
        run, evidence = self._observe(case)
        warn_of_other_sources(change, run.report)
        if saved is not None:
            warn_of_another_course(saved, run.report)
        if run.violation is None:
            self._demand_of(run, evidence, saved, is_seed=isinstance(what, int))
        return run

    def _demand_of(
        self, run: SimulationRun, evidence: Evidence, saved: Scenario | None, *, is_seed: bool
    ) -> None:
        """Decide what a single run that passed must have tested."""
        if saved is not None and is_handwritten(saved):
            run.missing = untested(saved, [run.report])
            run.require_tested = partial(self._require_scenario, saved, run.report)
            return
        if is_in_example():
            run.require_tested = partial(self._add_example, run, evidence)
            return
        missed = evidence.orders.unmet()
        if not is_seed:  # This is a replay, from which shrinking may have removed what a fault needs.
            for miss in missed:
                warn(miss)
            missed = []
        missed += map(harmless, evidence.gaps.values())
        run.missing = [*missed, UNDECIDED] if run.undecided else missed
        run.require_tested = partial(self._require_run, run, evidence, missed)

    def _require_scenario(self, saved: Scenario, report: RunReport) -> None:
        __tracebackhide__ = True
        require_tested(untested_by_run(saved, report, lambda case: self.report(case, Trace())))

    def _require_run(self, run: SimulationRun, evidence: Evidence, missed: list[str]) -> None:
        __tracebackhide__ = True
        decided = self._decided(run, evidence)[0]
        if decided.violation is not None:
            decided.check()
        require_tested([*missed, UNDECIDED] if decided.undecided else missed)

    def _add_example(self, run: SimulationRun, evidence: Evidence) -> None:
        """Count a run of a Hypothesis test for the search that pytest judges after that test."""
        __tracebackhide__ = True
        require_plugin()
        run, evidence = self._decided(run, evidence)
        if run.violation is not None:
            run.check()
        if not isinstance(STEERING.examples, Search):
            STEERING.examples = Search()
        self._expect_draws(run.case, evidence)
        STEERING.examples.add(Result.of(run, evidence))
        STEERING.judge_examples = partial(self._judge_examples, STEERING.examples)

    def _judge_examples(self, search: Search) -> None:
        __tracebackhide__ = True
        if search.failure is not None:
            return
        self._go_on(search)
        self._raise_failure(search)
        require_tested(search.missing)

    def _decided(self, run: SimulationRun, evidence: Evidence) -> tuple[SimulationRun, Evidence]:
        """Halve the requests of an undecided run until `Linearizable` reaches a verdict."""
        while run.undecided and run.violation is None:
            case = self._with_fewer_requests(run.case)
            if case == run.case:
                break
            run, evidence = self._observe(case)
            evidence.remarks.add("Linearizable was undecided, so fewer requests were tried")
        return run, evidence

    def _with_fewer_requests(self, case: UsersCase) -> UsersCase:
        """Keep every second request of each workload, so that fewer calls overlap."""
        steps: list[CustomStep] = []
        for name, part in self._parts.items():
            own = [step for step in case.subject.custom if step.name == name]
            steps += own[::2] if issubclass(_class_of(part), Workload) else own
        return case if len(steps) == len(case.subject.custom) else with_custom(case, by_time(steps))

    def run_with_story(self, case: Case) -> SimulationRun:
        # A second run for the story would cost time, and might not fail if chance decides.
        run, _ = self._observe(case, story := Story())
        run.story = story
        return run

    def _observe(self, case: Case, story: Story | None = None) -> tuple[SimulationRun, Evidence]:
        report, cluster = self._run(self._own(case), Trace(story))
        evidence = cluster.evidence
        return SimulationRun(self, report, cluster.history, cluster.journal, cluster.undecided), evidence

    def _own(self, case: Case) -> UsersCase:
        """Return the case with the name of this simulation. Raises `InvalidInput`."""
        return format_of(case).simulated(case, self.reference, "case")

    def _expect_draws(self, case: UsersCase, evidence: Evidence) -> None:
        """Demand what some seed of a search must draw: the faults, the parts and the situations."""
        if self._faults is None:
            evidence.proofs.expect("no fault struck: run more seeds", met=bool(evidence.struck))
        for kind in self._faults or ():
            evidence.proofs.expect(no_effect_words(kind), met=kind in evidence.struck)
        used = {step.name for step in case.subject.custom}
        for name, most in self._counts().items():
            count = "requests" if issubclass(_class_of(self._parts[name]), Workload) else "strikes"
            if most:
                missing = f"{name} never ran: raise its `{count}`, or run more seeds"
                evidence.proofs.expect(missing, met=name in used)
        for name in self._sometimes:
            evidence.sometimes.setdefault(name, 0)

    def report(self, case: Case, trace: Trace) -> RunReport:
        """Run a case and return its report. `run_case` calls this method for a case that names a
        simulation."""
        return self._run(case.of(UsersSimulation), trace)[0]

    def _run(self, case: UsersCase, trace: Trace) -> tuple[RunReport, SimulatedCluster]:
        self.subject.check(case)
        with self_checks.switched(on=True):
            expect_subject(ref(self))
            self.subject.prepare(case)
            with watched(case.seed, trace):
                report, cluster = self.subject.run(self.subject.sparing(case), trace, self._parts)
        evidence = cluster.evidence
        if self.subject.sparing(case) != case:
            evidence.orders.expect(
                "this case has faults or wrong clocks for a spared host, so they were moved or left out: "
                "name another host, or take it out of `spared`"
            )
        demands = evidence.demands()
        for text in evidence.gaps.values():
            demands.expect(harmless(text))
        if cluster.undecided:
            demands.expect(UNDECIDED)
        if any(issubclass(_class_of(self._parts[step.name]), Workload) for step in case.subject.custom):
            # A fault at a step is aimed at a request, which has then reached the code under test.
            is_aimed = any(fault.waits and fault.kind is not FaultKind.THREAD_PAUSE for fault in case.plan)
            demands.expect(NO_SUCCESS, met=is_aimed or not evidence.is_fruitless)
        return replace(report, demands=dict(demands)), cluster

    def judge(self, case: UsersCase, *, repeats: bool, is_suspect: bool = False) -> Result:
        # A search calls this for each case. It repeats every failure, and some runs that pass.
        run, evidence = self._decided(*self._observe(case))
        self._expect_draws(case, evidence)
        return self._result_of(run, evidence, repeats=repeats, is_suspect=is_suspect)

    def _result_of(
        self, run: SimulationRun, evidence: Evidence, *, repeats: bool, is_suspect: bool = False
    ) -> Result:
        may_repeat = self.subject.is_repeated or self.requires_determinism or is_suspect
        if may_repeat and (repeats or run.violation is not None):
            judged = run.repeated()
            run = judged if self.requires_determinism else run
        return Result.of(run, evidence)

    # ------------------------------------------------------------------ searches

    def search(
        self, seeds: int | Iterable[int] | None = None, *, time: Duration | None = None, jobs: int = 1
    ) -> Search:
        """Run seeds until one breaks a guarantee. A long search prints its progress to stderr. This
        method raises no verdict: see `verdict`, `failure` and `missing` of its result, or use
        `check` in a test. It reports what is missing with `SimulationWarning`.

        If something is missing after fewer than 100 runs, the search goes on in this process with
        further seeds, up to 100 runs and even past `time`. It does not if you list its seeds.

        For `Programs` and `Hosts`, a search runs each failing seed and a few of the others twice.
        If the bytes, writes or times differ, it warns that replays and shrinking are unreliable,
        shows the first difference, and goes on. A failure is still reported. With
        `require_determinism`, the search repeats its first three seeds and every tenth seed, and a
        difference fails it with "runs are deterministic". If the simulation is a variable of a
        module, `check` and `quorker sim test` also repeat three seeds in a process with another
        hash seed. A state machine or an App is repeated in this way only with
        `require_determinism=True`.

        Args:
            seeds: The seeds, or the number of seeds to try from 0 on. The default is 100, or no
                limit with `time`. The options of pytest replace a number, but not a list or range.
            time: The real time after which no run begins: seconds, a `timedelta`, or a text such as
                "10m". With `seeds` too, the search ends at the first limit. It runs at least one
                seed, and finishes the runs that it has begun. Shrinking takes extra time. If the
                time ends a search before 20 runs, the verdict is "not tested".
            jobs: The number of processes. Each imports the file of the simulation anew, and does
                not see what a test has patched. They start after one second, so a short search does
                not wait for them. They import one after the other, so use fewer for a short search
                with a slow import. A seed that never ends is named every 30 seconds, and the search
                waits for it even past `time`.
        """
        search = self._search(seeds, time, jobs, goes_on=seeds is None or isinstance(seeds, int))
        for warning in (*search.warnings, *(f"not tested: {each}" for each in search.missing)):
            warn(warning)
        return search

    def _search(
        self,
        seeds: int | Iterable[int] | None,
        time: Duration | None = None,
        jobs: int = 1,
        *,
        goes_on: bool = False,
    ) -> Search:
        given = seeds
        seconds = None if time is None else read_seconds(time, "time")
        if (search := self._begin_search()).is_replay:
            return search
        if seeds is None or isinstance(seeds, int):
            first, count, seconds = STEERING.limits(seeds, seconds)
            seeds = seed_range(first, count, seconds, SEEDS)
        self._run_seeds(search, Budget(seeds, seconds, jobs), goes_on=goes_on)
        if not search.runs:
            raise InvalidInput(f"seeds is {given!r}: run at least 1")
        STEERING.passes += [note for note in search.notes if note not in STEERING.passes]
        return search

    def _run_seeds(self, search: Search, budget: Budget, *, goes_on: bool = True) -> None:
        seeds = iter(budget.seeds)
        needed = [] if budget.seconds is None else [*islice(seeds, SEEDS_MIN)]  # for a pass
        SeedRuns(self, search, replace(budget, seeds=chain(needed, seeds)), simulation_at).run()
        if goes_on and search.runs:
            self._go_on(search, budget.is_stopped)
        search.conclude(self.subject.blind_spots(self._faults), 0 if budget.is_stopped() else len(needed))

    def _go_on(self, search: Search, is_stopped: Callable[[], bool] = lambda: False) -> None:
        """Run further seeds while a short search lacks something that chance may have withheld.

        Programs must work without faults, but each seed may have had some. The first case of a
        default search has none, so it runs last. It counts only if it fails.
        """
        while (seed := search.further_seed()) is not None and not is_stopped():
            search.add(self.judge(self.case(seed), repeats=False))
        if search.failure is None and not (search.has_plain_run or is_stopped()):
            run, evidence = self._observe(self.subject.sparing(self._drawn(0, None, self._members)))
            if run.violation is not None:
                search.add(self._result_of(run, evidence, repeats=False))

    def _begin_search(self) -> Search:
        """Return an empty search, or a finished search with the run that pytest should replay."""
        require_assertions()
        self._sweeps.clear()  # A test may have patched the code since the last survey.
        source = STEERING.begin_search(self.reference)
        search = Search(_requires_determinism=self.requires_determinism, _number=STEERING.searches)
        if source:
            run = self.run(source)
            search.add(Result.of(run.repeated() if self.requires_determinism else run, Evidence()))
            search.is_replay = True
        return search

    def check(
        self, seeds: int | Iterable[int] | None = None, *, time: Duration | None = None, jobs: int = 1
    ) -> Search:
        """Search like `search`. If a guarantee breaks, shrink the run, and raise its `Violation`
        with the story as a note. A run that fails before its first request and its first fault is
        not shrunk. Under pytest, shrinking stops after a minute, or after `--quorker-shrink-time`.
        Raise `NotTested` if something is missing. A short search first goes on with further seeds,
        also after a list of seeds.

        This method and `quorker sim test` also repeat the commands of a state machine in two other
        processes, to find `hash()`, the order of sets and the process id. They leave that out if
        the class is not in a module that can be imported, for example in a notebook or the main
        script.

        Args:
            seeds: The seeds, or the number of seeds to try from 0 on.
            time: The real time after which no run begins.
            jobs: The number of processes.
        """
        __tracebackhide__ = True
        search = self._search(seeds, time, jobs, goes_on=True)
        self._raise_failure(search)
        if search.is_replay:
            return search
        search.repeat_in_other_processes()
        require_tested(search.missing)
        for warning in search.warnings:
            warn(warning)
        return search

    def _raise_failure(self, search: Search) -> None:
        __tracebackhide__ = True
        if (failure := search.failure) is not None:
            if not (search.is_replay or failure.report.fails_early):
                seconds = STEERING.shrink_seconds or (SHRINK_SECONDS if STEERING.test else None)
                failure = failure.shrink(is_stopped=stop_after(seconds))
            failure.check()

    def check_regression(
        self,
        file: str | Path,
        *,
        schedules: int = SCHEDULES,
        seeds: int | None = None,
        with_bug: UndoneFix | None = None,
    ) -> Search:
        """Run a saved failure, then `schedules` variants with slightly different timing, and then
        further seeds with the file's kinds of faults. Raise the `Violation` of the first run that
        fails, or `NotTested` if the further seeds leave something missing. Warn with
        `CourseChanged` if the file may no longer reach its bug, because one of its faults strikes
        in no variant, or another version of quorker gives another execution.

        The variants have the same requests and faults in the same order, but gaps that differ by up
        to 128 ms, other random delays, or a fault at a neighboring step. They are the same in each
        test run.

        Args:
            file: The saved failure.
            schedules: The number of variants.
            seeds: The number of further seeds. The default is 100 for a state machine or `Hosts`,
                and 20 for an App or `Programs`. With `with_bug`, it is 0.
            with_bug: A context manager that undoes your fix, such as a `unittest.mock.patch`. After
                the runs have passed, they are repeated inside it. Unless one then breaks the saved
                oracle, `AssertionError` is raised. This proof replaces `CourseChanged`. Further
                seeds never run inside it.
        """
        __tracebackhide__ = True
        check_with_bug(with_bug)
        if type(schedules) is not int or schedules < 0:
            raise InvalidInput(f"schedules is {schedules!r}: it must be a whole number from 0")
        if seeds is not None and (type(seeds) is not int or seeds < 0):
            raise InvalidInput(f"seeds is {seeds!r}: it must be a whole number from 0")
        if str(file).startswith(PREFIX):
            raise InvalidInput(f"{file!r:.30} is not a file: write one with `run(...).save_scenario(FILE)`")
        saved = load(str(file))
        search = self._begin_search()
        reports = list[RunReport]()
        while not search.is_replay and search.failure is None and search.runs <= schedules:
            case = nearby(saved.case, search.runs - 1) if search.runs else saved.case
            search.add(
                result := self._result_of(*self._decided(*self._observe(case)), repeats=not search.runs)
            )
            reports.append(result.report)
        if search.failure is not None:
            search.failure.check()
        if search.is_replay:
            return search
        has_trapped = "crash at a step" in search.struck
        if seeds is None:
            seeds = self.subject.regression_seeds if with_bug is None else 0
        if seeds:
            self._search_like(self._own(saved.case), seeds, search)
        elif with_bug is None:
            require_tested([*search.gaps, UNDECIDED] if search.undecided else search.gaps)
            require_tested([NO_SUCCESS] if search.calls and not search.calls["ok"] else [])
        if with_bug is not None:
            self._require_bug(saved, [each.case for each in reports], with_bug)
        elif lost := lost_faults(saved, reports, has_trapped=has_trapped):
            warnings.warn(lost, CourseChanged, stacklevel=2)
        else:
            warn_of_another_course(saved, reports[0])
        for warning in search.warnings:
            warn(warning)
        return search

    def _search_like(self, saved: UsersCase, seeds: int, search: Search) -> None:
        """Add seeds with the saved kinds of faults, because an edit may have moved the bug. The
        situations of `sometimes` may need other faults, so they are not demanded."""
        __tracebackhide__ = True
        search.sometimes = +search.sometimes
        seed = 0
        while search.failure is None and (seed < seeds or search.further_seed() is not None):
            run, evidence = self._decided(*self._observe(self._case_like(saved, seed)))
            evidence.sometimes = +evidence.sometimes
            search.add(self._result_of(run, evidence, repeats=False))
            seed += 1
        self._raise_failure(search)
        require_tested(search.missing)

    def _require_bug(self, saved: Scenario, cases: list[Case], with_bug: UndoneFix) -> None:
        """Another oracle proves nothing, because a mistake in `with_bug` can also fail a run."""
        __tracebackhide__ = True
        wanted = saved.found.oracle
        outcome = f"no run of {len(cases)} fails"
        with with_bug:
            for violation in filter(None, (self._observe(case)[0].violation for case in cases)):
                if wanted in ("", plain_name(violation.oracle)):
                    return
                outcome = f"no run of {len(cases)} breaks {wanted}, but one breaks {violation}"
        raise lost_bug(saved.source, outcome)


def _class_of(part: Part) -> type:
    return part if isinstance(part, type) else type(part)


def _lines_of_call(frame: FrameType | None) -> list[int]:
    """Return the line of this frame, and of its callers up to the top level of a module."""
    lines: list[int] = []
    while frame is not None:
        lines.append(frame.f_lineno)
        frame = None if frame.f_code.co_name == "<module>" else frame.f_back
    return lines


def _code_of(target: Any) -> SimulatedCode:
    if isinstance(target, SimulatedCode):
        return target
    if isinstance(target, dict) or inspect.iscoroutinefunction(target):
        raise InvalidInput(f'the target is {target!r}: wrap programs, as in Programs({{"web": main}})')
    if isinstance(target, type) or not hasattr(target, "task_queues"):
        return SimulatedMachine(target)
    return SimulatedApp(target)


def simulation_at(reference: str) -> Simulation:
    """Import the simulation that a reference names. Raises `InvalidInput`."""
    found = import_variable(reference)
    if not isinstance(found, Simulation):
        raise InvalidInput(f"simulation {reference!r} is {found!r}: it must be a quorker_sim.Simulation")
    file, name = split(reference)
    found.imported_from = file.absolute(), name  # A function of another module may have created it.
    return found


def search_within(simulation: Simulation, budget: Budget) -> Search:
    """Search for a command, which gives the verdict itself."""
    search = Search(_requires_determinism=simulation.requires_determinism)
    simulation._run_seeds(search, budget)  # pyright: ignore[reportPrivateUsage]
    return search
