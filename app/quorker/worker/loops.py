"""The event loops of async tasks.

Trio tasks run in the event loop of the connection. Asyncio tasks run in the asyncio loop that
opened the connection, such as that of a web server, or else in a loop with a thread of its own.
"""

from __future__ import annotations

import logging
import threading
import time
import types
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from contextlib import asynccontextmanager, suppress
from contextvars import copy_context
from functools import partial
from operator import call
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

import sniffio
import trio

from quorker.client.gateway import async_library
from quorker.runtime.importing import PutOff
from quorker.runtime.loop_choice import host_loop
from quorker_core.errors import abridged
from quorker_transport.threads import in_thread

if TYPE_CHECKING:  # It is slow to import, and not all apps have asyncio tasks.
    import asyncio

logger = logging.getLogger("quorker.worker")
CLEAN_UP_SECONDS: Final = 5.0
Start: TypeAlias = Callable[[], Coroutine[Any, Any, Any]]


class AsyncioLoop:
    """Runs all asyncio tasks and hooks of a worker on one asyncio loop.

    That is the `borrowed` loop, which somebody else runs and closes. If there is none, or it has
    stopped, the next task starts a loop in a new thread.
    """

    def __init__(self, borrowed: asyncio.AbstractEventLoop | None = None) -> None:
        self._borrowed = borrowed
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None

    @property
    def is_borrowed(self) -> bool:
        """Whether tasks run on the borrowed loop."""
        return self._borrowed is not None and self._borrowed.is_running()

    async def run(self, start: Start) -> Any:
        """Run a coroutine function there. Raises its errors. It gets a copy of the caller's context
        variables, which filters may have set.

        Cancelling this cancels the coroutine, which gets 5 seconds for its cleanup; then it is left
        running.
        """
        try:
            loop = self._started()
        except OSError as error:
            raise PutOff(f"no asyncio loop can be started: {error}") from None
        here, ended = trio.lowlevel.current_trio_token(), trio.Event()
        tasks: list[asyncio.Task[Callable[[], Any]]] = []

        def tell_end(_: object) -> None:
            with suppress(trio.RunFinishedError):
                here.run_sync_soon(ended.set)

        def begin() -> None:
            tasks.append(loop.create_task(outcome_of(start)))
            tasks[0].add_done_callback(tell_end)

        context = copy_context()
        context.run(sniffio.current_async_library_cvar.set, None)  # anyio.run may have set it to "trio".
        try:
            loop.call_soon_threadsafe(begin, context=context)
        except RuntimeError:
            raise PutOff("the asyncio loop that opened this worker was closed") from None
        try:
            await ended.wait()
        except trio.Cancelled:
            with suppress(RuntimeError):  # A borrowed loop may be closed.
                loop.call_soon_threadsafe(lambda: tasks[0].cancel())
            with trio.move_on_after(CLEAN_UP_SECONDS, shield=True):
                await ended.wait()
            if not ended.is_set():
                logger.warning("an asyncio task ignored cancellation: it is still running")
                raise
            if tasks[0].cancelled():
                raise
        return tasks[0].result()()

    def _started(self) -> asyncio.AbstractEventLoop:
        if self._borrowed is not None and self.is_borrowed:
            return self._borrowed
        if self._loop is None:
            import asyncio

            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(
                target=_serve, args=(self._loop,), name="quorker-asyncio", daemon=True
            )
            self._thread.start()
        return self._loop

    async def close(self) -> None:
        """Cancel the remaining tasks and close the worker's own loop, unless it is blocked."""
        if self._loop is None or self._thread is None:
            return
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._loop.stop)
        await in_thread(self._thread.join, CLEAN_UP_SECONDS)


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    """Runs until it is stopped; then the runner cancels the remaining tasks.

    KeyboardInterrupt and SystemExit of subtasks leave the event loop too. The code that awaits
    these subtasks also gets them.
    """
    import asyncio

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        while True:
            try:
                return runner.get_loop().run_forever()
            except (KeyboardInterrupt, SystemExit) as error:
                logger.warning(
                    "an asyncio subtask of a job raised %s: the event loop continues", abridged(repr(error))
                )


async def outcome_of(start: Start) -> Callable[[], Any]:
    """Returns a function that returns what the coroutine returned, or raises its error: a
    `SystemExit` here would end the loop for all."""
    import asyncio

    try:
        result = await start()
    except asyncio.CancelledError:
        raise
    except BaseException as error:  # noqa: BLE001  # raised again on the other side
        return partial(_raise, error)
    return lambda: result


def _raise(error: BaseException) -> None:
    raise error


@asynccontextmanager
async def open_asyncio_loop() -> AsyncGenerator[AsyncioLoop]:
    """An asyncio loop while the block runs."""
    loop = AsyncioLoop(host_loop())
    try:
        yield loop
    finally:
        with trio.CancelScope(shield=True):
            await loop.close()


class LooseNursery:
    """A nursery that can abandon tasks: trio waits for a task that ignores its cancellation, and so
    would the end of the member.

    `tasks`: the nursery to start them in. `patience`: seconds for their cleanup after cancellation.
    Made by `open_loose_nursery`.
    """

    def __init__(self, patience: float) -> None:
        self.patience = patience
        self.tasks: trio.Nursery
        self.block = trio.CancelScope()
        self.opened = trio.Event()
        self.closed = trio.Event()
        self.error: BaseException | None = None

    async def run(self) -> None:
        """Runs as a system task, which is in no other nursery."""
        try:
            async with trio.open_nursery() as self.tasks:
                self.opened.set()
                await trio.sleep_forever()
        except BaseException as error:  # noqa: BLE001  # raised again in the block
            self.error = error
            self.block.cancel()
        finally:
            self.closed.set()


@asynccontextmanager
async def open_loose_nursery(patience: float) -> AsyncGenerator[LooseNursery]:
    """Cancels its tasks at the end of the block, and abandons those that need longer than
    `patience`.

    As in any nursery, the error of a task cancels the block and is raised by it.
    """
    nursery = LooseNursery(patience)
    trio.lowlevel.spawn_system_task(nursery.run, context=copy_context())
    with nursery.block:
        with trio.CancelScope(shield=True):
            await nursery.opened.wait()
        try:
            yield nursery
        finally:
            nursery.tasks.cancel_scope.cancel()
            with trio.move_on_after(nursery.patience, shield=True):
                await nursery.closed.wait()
    if nursery.error is not None:
        raise nursery.error


T = TypeVar("T")
BLOCKING_SECONDS: Final = 1.0  # a leader that is silent for this long may be replaced


@types.coroutine
def told_when_blocking(
    task: str,
    attempt: Coroutine[Any, Any, T],
    perform: Callable[..., Any] = call,
    before_wait: Callable[[], None] = lambda: None,
) -> Generator[Any, Any, T]:
    """Await the attempt, and log a warning for each step that blocked the event loop, unless `task`
    is "". `perform` calls the function that takes a step.

    The node shares the event loop. While it is blocked, the node is silent and may lose its jobs;
    the warning gives the reason. Tasks in nurseries of the attempt are not watched.
    """
    step: Callable[[Any], Any] = attempt.send
    value: Any = None
    while True:
        since = time.monotonic()
        try:
            asked = perform(step, value)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        finally:
            if task and (seconds := time.monotonic() - since) >= BLOCKING_SECONDS:
                _tell(task, seconds)
        before_wait()
        try:
            step, value = attempt.send, (yield asked)
        except BaseException as error:  # noqa: BLE001  # the attempt decides what comes of it
            step, value = attempt.throw, error


def in_own_context(work: Coroutine[Any, Any, T]) -> Awaitable[T]:
    """Await `work`, whose context variables are its own, as if it were another task."""
    return told_when_blocking("", work, copy_context().run)


def _tell(task: str, seconds: float) -> None:
    owner = "application" if async_library() == "asyncio" else "node"
    logger.warning(
        "an async task blocked the event loop of the %s for %.1f s: make `%s` a plain function",
        *(owner, seconds, task),
    )
