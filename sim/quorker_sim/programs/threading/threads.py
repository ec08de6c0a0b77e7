"""Lets programs start threads and use thread pools. `switching` decides their order."""

import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures import thread as pools_module
from contextvars import Context, copy_context
from functools import partial
from inspect import isawaitable
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

import trio

from quorker.client.job_threads import shares_objects
from quorker.isolation.error_rule import fails_test
from quorker_sim.harness.user_lines import this_thread, users_line
from quorker_sim.programs.processes.process import ProgramProcess, here, refuse
from quorker_sim.programs.processes.sent_signals import inherit_call
from quorker_sim.programs.threading.long_pauses import LONG_PAUSES
from quorker_sim.programs.threading.switching import die, pause, wait_until, wake
from quorker_sim.stack_engine.threads import PATIENCE_SECONDS, Nap, SimulatedThread, in_loop
from quorker_sim.world.violation import Violation
from quorker_transport.machine import REAL, running_on

OPTIONS_OF_POOLS: Final = (
    "_max_workers _thread_name_prefix _initializer _initargs _create_worker_context _shutdown _broken"
)


def in_thread[T](call: Callable[[], T]) -> Callable[[], Awaitable[T]]:
    """Return an async function that runs `call` in a new thread of the process."""
    main = _from_this_line(call)

    async def run() -> T:
        await trio.lowlevel.checkpoint()
        _begin(process := here(), thread := threading.Thread(daemon=False), main, None)
        result: T = await _finish(process, thread)
        return result

    return run


def _from_this_line[T](call: Callable[[], T]) -> Callable[[], T]:
    """Let messages name the line that started a thread, if the thread runs no code of the user."""
    line = users_line(walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]

    def main() -> T:
        this_thread.line = line
        return call()

    return main


def _begin(
    process: ProgramProcess, thread: threading.Thread, main: Callable[[], object], first: Nap | None
) -> None:
    with running_on(process.machine):
        simulated = SimulatedThread(main, partial(_on_stuck, process))
    simulated.start(thread, first)
    process.threads[thread] = simulated
    LONG_PAUSES.on_thread(process)


async def _finish(process: ProgramProcess, thread: threading.Thread) -> Any:
    try:
        return await process.threads[thread].finish()
    finally:
        del process.threads[thread]
        wake(thread)


def _on_stuck(process: ProgramProcess, frame: FrameType, spins: bool) -> None:
    if spins:
        problem = f"has used about {PATIENCE_SECONDS} s of CPU time without waiting"
        remedy = "let a loop sleep"
    else:
        problem = f"has had almost no CPU time for {PATIENCE_SECONDS} s of real time"
        remedy = "replace a call that really blocks by a fake, or check whether the machine is overloaded"
    detail = f"a thread of {process.name} {problem}, at {users_line(walk_stack(frame))}: {remedy}"
    process.world.fail(Violation("programs stay in the simulation", detail))


def _start(_: object, thread: threading.Thread) -> None:
    process = here()
    own = thread.run
    if process.is_dead:
        die()
    if thread.ident is not None:
        raise RuntimeError("threads can only be started once")
    inherit_call(thread)

    given: Context | None = vars(thread)["_context"]
    vars(thread)["_context"] = None  # Otherwise the real thread would enter it before its turn.

    def in_given_context(of_simulator: Context) -> None:
        for variable, value in of_simulator.items():
            variable.set(value)
        own()

    def main() -> None:
        if process.is_dead:
            return
        if given is None:
            own()
        else:
            given.run(in_given_context, copy_context())

    # Like a real thread, it inherits no context variables.
    Context().run(_begin, process, thread, _from_this_line(main), Nap(0, is_optional=True))
    in_loop(lambda: Context().run(process.spawn_even_if_dead, partial(_serve, process, thread)))


async def _serve(process: ProgramProcess, thread: threading.Thread) -> None:
    try:
        await _finish(process, thread)
    except SystemExit:
        pass  # It ends only its thread.
    except BaseException as error:  # It is judged like the error of a task.
        if not (isinstance(error, Exception) or fails_test(error)):
            raise
        process.errors.on_unhandled(process, error)


def _join(real: Any, thread: threading.Thread, timeout: float | None = None) -> None:
    simulated = here().threads.get(thread)
    if simulated is None or thread is threading.current_thread():
        real(thread, 0)  # raises the usual errors
    elif wait_until(lambda: simulated.has_ended, thread, "Thread.join", timeout):
        with running_on(REAL):
            real(thread)


def as_main_thread(main: Callable[[], object]) -> object:
    """Call a host's sync function, and then end as Python does, unless the result is to be
    awaited."""
    process = here()
    this_thread.is_main = True
    process.main_thread.thread = threading.current_thread()
    directly, process.in_main_thread = process.in_main_thread, partial(_interrupt, process)
    try:
        result = main()
    except SystemExit as end:
        if not end.code and not process.is_dead:
            _exit(process)
        raise
    if isawaitable(result):
        process.in_main_thread = directly
    else:
        _exit(process)
    return result


def _interrupt(process: ProgramProcess, handler: Callable[[], None]) -> None:
    """Call a signal handler in a thread of its own, if the main thread cannot be interrupted."""

    def handle() -> None:
        this_thread.is_main = True
        handler()

    process.spawn(in_thread(handle))


def _exit(process: ProgramProcess) -> None:
    """Wait for the pools and for the threads that are no daemons, and call the exit handlers."""
    for pool in [*process.pools]:
        ThreadPoolExecutor.shutdown(pool, wait=False)
    own = threading.current_thread()
    while others := [each for each in process.threads if not each.daemon and each is not own]:
        wait_until(lambda: others[0] not in process.threads, others[0], "its exit", None)
    while process.memory is not None and process.memory.exit_handlers:
        process.memory.exit_handlers.pop()()


def _main_thread(real: Any) -> Any:
    """Let the first thread of a program be its main thread, where servers handle signals."""
    return threading.current_thread() if getattr(this_thread, "is_main", False) else real()


# ---------------------------------------------------------------------- pools


def _twin_of(pool: ThreadPoolExecutor) -> ThreadPoolExecutor:
    """Return the pool of this process that stands in for `pool`. Libraries keep pools in variables,
    which all hosts and all runs share."""
    pools = here().pools
    if pool not in pools:
        pools[pool] = ThreadPoolExecutor(1, "twin")
        options = vars(pool).keys() & OPTIONS_OF_POOLS.split()
        vars(pools[pool]).update({name: vars(pool)[name] for name in options})
    return pools[pool]


def _submit(real: Any, pool: ThreadPoolExecutor, /, *args: Any, **named: Any) -> Any:
    if not shares_objects(pool):
        refuse(f"uses a {type(pool).__name__}", "use a ThreadPoolExecutor in the simulation")
    future = real(twin := _twin_of(pool), *args, **named)
    for thread in vars(twin)["_threads"]:  # Python must not wait at its exit for one that is abandoned.
        vars(pools_module)["_threads_queues"].pop(thread, None)
    here().errors.unread[future] = here()
    pause()
    return future


def _read(real: Any, future: Future[Any], /, *args: Any, **named: Any) -> Any:
    """Replace `Future.result` and `Future.exception`, which hand an error to the program."""
    try:
        return real(future, *args, **named)
    finally:
        if future.done():
            here().errors.unread.pop(future, None)


def _shutdown(real: Any, pool: ThreadPoolExecutor, wait: bool = True, **named: Any) -> None:
    real(twin := _twin_of(pool), wait=False, **named)
    own = vars(twin)["_threads"]  # a set, whose order differs between runs
    for thread in [each for each in here().threads if wait and each in own]:
        thread.join()


async def _to_thread(_: object, function: Any, /, *args: Any, limiter: Any = None, **__: object) -> Any:
    """Replace `trio.to_thread.run_sync`."""
    start = in_thread(partial(function, *args))
    async with limiter or here().trio_threads:
        return await start()


def _limiter_of_process(_: object) -> trio.CapacityLimiter:
    return here().trio_threads


OF_THREADS: Final[dict[str, Callable[..., Any]]] = {
    "threading:Thread.start": _start,
    "threading:Thread.join": _join,
    "threading:main_thread": _main_thread,
    "concurrent.futures.thread:ThreadPoolExecutor.submit": _submit,
    "concurrent.futures.thread:ThreadPoolExecutor.shutdown": _shutdown,
    "concurrent.futures:Future.result": _read,
    "concurrent.futures:Future.exception": _read,
    "concurrent.futures:Future._get_snapshot": _read,  # asyncio calls it
    "trio.to_thread:run_sync": _to_thread,
    "trio.to_thread:current_default_thread_limiter": _limiter_of_process,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
