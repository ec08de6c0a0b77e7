"""Simulates one process of a protocol, and the machine that it runs on: crashes, files, timers,
messages."""

import inspect
import logging
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Callable
from copy import deepcopy
from typing import Final
from zlib import crc32

from quorker.isolation.error_rule import ExpectedError, is_expected, leaves_of
from quorker.isolation.guard import Guard, guarded_frames
from quorker_core.disk.filesystem import FileSystem
from quorker_core.packing import UserValue
from quorker_sim.cases.fault_rules import PAUSE_ENDED
from quorker_sim.cases.faults import FaultKind, Point, Step
from quorker_sim.cases.subjects import SimulationOfHosts
from quorker_sim.harness.log_records import note_of
from quorker_sim.harness.step_faults import StepFaults
from quorker_sim.harness.user_lines import class_and_line, line_of
from quorker_sim.sans_io.links import KIND_SHIFT, OTHER_KIND
from quorker_sim.sans_io.recording import inbox_for
from quorker_sim.sans_io.world import World
from quorker_sim.stories.events import NEMESIS, NOTHING, EventKind, FileChange
from quorker_sim.stories.words import Foreign, Reply, Request
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.crash_states import ForgetfulFileSystem
from quorker_sim.world.host_randomness import HostRandomness
from quorker_sim.world.kernel import Callback
from quorker_sim.world.randomness import MILLION, Stream, key
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation, error_repr

CLIENT: Final = 0
RESTART_NS: Final = 20 * MS  # the delay of a restart after a disk error
SYNCS: Final = frozenset({"fdatasync", "fsync_dir"})
TRAP_POINTS: Final = {
    Step.BEFORE_SEND: Point.BEFORE_SEND,
    Step.AFTER_SEND: Point.AFTER_SEND,
    Step.AFTER_WRITE: Point.PERSIST_ISSUED,
    Step.AFTER_SYNC: Point.DURABLE,
}
"""Traps count these steps from the start of the run, so that they reach the first boot too."""


class HostCrashed(BaseException):
    """Ends the code of a process that has crashed, wherever it is."""


class Timer:
    """Stands for a call that `Host.after` has planned."""

    def __init__(self, act: Callable[[], None]) -> None:
        self._act = act
        self.is_cancelled = False

    def cancel(self) -> None:
        """Prevent the call. Nothing happens if it has been made or cancelled already."""
        self.is_cancelled = True

    def fire(self) -> object:
        return None if self.is_cancelled else self._act()  # A frozen host may cancel a due timer.


class Host(ABC):
    """Subclass this to implement one process of your protocol. Each start creates a new object, so
    only `files` survives a crash.

    A crash can happen at any file change and at any message. `id` is 1 for the first
    host. `files` is a `quorker_core.disk.filesystem.FileSystem`, which documents what a
    power cut may leave.

    In the code of a host, `time`, `datetime` and `uuid.uuid7` read its clocks, as `now_ms` and
    `wall_ms` do, also if a class or a default argument has stored the function. `random`,
    `uuid.uuid4` and `secrets` follow the seed, and so does a `random.Random` that the host creates.
    A source of random numbers that was stored before the run does not.

    The run fails if a host connects, starts a process or changes a real file. It also fails for any
    error that a host does not catch, except the `OSError` of a disk fault and the `expected_errors`
    of the `Simulation`. Those restart the host. What a host logs with `logging` goes into the
    story, instead of a stream or a file.
    """

    may_stay_silent: bool = False
    """Whether this host may stop answering requests for good, as a deposed primary does. Set it in
    the class, or on `self` when the host steps down. Otherwise such a silence makes the verdict
    "not tested". A run in which no host answers again fails in any case."""

    def __init__(self, machine: ServiceMachine) -> None:
        self.machine = machine
        self.id: int = machine.id
        self.files: FileSystem = machine.files

    def boot(self) -> None:  # noqa: B027  # optional for a host without state
        """Start the process, which reads its files."""

    @abstractmethod
    def on_message(self, source: int, message: UserValue) -> None:
        """Handle a message from host `source`, where 0 is the client."""

    def on_request(self, request: UserValue, reply: Callable[[object], None]) -> None:
        """Handle a call of `client.ask`. Call `reply` with the answer, now or later."""
        raise NotImplementedError(
            f"{type(self).__name__} is asked {request!r}, so it needs a method on_request"
        )

    def send(self, to: int, message: object) -> None:
        """Sends a copy of `message`, such as a dataclass. It may get lost."""
        self.machine.send(self, to, message)

    def after(self, ms: int, act: Callable[[], None]) -> Timer:
        """Call `act` after `ms` milliseconds on this host's clock. A crash cancels the call, and so
        does the method `cancel()` of the result."""
        self.machine.call_at(self, self.now_ms + ms, timer := Timer(act))
        return timer

    @property
    def now_ms(self) -> int:
        """Return the monotonic clock. It may run too fast or too slow. It continues through a crash
        of the process, and counts from 0 again when the machine loses power."""
        return self.machine.clock.monotonic_ms(self.machine.world.kernel.now)

    @property
    def wall_ms(self) -> int:
        """Return the milliseconds since 1970, as this host believes. This clock may be wrong, and
        may jump in both directions."""
        return self.machine.clock.wall_ms(self.machine.world.kernel.now)


def send(world: World[SimulationOfHosts], source: int, to: int, message: object, held_ns: int = 0) -> None:
    """Send a copy of the message. Its fate on the network depends on its type, not on its
    contents."""
    name = OTHER_KIND << KIND_SHIFT | crc32(type(message).__qualname__.encode())
    world.network.send(source, to, name, (Foreign(deepcopy(message)), None), held_ns)
    if held_ns and world.trace.story is not None:
        world.trace.story.events[-1].details["held"] = 1


class ServiceMachine:
    """A simulated machine, which runs one process at a time. `process` is the current one, or None.
    If `connects` is true, a process that ends loses the messages on their way to it, and perhaps
    those that it has sent."""

    steps: StepFaults
    randomness: HostRandomness
    guard: Guard
    expected_errors: tuple[ExpectedError, ...]
    errors: Counter[str]  # those that have restarted a host of the run

    def __init__(
        self,
        world: World[SimulationOfHosts],
        number: int,
        clock: NodeClock,
        program: type[Host],
        *,
        connects: bool,
    ) -> None:
        self.world = world
        self.id = number
        self.clock = clock
        self.files = ForgetfulFileSystem()
        self.files.before = self._before_call
        self.files.after_change = self._after_change
        self._fails_next_sync = False
        self.process: Host | None = None
        self.paused = False
        self._program = program
        self._connects = connects
        self._story = world.trace.story
        self._inbox = inbox_for(self._story)
        self._draw = Stream(world.case.seed, "what crashes leave", number)
        self._starts = 0
        self._has_new_clock = False  # whether the monotonic clock has begun anew since the last start
        self._has_disk_error = False  # whether a fault has failed a call of this process
        self._is_handling = False  # whether the simulator has called the process
        self._still_reached: list[int] = []  # They get what the last process sent before its crash.
        self.sent_ns = deque([0], maxlen=2 * len(world.case.nodes))  # the times of its last messages
        self._call = ("", "")  # the current operation on files, and its path
        self._fault = NOTHING  # the event that makes the next fsync fail

    # ------------------------------------------------------------------ life and death

    def start(self) -> None:
        """Starts a process, unless one runs. The end of the faults calls this on every machine."""
        if self.world.calm:
            self._fails_next_sync = False
        if self.process is not None:
            return
        self._starts += 1
        self._disconnect()
        if self._story is not None:
            self._story.started(f"n{self.id}", self._start_words())
        self._has_new_clock = False
        self._has_disk_error = False
        self.process = self.randomness.in_host(lambda: self._program(self))
        self._perform(self.process.boot)

    def _start_words(self) -> str:
        if not self._has_new_clock:
            return "starts"
        reading_ms = self.clock.monotonic_ms(self.world.kernel.now)
        return f"starts, and its monotonic clock has begun anew: it shows {reading_ms} ms"

    def crash(self, restart_after_ns: int | None, *, power: bool = True, at_step: bool = False) -> None:
        """Kill the process. With `power`, the machine also loses what was not synced. A crash at a
        step loses no message that was sent, which would be like a crash at an earlier step."""
        was_running = self.process is not None
        self.process = None
        if self.paused:
            self.world.note(PAUSE_ENDED)
        self.paused = False
        self._inbox.clear()
        before = self.files.image()
        self.files.kill()
        if power:
            self._cut_power()
        if was_running:
            self._still_reached = [other for other in self._others() if at_step or self._outlives(other)]
        self._disconnect()
        if self._story is not None and (was_running or before != self.files.image()):
            now = self.files.image()
            lost = [path for path in before | now if before.get(path) != now.get(path)]
            text = f"loses power, and unsynced changes of {', '.join(lost)}" if lost else "loses power"
            self._story.crashed(f"n{self.id}", text if power else "crashes")
        if was_running and restart_after_ns is not None:
            self.world.kernel.after(restart_after_ns, self._restart, self._starts)

    def _disconnect(self) -> None:
        """Break all connections of the process that has ended."""
        if self._connects:
            network = self.world.network
            others = self._others()
            network.reset((other, self.id) for other in others)
            network.reset((self.id, other) for other in others if other not in self._still_reached)

    def _others(self) -> list[int]:
        return [other for other in (CLIENT, *self.world.case.nodes) if other != self.id]

    def _outlives(self, to: int) -> bool:
        """Draw whether the messages on their way to a host outlive this crash. The draw does not
        depend on earlier crashes, which shrinking may remove."""
        case = self.world.case
        now_ns = self.world.kernel.now
        return key(case.seed, "what was sent", self.id, to, now_ns) % MILLION < case.network.outlive_ppm

    def may_lose_power(self) -> bool:
        """Draw whether a crash also cuts the machine's power, as half of them do."""
        return self._draw.below(2) == 1

    def _cut_power(self) -> None:
        """Lose all unsynced data, or a random part of it. The monotonic clock counts the time until
        the next start as the machine's boot, so it shows different times at different starts."""
        draw = self._draw
        self.files.power_cut(draw.below if draw.below(2) else lambda _: 0)
        if self.world.subject.monotonic_restarts:
            self.clock.restart_monotonic(self.world.kernel.now)
            self._has_new_clock = True

    def _restart(self, call: Callback) -> None:
        if call.payload == self._starts:
            self.start()

    def pause(self) -> None:
        """Freezes the process."""
        self.paused = self.process is not None
        if self.paused and self._story is not None:
            self._story.begin(f"n{self.id}", EventKind.PAUSE, "is frozen")

    def resume(self) -> None:
        """Resume the frozen process, which then handles everything that arrived meanwhile."""
        if not self.paused:
            return
        self.paused = False
        if self._story is not None:
            self._story.begin(f"n{self.id}", EventKind.RESUME, "resumes")
        inbox = list(self._inbox)
        self._inbox.clear()
        for arrived in inbox:
            arrived()

    # ------------------------------------------------------------------ inputs

    def deliver(self, source: int, message: object) -> None:
        process = self.process
        if process is None:
            return
        if isinstance(message, Request):

            def reply(value: object) -> None:
                self.send(process, CLIENT, Reply(message.number, value))

            self._happen(process, lambda: process.on_request(message.value, reply))
        else:
            self._happen(process, lambda: process.on_message(source, message))

    def call_at(self, process: Host, due_ms: int, timer: Timer) -> None:
        """Fires the timer when the clock shows `due_ms`."""
        self._require(process)
        wait_ns = self.clock.true_ns(due_ms) - self.world.kernel.now
        self.world.kernel.after(max(0, wait_ns), self._timer, (process, due_ms, timer))

    def _timer(self, call: Callback) -> None:
        process: Host
        process, due_ms, timer = call.payload
        if process is not self.process or timer.is_cancelled:
            return
        if process.now_ms < due_ms:  # the clock runs slower since the timer was set
            self.call_at(process, due_ms, timer)
            return
        if self._story is not None:
            self._story.timer(f"n{self.id}", "its timer goes off")
        self._happen(process, timer.fire)

    def _happen(self, process: Host, act: Callable[[], object]) -> None:
        """Call `act` now, or on resuming if the process is frozen. Do nothing if the process has
        crashed."""
        if process is not self.process:
            return
        if self.paused:
            self._inbox.append(lambda: self._happen(process, act))
        else:
            self._perform(act)

    def _perform(self, act: Callable[[], object]) -> None:
        """Run code of the process. An error that is excused crashes the process."""
        self._is_handling = True
        result = None
        try:
            result = self.randomness.in_host(act)
        except HostCrashed:
            pass
        except (Exception, SystemExit) as error:
            if all(map(self._is_excused, leaves_of(error))):
                self._end_with(error)
            elif isinstance(error, SystemExit):  # It must not end the test.
                raise Violation("exception", f"n{self.id} ends with {error!r} at {line_of(error)}") from error
            else:
                raise
        finally:
            self._is_handling = False
        self.guard.raise_refusal()
        if result is not None:
            _refuse_waiting(f"n{self.id}", result)

    def _is_excused(self, error: BaseException) -> bool:
        """A subclass of `OSError`, such as `FileNotFoundError`, comes from no fault."""
        return (self._has_disk_error and type(error) is OSError) or is_expected(error, self.expected_errors)

    def _end_with(self, error: BaseException) -> None:
        self.errors.update(map(class_and_line, leaves_of(error)))
        if self._story is not None and not self._has_disk_error:  # A fault has its own line.
            self._story.add(f"n{self.id}", EventKind.NOTE, f"ends with {error_repr(error)}", outlined=1)
        self.crash(RESTART_NS, power=False)

    def read_clock(self, is_wall: bool, _: str) -> int:
        """Return the nanoseconds that `time` and `datetime` give the process."""
        read = self.clock.wall_ms if is_wall else self.clock.monotonic_ms
        return read(self.world.kernel.now) * MS

    # ------------------------------------------------------------------ what a process does

    def send(self, process: Host, to: int, message: object) -> None:
        self._require(process)
        link = self.world.network.link(self.id, to)
        held_ns = self._reach(Step.BEFORE_SEND, can_hold=not (link.cuts or link.clogs))
        send(self.world, self.id, to, message, held_ns)
        self.sent_ns.append(self.world.kernel.now)
        self._reach(Step.AFTER_SEND)

    def tell_logged(self, record: logging.LogRecord) -> None:
        has_crashed = self._is_handling and self.process is None  # Its `finally` blocks still run.
        if self._story is not None and not has_crashed:
            is_grave = record.levelno >= logging.ERROR
            self._story.add(f"n{self.id}", EventKind.NOTE, note_of(record), outlined=int(is_grave))

    def _before_call(self, operation: str, path: str) -> None:
        self._require(self.process)
        self._call = (operation, path)
        if operation in SYNCS:
            self._reach(Step.BEFORE_SYNC)
            if self._fails_next_sync:
                self._fail_sync(operation, path)

    def _fail_sync(self, operation: str, path: str) -> None:
        self._fails_next_sync = False
        self._has_disk_error = True
        self.world.note("fsync failed")
        if self._story is not None:
            text = f"{operation} {path}".rstrip()
            self._story.begin(f"n{self.id}", EventKind.DISK_FAILED, f"{text} fails", (self._fault,))
        self.files.loses_at_sync = path
        if operation == "fsync_dir":
            raise OSError(f"fsync of {path} failed")

    def fail_fsync(self) -> None:
        """Make the next fsync fail. What was written since the previous one never reaches the
        disk."""
        self._fails_next_sync = True
        self._fault = self._story.cause if self._story is not None else NOTHING

    def _after_change(self) -> None:
        operation, path = self._call
        is_sync = operation in SYNCS
        if self._story is not None:
            kind = EventKind.DURABLE if is_sync else EventKind.PERSIST
            self._story.add(f"n{self.id}", kind, _file_change(operation, path))
        self._reach(Step.AFTER_SYNC if is_sync else Step.AFTER_WRITE)

    def _require(self, process: Host | None) -> None:
        """Raise `HostCrashed` if the process has crashed, so that not even its `finally` blocks
        have an effect."""
        if process is None or process is not self.process:
            raise HostCrashed

    def _reach(self, step: Step, *, can_hold: bool = False) -> int:
        """Let the fault strike that waits for this step, and return how long it holds a message."""
        point = TRAP_POINTS.get(step)
        traps = self.world.traps
        if not self._is_handling:  # A workload has called the host, and must not die with it.
            traps.reached.update([point] if point else ())
            return 0
        if point and f"n{self.id}" not in self.steps.spared and (trap := traps.reach(point, self.id)):
            self.crash(trap.for_ns, power=self.may_lose_power())
            raise HostCrashed
        due = self.steps.reach(step, f"n{self.id}", self.world.kernel.now, has_link=can_hold)
        if due is None:
            return 0
        if self._story is not None:
            self._story.begin(NEMESIS, EventKind.FAULT, due.start, node=self.id, **due.details)
        if due.fault.kind is FaultKind.HOLD:
            return due.fault.for_ns
        if due.fault.kind is FaultKind.FSYNC_ERROR:
            self.fail_fsync()
            return 0
        self.crash(due.fault.for_ns, power=self.may_lose_power(), at_step=True)
        raise HostCrashed


def _refuse_waiting(name: str, result: object) -> None:
    """Refuse the result of a handler with `async` or `yield`, whose code has not run."""
    if inspect.iscoroutine(result):
        result.close()
    elif not (inspect.isgenerator(result) or inspect.isasyncgen(result)):
        return
    problem = f"{result.__qualname__} has `async` or `yield`, so its code never runs"
    raise Violation(
        "handlers run", f"{problem}: write a plain `def`, and wait with `self.after`", blames=name
    )


def _file_change(operation: str, path: str) -> FileChange:
    words = f"{operation} {path}".rstrip()
    return FileChange(words, path, synced=f"writes and syncs {path}" if operation == "pwrite" else "")


def calling_machine() -> ServiceMachine | None:
    """Return the machine whose process calls. The stack tells, because a workload may call a host
    too, for example to read a property that looks at the clock."""
    for frame in guarded_frames():
        if frame.f_code.co_varnames[:1] == ("self",):
            owner = frame.f_locals.get("self")
            machine = vars(owner).get("machine") if issubclass(type(owner), Host) else owner
            if type(machine) is ServiceMachine:
                return machine
    return None
