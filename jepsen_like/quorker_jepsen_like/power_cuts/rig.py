"""Runs one round: boots the guest, saves further states while it works, and cuts its power.

Cuts and further states lie just before a flush, when the drive's cache is fullest. At that moment
the rig holds the requests of all drives, and lets the guest run on briefly. Whatever the guest
acknowledges meanwhile cannot depend on a later flush, so it must survive too. The length of that
pause only decides how much the rig demands: on a busy machine it demands less, and never too much.
"""

import time
from collections import deque
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, NamedTuple, TextIO

import trio

from quorker_jepsen_like.power_cuts import events
from quorker_jepsen_like.power_cuts.drive import Blocks, Drive, save_blocks
from quorker_jepsen_like.power_cuts.image import Image
from quorker_jepsen_like.power_cuts.ledger import Findings, Kind, Ledger, Promises, allowed_exit_codes
from quorker_jepsen_like.power_cuts.machine import Console, powered
from quorker_jepsen_like.power_cuts.plan import Phase, Round, Trouble
from quorker_jepsen_like.power_cuts.virtio import Operation, Request, serve_device

HOLD_SECONDS: Final = 0.03
STEP_SECONDS: Final = 600.0  # for one state or phase, which takes seconds on a quiet machine
WORK_FLUSHES: Final = (250, 600)  # for each member, before a cut
FIRST_START_FLUSHES: Final = 40  # about as many as the very first start of one member needs
RESTART_FLUSHES: Final = 15
FAILING_DRIVE: Final = 1
FAILING_REQUESTS: Final = (1, 2, 4)
EXITS_BEFORE_CUT: Final = 2  # A dead file system sends no flushes, so exits bring the cut instead.


class Moment(NamedTuple):
    """Names a flush by its number in a phase. Moments compare in the order of time."""

    phase: Phase
    flush: int


@dataclass(frozen=True, slots=True)
class Schedule:
    """Says at which moments of one boot the rig acts. A boot without a `cut` runs until the guest
    is done. From `failure` on, the next `failures` writes or flushes of a member fail."""

    cut: Moment | None = None
    states: frozenset[Moment] = frozenset()
    failure: Moment | None = None
    failures: int = 0


def draw_schedule(plan: Round, boot: int, draw: Random) -> Schedule:
    if boot == len(plan.cuts) or plan.trouble is Trouble.FULL_DISK:
        return Schedule()
    start_flushes = (RESTART_FLUSHES if boot else FIRST_START_FLUSHES) * plan.members
    starts = (Moment(Phase.START, flush) for flush in range(2 * start_flushes))
    states = {each for each in starts if draw.random() < plan.start_share}
    if plan.cuts[boot] is Phase.START:
        return Schedule(Moment(Phase.START, draw.randrange(1, start_flushes)), frozenset(states))
    flushes = draw.randrange(*WORK_FLUSHES) * plan.members
    states |= {Moment(Phase.WORK, flush) for flush in draw.sample(range(flushes), plan.states)}
    failure = Moment(Phase.WORK, flushes // 2) if plan.trouble is Trouble.FAILING_WRITES else None
    return Schedule(Moment(Phase.WORK, flushes), frozenset(states), failure, draw.choice(FAILING_REQUESTS))


class State(NamedTuple):
    """Holds what a cut leaves on each drive, and what the guest had been promised by then."""

    drives: list[Blocks]
    promises: Promises
    is_first_start: bool = False


class Boot:
    """Runs the guest once. It checks all `states`, goes on from the last one, and collects the
    states for the next boot in `saved`."""

    def __init__(
        self,
        plan: Round,
        number: int,
        states: list[State],
        schedule: Schedule,
        draw: Random,
        findings: Findings,
        log: TextIO,
    ) -> None:
        self.saved: list[State] = []
        self.loaded = states[0]
        self._plan = plan
        self._number = number
        self._waiting = deque(states)
        self._draw = draw
        self._findings = findings
        self._log = log
        self._schedule = schedule
        self._drives = [Drive(plan.file_system.sector_bytes) for _ in range(plan.drives)]
        self._ledger = self._new_ledger()
        self._now = Moment(Phase.CHECKS, 0)
        self._failures_left = schedule.failures
        self._exits = 0
        self._turn = trio.Lock()
        self._step = trio.CancelScope()
        self._is_over = trio.Event()
        self._began = time.monotonic()

    async def run(self, image: Image, kernel_log: Path) -> None:
        self._write_log(f"boot {self._number}, with a cut at {self._schedule.cut}")
        variables = {events.ROUND_VARIABLE: self._plan.name, events.BOOT_VARIABLE: str(self._number)}
        with powered(image, len(self._drives), variables, kernel_log) as machine:
            console = machine.console
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, console)
                for number, listener in enumerate(machine.listeners):
                    nursery.start_soon(serve_device, listener, partial(self.carry_out, console, number))
                await self._wait_until_over()
                machine.kill()  # A guest that outlived its drives would report I/O errors.
                nursery.cancel_scope.cancel()
            self.read(console)
        self._save_state()

    async def _wait_until_over(self) -> None:
        self._begin_step()
        with self._step:
            await self._is_over.wait()
        self._findings.require(
            self._is_over.is_set(), Kind.UNFINISHED, f"one step took {STEP_SECONDS:.0f} s, up to {self._now}"
        )

    def _begin_step(self) -> None:
        self._step.deadline = trio.current_time() + STEP_SECONDS

    async def carry_out(self, console: Console, number: int, request: Request) -> bytes | None:
        drive = self._drives[number]
        async with self._turn:
            if request.operation is Operation.READ:
                return drive.read(request.offset, request.size)
            if request.operation is Operation.FLUSH:
                await self._before_flush(console)
            if number == FAILING_DRIVE and self._is_failing():
                self._failures_left -= 1
                self._findings.counts["failed_requests"] += 1
                return None
            if request.operation is Operation.FLUSH:
                drive.flush()
            else:
                drive.write(request.offset, request.data)
            return b""

    def _is_failing(self) -> bool:
        failure = self._schedule.failure
        return failure is not None and self._now >= failure and self._failures_left > 0

    async def _before_flush(self, console: Console) -> None:
        now = self._now
        self._now = Moment(now.phase, now.flush + 1)
        if self._schedule.cut is not None and now >= self._schedule.cut:
            await trio.sleep(HOLD_SECONDS)
            self._is_over.set()
            await trio.sleep_forever()
        if now in self._schedule.states:
            await trio.sleep(HOLD_SECONDS)
            self.read(console)
            self._save_state()

    def _save_state(self) -> None:
        blocks = [drive.after_cut(self._draw) for drive in self._drives]
        is_first_start = self._number == 0 and self._now.phase is Phase.START
        self.saved.append(State(blocks, self._ledger.promises.copy(), is_first_start))

    async def _watch(self, console: Console) -> None:
        while not console.is_closed:
            await console.wait_readable()
            self.read(console)
        self._findings.require(self._is_over.is_set(), Kind.UNFINISHED, "the guest has ended: see kernel.log")
        self._is_over.set()

    def read(self, console: Console) -> None:
        for line in console.read_lines():
            self._write_log(line)
            event = events.decode(line)
            if event is None:
                self._ledger.read_log(line)
            else:
                self._ledger.read_event(event)
                self._follow(event, console)
        if self._findings.faults:
            self._is_over.set()

    def _follow(self, event: events.Event, console: Console) -> None:
        match event:
            case events.NeedsState() if not (self._findings.faults or self._is_over.is_set()):
                console.write_line(self._load_next_state())
            case events.Entered(phase):
                self._begin_step()
                self._now = Moment(Phase(phase), 0)
            case events.Exited() if self._schedule.failure is not None:
                self._exits += 1
                if self._exits == EXITS_BEFORE_CUT:
                    self._is_over.set()
            case events.Done():
                self._is_over.set()
            case _:
                pass

    def _load_next_state(self) -> events.Order:
        self._begin_step()
        self.loaded = self._waiting.popleft()
        self._ledger = self._new_ledger()
        for drive, blocks in zip(self._drives, self.loaded.drives, strict=True):
            drive.load(blocks)
        self._findings.counts["first_starts"] += self.loaded.is_first_start
        if self._waiting:
            self._findings.counts["states"] += 1
            return events.Order.CHECK
        self._findings.counts["cuts"] += self._number > 0
        return events.Order.FINISH if self._number == len(self._plan.cuts) else events.Order.WORK

    def _new_ledger(self) -> Ledger:
        return Ledger(self.loaded.promises, self._findings, allowed_exit_codes(self._plan, self._number))

    def _write_log(self, line: str) -> None:
        print(f"{time.monotonic() - self._began:7.2f} {line}", file=self._log, flush=True)


async def run_round(plan: Round, image: Image, draw: Random, folder: Path) -> Findings:
    """Run a round up to its first fault. `folder` gets the logs, and after a fault also the drives
    from which the guest had started."""
    findings = Findings()
    states = [State([{} for _ in range(plan.drives)], Promises())]
    with (folder / "console.log").open("w") as log:
        for number in range(len(plan.cuts) + 1):
            boot = Boot(plan, number, states, draw_schedule(plan, number, draw), draw, findings, log)
            await boot.run(image, folder / "kernel.log")
            if findings.faults:
                _save_drives(boot.loaded, folder)
                return findings
            states = boot.saved
    require_evidence(plan, findings)
    return findings


def _save_drives(state: State, folder: Path) -> None:
    for number, blocks in enumerate(state.drives):
        save_blocks(blocks, folder / f"drive-{number}.img")


def require_evidence(plan: Round, findings: Findings) -> None:
    """Fail a round that has not tested what it is meant to test."""
    needed = ["jobs"]
    if plan.trouble is not Trouble.FULL_DISK:
        needed.append("completions")
    if plan.trouble is Trouble.KILLS:
        needed.append("kills")
    if plan.trouble is Trouble.FAILING_WRITES:
        needed.append("failed_requests")
    if plan.trouble is Trouble.FULL_DISK and not plan.file_system.is_copy_on_write:
        needed.append("refusals")
    for name in needed:
        findings.require(findings.counts[name], Kind.UNFINISHED, f"it had no {name.replace('_', ' ')}")
