"""Runs the workloads, oracles and faults of one run as simpy processes, and turns their errors into
violations."""

import inspect
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager
from copy import deepcopy
from traceback import extract_tb
from typing import Any, Final, TypeAlias, cast

import simpy
from simpy.events import Condition, ProcessGenerator

from quorker_core.errors import InvalidInput
from quorker_core.signatures import signature_of
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.harness.base_classes import CustomFault, Oracle, Workload
from quorker_sim.harness.evidence import Demands
from quorker_sim.harness.handles import PATIENT_MS, TIMEOUT_MS, ClientCall, SimulatedCluster
from quorker_sim.stories.events import NEMESIS, NOTHING, EventKind
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

Background: TypeAlias = Callable[[SimulatedCluster], ProcessGenerator]
Part: TypeAlias = type[Oracle] | Oracle | Background
"""One part of a simulation: a workload, oracle or fault (as a class, or as an instance that each
run copies), or the generator function of a background process."""
WATCHING: Final = ("on_applied", "on_returned")
HOOKS: Final = ("setup", *WATCHING, "check")


def named(parts: Iterable[Part]) -> dict[str, Part]:
    """Return the workloads, oracles and faults by the names that cases and violations use. Raises
    `InvalidInput`."""
    found: dict[str, Part] = {}
    for part in parts:
        _refuse_unusable(part)
        name = first = getattr(part, "__name__", type(part).__name__)
        number = 1
        while name in found:
            number += 1
            name = f"{first}{number}"
        found[name] = part
    return found


def _refuse_unusable(part: object) -> None:
    if inspect.isgeneratorfunction(part):
        return
    kind = part if isinstance(part, type) else type(part)
    if not issubclass(kind, Oracle):
        raise InvalidInput(f"{part!r} is no Workload, Oracle, CustomFault or generator function")
    if inspect.isabstract(kind):
        missing = ", ".join(sorted(getattr(kind, "__abstractmethods__", ())))
        raise InvalidInput(f"{kind.__name__} needs a method {missing}")
    if part is kind and any(each.default is each.empty for each in _named_parameters(kind)):
        raise InvalidInput(f"{kind.__name__} needs arguments: pass an instance instead of the class")
    if not issubclass(kind, Workload | CustomFault) and not any(_overrides(kind, hook) for hook in HOOKS):
        raise InvalidInput(f"{kind.__name__} checks nothing: give it one of the methods {', '.join(HOOKS)}")
    for hook in (*HOOKS, "request", "strike"):
        method = getattr(kind, hook, None)
        if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
            raise InvalidInput(f"{kind.__name__}.{hook} is async: use `def`, and `yield` instead of `await`")
        if hook in WATCHING and inspect.isgeneratorfunction(method):
            raise InvalidInput(f"{kind.__name__}.{hook} cannot wait: use `self.cluster.env.process(...)`")


def _named_parameters(kind: type[Oracle]) -> list[inspect.Parameter]:
    parameters = signature_of(kind).parameters.values()
    return [each for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]


def _overrides(kind: type[Oracle], hook: str) -> bool:
    return getattr(kind, hook) is not getattr(Oracle, hook)


class Director:
    """Drives a user's workloads, oracles and faults through one run. Call `setup`, then `start`,
    and finally `check` once all requests have ended."""

    def __init__(self, parts: Mapping[str, Part], cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.has_begun = False  # whether a request or a custom fault of the case has begun
        self._has_applied = False
        self._story = cluster.story
        self._oracles: dict[str, Oracle] = {}
        self._background: dict[str, Background] = {}
        self._steps: dict[simpy.Process, CustomStep] = {}
        for name, part in parts.items():
            if isinstance(part, type | Oracle):
                self._oracles[name] = part() if isinstance(part, type) else deepcopy(part)
                self._oracles[name].cluster = cluster
            else:
                self._background[name] = part
        self._refuse_unknown_steps()
        cluster.on_returned = self._on_returned

    def _refuse_unknown_steps(self) -> None:
        known = [name for name, part in self._oracles.items() if isinstance(part, Workload | CustomFault)]
        for number, step in enumerate(self.cluster.case.subject.custom):
            if step.name not in known:
                raise InvalidInput(
                    f"custom[{number}].name: the simulation has no workload or fault {step.name!r}; "
                    f"it has {', '.join(known) or 'none'}"
                )

    def setup(self) -> ProcessGenerator:
        for name, oracle in self._oracles.items():
            yield from _as_process(name, oracle.setup, self.cluster.clients[0])
        self.cluster.timeout_ms = TIMEOUT_MS

    def start(self, origin_ns: int) -> None:
        """Start a process for each request and fault of the case, and the background processes.
        Their times count from `origin_ns`."""
        env = self.cluster.env
        for step in self.cluster.case.subject.custom:
            self._steps[env.process(self._perform(step, origin_ns))] = step
        for name, function in self._background.items():
            env.process(_as_process(name, self._follow, name, function, self.cluster))

    def _perform(self, step: CustomStep, origin_ns: int) -> ProcessGenerator:
        cluster = self.cluster
        part = self._oracles[step.name]
        draw = _UsersStream(step.draw, step.name)
        yield cluster.env.until(origin_ns + step.at_ns)
        self.has_begun = True
        if self._story is not None:
            self._story.follow(NOTHING)
        if isinstance(part, Workload):
            yield from _as_process(step.name, part.request, cluster.clients[step.client - 1], draw)
        elif isinstance(part, CustomFault) and not cluster.is_calm:
            if self._story is not None:
                self._story.begin(NEMESIS, EventKind.OPERATION, f"{step.name} strikes")
            cluster.note_fault()
            yield from _as_process(step.name, self._follow, step.name, part.strike, draw)
            cluster.note_fault()

    def _follow(self, name: str, hook: Callable[..., object], argument: object) -> object:
        """Call a hook for which the run does not wait."""
        script = hook(argument)
        return (
            _followed(name, script, self.cluster.evidence.proofs) if inspect.isgenerator(script) else script
        )

    def owed(self) -> str:
        """Return a message about the first request that has not ended, or "" if all have ended."""
        for process, step in self._steps.items():
            if process.is_alive and isinstance(self._oracles[step.name], Workload):
                return f"a request of {step.name} at c{step.client} does not end"
        return ""

    def is_in_step(self) -> bool:
        """Return whether the code that runs now is a `request` or a `strike`."""
        return self.cluster.env.active_process in self._steps

    def check(self) -> ProcessGenerator:
        """Run the final checks. Workloads come first, so that the oracles see their last calls."""
        self.cluster.timeout_ms = PATIENT_MS
        self.cluster.is_checking = True
        self.cluster.calls_before_checks = len(self.cluster.history)
        self._expect_use()
        for name, oracle in sorted(self._oracles.items(), key=lambda item: not isinstance(item[1], Workload)):
            yield from _as_process(name, oracle.check, self.cluster.clients[0])

    def _expect_use(self) -> None:
        """Demand that each oracle which watches a state machine is called."""
        for name, part in self._oracles.items():
            if _overrides(type(part), "on_applied"):
                self.cluster.evidence.proofs.expect(
                    f"{name}.on_applied was never called: it needs a state machine that applies a command. "
                    "For other code, use `on_returned` or `check`",
                    met=self._has_applied,
                )

    def on_applied(self, machine: object) -> None:
        self._has_applied = True
        for name, oracle in self._oracles.items():
            with _blaming(name):
                oracle.on_applied(machine)

    def _on_returned(self, call: ClientCall) -> None:
        for name, oracle in self._oracles.items():
            with _blaming(name):
                oracle.on_returned(call)


class _UsersStream(Stream):
    def chance(self, per_million: float) -> bool:
        if 1 < per_million <= 100 or (isinstance(per_million, int) and per_million == 1):
            raise InvalidInput(
                f"chance({per_million}) means {per_million} in a million: write a float up to 1.0, such as 0.5"
            )
        return super().chance(per_million)


def _followed(name: str, script: Any, demands: Demands) -> ProcessGenerator:
    """Run a generator, and demand that some run continues after each line at which it sleeps. An
    endless loop meets that demand, unlike a script that is longer than the run."""
    resume = script.send
    value = cast("object", None)
    while True:
        try:
            event = resume(value)
        except StopIteration:
            return
        innermost = script
        while inspect.isgenerator(innermost.gi_yieldfrom):
            innermost = cast("Any", innermost.gi_yieldfrom)
        missing = f"{name} never continued after line {innermost.gi_frame.f_lineno}: pass a longer `duration` to Simulation"
        demands.expect(missing, met=not isinstance(event, simpy.Timeout | simpy.Process | Condition))
        try:
            value = yield event
            resume = script.send
        except BaseException as error:  # noqa: BLE001  # It is raised again inside the generator.
            resume = script.throw
            value = error
        demands.expect(missing, met=not isinstance(value, GeneratorExit))


def _as_process(name: str, hook: Callable[..., object], *arguments: object) -> ProcessGenerator:
    """Call a hook, and wait for its end if it is a generator."""
    with _blaming(name):
        course = hook(*arguments)
        if inspect.isgenerator(course):
            yield from cast("ProcessGenerator", course)


@contextmanager
def _blaming(name: str) -> Generator[None]:
    """Turn an error of the workload, oracle or fault `name` into a violation. A failed `assert`
    gets `name` as its oracle, and any other error gets "exception", so that shrinking cannot swap
    one for the other."""
    try:
        yield
    except Violation:
        raise
    except AssertionError as error:
        raise Violation(name, str(error) or extract_tb(error.__traceback__)[-1].line or "") from error
    except Exception as error:
        raise Violation("exception", f"{type(error).__name__} in {name}: {error}{_hint(error)}") from error


def _hint(error: Exception) -> str:
    if not isinstance(error, AttributeError):
        return ""
    if isinstance(error.obj, Stream):
        return f": `draw` has {', '.join(name for name in vars(Stream) if not name.startswith('_'))}"
    is_event = isinstance(error.obj, simpy.Event) or "is not yet available" in str(error)
    return ": a `yield` is missing, as in `call = yield client.submit(...)`" if is_event else ""
