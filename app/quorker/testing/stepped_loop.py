"""Implements the asyncio loop on which a test's `drain` or `run` executes asyncio tasks. It runs
step by step inside the trio loop, on the same clock.

So asyncio tasks behave in a test as they do in a worker: they run side by side, can wait for each
other, and are cancelled at their timeout. `asyncio.sleep` moves the clock of the test.

asyncio cannot tell a future that a thread will complete from one that nothing will complete. The
clock may therefore jump only while every asyncio task is known to sleep, or to wait for the store
or for other tasks. Otherwise it follows real time.
"""

import asyncio
import math
import selectors
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from concurrent.futures import Executor
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

import trio

from quorker.client.gateway import sync_code
from quorker.client.job_threads import shares_objects
from quorker.testing.loop_state import NO_LOOP, as_trio_task, seeming
from quorker.worker.loops import AsyncioLoop, Start
from quorker_transport.assumptions import assumption

stepped_loop: Final[ContextVar[SteppedLoop | None]] = ContextVar("quorker_stepped_loop", default=None)
"""Holds the `SteppedLoop` that runs the current asyncio job. It is also set in the threads to which
the job hands work."""


@contextmanager
def outside_of_loops() -> Generator[None]:
    """Hide the trio loop that runs the test's jobs, and the test's own asyncio loop. Code inside
    the `with` statement can then make blocking calls or start an asyncio loop."""
    with seeming(NO_LOOP), sync_code():
        yield


class _PollingSelector(selectors.DefaultSelector):
    """This selector never blocks while `on_poll` is set. Instead, it passes the time that the loop
    wanted to wait to `on_poll`."""

    on_poll: Callable[[float], None] | None = None

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self.on_poll is None:
            return list(super().select(timeout))
        ready = list(super().select(0))
        if ready:
            timeout = 0
        elif timeout is None:
            timeout = math.inf
        self.on_poll(timeout)
        return ready

    async def wait_until_ready(self) -> None:
        """Wait in trio until `select` has something to report."""
        if fileno := getattr(self, "fileno", None):
            await trio.lowlevel.wait_readable(fileno())
            return

        # The selector of Windows has no descriptor of its own, so trio waits for each socket.
        async def wait_for(wait: Callable[[int], Awaitable[None]], handle: int) -> None:
            await wait(handle)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for key in self.get_map().values():
                if key.events & selectors.EVENT_READ:
                    nursery.start_soon(wait_for, trio.lowlevel.wait_readable, key.fd)
                if key.events & selectors.EVENT_WRITE:
                    nursery.start_soon(wait_for, trio.lowlevel.wait_writable, key.fd)


class SteppedLoop(asyncio.SelectorEventLoop):
    """An asyncio loop that a trio task drives. `open_stepped_loop` creates it."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._polling = _PollingSelector()
        super().__init__(self._polling)
        self._polling.on_poll = self._end_step
        self.token = trio.lowlevel.current_trio_token()
        self._nursery = nursery
        self._now: Callable[[], float] = trio.current_time
        self._idle_seconds = 0.0

    def time(self) -> float:
        return self._now()

    def run_in_executor[T](
        self, executor: Executor | None, func: Callable[..., T], *args: object
    ) -> asyncio.Future[T]:
        def call() -> T:
            with stepped_loop.set(self):
                return func(*args)

        is_thread = executor is None or shares_objects(executor)
        return super().run_in_executor(executor, call if is_thread else partial(func, *args))

    def _end_step(self, idle_seconds: float) -> None:
        self._idle_seconds = idle_seconds
        self.stop()

    async def drive(self) -> None:
        """Run the loop until this trio task is cancelled."""
        while True:
            # If an asyncio task raises `SystemExit`, keep the loop running. Whoever awaits that
            # task still gets it.
            with outside_of_loops(), as_trio_task(None), suppress(SystemExit):
                self.run_forever()
            if not self._idle_seconds:
                await trio.lowlevel.checkpoint()
                continue
            with trio.move_on_after(self._idle_seconds):
                await self._polling.wait_until_ready()

    async def wait_in_trio[T](self, wait: Callable[[], Awaitable[T]]) -> T:
        """Await trio code from a task of this loop."""
        future: asyncio.Future[T] = self.create_future()
        scope = trio.CancelScope()

        def settle(set_outcome: Callable[..., None], outcome: object) -> None:
            if not future.done():
                set_outcome(outcome)

        async def run() -> None:
            try:
                with scope:
                    self.call_soon_threadsafe(settle, future.set_result, await wait())
            except Exception as error:  # noqa: BLE001  # It is raised again in the asyncio task.
                self.call_soon_threadsafe(settle, future.set_exception, error)

        self._nursery.start_soon(run)
        try:
            return await future
        finally:
            scope.cancel()

    @property
    def is_stepped(self) -> bool:
        """Return whether trio still drives this loop."""
        return self._polling.on_poll is not None

    @property
    def waits_for_outside(self) -> bool:
        """Return whether a task may be waiting for a socket, a thread or another process."""
        return not _waits_can_be_seen() or not all(map(_waits_inside, asyncio.all_tasks(self)))

    def finish(self) -> None:
        """Cancel the tasks that jobs left behind, let them clean up in real time, and close."""
        offset = self.time() - time.monotonic()
        self._now = lambda: time.monotonic() + offset
        self._polling.on_poll = None
        with outside_of_loops(), asyncio.Runner(loop_factory=lambda: self):
            pass


class SteppedAsyncioLoop(AsyncioLoop):
    """Runs asyncio tasks on a `SteppedLoop`, even though asyncio reports that loop as not running
    between its steps."""

    def __init__(self, loop: SteppedLoop) -> None:
        super().__init__(loop)
        self._stepped = loop

    @property
    def is_borrowed(self) -> bool:
        return True

    async def run(self, start: Start) -> Any:
        # The task inherits this context, so quorker detects asyncio in it.
        with stepped_loop.set(self._stepped), sync_code():
            return await super().run(start)


_WAITS_INSIDE: Final = (asyncio.sleep.__code__, SteppedLoop.wait_in_trio.__code__)


def _waits_inside(task: asyncio.Task[object]) -> bool:
    """Return whether the task sleeps, or waits for the store or for other tasks."""
    awaited: Any = getattr(task, "_fut_waiter", None)
    if all(isinstance(each, asyncio.Task) for each in getattr(awaited, "_children", [awaited])):
        return True  # The task awaits another task, or `gather`.
    innermost: Any = task.get_coro()
    while hasattr(getattr(innermost, "cr_await", None), "cr_code"):
        innermost = innermost.cr_await
    code = getattr(innermost, "cr_code", None)
    return code is not None and (code in _WAITS_INSIDE or code.co_qualname.startswith("TaskGroup."))


@assumption("what an asyncio task waits for", otherwise="asyncio tasks in tests sleep in real time")
def _waits_can_be_seen() -> bool:
    async def wait_for(awaited: Awaitable[object]) -> None:
        await awaited

    async def in_group() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(60))

    async def look() -> bool:
        sleeping = asyncio.create_task(asyncio.sleep(60))
        waits = (wait_for(sleeping), wait_for(asyncio.gather(sleeping)), in_group())
        inside = [sleeping, *map(asyncio.create_task, waits)]
        outside = asyncio.create_task(wait_for(asyncio.Future[None]()))
        await asyncio.sleep(0)
        return all(map(_waits_inside, inside)) and not _waits_inside(outside)

    with seeming(NO_LOOP), asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        return runner.run(look())


@asynccontextmanager
async def open_stepped_loop() -> AsyncGenerator[SteppedLoop]:
    """Yield an asyncio loop that runs until the block has ended, so that cancelled tasks can clean
    up."""
    async with trio.open_nursery() as nursery:
        loop = SteppedLoop(nursery)
        driving = trio.CancelScope(shield=True)

        async def drive() -> None:
            try:
                with driving:
                    await loop.drive()
            finally:
                loop.finish()

        nursery.start_soon(drive)
        try:
            yield loop
        finally:
            driving.cancel()
            nursery.cancel_scope.cancel()
