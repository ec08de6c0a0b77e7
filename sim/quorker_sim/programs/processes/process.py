"""Defines the simulated process in which an ordinary program runs.

Python cannot kill a task, and cancelling it would run `finally` blocks that a crash never runs. So
a dead process stays frozen until the run has its verdict, and only then are its tasks cancelled.
"""

import math
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from functools import partial
from ipaddress import IPv4Address
from itertools import count
from random import Random
from traceback import walk_stack
from typing import Any, Final, NoReturn, TypeAlias
from weakref import WeakKeyDictionary

import trio

from quorker.isolation.effects import NOTHING_REAL
from quorker.isolation.error_rule import leaves_of
from quorker.isolation.timed_uuids import TimedUuids
from quorker_sim.cases.faults import Fault, Step
from quorker_sim.harness.step_faults import OF_DISKS, StepFaults
from quorker_sim.harness.summary import harmless
from quorker_sim.harness.user_lines import place_of_call, this_thread
from quorker_sim.programs.disk.sqlite_syncs import Rollback
from quorker_sim.programs.processes.main_thread import MainThread
from quorker_sim.programs.processes.memory import Memory, MemorySwitch
from quorker_sim.programs.time.standstill import LIMITS, POLLS, Standstill
from quorker_sim.programs.time.timeouts import duration_of
from quorker_sim.programs.verdict.errors import ErrorJudge
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.data_directory import Directory
from quorker_sim.stack_engine.disk_errors import fail_next
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.threads import (
    SimulatedThread,
    call_in_loop,
    has_turn,
    in_loop,
    is_simulated_thread,
)
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import NEMESIS, NOTHING, EventData, EventKind, Note, Trait
from quorker_sim.world.crash_states import Image
from quorker_sim.world.randomness import key
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation
from quorker_transport.machine import running_on, this_machine

ServerWait: TypeAlias = Callable[[str, int, float, Callable[[], bool]], Awaitable[None]]
FIRST_DESCRIPTOR: Final = 1_000_000  # No real file descriptor is as high.
GRACE_SECONDS: Final = 5  # how long a program may handle SIGTERM
POWER_LOSS: Final = "loses power"
STAYING: Final = "programs stay in the simulation"
TRIO_THREADS: Final = 40  # trio's default limit


class OutsideProgram(AssertionError):
    """Stops code that uses a part of a process from outside, as a finalizer may after the run."""


class ProcessCrashed(SystemExit):
    """Ends code whose process has crashed in the middle of a call. asyncio lets it pass."""


class ProgramProcess(Process):
    """Adds to a process what an operating system keeps for it: descriptors, ports, threads and
    signal handlers. `peers` has the newest process of each host and client."""

    def __init__(
        self,
        world: StackWorld,
        computer: Computer,
        peers: Mapping[str, ProgramProcess],
        data_dir: str,
        errors: ErrorJudge,
        memories: MemorySwitch,
        steps: StepFaults,
        *,
        is_client: bool,
    ):
        super().__init__(world, computer)
        self.steps = steps
        self.on_moment = steps.log.add_moment
        self.is_client = is_client
        self.peers = peers
        self.data_dir = os.path.abspath(data_dir)
        self.errors = errors
        self.copy_on_write: tuple[str, ...] = ()  # the real paths in which the host may change files
        self.allow_real = NOTHING_REAL
        self.temporary = ""  # the real temporary folder, in which it may make new files
        self.decode: Callable[[bytes], object] | None = None  # the user's words for a message
        self.main: object = None  # what the host runs
        self.is_service = False
        self.needs_modules = True  # False if it runs only the simulator's code
        self.wants_lines = False  # whether its peers note the line of their code that sends to it
        self.host = self  # the first process of this computer, which faults strike
        self.children: list[ProgramProcess] = []
        self.last_command_begins = trio.Event()
        self.descriptors: dict[int, Any] = {}
        self.ports: dict[int, Any] = {}
        self.uuids = TimedUuids(self.time_ns, self.machine.random.getrandbits, self.hardware_address)
        self.handlers: dict[int, Any] = {signal.SIGINT: signal.default_int_handler}
        self.wakeup_descriptor = -1  # of `signal.set_wakeup_fd`
        self.timers: dict[str, Any] = {}
        self.signal_waiters: dict[Callable[[int], None], frozenset[int]] = {}  # with the signals they accept
        self.main_thread = MainThread(self.on_signal)
        self.standstill = Standstill()
        self.numbers = count(FIRST_DESCRIPTOR)
        self.threads: dict[threading.Thread, SimulatedThread] = {}  # in the order of their starts
        self.pools = WeakKeyDictionary[ThreadPoolExecutor, ThreadPoolExecutor]()
        self.trio_threads = trio.CapacityLimiter(TRIO_THREADS)
        self.pauses = Random(key(world.case.seed, "threads", self.name, computer.starts))
        self.memory: Memory | None = None  # None means the shared modules.
        self.up = trio.Event()  # set when the program has started, and waits for the first time
        self.has_foreign_jobs = False  # whether this is a client whose worker runs the hosts' jobs
        self.is_without_hosts = False  # whether the run has only an App
        self.in_main_thread: Callable[[Callable[[], None]], None] = lambda call: call()
        self.memories = memories
        self._waiting: list[trio.CancelScope] = []
        self._left_behind: Directory | None = None
        earlier = peers.get(self.name)
        self.started_ns = world.now_ns()
        self.has_listened = False
        self.listened_ports: set[int] = set()
        self.contacted: set[str] = set()  # the computers to which it has connected or sent
        self.wait_for_server: ServerWait | None = None  # delays the connections of a client
        self.is_server: bool = earlier is not None and (earlier.is_server or earlier.has_listened)
        self.served_ns = -math.inf  # when it last asked a database or Redis
        self.inodes: dict[str, Any] = {} if earlier is None else {**earlier.inodes}
        self.lost_files: list[str] = [] if earlier is None else earlier.lost_files  # by the last loss of data
        if earlier is not None and earlier._left_behind is not None:
            self.files = earlier._left_behind
        self.files.before = self._before_file_call

    @property
    def address(self) -> str:
        return f"10.0.0.{[*self.peers].index(self.name) + 1}"

    def hardware_address(self) -> int:
        return int(IPv4Address(self.address))

    @property
    def family(self) -> list[ProgramProcess]:
        return [self, *(each for each in self.children if not each.is_dead)]

    def note(self, kind: EventKind, what: str | EventData) -> None:
        """Add an event to the run's story, including its outline."""
        if not self.is_dead:
            self.world.tell(self.name, kind, what, outlined=1)

    def own_memory(self) -> Memory:
        """Give the process its own memory if it has none. Call this in a thread of the process."""
        if self.memory is None:
            self.memory = Memory(self.on_print, self.memories.libraries)
            self.memories.use(self.memory)
            self.memory.claim_imported()
        return self.memory

    def on_print(self, text: str) -> None:
        """Add output to the story, but not to the digest. The outline leaves out what a program
        prints while it starts, such as a banner."""
        if self.is_dead:
            return
        details = {"outlined": 1} if self.up.is_set() else {"banner": 1}
        for line in filter(str.strip, text.expandtabs().splitlines()):
            printed = Note(harmless(line), Trait.PRINTED, "prints: ")
            self.world.tell(self.name, EventKind.NOTE, printed, NOTHING, **details)

    # ------------------------------------------------------------------ life and death

    def start(self, main: Callable[[Process], Awaitable[None]]) -> None:
        self.world.tell(self.name, EventKind.START, "starts")
        self.spawn(partial(main, self))

    def spawn(self, work: Callable[[], Awaitable[None]]) -> None:
        with running_on(self.machine):  # Instruments must know the process before the first step.
            super().spawn(partial(self._supervised, work))

    def spawn_even_if_dead(self, work: Callable[[], Awaitable[None]]) -> None:
        """Like `spawn`, for work that must clean up even if the process ends before it begins."""

        async def run() -> None:
            with running_on(self.machine), trio.CancelScope() as scope:
                scope.cancel() if self.is_dead else self.at_end.append(scope.cancel)
                await self._supervised(work)

        with running_on(self.machine):
            self.world.nursery.start_soon(run)

    async def _supervised(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except* (Exception, SystemExit) as errors:  # noqa: BLE001  # reported as a violation
            self.on_uncaught(leaves_of(errors)[0])

    def on_uncaught(self, error: BaseException) -> None:
        """End the process, or fail the run, for an error that the program did not catch."""
        self.errors.on_uncaught(self, error)

    def kill(self, how: str | Note = POWER_LOSS) -> None:
        """End the process. Only a loss of power affects what was not synced."""
        if self.is_dead:
            return
        files = self.files
        before = self.files.image()
        databases = {name: each.commits for name, each in self.inodes.items() if each.commits}
        cut = databases if how == POWER_LOSS and not self.world.is_over else {}
        rollbacks = {name: each.draw_rollback() for name, each in cut.items()}
        self.world.frozen.add(self)
        Context().run(super().kill, how)  # Tasks that this starts must not belong to the dead process.
        self.files = Directory(before)  # takes whatever the process still writes
        self._left_behind = None if how == POWER_LOSS else files
        for name, rollback in rollbacks.items():
            databases[name].end_power_loss(rollback)
        if how == POWER_LOSS:
            self._tell_losses(before, {name: each for name, each in rollbacks.items() if each})

    def _tell_losses(self, before: Image, rollbacks: Mapping[str, Rollback]) -> None:
        after = self.computer.image or {}
        lost = [path for path in before if path not in after or before[path] != after[path]]
        back = [path for path in after if path not in before]
        lines = [each.words(name) for name, each in rollbacks.items()]
        if lost:
            lines.append(f"loses unsynced data of {', '.join(lost)}")
        if back:
            lines.append(f"has {', '.join(back)} again, because a removal or a rename was not synced")
        for line in lines:
            self.world.tell(self.name, EventKind.NOTE, line, outlined=1)
        self.lost_files = [*rollbacks, *lost, *back] or self.lost_files

    def drop_objects(self) -> None:
        """After the run, let go of the program's objects."""
        for each in (self.descriptors, self.ports, self.handlers, self.threads, self.pools, self.at_end):
            each.clear()
        self.timers.clear()
        self.main_thread.thread = None
        self.in_main_thread = lambda call: call()
        for child in self.children:
            child.drop_objects()

    def resume(self) -> None:
        if not self.is_dead or self.world.is_over:
            super().resume()

    def stop(self, restart_seconds: float) -> None:
        async def terminate() -> None:
            self.send_signal(signal.SIGTERM)
            await trio.sleep(GRACE_SECONDS)
            self.kill(f"is killed {GRACE_SECONDS} s after SIGTERM")

        super().stop(restart_seconds)
        self.spawn(terminate)

    def send_signal(self, number: int) -> None:
        """From the event loop, let the main thread run the handler if possible. A handler may raise
        an error that the main thread catches, as RQ's worker does to stop."""
        main = self.main_thread
        if not (callable(self.handlers.get(number)) and main.thread in self.threads and main.signal(number)):
            self.in_main_thread(partial(self.ending_on_interrupt, partial(self.on_signal, number)))

    def ending_on_interrupt[T](self, main: Callable[[], T]) -> T:
        """Call the outermost function of a program. Its `KeyboardInterrupt` is an error like any
        other, which must not pass for the user's Ctrl-C."""
        try:
            return main()
        except KeyboardInterrupt as error:
            in_loop(partial(self.on_uncaught, error))
        raise ProcessCrashed

    def on_signal(self, number: int) -> None:
        handler = self.handlers.get(number, signal.SIG_DFL)
        if takers := [each for each, accepted in self.signal_waiters.items() if number in accepted]:
            self.tell(f"gets {signal.Signals(number).name}")
            takers[0](number)
            return
        if handler is signal.SIG_DFL:
            in_loop(partial(self.kill, f"ends on {signal.Signals(number).name}"))
            raise ProcessCrashed
        self.tell(f"gets {signal.Signals(number).name}")
        if handler is not signal.SIG_IGN:
            if (wakeup := self.descriptors.get(self.wakeup_descriptor)) is not None:
                with suppress(OSError):  # A full buffer wakes its reader too.
                    (wakeup.send if hasattr(wakeup, "send") else wakeup.write)(bytes([number]))
            handler(number, None)
            for paused in [each for each, accepted in self.signal_waiters.items() if not accepted]:
                paused(number)

    # ------------------------------------------------------------------ faults at steps

    def fault_at(self, step: Step, *, has_link: bool = True) -> Fault | None:
        """Count a step, and return the fault that the caller must perform there."""
        if self.is_dead or self.world.is_over:
            return None
        due = self.steps.reach(
            step, self.name, self.world.now_ns(), is_client=self.is_client, has_link=has_link
        )
        if due is None:
            return None
        self.world.struck.add(self.name)
        self.world.tell(NEMESIS, EventKind.FAULT, due.start, node=0, host=self.name, **due.details)
        if due.fault.kind in OF_DISKS:
            fail_next(self.host, due.fault.kind)  # The caller is about to make that call.
            return None
        return due.fault

    def crash_for(self, fault: Fault) -> None:
        host = self.host
        host.restart_seconds = max(
            host.restart_seconds or 0, self.restart_seconds or 0, fault.for_ns / SECOND
        )
        in_loop(partial(host.kill, POWER_LOSS if self.steps.cuts_power else "is killed"))

    # ------------------------------------------------------------------ waiting

    async def sleep_until(self, due: float) -> None:
        """Sleep until the true time `due`, or until `wake` is called."""
        with trio.CancelScope(deadline=due) as scope:
            self._waiting.append(scope)
            try:
                await trio.sleep_forever()
            finally:
                self._waiting.remove(scope)

    def wake(self, at: float = -math.inf) -> None:
        """Let all that sleep in this process look at their sockets again, at the time `at`."""
        for scope in self._waiting:
            scope.deadline = min(scope.deadline, max(at, self.world.seconds()))
        for child in self.children:
            child.wake(at)

    def hurry_threads(self) -> bool:
        """Run the threads of this computer that only pause, and return whether there was one. A
        thread of another process may hold the lock of a file or of a database."""
        count = self.hurry_own_threads()
        for other in (each for each in self.host.children if each is not self and not each.is_dead):
            self.memories.use(other.memory)
            count += other.hurry_own_threads()
            self.memories.use(self.memory)
        return count > 0

    def hurry_own_threads(self) -> int:
        return sum(thread.hurry() for thread in [*self.threads.values()] if not self.is_dead)


def current() -> ProgramProcess | None:
    """Return the process of the calling code, if that belongs to a simulated program."""
    process = this_machine().devices
    return process if isinstance(process, ProgramProcess) else None


def here() -> ProgramProcess:
    if (process := current()) is None:
        raise OutsideProgram("only the code of a simulated program gets here")
    return process


# ---------------------------------------------------------------------- threads


def block[T](what: str, wait: Callable[[], Awaitable[T]], interrupt: Callable[[], None] | None = None) -> T:
    """Let a simulated thread wait. The real main thread, which all processes share, cannot block.
    `interrupt` ends the wait early, so that the thread can run the handler of a signal."""
    if not is_simulated_thread():
        remedy = "await it, use to_thread, or let a sync function start the event loop with asyncio.run"
        refuse(f"blocks its event loop in {what}", remedy)
    count_call(POLLS)
    this_thread.calls = 0
    if getattr(this_thread, "is_main", False) and not here().up.is_set():
        in_loop(here().up.set)
    return here().main_thread.waiting(partial(call_in_loop, wait), interrupt)


def block_for(what: str, wait: Callable[[], Awaitable[object]], timeout: float | None) -> bool:
    """Block until `wait` returns, and return whether it did so within the timeout. After a signal
    handler that raises no error, `wait` starts again for the rest of the time."""
    if timeout is not None and timeout < 0:
        raise ValueError("timeout must be non-negative")
    now = here().world.seconds
    deadline = now() + duration_of(timeout)

    async def wait_in(scope: trio.CancelScope) -> bool:
        with scope:
            await wait()
        return not scope.cancelled_caught

    while True:
        scope = trio.CancelScope(deadline=deadline)
        if block(what, partial(wait_in, scope), scope.cancel):
            return True
        if now() >= deadline:
            return False


# ---------------------------------------------------------------------- blaming a line


def count_call(kind: str) -> None:
    """Count a call that a loop may spin on, and fail the run if there are too many."""
    process = here()
    if not process.standstill.is_too_many(kind, now := process.world.seconds()) or not has_turn():
        return
    place = place_of_call(walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]
    detail = (
        f"{process.name} never lets time pass at {now:.3f} s: after {LIMITS[kind]:,} {kind}, it is "
        f"{place}. Code takes no simulated time, so let the loop sleep, or give its call a positive timeout"
    )
    process.standstill = Standstill()  # Its `finally` blocks may read the clock.
    in_loop(partial(process.world.fail, Violation("liveness", detail)))
    if is_simulated_thread():
        call_in_loop(trio.sleep_forever)  # The end of the run cancels this, or abandons the thread.
    raise ProcessCrashed


def refuse(act: str, remedy: str) -> NoReturn:
    """Fail the run because the program does what cannot be simulated. The verdict stands even if
    the program catches the error."""
    process = here()
    place = place_of_call(walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]
    violation = Violation(STAYING, f"{process.name} {act} {place}: {remedy}")
    in_loop(partial(process.world.fail, violation))
    raise violation
