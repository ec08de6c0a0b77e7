"""Defines `World`, with which a scenario runs jobs and web requests under faults."""

import inspect
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from typing import Any, Unpack

from quorker.client.gateway import refuse_blocking
from quorker.isolation.error_rule import ExpectedError
from quorker.tasks import AppHost
from quorker.testing.app_under_test import JobRow, Span, declare, job_rows, span_ms
from quorker.testing.faults.event_loops import replaced
from quorker.testing.faults.plan import Plan
from quorker.testing.faults.simulation import FaultSimulation, Request, RunsJobs
from quorker.testing.faults.watched import PerProcess, WatchedProxy, WorldGateway
from quorker.testing.memory_gateway import MemoryGateway
from quorker.values.checks import Duration, JobState
from quorker_core.errors import InvalidInput
from quorker_core.jobs.schedules.commands import SetRecurring
from quorker_transport.member.memory import MemoryConnection


class World:
    """A cluster in memory, whose processes die and freeze. Each run of a scenario gets a new one.

    Jobs and web requests run, and time passes, only in `run`.
    """

    def __init__(
        self,
        app: AppHost,
        simulation: FaultSimulation,
        connection: MemoryConnection,
        patches: ExitStack,
        seen: list[object],
    ) -> None:
        self._app = app
        self._declared: dict[str, SetRecurring] = {}
        self._simulation = simulation
        self._memory = simulation.memory
        self._connection = connection
        self._patches = patches
        self._seen = seen
        self._requests: list[Request] = []

    def outside[T](self, owner: object, name: str, make: Callable[[], T]) -> T:
        """Replace an external service with a fake, as in `outside(shop, "bank", FakeBank)`.

        Faults are injected before and after each call to the fake. Returns the fake.

        Args:
            owner: The module or object that has the real service as an attribute.
            name: The name of that attribute.
            make: A class or function that creates the fake. It is called again for each run.
        """
        if not callable(make):
            raise InvalidInput(
                f"outside({name!r}): {make!r} would keep what earlier runs did: give a class or function"
            )
        if not hasattr(owner, name):
            raise InvalidInput(f"outside({name!r}): {owner!r} has no attribute {name!r}")
        fake = make()
        if any(fake is each for each in self._seen):
            raise InvalidInput(
                f"outside({name!r}): {make!r} returned the same object as in an earlier run, which knows what happened there: "
                f"let it make a new one"
            )
        self._seen.append(fake)
        self._patches.enter_context(replaced([(owner, name, WatchedProxy(fake, name))]))
        return fake

    def per_process(self, owner: object, name: str, make: Callable[[], object]) -> None:
        """Give each process its own copy of a global variable, as in production: `per_process(shop,
        "cache", dict)`. All simulated processes share any other global variable.

        Args:
            owner: The module or object that has the variable.
            name: The name of the variable.
            make: A class or function that creates the value for one process.
        """
        self._patches.enter_context(replaced([(owner, name, PerProcess(make))]))

    def watch[T](self, target: T, name: str) -> T:
        """Return a proxy that injects faults into the calls to `target`. Use it for an object that
        the app gets as an argument, and pass the proxy instead."""
        watched: Any = WatchedProxy(target, name)
        return watched  # type: ignore[no-any-return]

    def always(self, check: Callable[[], object]) -> None:
        """Call `check` after each call to an external service or the store. If it raises, the test
        fails there."""
        self._simulation.checks.append(check)

    def request[**P](self, function: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> Request:
        """Return a simulated web request, which the next `run` serves in a process of its own. The
        request is never retried.

        `async def` functions run on asyncio.
        """
        self._requests.append(Request(function, args, kwargs))
        return self._requests[-1]

    def at_any_time[**P](self, function: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> Request:
        """Try a sync call, such as `job.cancel`, at each point where a fault can be injected.

        Each run of the scenario makes the call at one point, or not at all. The field `answered` of
        the returned request says whether the call was made. Several calls are made in the order in
        which they were added.
        """
        if inspect.iscoroutinefunction(function):
            raise InvalidInput(f"at_any_time cannot await {function.__name__}: pass its sync form")
        self._simulation.any_time_calls.append(request := Request(function, args, kwargs))
        return request

    def run(self, duration: Duration = 0, **span: Unpack[Span]) -> None:
        """Run jobs and requests until none can run, within a day of virtual time.

        With `run(days=7)`, seven days pass first, during which the app's recurring jobs run.
        """
        refuse_blocking("def instead of async def for this test: await world.run()")
        requests, self._requests = self._requests, []
        ms = span_ms("World.run", duration, span)
        if duration or span:
            declare(self._app, self._connection, self._declared)
        self._simulation.run(requests, ms)

    @property
    def now(self) -> datetime:
        """Return the wall clock of the store, in UTC."""
        return datetime.fromtimestamp(self._memory.wt / 1000, UTC)

    def jobs(
        self,
        *,
        state: JobState | str | Sequence[str] = (),
        task: str | None = None,
        queue: str | None = None,
        tag: str | None = None,
    ) -> list[JobRow]:
        """Return the jobs that match all arguments, oldest first.

        Args:
            state: Only jobs in this state (`"failed"` or `"Failed"`), or in one of these states.
            task: Only jobs of the task with this name.
            queue: Only jobs of this queue.
            tag: Only jobs with this tag.
        """
        return job_rows(self._memory, self._connection, state, task, queue, tag)


@contextmanager
def open_world(
    app: AppHost, plan: Plan, workers: int, expected: Sequence[ExpectedError], seen: list[object]
) -> Generator[tuple[World, FaultSimulation]]:
    """Yield a new world, to which the app is connected during the block. `seen` lists the fake
    services that earlier runs created, so that `World.outside` can refuse to reuse one."""
    simulation = FaultSimulation(app, plan, workers, expected)
    connection = simulation.memory.connect("test")
    app.load_imports()
    with ExitStack() as patches:
        world = World(app, simulation, connection, patches, seen)
        of_test = MemoryGateway(
            simulation.memory, connection, RunsJobs(False, world.run), lambda: app.task_queues
        )
        gateway = WorldGateway(of_test)
        app.add_gateway(gateway)
        patches.callback(app.remove_gateway, gateway)
        yield world, simulation
