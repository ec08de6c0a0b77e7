"""Harms the data of real members, and repairs it as their error messages advise.

No fault tells a member what has happened. The member or its peers must find that out. If the member
then stops, a supervisor starts it once more, and after that an operator passes `--rejoin`.
"""

import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from quorker_core.disk.identity import IDENT
from quorker_core.errors import CorruptionError, IdentityMismatch, QuorkerError
from quorker_sim.cluster.stories.words import damaged_disk, format_record
from quorker_sim.disks.damage import FilesAtRest
from quorker_sim.disks.file_disk import REDUNDANT
from quorker_sim.stack_engine.computers import Computer, Harm
from quorker_sim.stack_engine.data_directory import Directory
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import ENDS, EventKind
from quorker_sim.world.crash_states import Image
from quorker_sim.world.violation import Violation
from quorker_transport.history.sqlite import FILE

RESTART_SECONDS: Final = 0.1
PLAIN_RESTARTS: Final = 2  # Restarts alone must not overcome a refusal.


@dataclass(frozen=True, slots=True)
class DirectoryCopy:
    """Holds all files of a data directory."""

    image: Image | None
    small_files: dict[Path, bytes]
    history: dict[Path, bytes]

    @classmethod
    def of(cls, process: Process) -> DirectoryCopy:
        computer = process.computer
        history = {path: path.read_bytes() for path in _history_of(process.world, computer).glob("*")}
        return cls(
            computer.image if process.is_dead else process.files.image(), {**computer.small_files}, history
        )

    def put_on(self, world: StackWorld, computer: Computer) -> None:
        """Replace the directory of a computer whose process is dead."""
        computer.image = self.image
        computer.small_files = {**self.small_files}
        computer.lost_records = ()
        shutil.rmtree(_history_of(world, computer), ignore_errors=True)
        for path, content in self.history.items():
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(content)


EMPTY: Final = DirectoryCopy(None, {}, {})


def _history_of(world: StackWorld, computer: Computer) -> Path:
    return (world.scratch / computer.name / FILE).parent


def damage_files(process: Process, act: Callable[[FilesAtRest], str]) -> None:
    """Damage the durable files of a running or dead member."""
    computer = process.computer
    files = Directory(computer.image) if process.is_dead else process.files
    if what := act(files):
        computer.image = files.image()
        computer.harm = Harm(damage=what)
        process.world.note("disk damaged")
        process.world.tell(process.name, EventKind.NOTE, damaged_disk(what))


def replace_diverged(process: Process) -> None:
    """Restart a diverged member with an empty directory and `--rejoin`."""
    process.restart_seconds = RESTART_SECONDS
    process.kill(ENDS)
    EMPTY.put_on(process.world, process.computer)
    process.computer.harm = Harm(is_replaced=True, must_rejoin=True)
    process.computer.rejoins = True


def restart_refused(process: Process, error: QuorkerError) -> None:
    """Restart a member that has stopped because of its directory. Raise if the harm that it has
    suffered does not explain the error."""
    computer = process.computer
    harm = process.computer.harm
    is_corrupt = isinstance(error, CorruptionError)
    is_refused = isinstance(error, IdentityMismatch)
    if not ((is_corrupt and harm.damage) or (is_refused and harm.is_unnoticed)):
        raise error
    harm.stops += 1
    if harm.stops > PLAIN_RESTARTS:
        if is_corrupt and IDENT not in harm.damage:
            problem = f"{process.name} does not start after damage to {format_record(harm.damage)}: {error}"
            raise Violation(REDUNDANT, problem, file=process.name)
        computer.rejoins = True
    process.world.note("recovery refused" if is_corrupt else "directory refused")
    process.restart_seconds = RESTART_SECONDS
