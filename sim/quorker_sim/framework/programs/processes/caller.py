"""Performs the calls of a workload in the process of a client, and says how each one ended."""

from __future__ import annotations

import inspect
import math
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from traceback import walk_tb
from typing import Any, Final

import trio

from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown
from quorker_sim.framework.handles import TIMEOUT_MS, Done, SimulatedCluster
from quorker_sim.framework.programs.processes.hosts import ProgramDeployment
from quorker_sim.framework.programs.verdict.errors import class_and_line
from quorker_sim.framework.programs.verdict.waits import Stack, place_of, stack_of, trio_stacks
from quorker_sim.real.cancellation import CallCancelled, cancellable
from quorker_sim.real.devices import Process
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.trace import What
from quorker_sim.world.error_rule import leaves_of
from quorker_sim.world.violation import Violation, error_repr

HANG_SECONDS: Final = 5  # In `check`, a call with a shorter timeout may be a poll.
PLACES_MAX: Final = 5  # in the story, for each process
FAILURES_IN_A_ROW: Final = 3
ANSWERED: Final = "calls end after the faults"
IF_INTENDED: Final = "if it waits on purpose, pass expected_errors=[TimeoutError] to Programs"


class Caller:
    """Performs the calls of a workload in the process of a client."""

    def __init__(self, deployment: ProgramDeployment, process: Process, cluster: SimulatedCluster) -> None:
        self._deployment = deployment
        self._process = process
        self._cluster = cluster
        self._open: list[Done] = []
        process.at_end.append(self._on_died)

    @property
    def is_running(self) -> bool:
        return self._process.is_running

    def call(self, function: Callable[[], object], seconds: float, done: Done) -> None:
        self._open.append(done)
        self._process.spawn(partial(self._call, function, seconds, done))

    async def _call(self, function: Callable[[], object], seconds: float, done: Done) -> None:
        process = self._process
        site = self._process.site
        errors = self._deployment.errors
        must_end = self._cluster.is_checking and seconds >= HANG_SECONDS and not errors.expects_timeouts
        ended: tuple[object, Exception | None] = None, Unknown("the time ran out")
        call = _Call(self._deployment, process)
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
        if done in self._open and not site.is_over:
            site.trace.record(site.now_ns(), What.CLIENT, 0, ended[1] is None)
            self._open.remove(done)
            done(*ended)

    def _on_timeout(self, place: str, seconds: float, *, must_end: bool) -> None:
        process = self._process
        site = self._process.site
        where = f"; it waits in {place}" if place else ""
        process.tell(f"gives up a call after {seconds:g} s{where}")
        if must_end and not process.is_dead:
            tell_waits(self._deployment, known=place)
            detail = f"a call of {process.name} in `check` does not end within {seconds:g} s{where}"
            site.fail(Violation(ANSWERED, f"{detail}: {IF_INTENDED}", blames=process.name))
        # Drawn faults come with a slow network, and a short call may be a poll.
        least = HANG_SECONDS if self._cluster.is_checking else TIMEOUT_MS / 1000
        errors = self._deployment.errors
        if seconds >= least and not (site.case.plan or errors.expects_timeouts):
            event = f"{process.name} gives up a call after {seconds:g} s{f' in {place}' if place else ''}"
            errors.warn_unless_faulted("timeout", event, f"raise `timeout_ms`, or, {IF_INTENDED}")

    def _on_died(self) -> None:
        while self._open:
            self._open.pop(0)(None, Unknown("the process died"))


class _Call:
    """Runs one function, lets a fault cancel it, and knows where it waited at its timeout."""

    def __init__(self, deployment: ProgramDeployment, process: Process) -> None:
        self._deployment = deployment
        self._process = process
        self._awaited: object = None
        self._stack: Stack = ()

    @property
    def place(self) -> str:
        return place_of(self._stack)

    async def run(self, function: Callable[[], object]) -> object:
        is_async = inspect.iscoroutinefunction(function)
        try:
            return await self._deployment.run(
                self._process, function if is_async else partial(self._in_thread, function), self._around
            )
        except BaseException as error:
            # trio has unwound the call by now, but asyncio has not seen the cancellation.
            self._stack = self._stack or stack_of(self._awaited) or [*walk_tb(error.__traceback__)]
            raise

    def _in_thread(self, function: Callable[[], object]) -> object:
        try:
            return function()
        except BaseException as error:
            self._stack = [*walk_tb(error.__traceback__)]
            raise

    def _around(self, start: Callable[[], Awaitable[Any]]) -> Callable[[], Awaitable[Any]]:
        def begin() -> Awaitable[Any]:
            self._awaited = awaited = start()
            return awaited

        return cancellable(self._process, begin)


def tell_waits(deployment: ProgramDeployment, known: str = "") -> None:
    """Add to the story where the tasks of all hosts and clients wait, except at `known`."""
    for process in (
        each for host in deployment.processes.values() for each in host.family if not each.is_dead
    ):
        tasks = (task for task in deployment.errors.tasks_of(process) if not task.done())
        stacks = (*(stack_of(task.get_coro()) for task in tasks), *trio_stacks(process))
        places = Counter(sorted(place for place in map(place_of, stacks) if place not in ("", known)))
        for place, number in places.most_common(PLACES_MAX):
            text = f"has {number} tasks that wait" if number > 1 else "waits"
            deployment.site.tell(process.name, EventKind.NOTE, f"{text} in {place}", outlined=1)


def missing_recovery(cluster: SimulatedCluster) -> str:
    """Return a warning if the calls after the last fault have stopped working: all of them, or
    those of one client while another client is served."""
    if cluster.faults_end_ns is None:
        return ""
    working = [call.request[0] for call in cluster.history if call.ok]
    after = [call for call in cluster.history if call.called_ns > cluster.faults_end_ns]
    groups = {"a host may never answer again": after}
    served_ns = min((call.called_ns for call in after if call.ok), default=math.inf)
    for client in cluster.clients:
        own = [call for call in after if call.client == client.id and call.called_ns >= served_ns]
        groups[f"c{client.id} may be stuck permanently"] = own
    for suspicion, calls in groups.items():
        lost = [call for call in calls if call.request[0] in working]
        if len(lost) >= FAILURES_IN_A_ROW and all(call.unknown for call in calls):
            return (
                f"{suspicion}, because {len(calls)} calls in a row fail after the last fault, such as "
                f"{lost[-1]} ({lost[-1].error}): to see where they wait, make a call of each client in `check`"
            )
    return ""
