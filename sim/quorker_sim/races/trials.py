"""Runs single trials in a simulation whose programs keep running."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Final

import simpy

from quorker_core.errors import InvalidInput
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.programs.network.http_exchanges import Exchange
from quorker_sim.programs.programs import ProgramRun
from quorker_sim.races.background import Background, Script
from quorker_sim.races.calls import Answer, perform
from quorker_sim.races.comparison import Change, changed_places
from quorker_sim.races.footprints import Schema
from quorker_sim.races.plan import Disturbance, Origin, Plan, Spot, title_of
from quorker_sim.races.state import State, bridges_of
from quorker_sim.races.statements import SqlStep, StatementWatch
from quorker_sim.races.tally import Tally
from quorker_sim.simulation.saved_races import Topic
from quorker_sim.world.units import MS, SECOND

CALL_MS: Final = 60_000
SHORT_QUIET_NS: Final = 50 * MS
DOWN_NS: Final = 10 * MS
START_NS: Final = 2 * SECOND  # Times of the setup must differ from those of trials, even in whole seconds.
IDLE_NS: Final = 11 * SECOND  # Many workers send a heartbeat every ten seconds.


class FailsAlone(InvalidInput):
    """Says that the setup or a call fails without any disturbance. Only a story shows why."""

    def __init__(self, message: str, calls: Topic = ()) -> None:
        super().__init__(message)
        self.calls = calls


class ChangedByRestart(InvalidInput):
    """Says that a call behaves differently after a restart, as when its login has ended."""


@dataclass(slots=True, eq=False)
class MadeCall:
    name: str
    began_ns: int
    ended_ns: int = 0
    answer: Answer = Answer("no answer")  # noqa: RUF009  # a tuple
    exchanges: list[Exchange] = field(default_factory=list[Exchange])

    @property
    def last_status(self) -> int:
        """Return the status of the last HTTP request, whatever the call has made of it, or 0."""
        return self.exchanges[-1].status if self.exchanges else 0

    def covers(self, step: SqlStep) -> bool:
        """Return whether a step may be this call's own. A transaction can outlast the answer, as
        when a dependency of FastAPI commits it."""
        return any(self.began_ns < at_ns <= self.ended_ns for at_ns in (step.at_ns, step.began_ns))


@dataclass(slots=True)
class Trial:
    calls: list[MadeCall] = field(default_factory=list[MadeCall])
    steps: list[SqlStep] = field(default_factory=list[SqlStep])  # without those of idle programs
    polls: list[SqlStep] = field(default_factory=list[SqlStep])  # those of idle programs during a call
    changes: dict[str, Change] = field(default_factory=dict[str, Change])
    errors: list[str] = field(default_factory=list[str])  # of the programs, by class and line
    restarted: tuple[str, ...] = ()  # the hosts
    struck: SqlStep | None = None  # where the disturbance has struck
    released_ns: int = 0  # when it has ended


@dataclass(slots=True)
class Habits:
    """Holds what the first start has learned by waiting, so that later starts need not wait."""

    idle_steps: set[Origin] | None = None  # what programs do without any call, such as polls
    shared_steps: set[tuple[str, Origin]] = field(default_factory=set[tuple[str, Origin]])  # also of a call
    restless: tuple[str, ...] = ()  # the places that change without any call
    is_slow_to_start: bool = False  # whether statements still run after the setup
    tail_ns: Counter[str] = field(default_factory=Counter[str])  # how long a call may outlast its answer
    prompt: set[str] = field(default_factory=set[str])  # the calls whose work ends with their answer
    survives_restarts: bool = True  # whether the calls still work after a crash


class Trials:
    """Runs one trial at a time, after `prepare`. All methods raise `InvalidInput`."""

    state: State

    def __init__(self, run: ProgramRun, plan: Plan, tally: Tally, habits: Habits) -> None:
        self.habits = habits
        self._tally = tally
        self.may_be_damaged = False  # whether a program has lost a connection since its start
        self._run = run
        self._plan = plan
        self._cluster = run.timeline.cluster
        self._env = run.kernel
        self._background = Background(run, plan.settle_ns)
        self._arguments: tuple[object, ...] = ()
        self._starts = Counter[str]()  # at the end of the setup
        self._trial = Trial()
        self._react: Callable[[SqlStep], None] | None = None

    # ------------------------------------------------------------------ before the first trial

    def prepare(self) -> Script[None]:
        stack = self._run.stack
        if stack.errors.is_strict:
            raise InvalidInput("Races judges answers and rows, and not errors: leave strict_errors out")
        for bridge in bridges_of(stack):
            bridge.has_delays = False
        self._run.timeline.steps.cuts_power = False  # No trial restores a file, such as a signing key.
        yield self._env.timeout(START_NS)
        if self._plan.setup is not None:
            yield from self._set_up(self._plan.setup)
            yield self._env.timeout(START_NS)
        yield from self._background.wait(0, "the setup")
        self.state = State(self._run)
        for bridge, log in self.state.logs.items():
            StatementWatch(bridge, Schema(log.ask), self._on_step)
        if self.habits.idle_steps is None or self.habits.is_slow_to_start:
            yield from self._learn_habits()
        self.state.keep()
        self._background.supervise()
        self._starts = self._background.starts()
        stack.errors.expect_all()

    def _set_up(self, setup: Callable[[], object]) -> Script[None]:
        call = yield self._cluster.clients[0].call(setup, timeout_ms=CALL_MS)
        if not call.ok:
            raise FailsAlone(f"the setup of Races fails, because {call.error}") from call.error
        try:
            self._arguments = () if call.value is None else (deepcopy(call.value),)
        except Exception as error:  # noqa: BLE001  # The user's classes may raise anything.
            raise InvalidInput(
                f"the result of the setup cannot be copied ({error}): return plain data, such as ids and cookies"
            ) from None

    def _learn_habits(self) -> Script[None]:
        """Watch a second time if anything happens, because that may be the end of the setup."""
        self.habits.idle_steps = None
        yield from self._watch_idle_programs()
        if self._trial.steps:
            self.habits.is_slow_to_start = True
            yield from self._watch_idle_programs()
        self.habits.idle_steps = {step.origin for step in self._trial.steps}

    def _watch_idle_programs(self) -> Script[None]:
        self._trial = Trial()
        yield self._env.timeout(max(IDLE_NS, self._plan.settle_ns))
        yield from self._background.wait(0, "the setup")
        self.habits.restless = changed_places(self.state.changes())
        self.state.keep()

    # ------------------------------------------------------------------ the kinds of trials

    def serial(
        self,
        order: Topic,
        late_ns: int = 0,
        *,
        delay_ns: Callable[[Trial, SqlStep], int] = lambda _, __: 0,
        is_hurried: bool = False,
        restarts: Collection[str] = (),
    ) -> Script[Trial]:
        """Make the calls in turn. Each waits for the background work of the call before it, unless
        it is hurried. `delay_ns` says how long to hold each step."""

        def slow_down(step: SqlStep) -> None:
            if hold_ns := delay_ns(self._trial, step):
                self._strike(FaultKind.HOLD, step, hold_ns)

        def script() -> Script[None]:
            for number, name in enumerate(order, 1):
                yield self._call(name)
                if number == len(order) or not is_hurried:
                    yield from self._wait_after(order[:number])
            if restarts:
                yield from self._background.restart(restarts)

        return self._perform(script(), slow_down, late_ns)

    def disturbed(self, disturbance: Disturbance, hold_ns: int) -> Script[Trial]:
        is_hold = disturbance.kind is FaultKind.HOLD
        struck = self._env.event()
        counts = Counter[Spot]()

        def strike(step: SqlStep) -> None:
            counts[step.spot] += 1
            if (step.spot, counts[step.spot]) == (disturbance.spot, disturbance.nth):
                for_ns = hold_ns if is_hold else DOWN_NS
                self._trial.struck = step
                self._trial.released_ns = step.at_ns + for_ns
                self._strike(disturbance.kind, step, for_ns)
                self._run.post(struck.succeed)

        calls = disturbance.calls
        return self._perform(self._overlap(calls, struck) if is_hold else self._interrupt(calls[0]), strike)

    def _overlap(self, calls: Topic, struck: simpy.Event) -> Script[None]:
        first = self._call(calls[0])
        yield first | struck
        self._react = None
        yield self._env.all_of([first, *map(self._call, calls[1:])])
        yield from self._wait_after(calls)

    def _interrupt(self, name: str) -> Script[None]:
        self.may_be_damaged = True
        for _ in range(2 if name in self._plan.retried else 1):
            yield self._call(name)
            yield from self._background.wait(self._plan.settle_ns, title_of((name,)))
            if not self._trial.calls[-1].answer.has_failed:
                return

    def restarted(self) -> list[str]:
        """Return the hosts that have started again since the setup."""
        return [*(self._background.starts() - self._starts)]

    def late_jobs(self) -> Iterator[tuple[str, str]]:
        """Yield an entry for `accept` and a sentence for each task whose work no trial has seen."""
        for task in sorted(self._background.late_tasks):
            text = f"a job of {task} is due after its trial, so its work is not compared: shorten its delay"
            yield f"late job of {task}", text

    def restart(self) -> Script[None]:
        self.may_be_damaged = False
        return self._background.restart(self._background.starts())

    # ------------------------------------------------------------------ what all trials do

    def _perform(
        self, script: Script[None], react: Callable[[SqlStep], None], late_ns: int = 0
    ) -> Script[Trial]:
        self.state.restore(late_ns)
        trial = Trial()
        errors = self._cluster.evidence.errors.copy()
        starts = self._background.starts()
        self._trial = trial
        self._react = react
        yield from script
        self._trial = Trial()
        self._react = None
        self._run.timeline.steps.clear()
        trial.changes = self.state.changes()
        trial.errors = [*(self._cluster.evidence.errors - errors)]
        trial.restarted = tuple(self._background.starts() - starts)
        self._tally.trials += 1
        return trial

    def _call(self, name: str) -> simpy.Process:
        """All calls come from one client, because many applications store its address."""
        client = self._cluster.clients[0]
        made = MadeCall(name, self._env.now)
        self._trial.calls.append(made)

        def script() -> Script[None]:
            arguments = self._plan.calls[name], self._arguments, made.exchanges
            call = yield client.call(perform, *arguments, timeout_ms=CALL_MS)
            made.answer = call.value if call.ok else made.answer
            made.ended_ns = self._env.now
            yield self._env.timeout(self.habits.tail_ns[name])

        return self._env.process(script())

    def _wait_after(self, calls: Topic) -> Script[None]:
        quiet_ns = SHORT_QUIET_NS if self.habits.prompt.issuperset(calls) else self._plan.settle_ns
        return self._background.wait(quiet_ns, " and ".join(calls))

    def _on_step(self, step: SqlStep) -> None:
        if step.origin in (self.habits.idle_steps or ()):
            running = [(call.name, step.origin) for call in self._trial.calls if not call.ended_ns]
            if self.habits.shared_steps.isdisjoint(running):
                self._trial.polls += [step] if running else []
                return
        self._trial.steps.append(step)
        if step.has_committed:
            self._background.committed_ns = step.at_ns
        if self._react is not None:
            self._react(step)

    def _strike(self, kind: FaultKind, step: SqlStep, for_ns: int) -> None:
        """Add a fault that waits for the very step that is being reached."""
        self._run.timeline.steps.add(Fault(0, kind, for_ns, host=step.process, step=step.spot.step), None)
