"""Defines the simulated process in which an ordinary program runs.

Python cannot kill a task, and cancelling it would run `finally` blocks that a crash never runs. So
a dead process stays frozen until the run has its verdict, and only then are its tasks cancelled.
"""

from __future__ import annotations

import math
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextvars import Context
from functools import partial
from itertools import count
from traceback import walk_stack
from typing import Any, Final, NoReturn, TypeVar

import trio

from quorker_sim.framework.programs.errors import ErrorJudge, leaves_of
from quorker_sim.framework.programs.lines import this_thread, users_line
from quorker_sim.real.devices import Computer, Directory, Process, Site
from quorker_sim.real.threads import call_in_loop, is_simulated_thread, run_in_thread
from quorker_sim.stories.story import EventKind
from quorker_sim.world.violation import Violation
from quorker_transport.machine import this_machine

T = TypeVar("T")
FIRST_DESCRIPTOR: Final = 1_000_000  # No real file descriptor is as high.
GRACE_SECONDS: Final = 5  # how long a program may handle SIGTERM
POWER_LOSS: Final = "loses power"


class Died(SystemExit):
    """Ends code whose process has crashed in the middle of a call. asyncio lets it pass."""


class ProgramProcess(Process):
    """Adds to a process what an operating system keeps for it: descriptors, ports and signal
    handlers. `peers` has the newest process of each host and client."""

    def __init__(
        self,
        site: Site,
        computer: Computer,
        peers: Mapping[str, ProgramProcess],
        data_dir: str,
        errors: ErrorJudge,
    ):
        super().__init__(site, computer)
        self.peers, self.data_dir = peers, os.path.abspath(data_dir)
        self.errors = errors
        self.descriptors: dict[int, Any] = {}
        self.ports: dict[int, Any] = {}
        self.handlers: dict[int, Any] = {}
        self.numbers = count(FIRST_DESCRIPTOR)
        self._waiting: list[trio.CancelScope] = []
        self._left_behind: Directory | None = None
        earlier = peers.get(self.name)
        if earlier is not None and earlier._left_behind is not None:
            self.files = earlier._left_behind
        self.files.before = self._before_file_call

    @property
    def address(self) -> str:
        return f"10.0.0.{[*self.peers].index(self.name) + 1}"

    def note(self, kind: EventKind, text: str) -> None:
        """Add an event to the run's story, including its outline."""
        if not self.is_dead:
            self.site.tell(self.name, kind, text, outlined=1)

    # ------------------------------------------------------------------ life and death

    def start(self, main: Callable[[Process], Awaitable[None]]) -> None:
        self.site.tell(self.name, EventKind.START, "starts")
        self.spawn(partial(main, self))

    def spawn(self, work: Callable[[], Awaitable[None]]) -> None:
        super().spawn(partial(self._supervised, work))

    async def _supervised(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except* (Exception, SystemExit) as errors:  # noqa: BLE001  # reported as a violation
            self.on_uncaught(leaves_of(errors)[0])

    def on_uncaught(self, error: BaseException) -> None:
        """End the process, or fail the run, for an error that the program did not catch."""
        self.errors.on_uncaught(self, error)

    def kill(self, text: str = POWER_LOSS) -> None:
        """End the process. Only a loss of power affects what was not synced."""
        if self.is_dead:
            return
        files, before = self.files, self.files.image()
        self.site.frozen.add(self)
        Context().run(super().kill, text)  # Tasks that this starts must not belong to the dead process.
        self.files = Directory(before)  # takes whatever the process still writes
        self._left_behind = None if text == POWER_LOSS else files
        after = self.computer.image or {}
        if text == POWER_LOSS and (lost := [path for path in before if before[path] != after.get(path, 0)]):
            self.site.tell(self.name, EventKind.NOTE, f"loses unsynced data of {', '.join(lost)}", outlined=1)

    def resume(self) -> None:
        if not self.is_dead or self.site.is_over:
            super().resume()

    def stop(self, restart_seconds: float) -> None:
        async def terminate() -> None:
            self.on_signal(signal.SIGTERM)
            await trio.sleep(GRACE_SECONDS)
            self.kill(f"is killed {GRACE_SECONDS} s after SIGTERM")

        super().stop(restart_seconds)
        self.spawn(terminate)

    def on_signal(self, number: int) -> None:
        handler = self.handlers.get(number, signal.SIG_DFL)
        if handler is signal.SIG_DFL:
            self.kill(f"ends on {signal.Signals(number).name}")
            raise Died
        self.tell(f"gets {signal.Signals(number).name}")
        if handler is not signal.SIG_IGN:
            handler(number, None)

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
            scope.deadline = min(scope.deadline, max(at, self.site.seconds()))


def current() -> ProgramProcess | None:
    """Return the process of the calling code, if that belongs to a simulated program."""
    process = this_machine().devices
    return process if isinstance(process, ProgramProcess) else None


def here() -> ProgramProcess:
    process = current()
    assert process is not None, "only the code of a simulated program gets here"
    return process


# ---------------------------------------------------------------------- threads


def in_thread(call: Callable[[], T]) -> Callable[[], Awaitable[T]]:
    """Return an async function that runs `call` in a thread, which takes turns with the event
    loop."""
    line = users_line(walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]

    def main() -> T:
        this_thread.line = line
        return call()

    return partial(run_in_thread, main)


def in_loop(call: Callable[[], T]) -> T:
    """Make a call that touches trio, which a simulated thread must leave to the event loop."""

    async def there() -> T:
        return call()

    return call_in_loop(there) if is_simulated_thread() else call()


def block(what: str, wait: Callable[[], Awaitable[T]]) -> T:
    """Let a simulated thread wait. The event loop, which all processes share, cannot block."""
    if not is_simulated_thread():
        refuse(f"blocks its event loop in {what}", "await it, or use asyncio.to_thread or trio.to_thread")
    return call_in_loop(wait)


# ---------------------------------------------------------------------- blaming a line


def refuse(act: str, remedy: str) -> NoReturn:
    """Fail the run because the program does what cannot be simulated. The verdict stands even if
    the program catches the error."""
    process, line = here(), users_line(walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]
    violation = Violation("programs stay in the simulation", f"{process.name} {act} at {line}: {remedy}")
    in_loop(partial(process.site.fail, violation))
    raise violation
