"""`@survives` and `try_faults` run a scenario many times, each time with other faults, and report
the first run that fails."""

import functools
import inspect
import io
import logging
import random
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from itertools import chain, takewhile
from typing import Any, Final, TypeAlias, overload
from weakref import ref

from quorker.isolation.effects import AllowedReal, RealThings
from quorker.isolation.error_rule import ExpectedErrors, expected_classes
from quorker.isolation.not_tested import require_assertions
from quorker.isolation.stored_clocks import expect_subject
from quorker.tasks import AppHost
from quorker.testing.draining import TestingStopped
from quorker.testing.faults.plan import FAULTS, FaultPoint, Plan, from_replay, to_replay
from quorker.testing.faults.servers import run_guarded
from quorker.testing.faults.simulation import FaultSimulation
from quorker.testing.faults.story import usual_cure
from quorker.testing.faults.world import World, open_world
from quorker.testing.loop_state import NO_LOOP, seeming
from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.signatures import signature_of
from quorker_transport.loggers import get_logger

Scenario: TypeAlias = Callable[[World], object]
RUNS: Final = 300
SECONDS: Final = 60.0
WORKERS: Final = 2

log = get_logger("quorker.testing")


@dataclass(frozen=True, slots=True)
class Tried:
    """Counts what `try_faults` did.

    `runs` counts all runs, and `singles` those with one fault. `skipped` counts the single faults
    in long loops that were not tried, because the limit of runs or seconds was reached.
    """

    runs: int
    singles: int
    skipped: int = 0


@dataclass(frozen=True, slots=True)
class RunResult:
    """The result of one run of a scenario. `error` is what the scenario raised."""

    plan: Plan
    simulation: FaultSimulation
    error: BaseException | None


def try_faults(
    app: AppHost,
    scenario: Scenario,
    *,
    runs: int = RUNS,
    seconds: float = SECONDS,
    workers: int = WORKERS,
    replay: str | Sequence[str] = "",
    expected_errors: ExpectedErrors = (),
    allow_real: RealThings = (),
) -> Tried:
    """Run the scenario without faults, then with each single fault, then with several. Raises the
    scenario's first error, with the events of the failing run attached as a note.

    Faults are always injected at every line that calls an external service or the store; in a loop,
    at four of its iterations. The other iterations follow, and then combinations of faults, until
    there were `runs` runs or `seconds` of CPU time are over. A warning is logged if single faults
    remain.

    Args:
        app: The App under test.
        scenario: A function that gets a `World`, runs jobs in it and asserts the outcome.
        runs: The number of runs after which the search ends.
        seconds: The CPU time after which the search ends.
        workers: The number of simulated processes that run jobs.
        replay: The value from a failure report. Only the faults that it names are run.
        expected_errors: The classes of errors that tasks, steps, requests or fakes raise on
            purpose.
        allow_real: The servers that every run may really use, as "host:port" or "host", or as the
            path of a Unix socket, and the paths of the programs that it may start. Any other
            connection or program stops the test. Files, SQLite and Django's test database need no
            entry.
    """
    __tracebackhide__ = True
    require_assertions()
    explorer = Explorer(app, scenario, workers, expected_errors, allow_real)
    if replay:
        explorer.require(explorer.run(from_replay(replay)))
        return Tried(1, 1)
    return explorer.explore(runs, seconds)


class Explorer:
    """Runs one scenario repeatedly, each time with a different plan of faults."""

    def __init__(
        self,
        app: AppHost,
        scenario: Scenario,
        workers: int,
        expected_errors: ExpectedErrors = (),
        allow_real: RealThings = (),
    ) -> None:
        if workers < 1:
            raise InvalidInput(f"workers is {workers}: jobs need at least one")
        self._app = app
        self._scenario = scenario
        self._workers = workers
        self._expected = expected_classes(expected_errors)
        self._allowed = AllowedReal.read(allow_real)
        self._seen: list[object] = []
        self._runs = 0
        self._draw = random.Random(0)
        expect_subject(ref(self))

    def explore(self, runs: int, seconds: float) -> Tried:
        """Try all single faults, then some pairs, then more faults at a time."""
        __tracebackhide__ = True
        until = time.process_time() + seconds
        faultless = self.run({})
        self.require(faultless)
        if not faultless.simulation.later:
            raise ConfigurationError(
                "no job or request has run: enqueue one in the test, then call world.run()"
            )
        sampled = one_more_fault(faultless, few_of_each_group(faultless.simulation.later))
        rest = [plan for plan in one_more_fault(faultless, faultless.simulation.later) if plan not in sampled]

        def has_budget(_: object) -> bool:
            return self._runs < runs and time.process_time() <= until

        plans = self._try_each(chain(sampled, takewhile(has_budget, rest)))
        singles = self._runs - 1
        while plans:
            self._draw.shuffle(plans)
            plans = self._try_each(takewhile(has_budget, plans))
        if skipped := len(sampled) + len(rest) - singles:
            log.warning(
                "single faults were skipped: %d in loops; raise runs= and seconds= to try them", skipped
            )
        return Tried(self._runs, singles, skipped)

    def _try_each(self, plans: Iterable[Plan]) -> list[Plan]:
        """Run the scenario with each plan of faults. Return the plans to try next, each of which
        adds one fault to a plan that was run."""
        __tracebackhide__ = True
        further: list[Plan] = []
        for plan in plans:
            ran = self.run(plan)
            self.require(ran)
            further += one_more_fault(ran, few_of_each_group(ran.simulation.later))
        return further

    def run(self, plan: Plan) -> RunResult:
        """Run the scenario under a plan, with its logs and output hidden."""
        self._runs += 1
        with quiet():
            return self._run(plan)

    def _run(self, plan: Plan) -> RunResult:
        __tracebackhide__ = True
        error: BaseException | None = None
        opening = open_world(self._app, plan, self._workers, self._expected, self._seen)
        # Hide the caller's event loop, because a notebook always has one running.
        with seeming(NO_LOOP), opening as (world, simulation), same_randomness():
            try:
                run_guarded(functools.partial(self._scenario, world), self._allowed, self._expected)
            except KeyboardInterrupt, SystemExit:
                raise
            except BaseException as raised:  # noqa: BLE001  # pytest.fail raises no `Exception`
                error = raised
        return RunResult(plan, simulation, error)

    def require(self, ran: RunResult) -> None:
        """Raise the error of a failed run, after repeating the run with logs and with as few faults
        as possible. Raises `ConfigurationError` if a passing run never reached a planned fault."""
        __tracebackhide__ = True
        if ran.error is None:
            for name in ran.simulation.unstruck:
                raise ConfigurationError(
                    f"the code did not get to {name!r}: if it was not changed, it depends on something else than its "
                    f"arguments, such as random numbers, files or real time"
                )
            return
        number = self._runs
        smallest = self._smallest(ran)
        again = self._run(smallest.plan)
        if isinstance(again.error, TestingStopped):  # Only this run logs, and a handler may connect.
            again = smallest
        error = again.error or ran.error
        error.add_note(report(again if again.error else smallest, number, is_steady=again.error is not None))
        raise error

    def _smallest(self, ran: RunResult) -> RunResult:
        if len(ran.plan) <= 1:
            return ran
        for left_out in ran.plan:
            fewer = self.run({name: fault for name, fault in ran.plan.items() if name != left_out})
            if fewer.error is not None:
                return self._smallest(fewer)
        return ran


def report(ran: RunResult, number: int, *, is_steady: bool) -> str:
    """Return the failure report of a run: its events, the usual fix, and how to replay it."""
    events = ran.simulation.story.events
    struck = sum(event.kind == "fault" for event in events)
    text = {0: "It fails without any fault", 1: "One fault is enough"}
    lines = [f"{text.get(struck, f'{struck} faults are needed')} (run {number}):", str(ran.simulation.story)]
    if struck:
        lines.append(f"Usual cure: {usual_cure(events)}")
        lines.append(f"Again: replay={to_replay(ran.plan)!r}")
    if not is_steady:
        lines.append("It passed when it was repeated: it depends on something else, such as real time.")
    return "\n".join(lines)


def one_more_fault(ran: RunResult, points: Sequence[FaultPoint]) -> list[Plan]:
    """Return the plans that extend the plan of `ran` by one fault at one of `points`. The simplest
    faults come first."""
    return [{**ran.plan, point.name: fault} for fault in FAULTS for point in points if point.allows(fault)]


def few_of_each_group(points: Sequence[FaultPoint]) -> list[FaultPoint]:
    """Return a sample of the fault points. Of a point inside a loop, keep only the first two
    iterations, the middle one and the last."""
    groups: dict[str, list[FaultPoint]] = {}
    for point in points:
        groups.setdefault(point.group, []).append(point)
    chosen = {
        group[number].name
        for group in groups.values()
        for number in {0, min(1, len(group) - 1), len(group) // 2, len(group) - 1}
    }
    return [point for point in points if point.name in chosen]


@contextmanager
def quiet() -> Generator[None]:
    """Suppress logging, stdout and stderr while the block runs."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
            yield
    finally:
        logging.disable(before)


@contextmanager
def same_randomness() -> Generator[None]:
    """Seed `random` during the block, so that each run draws the same numbers."""
    state = random.getstate()
    random.seed(0)
    try:
        yield
    finally:
        random.setstate(state)


WORLD = "world"
APP = "quorker_app"


@overload
def survives(test: Callable[..., object], /) -> Callable[..., None]: ...
@overload
def survives(
    app: AppHost | None = None,
    *,
    runs: int = RUNS,
    seconds: float = SECONDS,
    workers: int = WORKERS,
    replay: str | Sequence[str] = "",
    expected_errors: ExpectedErrors = (),
    allow_real: RealThings = (),
) -> Callable[[Callable[..., object]], Callable[..., None]]: ...
def survives(
    app: AppHost | Callable[..., object] | None = None,
    *,
    runs: int = RUNS,
    seconds: float = SECONDS,
    workers: int = WORKERS,
    replay: str | Sequence[str] = "",
    expected_errors: ExpectedErrors = (),
    allow_real: RealThings = (),
) -> Callable[..., Any]:
    """Run a test under faults: `@survives(app)` above `def test_x(world: World)`. See `try_faults`.

    pytest passes fixtures to the other parameters of the test.

    coverage.py needs `concurrency = ["greenlet"]`. With Hypothesis, put `@given` above `@survives`,
    and turn off its deadline.

    Args:
        app: The App under test. The default is the fixture `quorker_app`, also for `@survives`
            without parentheses.
        runs: The number of runs after which the search ends.
        seconds: The CPU time after which the search ends.
        workers: The number of simulated processes that run jobs.
        replay: The value from a failure report. Only the faults that it names are run.
        expected_errors: The classes of errors that tasks, steps, requests or fakes raise on
            purpose.
        allow_real: The servers that every run may really use, as "host:port" or "host", or as the
            path of a Unix socket, and the paths of the programs that it may start. Any other
            connection or program stops the test. Files, SQLite and Django's test database need no
            entry.
    """
    if inspect.isfunction(app):
        return survives()(app)

    def decorate(test: Callable[..., object]) -> Callable[..., None]:
        signature = signature_of(test)
        if inspect.iscoroutinefunction(test):
            raise ConfigurationError(
                f"{test.__name__}: write def instead of async def, as world.run() has its own event loop"
            )
        if WORLD not in signature.parameters:
            raise ConfigurationError(
                f"{test.__name__} needs the parameter `world`: def {test.__name__}(world: World)"
            )

        @functools.wraps(test)
        def run(*args: object, **kwargs: object) -> None:
            __tracebackhide__ = True
            given = shown.bind(*args, **kwargs).arguments
            tested: Any = app or given[APP]
            if APP not in signature.parameters:
                given.pop(APP, None)

            def scenario(world: World) -> None:
                __tracebackhide__ = True
                test(**given, world=world)

            try_faults(
                tested,
                scenario,
                runs=runs,
                seconds=seconds,
                workers=workers,
                replay=replay,
                expected_errors=expected_errors,
                allow_real=allow_real,
            )

        others = [each for name, each in signature.parameters.items() if name != WORLD]
        if app is None and APP not in signature.parameters:
            others.append(inspect.Parameter(APP, inspect.Parameter.KEYWORD_ONLY))
        shown = signature.replace(parameters=others)
        del run.__wrapped__  # Otherwise pytest would read the fixtures from the original signature.
        run.__signature__ = shown  # type: ignore[attr-defined]
        return run

    return decorate
