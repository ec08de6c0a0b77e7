"""Runs user code of any kind in the trio loop of a simulated run, in virtual time.

The code runs in greenlets (through greenback), so even a sync function can be stopped in the
middle of a call while others run.
"""

import asyncio
import selectors
import sys
import threading
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import contextmanager, nullcontext

import greenback
import trio

from quorker.client.gateway import sync_code
from quorker.isolation.dates import Clock, following
from quorker.testing.loop_state import NO_LOOP, LoopState, as_trio_task, seeming
from quorker.values.aliases import UserFunction


def wait[T](step: Callable[[], Awaitable[T]], on_trio: LoopState, task: trio.lowlevel.Task | None) -> T:
    """Await `step` on trio, from the middle of sync code. `task` is the trio task in which that
    code runs if an asyncio loop hides it."""
    with seeming(on_trio), nullcontext() if trio.lowlevel.in_trio_task() else as_trio_task(task):
        return greenback.await_(step())


class VirtualSelector(selectors.DefaultSelector):
    """Makes an asyncio loop call `sleep` instead of blocking. `sleep` gets the seconds until the
    next timer, or None if only a socket or another thread could wake the loop."""

    def __init__(self, sleep: Callable[[float | None], object]) -> None:
        super().__init__()
        self._sleep = sleep

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        found = super().select(0)
        if not found and (timeout is None or timeout > 0):
            self._sleep(timeout)
            found = super().select(0)
        return list(found)


class VirtualLoop(asyncio.SelectorEventLoop):
    """This asyncio loop runs in simulated time, and calls executor functions directly instead of
    starting threads."""

    def run_in_executor[T](
        self, executor: object, func: Callable[..., T], *args: object
    ) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self.create_future()
        try:
            value = call_without_loop(func, *args)
        except Exception as error:  # noqa: BLE001  # raised again where the caller waits
            future.set_exception(error)
        else:
            future.set_result(value)
        return future


def call_without_loop[T](function: Callable[..., T], *args: object) -> T:
    """Call a sync function as if in a thread of its own."""
    with sync_code(), seeming(NO_LOOP):
        return function(*args)


@contextmanager
def virtual_time(clock: Clock) -> Generator[None]:
    """Make `time` and `datetime` use the simulated clock in this thread until the block ends. Work
    that trio or anyio would hand to a thread is called directly."""
    thread = threading.get_ident()

    async def in_place(function: UserFunction, *args: object, **options: object) -> object:
        return call_without_loop(function, *args)

    changes: list[tuple[object, str, object]] = [(trio.to_thread, "run_sync", in_place)]
    if "anyio.to_thread" in sys.modules:
        changes.append((sys.modules["anyio.to_thread"], "run_sync", in_place))
    with replaced(changes), following(lambda: clock if threading.get_ident() == thread else None):
        yield


@contextmanager
def replaced(changes: Sequence[tuple[object, str, object]]) -> Generator[None]:
    """Set attributes while the block runs, and restore them afterwards. Each change is a tuple of
    owner, name and value."""
    before = [getattr(owner, name) for owner, name, _ in changes]
    for owner, name, value in changes:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for (owner, name, _), value in reversed(list(zip(changes, before, strict=True))):
            setattr(owner, name, value)
