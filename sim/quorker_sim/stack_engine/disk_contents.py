"""Reads what the disks of real members hold, as a restart would."""

from quorker_core.disk.filesystem import GuardedFileSystem
from quorker_core.disk.storage_open import is_unused, read_directory, read_identity
from quorker_core.errors import CorruptionError
from quorker_core.raft.config import DurableState
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.world.crash_states import ForgetfulFileSystem, Image


def read_disk(image: Image | None) -> DurableState | None:
    """Return the log in these files, or None if they are damaged."""
    files = GuardedFileSystem(ForgetfulFileSystem(image))
    try:
        return DurableState() if is_unused(files) else read_directory(files, read_identity(files)).durable
    except CorruptionError:
        return None


def surviving_index(stack: Stack) -> int:
    """Return the index of the last committed entry that is on the disk of a present member."""
    terms = {entry.index: entry.term for entry in stack.log.entries}
    surviving = 0
    for name in stack.members:
        process = stack.processes.get(name)
        image = process.files.image() if process and not process.is_dead else stack.computers[name].image
        if disk := read_disk(image):
            committed = (entry.index for entry in disk.entries if terms.get(entry.index) == entry.term)
            surviving = max(surviving, disk.snapshot.index, *committed)
        if surviving >= stack.log.commit_index:
            break
    return surviving
