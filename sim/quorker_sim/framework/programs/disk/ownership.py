"""Knows whether a program has the turn, and which objects the programs of a run have made.

The garbage collector keeps new objects in the order of their creation, until its next collection.
Only one task of a run has the turn at a time. So a marker is made whenever the turn passes between
the programs and the other code, and each object belongs to the side of the marker before it.
"""

from __future__ import annotations

import gc
import threading
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import trio

from quorker_sim.framework.programs.processes.process import ProgramProcess, current
from quorker_sim.runs.reports import collection_paused
from quorker_transport.assumptions import assumption


@dataclass(slots=True)
class _Marker:
    is_programs: bool


class Turns(trio.abc.Instrument):
    """Follows the turns of the current run. `process` is None while no program has the turn."""

    def __init__(self) -> None:
        self.process: ProgramProcess | None = None
        self._loop_thread = 0
        self._markers: list[_Marker] = []
        self._older: set[int] = set()  # the ids of the programs' objects at the last collection

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._loop_thread = threading.get_ident()
        self.give_to(task.context.run(current))

    def after_run(self) -> None:
        self.give_to(None)

    def give_to(self, process: ProgramProcess | None) -> None:
        changes_side, self.process = (process is None) != (self.process is None), process
        if changes_side:
            self.mark()

    def mark(self) -> None:
        self._markers.append(_Marker(self.process is not None))

    @contextmanager
    def given_to(self, process: ProgramProcess | None) -> Generator[None]:
        before = self.process
        self.give_to(process)
        try:
            yield
        finally:
            self.give_to(before)

    def process_of_thread(self) -> ProgramProcess | None:
        """Return the process that has the turn, unless the caller is a thread outside the run."""
        if (process := self.process) is None:
            return None
        if (ident := threading.get_ident()) == self._loop_thread:
            return process
        family = (process, *process.host.family)
        return next((each for each in family if any(one.ident == ident for one in [*each.threads])), None)

    def objects_of_programs(self) -> list[object]:
        everything = gc.get_objects() if self._older else []
        young, is_programs = gc.get_objects(0), False
        found: list[object] = []
        for each in young:
            if type(each) is _Marker:
                is_programs = each.is_programs
            elif is_programs:
                found.append(each)
        if self._older:
            older = self._older.difference(map(id, young))  # A new object may have reused an id.
            found += [each for each in everything if id(each) in older]
        return found

    def remember(self, objects: list[object]) -> None:
        """Take note of the programs' objects before a collection, which destroys their order."""
        self._older = {*map(id, objects)}
        self._markers.clear()


TURNS: Final = Turns()


@assumption("the order of new objects", otherwise="finalizers of simulated programs may change real files")
def objects_keep_their_order() -> bool:
    with collection_paused():
        made = [_Marker(is_programs=False) for _ in range(8)]
        found = [each for each in gc.get_objects(0) if type(each) is _Marker]
    return [*map(id, found)] == [*map(id, made)]
