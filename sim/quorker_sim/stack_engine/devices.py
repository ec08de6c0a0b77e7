"""Simulates the machines of real processes: clocks, TCP connections, files and threads."""

import errno
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final, TypeAlias, TypeVar, Unpack
from zlib import crc32

import outcome
import trio

from quorker_core.disk.filesystem import DiskFull, OpenFile
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY
from quorker_core.errors import StorageFailed
from quorker_core.history.ranges import Ranges
from quorker_core.jobs.levels import NEWEST
from quorker_core.wire.instance import INSTANCE_BYTES
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.overlapping_faults import Overlaps
from quorker_sim.cluster.cases.deployments.faults import Link
from quorker_sim.cluster.cases.lease_situations import Trouble
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.stack_engine.history_disk import HistoryDisk
from quorker_sim.stack_engine.lessons import Lessons
from quorker_sim.stack_engine.run_settings import OF_PRODUCTION, RunSettings
from quorker_sim.stack_engine.wiretap import Description, Wiretap
from quorker_sim.stories.events import ENDS, NOTHING, EventData, EventKind, Note
from quorker_sim.stories.trace import Trace, What
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.crash_states import UNLIMITED, ForgetfulFileSystem, Image
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import LATENCIES, MILLION, key, latency_ns
from quorker_sim.world.units import MS, SECOND, US
from quorker_sim.world.violation import About, Violation, budget_spent, violation_of
from quorker_transport.machine import Machine, running_on
from quorker_transport.network.stream import ConnectionLost, write_all

T = TypeVar("T")
Sent: TypeAlias = tuple[int, Description]  # a message, with the event that sent it
SECRET: Final = b"the secret of every simulated cluster"
UPTIME_MS: Final = 1_000_000  # no real monotonic clock begins at 0
RETRANSMIT_SECONDS: Final = 0.1
REPEAT_SECONDS: Final = 0.2  # Linux repeats a lost packet after this time and a round trip.
REPEAT_SECONDS_MAX: Final = 20
PACKET_BYTES: Final = 4 << 10  # A narrow link delivers bytes in such pieces.
SEND_BUFFER_BYTES: Final = 64 << 10  # With this many bytes before a narrow link, a write must wait.
PARTIAL_WRITES: Final = 0.05  # the share of writes of which the kernel takes only a part
LATE_DISK_CALLS: Final = 0.3  # the share of calls that the event loop does not wait for
WRITES_OF_SNAPSHOT: Final = 3  # a header, one chunk and a footer
STALL_POLL_SECONDS: Final = 0.02
SLOW_READ_SECONDS: Final = 0.4
FAST_NETWORK: Final = NetworkKnobs("exponential", 100 * US)  # in the `fast_periods` of a case
IN_MEMORY: Final = "/dev/shm"  # SQLite does not wait for a disk there


class StackWorld:
    """Holds what all computers of a run share: true time, the network, the trace and the
    verdict."""

    def __init__(
        self, case: Case[OnStack], trace: Trace, clock: trio.abc.Clock, troubles: RunSettings = OF_PRODUCTION
    ) -> None:
        self.case = case
        self.settings = troubles
        self.subject = case.subject
        self.trace = trace
        self.clock = clock
        self.seconds = clock.current_time
        self.nursery: trio.Nursery
        self.scratch: Path
        self.listeners: dict[int, Port] = {}
        self.cuts = Counter[Link]()  # for each direction, the number of faults that block it
        self.delays: dict[Link, tuple[float, float]] = {}  # seconds for each packet and each byte
        self.losses: dict[Link, list[float]] = {}  # the share of packets that each fault loses
        self.before_sync: list[Callable[[Any], None]] = []  # Each gets the member's process.
        self.slow_readers = Counter[str]()  # the computers whose threads deliver their results late
        self.frozen: set[Process] = set()
        self.struck: set[ProcessId] = set()  # the computers that faults have harmed
        self.begun: set[int | None] = set()  # the positions of the faults that found a target
        self.overlaps = Overlaps(case.subject.overlapping)
        self.events_max = case.events_max  # a `Simulation` renews this budget as time passes
        self.sometimes = Counter[str]()
        self.unchecked: dict[str, str] = {}
        self.violation: Violation | None = None
        self.lessons = Lessons(case.subject.without)
        self.is_calm = self.is_over = False
        self.origin_ns = 0  # the end of a simulation's setup, or of a deployment's start
        self.hidden_ns: float = 0  # The times of a deployment's story begin at its origin.
        self.ended_ns = 0
        self.course = trio.CancelScope()  # cancels the phases of the run

    @contextmanager
    def scratch_directory(self) -> Generator[None]:
        """Provide `scratch`, a real directory for the files of SQLite."""
        parent = IN_MEMORY if Path(IN_MEMORY).is_dir() else None
        with TemporaryDirectory(prefix="quorker-sim-", dir=parent) as directory:
            self.scratch = Path(directory)
            yield

    def now_ns(self) -> int:
        return round(self.seconds() * SECOND)

    def run_ns(self) -> int:
        """Return the time of the run, which stands still while dead processes unwind after it."""
        return self.ended_ns if self.is_over else self.told_ns(self.now_ns())

    def told_ns(self, true_ns: int) -> int:
        """Return the time that stories and messages give for an instant."""
        return int(max(0, true_ns - self.hidden_ns))

    def note(self, what: str) -> None:
        """Record a rare situation, for coverage."""
        self.sometimes[what] += 1
        if self.trace.story is not None:
            self.trace.story.mark(what)

    def leave_unchecked(self, what: str, because: str) -> None:
        """Make the verdict name something that this run cannot check, or a guarantee whose premise
        does not hold. It prints "{what}, because {because}." Only the first reason for each `what`
        is kept, and it may have tagged names.

            world.leave_unchecked("T3 (holders never overlap)", "the clock of a worker is 20 % slow")
        """
        self.unchecked.setdefault(what, because)

    def tell(
        self, lane: str, kind: EventKind, what: str | EventData, cause: int = NOTHING, **details: Any
    ) -> int:
        """Add an event to the run's story (its list of events) if one is recorded, and return the
        event's number."""
        story = self.trace.story
        return NOTHING if story is None or self.is_over else story.add(lane, kind, what, (cause,), **details)

    def fail(self, error: BaseException) -> None:
        """End the run with this error. Raising it could let the code under test catch it."""
        if self.is_over:
            return
        found = violation_of(error)
        if self.lessons.explain(found, None if self.is_calm else found.at_ns or self.run_ns()):
            if self.is_calm and self.lessons.have_lost_the_model:
                self.end()
            return
        self.violation = self.violation or found
        if not self.case.subject.keep_going or self.is_calm or found.oracle in ("event budget", "liveness"):
            self.end()

    def end(self) -> None:
        self.ended_ns = self.run_ns()
        self.is_over = True
        if self.trace.story is not None and not self.case.subject.has_users_code:
            facts_of(self.trace.story).is_cut_off = self.violation is not None
        self.course.cancel()


@dataclass(slots=True)
class Harm:
    """Records what a fault has done to the data of a member, which is not told."""

    damage: str = ""  # describes the damaged bytes
    is_replaced: bool = False  # by an empty or an older directory
    other_voters: int | None = None  # at the moment at which its disk was lost or damaged
    is_unnoticed: bool = False  # whether it then starts without an option to rejoin
    must_rejoin: bool = False  # whether its peers must refuse it until it rejoins
    diverged_at: int = 0  # the log index at which its state was changed
    stops: int = 0  # how often the member has stopped because of this


@dataclass(slots=True)
class Computer:
    """Holds the state of a machine that outlives its processes. `name`, such as n1 or c2, labels
    its row in the diagram of the run."""

    name: ProcessId
    clock: NodeClock = field(default_factory=NodeClock)
    image: Image | None = None  # the data directory, as the last process left it
    small_files: dict[Path, bytes] = field(default_factory=dict[Path, bytes])
    disk_slowness: int = 1
    stall_ends_at: float = 0.0  # while the disk stalls
    starts: int = 0
    supports: int = NEWEST  # the highest format level of the installed version
    first_members: dict[int, str] = field(default_factory=dict[int, str])
    join: tuple[str, ...] = ()
    is_retired: bool = False
    is_disk_full: bool = False  # In a deployment, a full disk outlasts its process.
    held_down: int = 0  # how many faults of a deployment keep its process from starting
    rejoins_if_empty: bool = False
    rejoins: bool = False  # whether the next start has `--rejoin`
    harm: Harm = field(default_factory=Harm)
    lost_records: Ranges = ()  # the records that the last crash took from the history
    is_silent: bool = False  # from a `silent-crash` until the next start
    half_open: list[Socket] = field(default_factory=list["Socket"])  # Their peers were not told of a crash.
    cancels_at: list[int] = field(default_factory=list[int])  # the amounts of the `client-cancel` faults

    @property
    def is_disk_stalled(self) -> bool:
        return self.stall_ends_at > 0

    @property
    def cannot_rejoin(self) -> bool:
        """Return whether this member has lost its data beside fewer than two other voters."""
        return self.harm.other_voters in (0, 1)

    @property
    def has_lost_only_disk(self) -> bool:
        """Return whether this member has lost its data when it was the only voter."""
        return self.harm.other_voters == 0


class Directory(ForgetfulFileSystem):
    """Implements `LockedDirectory`. It needs no lock, because each process has its own copy."""

    def __init__(self, image: Image | None) -> None:
        super().__init__(image, UNLIMITED)
        self.root = "simulated"
        self.notes: tuple[str, ...] = ()
        self.removed = set[int]()

    def is_lost(self, file: OpenFile) -> bool:
        return not self.exists(file.path)

    def is_overwritten(self, file: OpenFile, written: bytes, end: int) -> bool:
        return False  # No other program writes to a simulated directory.

    def exists(self, path: str) -> bool:
        return path in self._names

    def sync_all(self) -> None:
        """Make all names and contents durable."""
        self._durable = dict(self._names)
        self._changes.clear()
        for file in self._files():
            file.sync()
        self.after_change()

    def lacks_inodes(self) -> bool:
        return False

    def shutdown(self) -> None:
        self.kill()

    leave_as_found = shutdown


class Process:
    """Implements `Devices` for one process, from its start to its end.

    Python cannot kill tasks, so those of a dead process still unwind. Nothing that they write then
    reaches the network or the disk of the next process.
    """

    def __init__(self, world: StackWorld, computer: Computer) -> None:
        computer.starts += 1
        self.world = world
        self.computer = computer
        self.name = computer.name
        self.start_number = computer.starts
        self.session_name = str(computer.name)
        self.draw = Random(key(world.case.seed, "devices", self.name, computer.starts))
        self.is_dead = self.has_disk_error = self.has_opened = False
        self.stopping = trio.Event()
        self.restart_seconds: float | None = None  # the delay of its restart; None for no restart
        self.resumed_at = -math.inf
        self.stopped_at = math.inf
        self.began_at = world.seconds()
        self.ended_at = math.inf
        self.at_end: list[Callable[[], None]] = []
        self.sockets: list[Socket] = []
        self.files = Directory(computer.image)
        self.files.before = self._before_file_call
        self.history = HistoryDisk(world.scratch / self.name)
        if computer.is_disk_full:
            self.notice_disk_space()
        self._is_in_thread = False
        self.is_syncing = False  # whether the event loop waits for a sync; see `MemberProcess`
        self.is_paused = False  # whether a fault has frozen the process
        self.broken_connections = 0  # how often a fault has reset or dropped its connections
        self.dropped_connections = 0  # how many of them were dropped without a reset
        self.held_back: list[tuple[Socket, bytes, Sequence[Sent]]] | None = None  # during a slow sync
        self.on_io: Callable[[], None] = lambda: None
        self.on_disruption: Callable[[Trouble], None] = lambda _: None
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
                if violation.oracle == "exception" and not self.world.subject.has_users_code:
                    violation.about(who=self.name)
                self.world.fail(violation.about(**about) if about else violation)

    def stop(self, restart_seconds: float) -> None:
        """Ask the process to shut down, as SIGTERM does."""
        self.restart_seconds = restart_seconds
        self.stopped_at = min(self.stopped_at, self.world.seconds())
        self.on_disruption(Trouble.SHUT_DOWN)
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

    def latency(self, knobs: NetworkKnobs | DiskKnobs) -> float:
        """Draw the seconds that a packet or a disk call takes."""
        return latency_ns(LATENCIES[knobs.latency], knobs.median_ns, self.draw.getrandbits(16)) / SECOND

    def network_latency(self) -> float:
        """Draw the seconds that a packet takes. A fast period ends the delay of all packets."""
        world = self.world
        seconds = self.latency(world.case.network)
        if not world.subject.fast_periods:
            return seconds
        until_fast_ns = SECOND // 2 - (world.now_ns() - world.origin_ns) % SECOND
        return min(seconds, max(until_fast_ns, 0) / SECOND + self.latency(FAST_NETWORK))

    def lost_seconds(self, link: Link) -> float:
        """Draw how long TCP needs to repeat a packet on a lossy link. It doubles its timeout."""
        world = self.world
        seconds = 0.0
        if link in world.losses:
            timeout = REPEAT_SECONDS + 2 * world.delays.get(link, (0, 0))[0]
            while (
                any(self.draw.random() < share for share in world.losses[link])
                and seconds < REPEAT_SECONDS_MAX
            ):
                seconds += timeout
                timeout *= 2
        return seconds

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

    def listen(self, port: int) -> list[Port]:
        listener = Port(self)
        if not self.is_dead:
            self.world.listeners[port] = listener
        return [listener]

    async def dial(self, port: int) -> Socket:
        await trio.sleep(self.network_latency())
        if not self.world.settings.takes_shortcuts:
            await self._reach(port)
        while (listener := self.world.listeners.get(port)) and listener.process.computer.is_silent:  # noqa: ASYNC110
            await trio.sleep(RETRANSMIT_SECONDS)
        if listener is None or listener.is_closed or listener.process.is_dead or self.is_dead:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near = Socket(self)
        far = Socket(listener.process)
        near.other = far
        far.other = near
        listener.backlog.send_nowait(far)
        self.on_disruption(Trouble.RECONNECTED)
        return near

    async def _reach(self, port: int) -> None:
        """Wait for TCP's handshake, which needs both directions. After a power cut, a machine
        answers before its member listens."""
        world = self.world
        was_down = False
        for link in ((self.name, member_id(port)), (member_id(port), self.name)):
            while world.cuts[link]:
                was_down = port not in world.listeners or world.listeners[port].process.is_dead
                await trio.sleep(RETRANSMIT_SECONDS)
            await trio.sleep(world.delays.get(link, (0, 0))[0] + self.lost_seconds(link))
        if was_down:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")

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

    async def in_thread(self, call: Callable[[], T]) -> T:
        await trio.lowlevel.checkpoint_if_cancelled()
        with trio.CancelScope(shield=True):
            await self._wait_for_disk()
        result = call()
        if self.world.slow_readers[self.name]:
            await trio.sleep(SLOW_READ_SECONDS)
        return result

    def _call_in_thread(self, call: Callable[[], T]) -> Callable[[], T]:
        self._is_in_thread = True
        try:
            return outcome.capture(call).unwrap
        finally:
            self._is_in_thread = False

    def begin_disk_call(self, call: Callable[[], T], deliver: Callable[[Callable[[], T]], None]) -> None:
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
        await trio.sleep(self.latency(self.world.case.disk) * self.computer.disk_slowness)
        while self.computer.is_disk_stalled and not self.is_dead:  # noqa: ASYNC110  # a rare case
            await trio.sleep(STALL_POLL_SECONDS)


class Port(trio.abc.Listener[trio.abc.Stream]):
    """Accepts the connections of one process, until it is closed."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.is_closed = False
        self.backlog, self._accepted = trio.open_memory_channel[Socket](math.inf)

    async def accept(self) -> Socket:
        return await self._accepted.receive()

    async def aclose(self) -> None:
        self.is_closed = True
        while self._accepted.statistics().current_buffer_used:
            self._accepted.receive_nowait().close()
        await trio.lowlevel.checkpoint()


class Socket(trio.abc.Stream):
    """Implements `Pipe` for one end of a TCP connection. Bytes arrive late, in order, and in any
    pieces. A cut link holds them back, as retransmission does."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.other: Socket
        self._world = process.world
        self._inbox = deque[tuple[float, bytes, Sequence[Sent]]]()  # arrival time, bytes, messages
        self._wiretap: Wiretap | None = None
        self._waiting = trio.CancelScope()  # The receiver waits in it until the next arrival.
        self._busy_until = 0.0
        self.is_closed = self.is_dropped = False
        process.sockets.append(self)

    def close(self) -> None:
        """Close this end. The other end still receives what was written before."""
        if not self.is_closed:
            self.is_closed = True
            self.process.sockets.remove(self)
            self._waiting.cancel()
            if self.process.computer.is_silent:
                self.process.computer.half_open.append(self)
                while self._inbox and self._inbox[0][0] <= self._world.seconds():
                    self._inbox.popleft()  # TCP has acknowledged these bytes, so nobody repeats them.
            else:
                self.other.arrive(b"", ())

    def drop(self) -> None:
        """Lose all that has not arrived at this end yet, even the end of the connection."""
        self.is_dropped = True
        self.process.dropped_connections += 1
        self._inbox = deque(takewhile(lambda each: each[0] <= self._world.seconds(), self._inbox))

    def reset_if_addressed(self) -> None:
        """End a connection that a `silent-crash` left open, if the computer runs again and the peer
        has sent something, which TCP repeats until it is answered."""
        computer = self.process.computer
        if self._inbox and not computer.is_silent and self in computer.half_open:
            computer.half_open.remove(self)
            self.other.arrive(b"", ())

    def arrive(self, data: bytes, sent: Sequence[Sent]) -> None:
        if self.is_dropped:
            return
        if (held_back := self.other.process.held_back) is not None:
            held_back.append((self, data, sent))
            return
        world = self._world
        delay, per_byte = world.delays.get((self.other.process.name, self.process.name), (0, 0))
        was_empty = not self._inbox
        self._busy_until = max(self._busy_until, world.seconds())
        delay += self.process.network_latency()
        if world.losses:  # Later bytes wait behind these.
            delay += self.process.lost_seconds((self.other.process.name, self.process.name))
        while per_byte and len(data) > PACKET_BYTES:
            self._busy_until += per_byte * PACKET_BYTES
            self._inbox.append((self._busy_until + delay, data[:PACKET_BYTES], ()))
            data = data[PACKET_BYTES:]
        self._busy_until += per_byte * len(data)
        self._inbox.append((self._busy_until + delay, data, sent))
        if was_empty:
            self._waiting.deadline = self._inbox[0][0]
        if self.is_closed:
            self.reset_if_addressed()

    @property
    def _seconds_per_byte(self) -> float:
        return self._world.delays.get((self.other.process.name, self.process.name), (0, 0))[1]

    @property
    def backlog_bytes(self) -> int:
        """Return how many bytes for this end have yet to cross a narrow link."""
        per_byte = self._seconds_per_byte
        return max(0, round((self._busy_until - self._world.seconds()) / per_byte)) if per_byte else 0

    def encode(self, data: bytes) -> bytes:
        return data

    def write_some(self, data: bytes) -> int:
        if self.is_closed:
            raise ConnectionLost("connection reset")
        world = self._world
        process = self.process
        process.on_io()
        if process.draw.random() < PARTIAL_WRITES:
            data = data[: process.draw.randint(0, len(data))]
        if world.delays and self.other._seconds_per_byte:
            data = data[: max(0, SEND_BUFFER_BYTES - self.other.backlog_bytes)]
        if data:
            world.trace.record(world.now_ns(), What.DELIVERED, 0, len(data), crc32(data))
            self.other.arrive(bytes(data), self._tell_sent(data))
        if world.trace.events > world.events_max:
            world.fail(budget_spent(f"{world.case.events_max} packets by {world.now_ns()} ns"))
        return len(data)

    def _tell_sent(self, data: bytes) -> Sequence[Sent]:
        """Add the messages in `data` to the run's story (its list of events), if one is
        recorded."""
        if self._world.trace.story is None:
            return ()
        lane = self.process.name
        to = self.other.process.name
        self._wiretap = self._wiretap or Wiretap(to)
        return [
            (self._world.tell(lane, EventKind.SEND, message, to=to, **details), (message, details))
            for message, details in self._wiretap.describe(bytes(data))
        ]

    async def write(self, data: bytes) -> int:
        await trio.lowlevel.checkpoint()
        while self.other.backlog_bytes > SEND_BUFFER_BYTES - PACKET_BYTES and not self.is_closed:  # noqa: ASYNC110
            await trio.sleep(RETRANSMIT_SECONDS)
        return self.write_some(data)

    def read_some(self) -> bytes:
        received = b""
        source = self.other.process.name
        while self._is_readable() and self._inbox[0][1]:
            _, data, messages = self._inbox.popleft()
            for sent, (message, details) in messages:
                arrival = message.arriving_from(source)
                self._world.tell(self.process.name, EventKind.DELIVER, arrival, sent, sent=sent, **details)
            received += data
        return received

    def _is_readable(self) -> bool:
        is_cut = self.is_closed or self._world.cuts[self.other.process.name, self.process.name]
        return not is_cut and bool(self._inbox) and self._inbox[0][0] <= self._world.seconds()

    async def receive(self) -> bytes:
        while not self._is_readable():
            if self.is_closed:
                raise ConnectionLost("connection reset")
            now = self._world.seconds()
            due = self._inbox[0][0] if self._inbox else math.inf
            with trio.CancelScope(deadline=due if due > now else now + RETRANSMIT_SECONDS) as self._waiting:
                await trio.sleep_forever()
        return self.read_some()

    def release(self) -> None:
        """Do nothing, because a closed socket refuses writes."""

    async def aclose(self) -> None:
        self.close()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await write_all(self, bytes(data))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = await self.receive()
        if max_bytes is not None and len(data) > max_bytes:
            self._inbox.appendleft((0, data[max_bytes:], ()))
        return data[:max_bytes]

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
