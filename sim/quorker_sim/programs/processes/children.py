"""Runs several processes on one host, such as a web server and a worker.

The first process of such a host runs no program. It starts a child for each, as a supervisor does.
Faults strike that first process, which owns the disk and the ports, and it passes a crash, a pause
or SIGTERM on. A child has everything else for itself: its modules, threads, descriptors and signal
handlers. So one child can end, and release its locks, while another still shuts down.
"""

import signal
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from functools import partial

import trio

from quorker_sim.programs.processes.named_programs import NamedProgram
from quorker_sim.programs.processes.process import POWER_LOSS, ProgramProcess
from quorker_sim.programs.threading.locks import release_all
from quorker_sim.stack_engine.data_directory import Directory
from quorker_sim.stack_engine.process import Process
from quorker_sim.stories.events import ENDS, EventKind, Note


class ChildProcess(ProgramProcess):
    """Runs one of the programs of `host`."""

    def __init__(self, host: ProgramProcess, program: NamedProgram) -> None:
        shared = host.world, host.computer, host.peers, host.data_dir, host.errors, host.memories, host.steps
        super().__init__(*shared, is_client=False)
        self.host = host
        self.program = program
        self.allow_real = host.allow_real
        self.temporary = host.temporary
        self.ended = trio.Event()
        self.main = program
        self.files = host.files
        self.inodes = host.inodes
        self.before_call = host.before_call
        self.ports = host.ports
        self.numbers = host.numbers
        host.children.append(self)
        self.session_name = f"{host.name}:{len(host.children)}"
        host.at_end.append(self.kill)
        self.at_end += [partial(release_all, self), self.last_command_begins.set, self.ended.set]

    def start(self, main: Callable[[Process], Awaitable[None]]) -> None:
        self.note(EventKind.NOTE, f"starts a process for `{self.program}`")
        self.spawn(partial(main, self))

    def on_uncaught(self, error: BaseException) -> None:
        self.has_disk_error |= self.host.has_disk_error
        super().on_uncaught(error)

    def kill(self, how: str | Note = POWER_LOSS) -> None:
        """End this process, or the whole host for a loss of power. If the process must restart, the
        host stops its other programs, and restarts them all."""
        if self.is_dead:
            return
        host = self.host
        delay = max(
            (each for each in (self.restart_seconds, host.restart_seconds) if each is not None), default=None
        )
        if how == POWER_LOSS and not host.is_dead:
            host.restart_seconds = delay
            host.kill()
            return
        words = how if isinstance(how, str) else how.words
        host.note(EventKind.NOTE, f"has a process that {words}: `{self.program}`")
        self.is_dead = True
        self.world.frozen.add(self)
        self.files = Directory(self.files.image())  # for what it still writes
        self.inodes = {**self.inodes}
        for port in [port for port, socket in self.ports.items() if socket.process is self]:
            del self.ports[port]
        Context().run(self._release)
        if delay is not None and host.is_running:
            host.stop(delay)


async def run_children(
    host: ProgramProcess, programs: Sequence[NamedProgram], main: Callable[[Process], Awaitable[None]]
) -> None:
    """Run `main` in a child for each program, and end the host when all of them have ended."""
    children: list[ChildProcess] = []

    def stop_children(*_: object) -> None:
        for child in children:
            child.stop(host.restart_seconds or 0)

    host.handlers[signal.SIGTERM] = stop_children
    for program in programs:
        if host.is_running:
            children.append(child := ChildProcess(host, program))
            child.start(main)
            await child.last_command_begins.wait()
    for child in children:
        await child.ended.wait()
    host.kill(ENDS)
