"""Runs sync code in a real thread, but never at the same time as the event loop.

The loop blocks while the thread runs, and the thread blocks while the loop does something for it.
So a run with such threads is deterministic, and their code takes no simulated time.

A thread asks the loop for one thing at a time: its *request*. A trio task awaits each request, and
resumes the thread with the outcome. Other tasks and threads run while that task waits.

Python frees the values of a `threading.local` after the thread's function has returned. Their
finalizers may close sockets or write files, so a thread stays simulated until it has really ended.
"""

import ctypes
import sys
import threading
from collections.abc import Awaitable, Callable
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from functools import partial
from itertools import count
from queue import Empty, SimpleQueue
from time import process_time
from types import FrameType, MethodType
from typing import Any, Final

import outcome
import trio

from quorker_sim.world.acting_frame import ACTING_FOR
from quorker_sim.world.stuck import Stuck, hang_in, is_in_debugger
from quorker_transport.machine import REAL, running_on

PATIENCE_SECONDS: Final = 60  # in real time, between two looks at a thread that makes no request
BUSY: Final = 0.9  # the CPU time of a thread that spins, as a share of that period
IDLE: Final = 0.02  # the same for a thread that blocks
ENDING_SECONDS: Final = 0.001  # in real time, between two looks at a thread that ends
CANCELLATIONS_MAX: Final = 1_000  # A thread that catches so many is abandoned.
_thread: Final = threading.local()  # not a context variable, because `asyncio.to_thread` replaces those
_queues_at_end: Final[ContextVar[Any]] = ContextVar("queues_at_end", default=None)  # outlives `_thread`
# A run of ordinary programs replaces these methods.
_get: Final[Any] = vars(SimpleQueue)["get"]
_put: Final[Any] = vars(SimpleQueue)["put"]
_get_ident: Final = threading.get_ident


@dataclass(frozen=True, slots=True, eq=False)
class _Call:
    """Requests a call that does not wait."""

    function: Callable[[], object]

    async def __call__(self) -> object:
        return self.function()


class Nap:
    """Requests a sleep that ends early if `end` is called. An optional nap only gives other threads
    a chance to run, so it may be cut short, and is not a point of cancellation."""

    def __init__(self, seconds: float, *, is_optional: bool = False) -> None:
        self._seconds = seconds
        self.may_end = is_optional
        self._scope = trio.CancelScope(shield=is_optional)

    async def __call__(self) -> None:
        with self._scope:
            await trio.sleep(self._seconds)

    def end(self) -> None:
        self.may_end = True
        self._scope.cancel()


class SimulatedThread:
    """Runs `call` in a real thread, which takes turns with the event loop. If `on_stuck` is given,
    it gets the innermost frame of a thread that spins or really blocks, and whether it spins. CPU
    time decides that, so a thread on an overloaded machine gets more real time."""

    def __init__(
        self, call: Callable[[], object], on_stuck: Callable[[FrameType, bool], None] | None
    ) -> None:
        self._call = call
        self._on_stuck = on_stuck
        self._context = copy_context()
        self._requests = SimpleQueue[Any]()
        self._answers = SimpleQueue[Any]()
        self._request: Any = None
        self._result: Any = None  # the outcome of the call, while the thread may still run finalizers
        self._real: threading.Thread

    def start(self, thread: threading.Thread, first: Nap | None = None) -> None:
        """Let `thread` make the call, after the nap `first`. Await `finish` next."""
        contexts = [self._context.copy()]
        results = list[object]()

        def begin() -> object:
            _thread.queues = self._requests, self._answers
            _get(self._answers).unwrap()
            return self._call()

        def main(_: threading.Thread) -> None:
            del vars(thread)["run"]
            results.append(outcome.capture(contexts[0].run, begin))

        def bootstrap() -> None:
            del vars(thread)["_bootstrap"]
            vars(threading.Thread)["_bootstrap"](thread)
            for variable, value in self._context.items():  # Finalizers run in the outermost context.
                variable.set(value)
            _queues_at_end.set(_thread.queues)
            contexts.clear()
            _put(self._requests, results.pop())

        self._real = thread
        self._request = first or _Call(int)
        # `run` stays a method: Sentry's wrapper of `Thread.start` unbinds it, and calls it.
        vars(thread).update(run=MethodType(main, thread), _bootstrap=bootstrap)
        # An abandoned thread must not keep Python from exiting, but new threads inherit `daemon`.
        is_daemon, thread.daemon = thread.daemon, True
        with running_on(REAL):
            threading.Thread.start(thread)
        vars(thread)["_daemonic"] = is_daemon

    async def finish(self) -> Any:
        """Serve the thread until it has ended, and return its result. A cancellation is raised
        inside the thread, and drops its result, as a worker does."""
        cancellations = 0
        while not isinstance(request := self._request, outcome.Outcome):
            answer = await outcome.acapture(request)
            if isinstance(error := getattr(answer, "error", None), KeyboardInterrupt):
                raise error  # Ctrl-C is meant for the simulation, and the thread's code may catch it.
            cancellations += isinstance(error, trio.Cancelled)
            if cancellations > CANCELLATIONS_MAX:
                self._request = answer
            elif self._request is request:  # Otherwise `hurry` has answered it.
                self._resume(answer)
        await trio.lowlevel.checkpoint_if_cancelled()
        return request.unwrap()  # pyright: ignore[reportUnknownMemberType, reportUnknownVariableType]

    @property
    def has_ended(self) -> bool:
        return isinstance(self._request, outcome.Outcome)

    def hurry(self) -> bool:
        """Let the thread run until it waits again, if it could run at this instant, and return
        whether it did. This is for code in the event loop that cannot await the thread."""
        if not isinstance(nap := self._request, Nap) or not nap.may_end:
            return False
        nap.end()
        self._resume(outcome.Value(None))
        while isinstance(request := self._request, _Call):
            self._resume(outcome.capture(self._context.copy().run, request.function))
        return True

    def _resume(self, answer: object) -> None:
        self._request = None
        began = looked = process_time()
        _put(self._answers, answer)
        while self._request is None:
            try:
                self._request = self._next_request()
            except Empty:
                before, looked = looked, process_time()
                spins = looked - began >= BUSY * PATIENCE_SECONDS
                if spins or looked - before < IDLE * PATIENCE_SECONDS:
                    self._give_up(spins=spins)
            except Stuck as stuck:  # The loop only waits, so it is the thread that hangs.
                stuck.hang = hang_in(self._frame())
                self._abandon()
                raise

    def _next_request(self) -> object:
        """Return a request, or the result once the real thread has ended. Raise `Empty` after
        `PATIENCE_SECONDS`."""
        if self._result is None:
            request: object = _get(self._requests, timeout=self._on_stuck and PATIENCE_SECONDS)
            if not isinstance(request, outcome.Outcome):
                return request
            self._result = request
        with running_on(REAL):
            looks = range(int(PATIENCE_SECONDS / ENDING_SECONDS)) if self._on_stuck else count()
            for _ in looks:
                threading.Thread.join(self._real, ENDING_SECONDS)
                if not self._requests.empty():
                    return _get(self._requests)
                if not threading.Thread.is_alive(self._real):
                    return self._result
        raise Empty

    def _give_up(self, *, spins: bool) -> None:
        """Report a thread that spins or really blocks, unless a debugger has stopped it."""
        if is_in_debugger(frame := self._frame()):
            return
        assert self._on_stuck is not None
        self._on_stuck(frame, spins)
        self._abandon()

    def _frame(self) -> FrameType:
        return sys._current_frames()[self._real.ident or 0]  # pyright: ignore[reportPrivateUsage]

    def _abandon(self) -> None:
        ident = ctypes.c_ulong(self._real.ident or 0)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ident, ctypes.py_object(SystemExit))
        self._request = outcome.Error(SystemExit())


async def run_in_thread[T](call: Callable[[], T]) -> T:
    """Return what `call` returns in a new `SimulatedThread`."""
    await trio.lowlevel.checkpoint()
    thread = SimulatedThread(call, None)
    thread.start(threading.Thread(daemon=True))
    result: T = await thread.finish()
    return result


def is_simulated_thread() -> bool:
    """Return whether the caller runs in a `SimulatedThread`."""
    return _queues() is not None and not trio.lowlevel.in_trio_run()


def has_turn() -> bool:
    """Return whether the caller may use `in_loop`, which a thread outside the run must not."""
    return _queues() is not None or trio.lowlevel.in_trio_run()


def _queues() -> Any:
    return getattr(_thread, "queues", None) or _queues_at_end.get()


def start_and_join(call: Callable[[], object]) -> None:
    """Run `call` in a new thread, while the calling thread waits."""
    thread = threading.Thread(target=call)
    thread.start()
    thread.join()


def call_in_loop[T](start: Callable[[], Awaitable[T]]) -> T:
    """From a `SimulatedThread`, await `start()` in the event loop and return its result."""
    requests, answers = _queues()
    _put(requests, start)
    result: T = _get(answers).unwrap()
    return result


def in_loop[T](call: Callable[[], T]) -> T:
    """Make a call that touches trio, which a simulated thread must leave to the event loop."""
    if not is_simulated_thread():
        return call()
    result: Any = call_in_loop(_Call(partial(_serve, _get_ident(), call)))
    return result  # type: ignore[no-any-return]


def _serve(ident: int, call: Callable[[], object]) -> object:
    ACTING_FOR.append(partial(_frame_of, ident))
    try:
        return call()
    finally:
        ACTING_FOR.pop()


def _frame_of(ident: int) -> FrameType | None:
    """Return the frame of the thread that the loop serves, unless another thread asks."""
    return None if is_simulated_thread() else sys._current_frames()[ident]  # pyright: ignore[reportPrivateUsage]
