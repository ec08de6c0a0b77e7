"""Knows which program has the turn, even if its code runs in an empty `contextvars.Context`."""

import threading
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import trio

from quorker_sim.programs.processes.process import ProgramProcess, current
from quorker_transport.machine import REAL, running_on


class Turns(trio.abc.Instrument):
    """Follows the turns of the current run. `process` is None while no program has the turn."""

    def __init__(self) -> None:
        self.process: ProgramProcess | None = None
        self._loop_thread = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._loop_thread = threading.get_ident()
        self.process = task.context.run(current)

    def after_run(self) -> None:
        self.process = None

    @contextmanager
    def given_to(self, process: ProgramProcess | None) -> Generator[None]:
        before, self.process = self.process, process
        try:
            yield
        finally:
            self.process = before

    def process_of_thread(self) -> ProgramProcess | None:
        """Return the process that has the turn, unless the caller is a thread outside the run."""
        if (process := self.process) is None:
            return None
        if (ident := threading.get_ident()) == self._loop_thread:
            return process
        family = (process, *process.host.family)
        return next((each for each in family if any(one.ident == ident for one in [*each.threads])), None)


TURNS: Final = Turns()


@contextmanager
def on_real_machine() -> Generator[None]:
    """Let the simulator's own code use real files, sockets and signals during a program's turn."""
    with running_on(REAL), TURNS.given_to(None):
        yield
