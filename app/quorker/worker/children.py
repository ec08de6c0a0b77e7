"""Worker processes as seen by the node: started on demand, reused, killed at a timeout or when
their lease is lost."""

from __future__ import annotations

import json
import logging
import math
import random
import signal
import subprocess
import sys
from collections import Counter, deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, Protocol, TypeAlias

import trio

from quorker.client.gateway import wait_for
from quorker.context import Notes
from quorker.errors import ResultNotStored
from quorker.options import ProcessLimits
from quorker.runtime.importing import CodeChanged, PutOff, is_unfinished_change
from quorker.runtime.task_logging import task_log_options
from quorker.values.failure import Failure, error_line, failure_from_wire, qualified_name, timed_out
from quorker.worker.app_loading import AppSetup
from quorker.worker.child_protocol import ChildCall, FrameReader, pack_frame
from quorker.worker.interpreter import python_executable
from quorker.worker.log_forwarding import write_forwarded
from quorker.worker.process_exit import DISMISS_SECONDS
from quorker.worker.watchdog import KillReason, LeaseOver, Watchdog
from quorker.worker.watchdog_process import kill_with_descendants
from quorker_core.errors import ProtocolError
from quorker_core.frozen import record
from quorker_core.jobs.commands.new_job import grant_from_wire
from quorker_transport.descriptors import is_exhausted
from quorker_transport.resident_memory import resident_mib
from quorker_transport.threads import in_thread

logger = logging.getLogger("quorker.worker")

IDLE_SECONDS_MAX: Final = 300.0
INTERRUPTIONS_MAX: Final = 5
"""How often a job may return to its queue because of a signal. The task itself may be the
sender."""
SPREAD: Final = 0.1
NO_LIMITS: Final = ProcessLimits()
_STARTER: Final = (
    # SIGTERM must not end the process before it has its `StopSignals`.
    # Modules of the app come last until quorker is loaded: they may be called `queue` or `types`.
    "import sys; sys.path[:] = filter(None, sys.path); "
    "import json, signal; signal.signal(signal.SIGTERM, lambda *_: None); "
    "path = json.loads(sys.argv[1]); sys.path += path; from quorker.worker.child import main; "
    "sys.path[:] = path; main(int(sys.argv[2]), sys.argv[3])"
)
_EXIT_SECONDS: Final = 1.0
_CAUSES: Final = {
    "SIGKILL": " (probably by the kernel, because memory ran out; quorker did not kill it)",
    "SIGXCPU": " (it reached the limit on CPU time of `ulimit -t`)",
    "SIGALRM": " (an alarm of the task had no handler)",
}
_CRASHES: Final = (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE, signal.SIGILL)

AnswerAsk: TypeAlias = Callable[[Any], Awaitable[Any]]
"""Carries out a request of the task in the worker process; takes and returns the wire form."""
OnNotes: TypeAlias = Callable[[Notes], object]
"""Takes progress and log lines of the task."""


@record
class Done:
    """The encoded result of a task that returned."""

    result: bytes


class ProcessPool(Protocol):
    """Runs plain functions. Cancelling `run` ends the function, even in C code.

    `run` raises `LeaseOver` if the node did not renew its lease in time, and `PutOff`.
    """

    async def run(self, call: ChildCall, answer_ask: AnswerAsk, on_notes: OnNotes) -> Done | Failure: ...


@asynccontextmanager
async def open_child_pool(
    processes_max: int,
    lease_seconds: Callable[[], float] = lambda: math.inf,
    limits: ProcessLimits = NO_LIMITS,
    describe_app: Callable[[], AppSetup | None] = lambda: None,
) -> AsyncGenerator[ChildPool]:
    """Worker processes while the block runs; none is left afterwards.

    `lease_seconds`: the minimum remaining time of the leases of their jobs. No function outlives
    it. `describe_app` returns the app that each process loads before its first job.
    """
    watchdog = Watchdog(lease_seconds)
    pool = ChildPool(processes_max, watchdog, limits, describe_app)
    try:
        async with trio.open_nursery() as pool.nursery:
            pool.nursery.start_soon(watchdog.renew)
            pool.nursery.start_soon(pool.retire_idle)
            yield pool
            pool.nursery.cancel_scope.cancel()
    finally:  # a process that was starting is idle now or gone, and `renew` cannot restart the watchdog
        await pool.dismiss_idle()
        watchdog.close()


class ChildPool:
    """At most `processes_max` worker processes, the most recently used first.

    One process starts at a time, which takes a third of a second. Until then the others take more
    jobs, so a burst of short jobs does not start a process for each. Made by `open_child_pool`.
    """

    nursery: trio.Nursery  # starts processes and answers requests of tasks

    def __init__(
        self,
        processes_max: int,
        watchdog: Watchdog,
        limits: ProcessLimits,
        describe_app: Callable[[], AppSetup | None],
    ) -> None:
        self._describe_app = describe_app
        self._limits = limits
        self._watchdog = watchdog
        self._processes_max = processes_max
        self._processes = 0
        self._growing = False
        self._has_warned_of_memory = False
        self._idle: list[tuple[Child, float]] = []
        self._has_idle = trio.Event()
        self._waiting: deque[Future[Child]] = deque()
        self.ended: Counter[str] = Counter()  # processes, by reason

    async def run(self, call: ChildCall, answer_ask: AnswerAsk, on_notes: OnNotes) -> Done | Failure:
        """Run one attempt. If the process dies, returns a `Failure` instead of raising."""
        try:
            self._watchdog.start()
            child = await self._take()
        except OSError as error:
            why = f"no worker process can be started: {error}"
            if is_exhausted(error):
                raise PutOff(why) from None
            return Failure(("WorkerProcessDied",), why, "")
        try:
            outcome = await self._attempt(child, call, answer_ask, on_notes)
        except BaseException:
            self.ended["stopped"] += 1
            self._processes -= 1
            self._grow_if_needed()
            await child.kill()
            raise
        if not child.is_alive:
            is_late = isinstance(outcome, Failure) and outcome.kind == "JobTimeout"
            self.ended["timeout" if is_late else "died"] += 1
            self._give(child)
        elif child.is_spent or self._is_worn(child):
            self.ended["renewed"] += 1
            self._processes -= 1
            self._grow_if_needed()
            self._dismiss(child)
        else:
            self._give(child)
        if child.was_signalled and isinstance(outcome, Failure):
            _put_off_if_interrupted(call, outcome)
        return outcome

    def _is_worn(self, child: Child) -> bool:
        """Whether its limits are reached. The number of jobs varies, or all would end at once."""
        child.jobs += 1
        jobs, memory_mib = self._limits.jobs, self._limits.memory_mib
        if jobs is not None and child.jobs >= jobs * (1 - SPREAD * child.luck):
            return True
        if memory_mib is None or (used_mib := resident_mib(child.group)) <= memory_mib:
            return False
        is_news = child.jobs == 1 and not self._has_warned_of_memory
        self._has_warned_of_memory |= is_news
        logger.log(
            logging.WARNING if is_news else logging.INFO,
            "replacing a worker process that uses %.0f MiB of memory after %d job(s), because "
            "--max-memory-per-process is %d%s",
            *(used_mib, child.jobs, memory_mib),
            ". If the app needs that much to start, every job waits for a new process: raise the limit"
            * is_news,
        )
        return True

    async def _attempt(
        self, child: Child, call: ChildCall, answer_ask: AnswerAsk, on_notes: OnNotes
    ) -> Done | Failure:
        """The timeout counts from the end of the import. If an import never ends, the store stops
        the job half a minute after the timeout."""
        if not child.has_loaded(call):
            with self._watchdog.watching(child.group, None) as watched:
                loaded = await child.load(call, self._describe_app(), answer_ask, on_notes)
            if loaded is None:
                return await child.post_mortem(call, watched.verdict)
            if isinstance(loaded, Failure):
                return _import_failed(call, loaded)
        outcome: Done | Failure | None = None
        timeout = trio.move_on_after(math.inf if call.timeout is None else call.timeout)
        with self._watchdog.watching(child.group, call.timeout) as watched, timeout:
            outcome = await child.run(call, answer_ask, on_notes)
        if timeout.cancelled_caught:
            await child.kill()
            return _timed_out(call)
        return outcome or await child.post_mortem(call, watched.verdict)

    async def dismiss_idle(self) -> None:
        """End the idle processes. Cancelling `run` ends the others."""
        idle, self._idle = self._idle, []
        async with trio.open_nursery() as nursery:
            for child, _ in idle:
                nursery.start_soon(child.dismiss)

    async def _take(self) -> Child:
        while self._idle:
            child, _ = self._idle.pop()
            if child.is_alive:
                return child
            self._processes -= 1
        waiting: Future[Child] = Future()
        self._waiting.append(waiting)
        self._grow_if_needed()
        try:
            return await wait_for(waiting)
        except trio.Cancelled:
            if waiting.cancel():
                self._waiting.remove(waiting)
            elif waiting.exception() is None:
                self._give(waiting.result())
            raise

    def _give(self, child: Child) -> None:
        """Gives the process to the longest waiting job, or keeps it idle."""
        if not child.is_alive:
            self._processes -= 1
            self._grow_if_needed()
        elif self._waiting:
            self._waiting.popleft().set_result(child)
        else:
            self._idle.append((child, trio.current_time()))
            self._has_idle.set()

    def _grow_if_needed(self) -> None:
        if self._waiting and not self._growing and self._processes < self._processes_max:
            self._growing = True
            self._processes += 1
            self.nursery.start_soon(self._grow)

    async def _grow(self) -> None:
        try:
            child = await Child.start(self.nursery)
        except OSError as error:
            self._processes -= 1
            if self._waiting:
                self._waiting.popleft().set_exception(error)
        else:
            self._give(child)
        finally:
            self._growing = False
        self._grow_if_needed()

    def _dismiss(self, child: Child) -> None:
        """Not awaited by the job that ran there: its result is ready."""
        self.nursery.start_soon(child.dismiss)

    async def retire_idle(self) -> None:
        """End each process that has been idle for `IDLE_SECONDS_MAX`. Runs as long as the pool."""
        while True:
            self._has_idle = trio.Event()
            if not self._idle:
                await self._has_idle.wait()
            if self._idle:
                await trio.sleep_until(self._idle[0][1] + IDLE_SECONDS_MAX)
            self._retire_old()

    def _retire_old(self) -> None:
        while self._idle and self._idle[0][1] + IDLE_SECONDS_MAX <= trio.current_time():
            child, _ = self._idle.pop(0)
            self.ended["idle"] += 1
            self._processes -= 1
            self._dismiss(child)


class Child:
    """One worker process and its pipe. The nursery of its pool answers its requests."""

    def __init__(self, process: trio.Process, nursery: trio.Nursery) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self.is_spent = False  # a task changed it for good
        self.was_signalled = False  # during its latest job
        self.jobs = 0  # so far
        self.luck = random.random()
        self._process = process
        self._to_child = process.stdin
        self._from_child = process.stdout
        self._reader = FrameReader()
        self._frames: list[Sequence[Any]] = []
        self._loaded: set[tuple[str, str]] = set()
        self._nursery = nursery
        self._answering: set[trio.CancelScope] = set()
        self._sending = trio.Lock()

    @classmethod
    async def start(cls, nursery: trio.Nursery) -> Child:
        """The process gets its own group: the terminal sends Ctrl-C only to the node, and a kill
        also ends processes started by the task."""
        entries: list[object] = [*sys.path]
        path = json.dumps([each for each in entries if isinstance(each, str)])  # Python skips all else
        command = [python_executable(), "-c", _STARTER, path, *map(str, task_log_options())]
        pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        start = partial(trio.lowlevel.open_process, command, start_new_session=True, **pipes)
        process = await in_thread(trio.run, start)  # in this loop it would wait for a thread of the program
        child = cls(process, nursery)
        try:
            if await child._receive() != ["ready"]:
                how = _manner_of_death(await child._exit_code())
                raise ChildProcessError(f"with {command[0]} (from sys.executable), it {how} while it started")
        except ProtocolError:
            await child.kill()
            raise ChildProcessError("something printed to its standard output while it started") from None
        except BaseException:
            await child.kill()
            raise
        return child

    @property
    def group(self) -> int:
        """The process group that it leads."""
        return self._process.pid

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def has_loaded(self, call: ChildCall) -> bool:
        return (call.module_name, call.module_file) in self._loaded

    async def load(
        self, call: ChildCall, setup: AppSetup | None, answer_ask: AnswerAsk, on_notes: OnNotes
    ) -> Done | Failure | None:
        """Load the app and import the module of the task. Returns what `run` returns."""
        where = (call.module_name, call.module_file)
        outcome = await self._serve(pack_frame("load", *where, setup), answer_ask, on_notes)
        if isinstance(outcome, Done):
            self._loaded.add(where)
        return outcome

    async def run(self, call: ChildCall, answer_ask: AnswerAsk, on_notes: OnNotes) -> Done | Failure | None:
        """Run one call. None if the process ended before it answered."""
        return await self._serve(pack_frame("run", *call), answer_ask, on_notes)

    async def _serve(self, order: bytes, answer_ask: AnswerAsk, on_notes: OnNotes) -> Done | Failure | None:
        """Send an order and answer the requests of the task until its outcome arrives."""
        self.was_signalled = False
        try:
            await self._send(order)
            while (frame := await self._receive()) is not None:
                match frame:
                    case ["ask", int(number), ask]:
                        self._answering.add(scope := trio.CancelScope())
                        self._nursery.start_soon(self._answer, scope, number, answer_ask(ask))
                    case ["notes", progress, lines, int(dropped)]:
                        on_notes(Notes(progress and tuple(progress), tuple(lines), dropped))
                    case ["unready", str(why)]:
                        raise PutOff(f"its worker process could not get ready: {why}")
                    case ["log", str(name), str(fields)]:
                        write_forwarded(name, fields)
                    case ["spent"]:
                        self.is_spent = True
                    case ["signalled"]:
                        self.was_signalled = True
                    case ["done", bytes(result)]:
                        return Done(result)
                    case ["failed", types, str(message), str(trace), *details]:
                        return failure_from_wire(types, message, trace, *details)
                    case _:
                        break
        except (trio.BrokenResourceError, ProtocolError):
            pass
        return None

    async def _answer(self, scope: trio.CancelScope, number: int, answering: Awaitable[Any]) -> None:
        """Replies do not block the pipe: a leftover thread may wait longer than the task runs."""
        with scope, suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            try:
                answer = pack_frame("answer", number, await answering)
            except Exception as error:  # noqa: BLE001  # the job is to blame, not the node
                answer = pack_frame("answer", number, ["error", "", [repr(error)]])
            await self._send(answer)
        self._answering.discard(scope)

    async def _send(self, frame: bytes) -> None:
        async with self._sending:
            await self._to_child.send_all(frame)

    def _stop_answering(self) -> None:
        for scope in self._answering:
            scope.cancel()

    async def _receive(self) -> Sequence[Any] | None:
        """Return the next frame, or None if the process has ended. A process that C code has forked
        keeps the pipe open, so the end of the pipe is not the only sign."""
        while not self._frames:
            data = None
            with trio.move_on_after(_EXIT_SECONDS):
                data = await self._from_child.receive_some()
            if data:
                self._frames.extend(self._reader.feed(data))
            elif data is not None or not self.is_alive:
                return None
        return self._frames.pop(0)

    async def _exit_code(self, seconds: float = _EXIT_SECONDS) -> int | None:
        with trio.move_on_after(seconds):
            await self._process.wait()
        return self._process.poll()

    async def post_mortem(self, call: ChildCall, verdict: KillReason) -> Failure:
        """The failure of the job after its process died. Raises `LeaseOver` if the job is not to
        blame."""
        code = await self._exit_code()
        await self.kill()
        task = grant_from_wire(call.grant).task
        if verdict is KillReason.LEASE:
            raise LeaseOver("its lease was not renewed in time, and its worker process was ended")
        if verdict is KillReason.TIMEOUT:
            return _timed_out(call)
        message = f"the worker process of task {task} {_manner_of_death(code)} before it answered"
        if code is not None and -code in _CRASHES:
            message += ": code written in C has crashed, and the worker's standard error has the traceback"
        return Failure(("WorkerProcessDied",), message, "")

    async def dismiss(self) -> None:
        """Let an idle process exit; kill it if it does not. Cannot be cancelled."""
        self._stop_answering()
        with trio.CancelScope(shield=True):
            await self._to_child.aclose()
            if await self._exit_code(DISMISS_SECONDS) is None:
                logger.warning(
                    "killing a worker process whose on_process_stop hooks and atexit handlers took over %g s",
                    DISMISS_SECONDS,
                )
                await self.kill()
            await self._from_child.aclose()

    async def kill(self) -> None:
        """End the process and the programs that it has started now. Cannot be cancelled."""
        self._stop_answering()
        with trio.CancelScope(shield=True):
            kill_with_descendants(self.group)
            await self._process.wait()
            await self._to_child.aclose()
            await self._from_child.aclose()


def _put_off_if_interrupted(call: ChildCall, failure: Failure) -> None:
    """Raise `PutOff` for a job that failed after a stop signal reached its worker process. The
    signal then also reached the programs of the task, so the job is probably not to blame."""
    grant = grant_from_wire(call.grant)
    has_done_its_work = failure.kind == qualified_name(ResultNotStored)
    if not has_done_its_work and grant.deliveries - grant.attempt < INTERRUPTIONS_MAX:
        why = error_line(failure.kind, failure.message)
        raise PutOff(f"it failed after a stop signal to all processes, and returns to its queue: {why}")


def _import_failed(call: ChildCall, failure: Failure) -> Failure:
    """Raises `CodeChanged` if a new process may import the module later."""
    if is_unfinished_change(grant_from_wire(call.grant), call.module_file):
        why = error_line(failure.kind, failure.message)
        raise CodeChanged(f"its module cannot be imported while its code changes: {why}")
    return failure


def _timed_out(call: ChildCall) -> Failure:
    return timed_out(grant_from_wire(call.grant).task, call.timeout)


def _manner_of_death(code: int | None) -> str:
    """How a process exited that this node did not kill."""
    if code is None:
        return "closed or wrote to the file descriptors of its pipe to the worker"
    if code >= 0:
        return f"ended with exit code {code}"
    name = next((each.name for each in signal.Signals if each == -code), f"signal {-code}")
    return f"was killed by {name}{_CAUSES.get(name, '')}"
