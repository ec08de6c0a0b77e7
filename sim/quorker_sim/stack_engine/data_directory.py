"""Simulates the data directory of one process, which forgets unsynced writes in a crash."""

from quorker_core.disk.filesystem import OpenFile
from quorker_sim.world.crash_states import UNLIMITED, ForgetfulFileSystem, Image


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
