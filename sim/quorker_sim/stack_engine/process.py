"""Simulates one process: its tasks, its clocks, its calls of the disk, its pauses and its end."""

import math
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Final, Unpack

import outcome
import trio

from quorker_core.disk.filesystem import DiskFull
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY
from quorker_core.errors import StorageFailed
from quorker_core.wire.instance import INSTANCE_BYTES
from quorker_sim.cluster.cases.lease_situations import Disruption
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.data_directory import Directory
from quorker_sim.stack_engine.history_disk import HistoryDisk
from quorker_sim.stack_engine.tcp import Endpoint, Socket
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import ENDS, EventKind, Note
from quorker_sim.world.crash_states import UNLIMITED, Image
from quorker_sim.world.randomness import LATENCIES, MILLION, key, latency_ns
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import About, violation_of
from quorker_transport.machine import Machine, running_on

UPTIME_MS: Final = 1_000_000  # no real monotonic clock begins at 0
LATE_DISK_CALLS: Final = 0.3  # the share of calls that the event loop does not wait for
WRITES_OF_SNAPSHOT: Final = 3  # a header, one chunk and a footer
STALL_POLL_SECONDS: Final = 0.02
SLOW_READ_SECONDS: Final = 0.4


class Process(Endpoint):
    """Implements `Devices` for one process, from its start to its end.

    Python cannot kill tasks, so those of a dead process still unwind. Nothing that they write then
    reaches the network or the disk of the next process.
    """

    def __init__(self, world: StackWorld, computer: Computer) -> None:
        computer.starts += 1
        super().__init__(
            world, computer, Random(key(world.case.seed, "devices", computer.name, computer.starts))
        )
        self.start_number = computer.starts
        self.session_name = str(computer.name)
        self.has_disk_error = self.has_opened = False
        self.stopping = trio.Event()
        self.restart_seconds: float | None = None  # the delay of its restart; None for no restart
        self.resumed_at = -math.inf
        self.stopped_at = math.inf
        self.began_at = world.seconds()
        self.ended_at = math.inf
        self.at_end: list[Callable[[], None]] = []
        self.files = Directory(computer.image)
        self.files.before = self._before_file_call
        self.history = HistoryDisk(world.scratch / self.name)
        if computer.is_disk_full:
            self.notice_disk_space()
        self._is_in_thread = False
        self.is_syncing = False  # whether the event loop waits for a sync; see `MemberProcess`
        self.is_paused = False  # whether a fault has frozen the process
        self.on_disruption: Callable[[Disruption], None] = lambda _: None
        self.on_moment: Callable[[int, int], None] = lambda _called_ns, _moment: None  # of a cancellable call
        self.before_call: dict[str, Callable[[], None]] = {}  # runs once before the named file operation
        self._last_disk_call = trio.Event()
        self._last_disk_call.set()
        self._read_at = -1.0  # the clock is read many times at each instant
        self._reading_ns = 0
        seeded = Random(self.draw.getrandbits(64))
        instance = seeded.randbytes(INSTANCE_BYTES)
        self.machine = Machine(
            self._monotonic_ns, self, self.perf_counter, seeded, instance, self, self, author="app@sim"
        )
        computer.is_silent = False
        for socket in [*computer.half_open]:
            socket.reset_if_addressed()

    @property
    def is_running(self) -> bool:
        """Return whether the process lives, and has not been asked to stop."""
        return not self.is_dead and not self.stopping.is_set()

    @property
    def is_ahead(self) -> bool:
        """Return whether the story must wait for the end of a sync before it tells what the process
        has committed. That of a test case never waits, because it explains what the oracles saw."""
        return self.is_syncing and not self.world.settings.takes_shortcuts

    @property
    def has_slow_disk(self) -> bool:
        return self.computer.is_disk_stalled

    @property
    def family(self) -> Sequence[Process]:
        """Return this process and its living children. Only the host of a program, and a member
        that runs a user's App, have children."""
        return [self]

    def notice_disk_space(self) -> None:
        self.history.is_full = self.computer.is_disk_full
        self.files.capacity = self.files.used_bytes if self.computer.is_disk_full else UNLIMITED

    def tell(self, what: str | Note) -> None:
        """Add an operation to the run's story (its list of events), unless the process is dead."""
        if not self.is_dead:
            self.world.tell(self.name, EventKind.OPERATION, what)

    def start(self, main: Callable[[Process], Awaitable[None]]) -> None:
        async def run_and_end() -> None:
            try:
                await main(self)
            except StorageFailed:
                if not self.has_disk_error:
                    raise
            self.kill(ENDS)

        self.world.tell(self.name, EventKind.START, "starts", term=0)
        self.spawn(run_and_end)

    def spawn(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` in a task that is cancelled at the end of this process."""

        async def run() -> None:
            if not self.is_dead:
                with running_on(self.machine), self.judging(), trio.CancelScope() as scope:
                    self.at_end.append(scope.cancel)
                    await work()

        self.world.nursery.start_soon(run)

    @contextmanager
    def judging(self, **about: Unpack[About]) -> Generator[None]:
        """Fail the run with any error that the block raises, unless this process is dead. A
        violation also gets the subjects `about`, and any other error is about this process."""
        try:
            yield
        except Exception as error:  # noqa: BLE001  # reported as a violation
            if not self.is_dead:
                violation = violation_of(error)
                if violation.oracle == "exception" and not self.world.settings.runs_users_code:
                    violation.about(who=self.name)
                self.world.fail(violation.about(**about) if about else violation)

    def stop(self, restart_seconds: float) -> None:
        """Ask the process to shut down, as SIGTERM does."""
        self.restart_seconds = restart_seconds
        self.stopped_at = min(self.stopped_at, self.world.seconds())
        self.on_disruption(Disruption.SHUT_DOWN)
        self.stopping.set()

    def freeze(self) -> None:
        self.is_paused = True
        if not self.is_dead:
            self.world.tell(self.name, EventKind.PAUSE, "is frozen")
            self.world.frozen.update(self.family)

    def resume(self) -> None:
        self.is_paused = False
        if self in self.world.frozen:
            self._thaw()
            if not self.is_dead:
                self.world.tell(self.name, EventKind.RESUME, "resumes")

    def _thaw(self) -> None:
        self.world.frozen.difference_update(self.family)
        held_back = self.held_back or []
        self.held_back = None
        for socket, data, sent in held_back:
            if not (data and self.is_dead):
                socket.arrive(data, sent)
        self.resumed_at = self.world.seconds()
        # Keep trio busy for one iteration of its loop, so that the process resumes before the
        # clock jumps ahead.
        self.world.nursery.start_soon(trio.lowlevel.checkpoint)

    def kill(self, how: str | Note = "loses power") -> None:
        """End the process at once. Each unsynced disk sector keeps its old content or any content
        written since."""
        if self.is_dead:
            return
        self.ended_at = self.world.seconds()
        self.is_dead = True
        self._tell_end(how)
        self.computer.image = self._image_after_crash()
        self.computer.lost_records = self.history.cut_power(keeps_unsynced=self.draw.random() < 1 / 2)
        self._release()

    def _image_after_crash(self) -> Image:
        return self.draw.choice([*self.files.crash_images(1, self.draw.getrandbits(32))])

    def _tell_end(self, how: str | Note) -> None:
        self.world.tell(self.name, EventKind.CRASH, how)

    def _release(self) -> None:
        """Close the connections of a dead process, and cancel its tasks."""
        for socket in [*self.sockets]:
            socket.close()
        self.resume()
        for act in self.at_end:
            act()

    def disk_latency(self) -> float:
        """Draw the seconds that a call of a healthy disk takes."""
        knobs = self.world.case.disk
        return latency_ns(LATENCIES[knobs.latency], knobs.median_ns, self.draw.getrandbits(16)) / SECOND

    def _before_file_call(self, operation: str, path: str) -> None:
        if self.is_dead:
            return
        self.on_io()
        if operation == "pwrite" and path.startswith(SNAPSHOT_DIRECTORY) and self._is_in_thread:
            self._fail_snapshot()
        if strike := self.before_call.pop(operation, None):
            strike()

    def _fail_snapshot(self) -> None:
        """Let some snapshots that are saved or received find no space, or lose their connection."""
        chance = self.world.subject.machine.snapshot_failure_ppm / MILLION / WRITES_OF_SNAPSHOT
        if not chance or self.world.is_calm or self.draw.random() >= chance:
            return
        self.world.note("snapshot failed")
        if self.draw.random() < 1 / 2:
            raise DiskFull("no space is left for a snapshot")
        self.broken_connections += 1
        for socket in [*self.sockets]:
            socket.close()

    # ------------------------------------------------------------------ what the real code calls

    def _monotonic_ns(self) -> int:
        if (now := self.world.seconds()) != self._read_at:
            self._read_at = now
            self._reading_ns = (UPTIME_MS + self.computer.clock.monotonic_ms(self.world.now_ns())) * MS
        return self._reading_ns

    def monotonic(self) -> float:
        return self.world.seconds()  # true time, because the worker sleeps on trio's only clock

    def perf_counter(self) -> float:
        return self.world.seconds()

    def time_ns(self) -> int:
        return self.computer.clock.wall_ms(self.world.now_ns()) * MS

    async def dial(self, port: int) -> Socket:
        socket = await super().dial(port)
        self.on_disruption(Disruption.RECONNECTED)
        return socket

    def lock_directory(self, root: str) -> Directory:
        self.files.root = root
        return self.files

    def read_file(self, path: Path) -> bytes:
        if path not in self.computer.small_files:
            raise FileNotFoundError(path)
        return self.computer.small_files[path]

    def replace_file(self, path: Path, data: bytes) -> None:
        if not self.is_dead:
            self.computer.small_files[path] = data

    async def in_thread[T](self, call: Callable[[], T]) -> T:
        await trio.lowlevel.checkpoint_if_cancelled()
        with trio.CancelScope(shield=True):
            await self._wait_for_disk()
        result = call()
        if self.world.slow_readers[self.name]:
            await trio.sleep(SLOW_READ_SECONDS)
        return result

    def _call_in_thread[T](self, call: Callable[[], T]) -> Callable[[], T]:
        self._is_in_thread = True
        try:
            return outcome.capture(call).unwrap
        finally:
            self._is_in_thread = False

    def begin_disk_call[T](self, call: Callable[[], T], deliver: Callable[[Callable[[], T]], None]) -> None:
        """Perform a disk call and pass its outcome to `deliver`, either at once or after a delay.
        Calls keep their order."""

        async def call_late(earlier: trio.Event, done: trio.Event) -> None:
            with trio.CancelScope(shield=True):
                await earlier.wait()
                await self._wait_for_disk()
            deliver(self._call_in_thread(call))
            done.set()

        earlier = self._last_disk_call
        if earlier.is_set() and self.draw.random() >= LATE_DISK_CALLS and not self.has_slow_disk:
            deliver(self._call_in_thread(call))
        else:
            self._last_disk_call = trio.Event()
            self.world.nursery.start_soon(call_late, earlier, self._last_disk_call)

    async def _wait_for_disk(self) -> None:
        await trio.sleep(self.disk_latency() * self.computer.disk_slowness)
        while self.computer.is_disk_stalled and not self.is_dead:  # noqa: ASYNC110  # a rare case
            await trio.sleep(STALL_POLL_SECONDS)
