"""Runs asyncio in a simulated process: the standard selector loop, with a selector of simulated
sockets and the clock of the host.

The async functions that a simulation names share one loop in each process. A trio task drives it in
steps, so it cannot block. A loop that the program makes itself, as `asyncio.run` does, runs in the
program's own thread instead, and its selector blocks that thread.

asyncio promises to run callbacks in the order in which they were scheduled, and libraries rely on
that. The seed decides what asyncio leaves open: the order of ready sockets, of timers that are due
in the same millisecond, and of the tasks in a set.
"""

import asyncio
import math
import selectors
import signal
import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from contextvars import Context, copy_context
from functools import partial
from itertools import takewhile
from random import Random
from traceback import walk_stack
from typing import Any, Final, Self

import trio

from quorker.client.gateway import sync_code
from quorker.testing.loop_state import as_trio_task, current_state
from quorker.testing.stepped_loop import outside_of_loops
from quorker.worker.loops import AsyncioLoop
from quorker_sim.programs.network.datagrams import getaddrinfo
from quorker_sim.programs.network.sockets import waitable_of
from quorker_sim.programs.processes.process import ProgramProcess, block, count_call, current, here, refuse
from quorker_sim.programs.threading.switching import hurry
from quorker_sim.programs.threading.threads import in_thread
from quorker_sim.programs.time.standstill import LOOKS
from quorker_sim.programs.time.timeouts import duration_of
from quorker_sim.programs.verdict.hanging_tasks import place_of, stack_of
from quorker_sim.stack_engine.cancellation import as_subtask
from quorker_sim.stack_engine.threads import in_loop, is_simulated_thread
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation
from quorker_transport.assumptions import assumption
from quorker_transport.machine import running_on

RESOLUTION_SECONDS: Final = 1e-6
JITTER_SECONDS: Final = 1e-8  # orders timers, and is too small to change when they are due
ITERATIONS_PER_TURN: Final = 20
ITERATIONS_OF_POLLING: Final = 100  # at one instant; such a loop may wait for a thread that pauses
ITERATIONS_MAX: Final = 200_000  # at one instant
UNWINDING_ROUNDS: Final = 20
DEFAULT_THREADS: Final = 32  # the most that asyncio starts, whatever the number of cores


class _Selector(selectors.SelectSelector):
    """Does not block, but passes the time that the loop wants to wait to `on_poll`."""

    def __init__(self, process: ProgramProcess, on_poll: Callable[[float], None]) -> None:
        super().__init__()
        self._process = process
        self._on_poll = on_poll

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        waitable_of(self._process, fileobj)
        return super().register(fileobj, events, data)

    def _watched(self) -> list[tuple[selectors.SelectorKey, Any]]:
        sockets = self._process.descriptors
        return [(key, sockets[key.fd]) for key in self.get_map().values() if key.fd in sockets]

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = [(key, events) for key, each in self._watched() if (events := each.events() & key.events)]
        self._process.draw.shuffle(ready)
        if ready:
            timeout = 0
        self._on_poll(math.inf if timeout is None else timeout)
        return ready

    def next_change(self) -> float:
        return min((each.next_change() for _, each in self._watched()), default=math.inf)


class _SeededHash:
    """Replaces the hash of an address, which would decide the order of a set of tasks."""

    _hash: int

    def __new__(cls, *_: Any, loop: ProgramLoop, **__: Any) -> Self:
        made = super().__new__(cls)
        made._hash = loop.hashes.getrandbits(48)
        return made

    def __hash__(self) -> int:
        return self._hash


class _Task(_SeededHash, asyncio.Task[Any]): ...


class _Future(_SeededHash, asyncio.Future[Any]): ...


class ProgramLoop(asyncio.SelectorEventLoop):
    """Is an asyncio loop of one process. `drive` runs it in steps, and `run_forever` in a
    thread."""

    _transports: Any
    _default_executor: Any
    _is_driven = False

    def __init__(self, process: ProgramProcess) -> None:
        self.process = process
        self.hashes = Random(process.draw.getrandbits(64))
        # Timers have their own draws, because versions of Python make different numbers of futures.
        self._jitter = Random(self.hashes.getrandbits(64))
        self._polling = _Selector(process, self._on_poll)
        super().__init__(self._polling)
        super().set_debug(False)
        self._watcher = self  # of child processes
        self._clock_resolution = RESOLUTION_SECONDS
        self._idle_seconds = 0.0
        self._polled_at = 0.0
        self._polls = 0
        self._spinning = ""  # where the newest callback of a loop that spins is
        self._is_stepping = False
        self._variables = Context().run(_variables_of, process)
        self._threads = trio.CapacityLimiter(DEFAULT_THREADS)

    # ------------------------------------------------------------------ driving

    def drive(self) -> None:
        """Let a trio task run this loop until the process ends."""

        async def step_and_rest() -> None:
            try:
                while True:
                    self._step()
                    await self._rest()
            except SystemExit as error:
                self.process.on_uncaught(error)

        self._is_driven = True
        self.process.spawn(step_and_rest)

    async def _rest(self) -> None:
        clock = self.process.computer.clock
        if self._idle_seconds == math.inf:
            await self.process.sleep_until(self._polling.next_change())
        elif idle_ms := math.ceil((self._idle_seconds - RESOLUTION_SECONDS / 2) * 1000):
            due_ns = clock.true_ns(clock.monotonic_ms(self.process.world.now_ns()) + idle_ms)
            await self.process.sleep_until(min(due_ns / SECOND, self._polling.next_change()))
        else:
            if self._polls >= ITERATIONS_OF_POLLING:
                hurry(self.process)
            await trio.lowlevel.checkpoint()

    def _step(self) -> None:
        self._is_stepping = True
        try:
            with outside_of_loops(), as_trio_task(None):
                super().run_forever()
        finally:
            self._is_stepping = False

    def run_forever(self) -> None:
        if not is_simulated_thread():
            refuse("starts another event loop", "await the function, or start the loop in a thread")
        try:
            super().run_forever()
        except trio.Cancelled:
            self._end_tasks()
            raise

    def is_running(self) -> bool:
        return super().is_running() or (self._is_driven and is_simulated_thread())

    def set_debug(self, enabled: bool) -> None:
        """Do nothing, because the debug mode measures real time and checks real threads."""

    def _on_poll(self, idle_seconds: float) -> None:
        world = self.process.world
        self._idle_seconds = idle_seconds
        if self._polled_at != (now := world.seconds()):
            self._polled_at = now
            self._polls = 0
        self._polls += 1
        if self._polls > ITERATIONS_MAX:
            detail = f"{self.process.name} never lets time pass at {now:.3f} s{self._spinning}"
            in_loop(partial(world.fail, Violation("liveness", detail)))
        if idle_seconds or not self._polls % ITERATIONS_PER_TURN:
            self.stop() if self._is_stepping else block("its event loop", self._rest, self.process.wake)

    def _wake(self) -> None:
        self._idle_seconds = 0
        if not self._is_stepping and current_state().loop is not self:
            in_loop(self.process.wake)

    def unwind(self) -> None:
        """End all tasks and transports after the run, so that the garbage collector does not run
        their `finally` blocks outside the simulation."""
        self._end_tasks()
        self.close()

    def _end_tasks(self) -> None:
        for _ in range(UNWINDING_ROUNDS):
            tasks = asyncio.all_tasks(self)
            for task in tasks:
                task.cancel()
            for transport in [each for each in self._transports.values() if each.get_protocol() is not None]:
                transport.abort()
            with suppress(SystemExit):
                self._step()
            if not tasks and self._idle_seconds:
                break
        for task in asyncio.all_tasks(self):
            with running_on(self.process.machine), suppress(Exception, SystemExit):
                if (coroutine := task.get_coro()) is not None:
                    coroutine.close()

    async def run[T](self, start: Callable[[], Awaitable[T]]) -> T:
        """From trio, await `start()` in a task of this loop."""

        async def main() -> T:
            return await start()

        ended = trio.Event()
        task = self.create_task(main())
        task.add_done_callback(lambda _: ended.set())
        try:
            await ended.wait()
        finally:
            if not self.is_closed():
                task.cancel()
        if task.cancelled():
            raise RuntimeError("asyncio cancelled the program's outermost task")
        result: T = task.result()
        return result

    # ------------------------------------------------------------------ what asyncio calls

    def _make_self_pipe(self) -> None:
        """Make no real socket pair, because no real thread has to wake this loop."""

    _close_self_pipe = _make_self_pipe

    def time(self) -> float:
        if current() is self.process:
            count_call(LOOKS)
        return self.process.machine.monotonic_ns() / SECOND

    def _in_process(self, context: Context | None) -> Context:
        """Return the context with the variables by which code finds its process. Some servers start
        each request in an empty context."""
        context = copy_context() if context is None else context
        for variable in self._variables:
            if variable not in context:
                context.run(variable.set, self._variables[variable])
        return context

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        self._wake()
        if self._polls > ITERATIONS_MAX - ITERATIONS_OF_POLLING and (place := _place_of(callback)):
            self._spinning = f", in {place}"
        return super().call_soon(callback, *args, context=self._in_process(context))

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_later(self, delay: float, callback: Any, *args: Any, context: Context | None = None) -> Any:  # type: ignore[override]
        return super().call_later(delay and duration_of(delay), callback, *args, context=context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Context | None = None) -> Any:  # type: ignore[override]
        self._wake()
        if (left := when - (now := self.time())) < duration_of(left):
            when = now + duration_of(left)
        when -= self._jitter.random() * JITTER_SECONDS
        return super().call_at(when, callback, *args, context=self._in_process(context))

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)

    def create_task(self, coro: Any, **named: Any) -> asyncio.Task[Any]:
        task = as_subtask(partial(self._new_task, named=named), coro)
        self.process.errors.watch(self.process, task)
        return task

    def _new_task(self, coro: Any, named: dict[str, Any]) -> asyncio.Task[Any]:
        if self.get_task_factory() is not None:
            return super().create_task(coro, **named)
        if named.get("eager_start", False) is None:
            del named["eager_start"]
        return _Task(coro, loop=self, **named)

    async def getaddrinfo(self, host: Any, port: Any, **named: Any) -> Any:
        return getaddrinfo(host, port, **named)

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        if executor is not None or self._default_executor is not None:
            future = super().run_in_executor(executor, func, *args)
        else:
            future = self.in_new_thread(partial(func, *args), self._threads)
        future.add_done_callback(partial(self.process.errors.keep_if_failed, self.process))
        return future

    def in_new_thread(
        self, call: Callable[[], object], limiter: trio.CapacityLimiter | None = None
    ) -> asyncio.Future[Any]:
        future = self.create_future()
        start = in_thread(call)

        async def run() -> None:
            try:
                async with limiter or nullcontext():
                    settle = partial(future.set_result, None if future.done() else await start())
            except Exception as error:  # noqa: BLE001  # raised again in the asyncio task
                settle = partial(future.set_exception, error)
            if not future.done() and not self.is_closed():
                settle()

        in_loop(lambda: Context().run(self.process.spawn, run))
        return future

    def add_child_handler(self, pid: int, callback: Any, transport: Any) -> None:
        """Report the end of a helper command, whose declared exit code is known at its start."""
        self.call_soon(callback, pid, transport.get_extra_info("subprocess").returncode, transport)

    def add_signal_handler(self, sig: int, callback: Any, *args: Any) -> None:  # type: ignore[override]
        def handle(*_: object) -> None:
            self.call_soon(callback, *args)

        self.process.handlers[sig] = handle

    def remove_signal_handler(self, sig: int) -> bool:
        before = self.process.handlers.pop(sig, None)
        self.process.handlers.setdefault(signal.SIGINT, signal.default_int_handler)
        return before not in (None, signal.default_int_handler)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        self.process.errors.on_unhandled(self.process, context.get("exception"))


def _place_of(callback: object) -> str:
    """Return where the task of a callback waits, or else the code that schedules the callback."""
    task: Any = getattr(callback, "__self__", None)
    if isinstance(task, asyncio.Task):
        return place_of(stack_of(task.get_coro()))  # pyright: ignore[reportUnknownMemberType]
    frames = walk_stack(sys._getframe())  # pyright: ignore[reportPrivateUsage]
    return place_of([*takewhile(lambda each: each[0].f_code.co_name != "_run_once", frames)][::-1])


def _variables_of(process: ProgramProcess) -> Context:
    with running_on(process.machine), sync_code():
        return copy_context()


def _new_loop(*_: object) -> ProgramLoop:
    return ProgramLoop(here())


def _make_runner(real: Any, runner: asyncio.Runner, **named: Any) -> None:
    """Ignore the factory of a loop, such as uvloop's, which would use real sockets."""
    real(runner, **{**named, "loop_factory": named.get("loop_factory") and _new_loop})


def _run_uvloop(_: object, main: Any, *, loop_factory: object = None, **named: Any) -> object:
    """Replace `uvloop.run`, which insists on its own loop."""
    with asyncio.Runner(loop_factory=_new_loop, **named) as runner:
        return runner.run(main)


def _run_trio(_: object, main: Any, /, *args: Any, **__: object) -> object:
    """Run the function in the simulation's own trio loop."""
    if not is_simulated_thread():
        refuse("starts another event loop", "await the function, or start the loop in a thread")

    scope = trio.CancelScope()
    handlers = here().handlers

    async def run() -> tuple[object, KeyboardInterrupt | None]:
        try:
            with scope:
                return await main(*args), None
        except KeyboardInterrupt as error:  # The program may catch it, but `block` would end the run.
            return None, error
        return None, KeyboardInterrupt()

    def cancel(*_: object) -> None:
        in_loop(scope.cancel)

    is_main = threading.current_thread() is threading.main_thread()
    if is_main and handlers.get(signal.SIGINT) is signal.default_int_handler:
        handlers[signal.SIGINT] = cancel
    try:
        result, interrupt = block("trio.run", run)
    finally:
        if handlers.get(signal.SIGINT) is cancel:
            handlers[signal.SIGINT] = signal.default_int_handler
    if interrupt is not None:
        raise interrupt
    return result


async def _to_thread_of_anyio(
    _: object, function: Any, /, *args: Any, limiter: Any = None, **named: Any
) -> Any:
    """Replace `anyio.to_thread.run_sync`, whose idle threads all hosts would share."""
    anyio = sys.modules["anyio"]
    call = partial(function, *args)
    loop = current_state().loop
    async with limiter or anyio.to_thread.current_default_thread_limiter():
        if not isinstance(loop, ProgramLoop):
            return await in_thread(call)()
        with anyio.CancelScope(shield=not (named.get("abandon_on_cancel") or named.get("cancellable"))):
            return await loop.in_new_thread(partial(copy_context().run, call))


_MAKING_LOOPS: Final = (
    "asyncio.events:new_event_loop asyncio:new_event_loop uvloop:new_event_loop "
    "asyncio.events:_BaseDefaultEventLoopPolicy.new_event_loop"
)
OF_LOOPS: Final[dict[str, Callable[..., Any]]] = {
    **dict.fromkeys(_MAKING_LOOPS.split(), _new_loop),
    "asyncio:Runner.__init__": _make_runner,
    "trio:run": _run_trio,
    "uvloop:run": _run_uvloop,
    "anyio.to_thread:run_sync": _to_thread_of_anyio,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""


class WorkerLoop(AsyncioLoop):
    """Lets a worker use a `ProgramLoop`, although that is not running between its steps."""

    @property
    def is_borrowed(self) -> bool:
        return True


@assumption("the internals of asyncio's selector loop", otherwise="simulations of asyncio programs may fail")
def _selector_loop_is_known() -> bool:
    loop = asyncio.SelectorEventLoop()
    loop.close()
    return all(hasattr(loop, name) for name in ("_make_self_pipe", "_transports", "_clock_resolution"))


def prepare() -> None:
    """Make the checks that need a real event loop, before a run forbids one."""
    with outside_of_loops():
        _selector_loop_is_known()
