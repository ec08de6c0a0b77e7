"""Performs the calls of a workload in the process of a client, and says how each one ended."""

import inspect
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from traceback import walk_tb
from typing import Any, Final

import trio

from quorker.isolation.error_rule import leaves_of
from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown
from quorker_sim.harness.evidence import ANSWERED, IF_INTENDED
from quorker_sim.harness.handles import (
    PATIENT_MS,
    TIMEOUT_MS,
    ClientCall,
    Done,
    SimulatedCluster,
    request_words,
)
from quorker_sim.harness.user_lines import class_and_line
from quorker_sim.programs.network.http_exchanges import Exchange, recorded
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.programs.verdict.hanging_tasks import Stack, place_of, stack_of, trio_stacks
from quorker_sim.stack_engine.cancellation import CallCancelled, cancellable
from quorker_sim.stack_engine.process import Process
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.trace import What
from quorker_sim.world.violation import Violation, error_repr

HANG_SECONDS: Final = 5  # In `check`, a call with a shorter timeout may be a poll.
PLACES_MAX: Final = 5  # in the story, for each process


class Caller:
    """Performs the calls of a workload in the process of a client."""

    def __init__(self, stack: ProgramStack, process: ProgramProcess, cluster: SimulatedCluster) -> None:
        self._stack = stack
        self._process = process
        self._cluster = cluster
        self._open: list[Done] = []
        self._is_repeating = False
        self.repeated_exchanges: list[Exchange] = []  # the HTTP requests of the last `repeat`
        process.at_end.append(self._on_died)

    @property
    def is_running(self) -> bool:
        return self._process.is_running

    def call(self, call: ClientCall, seconds: float, done: Done) -> None:
        self._start(call, seconds, done, self._stack.errors.exchanges.setdefault(call, []))

    def _start(self, call: ClientCall, seconds: float, done: Done, exchanges: list[Exchange]) -> None:
        self._open.append(done)
        self._process.spawn(partial(self._call, partial(*call.request), seconds, done, exchanges))

    @property
    def contacted(self) -> frozenset[str]:
        """Return the hosts that the client has tried to reach since its last `repeat` began."""
        return frozenset(self._process.contacted).intersection(self._stack.hosts)

    async def repeat(self, call: ClientCall) -> Exception | None:
        """After the checks, make a call again, outside of the history, and return its error."""
        ended = trio.Event()
        errors = list[Exception | None]()

        def done(_: object, error: Exception | None) -> None:
            errors.append(error)
            ended.set()

        self.repeated_exchanges = []
        if not self.is_running:
            return NotApplied("the client is not running")
        self._is_repeating = True
        self._process.contacted.clear()
        self._process.note(
            EventKind.NOTE, f"repeats {request_words(call)}, to see whether it is still answered"
        )
        self._start(call, PATIENT_MS / 1000, done, self.repeated_exchanges)
        await ended.wait()
        return errors[0]

    async def _call(
        self, function: Callable[[], object], seconds: float, done: Done, exchanges: list[Exchange]
    ) -> None:
        recorded.set(exchanges)
        process = self._process
        world = self._process.world
        errors = self._stack.errors
        is_checking = self._cluster.is_checking and not self._is_repeating
        must_end = is_checking and seconds >= HANG_SECONDS and not errors.expects_timeouts
        ended: tuple[object, Exception | None] = None, Unknown("the time ran out")
        call = _Call(self._stack, process)
        try:
            with trio.move_on_after(seconds) as scope:
                ended = await call.run(function), None
            if scope.cancelled_caught:
                self._on_timeout(call.place, seconds, must_end=must_end)
        except (NotApplied, Rejected, CallCancelled) as error:
            ended = None, error
        except InvalidInput:
            raise
        except Exception as error:  # noqa: BLE001  # The judge sees it.
            errors.on_raised(process, error)
            process.tell(f"raises {error_repr(leaves_of(error)[0])}")
            ended = None, Unknown(f"the function raised {error_repr(error)}")
            ended[1].__cause__ = error
            ended[1].add_note(class_and_line(leaves_of(error)[0]))
        if done in self._open and not world.is_over:
            world.trace.record(world.now_ns(), What.CLIENT, 0, ended[1] is None)
            self._open.remove(done)
            done(*ended)

    def _on_timeout(self, place: str, seconds: float, *, must_end: bool) -> None:
        process = self._process
        world = self._process.world
        where = f"; it waits in {place}" if place else ""
        process.tell(f"gives up a call after {seconds:g} s{where}")
        if must_end and not process.is_dead:
            tell_waits(self._stack, known=place)
            detail = f"a call of {process.name} in `check` does not end within {seconds:g} s{where}"
            world.fail(Violation(ANSWERED, f"{detail}: {IF_INTENDED}", blames=process.name))
        # Drawn faults come with a slow network, and a short call may be a poll.
        least = HANG_SECONDS if self._cluster.is_checking else TIMEOUT_MS / 1000
        errors = self._stack.errors
        is_unexpected = seconds >= least and not (world.case.plan or errors.expects_timeouts)
        if is_unexpected and errors.is_undisturbed(process):
            event = f"{process.name} gives up a call after {seconds:g} s{f' in {place}' if place else ''}"
            errors.incidents.add(process, event, f"raise `timeout_ms`, or, {IF_INTENDED}", is_symptom=True)
        errors.incidents.on_abandoned(world.now_ns())

    def _on_died(self) -> None:
        while self._open:
            self._open.pop(0)(None, Unknown("the process died"))


class _Call:
    """Runs one function, lets a fault cancel it, and knows where it waited at its timeout."""

    def __init__(self, stack: ProgramStack, process: Process) -> None:
        self._stack = stack
        self._process = process
        self._awaited: object = None
        self._frames: Stack = ()

    @property
    def place(self) -> str:
        return place_of(self._frames)

    async def run(self, function: Callable[[], object]) -> object:
        is_async = inspect.iscoroutinefunction(function)
        try:
            return await self._stack.run(
                self._process, function if is_async else partial(self._in_thread, function), self._around
            )
        except BaseException as error:
            # trio has unwound the call by now, but asyncio has not seen the cancellation.
            self._frames = self._frames or stack_of(self._awaited) or [*walk_tb(error.__traceback__)]
            raise

    def _in_thread(self, function: Callable[[], object]) -> object:
        try:
            return function()
        except BaseException as error:
            self._frames = [*walk_tb(error.__traceback__)]
            raise

    def _around(self, start: Callable[[], Awaitable[Any]]) -> Callable[[], Awaitable[Any]]:
        def begin() -> Awaitable[Any]:
            self._awaited = awaited = start()
            return awaited

        return cancellable(self._process, begin, place_of=self._place_of_wait)

    def _place_of_wait(self, waiting: object) -> str:
        """A subtask may have ended, or run only code of Python or of quorker."""
        places = (place_of(stack_of(each), in_each_library=True) for each in (waiting, self._awaited))
        return next(filter(None, places), "")


def tell_waits(stack: ProgramStack, known: str = "") -> None:
    """Add to the story where the tasks of all hosts and clients wait, except at `known`."""
    for process in (each for host in stack.processes.values() for each in host.family if not each.is_dead):
        tasks = (task for task in stack.errors.tasks_of(process) if not task.done())
        stacks = (*(stack_of(task.get_coro()) for task in tasks), *trio_stacks(process))
        places = Counter(sorted(place for place in map(place_of, stacks) if place not in ("", known)))
        for place, number in places.most_common(PLACES_MAX):
            text = f"has {number} tasks that wait" if number > 1 else "waits"
            stack.world.tell(process.name, EventKind.NOTE, f"{text} in {place}", outlined=1)
