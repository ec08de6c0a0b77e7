"""Lists the rounds of the campaign. Each begins with new drives, and boots again after each cut."""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple


class FileSystem(NamedTuple):
    """Says how to make and mount a file system, and how many bytes a cut cannot tear."""

    kind: str
    mkfs_options: str
    mount_options: str = ""
    sector_bytes: int = 4096
    is_copy_on_write: bool = False


# ext4 reserves no blocks for root here, because the members run as root.
EXT4: Final = FileSystem("ext4", "-b 4096 -m 0 -N 8192 -E nodiscard,lazy_itable_init=0", sector_bytes=512)
EXT4_WRITEBACK: Final = EXT4._replace(mount_options="data=writeback,noauto_da_alloc")
XFS: Final = FileSystem("xfs", "-K")  # XFS itself does not mount with a torn block of metadata.
BTRFS: Final = FileSystem("btrfs", "-K", is_copy_on_write=True)


class RemovedSync(NamedTuple):
    """Describes an edit of an installed file, which the campaign must notice."""

    file: str
    old: str
    new: str

    def applied_to(self, source: str) -> str:
        if source.count(self.old) != 1:
            raise ValueError(f"{self.file} must contain {self.old!r} once: adapt REMOVED_SYNCS in plan.py")
        return source.replace(self.old, self.new)


REMOVED_SYNCS: Final = {
    "log": RemovedSync(
        "quorker_core/disk/segments.py",
        "self._write_through(self.file.handle, data, offset)",
        "self._fs.pwrite(self.file.handle, data, offset)",
    ),
    "log-directory": RemovedSync(
        "quorker_core/disk/segments.py",
        "_path(header))\n        self._fs.fsync_dir(WAL_DIRECTORY)",
        "_path(header))",
    ),
    "history": RemovedSync("quorker_transport/directory/snapshots.py", "await self._sync_history()", "pass"),
    "backup-directory": RemovedSync(
        "quorker_transport/member/backup.py", "sync_directory(str(target.parent))", "pass"
    ),
}


class Phase(IntEnum):
    """Says how far a boot has got. The power fails in the start of the members, or in the work."""

    CHECKS = auto()  # of the further states of the previous boot
    START = auto()
    WORK = auto()


class Trouble(Enum):
    """Names what else happens to the members before a cut. A round with trouble has one member,
    which is a `quorker node` process, so that it can exit."""

    KILLS = auto()  # After `kill -9`, a member reads data that is only in the page cache.
    FAILING_WRITES = auto()
    FULL_DISK = auto()


@dataclass(frozen=True, slots=True)
class Round:
    """Describes a round. `cuts` has the phase in which each boot loses its power, and a last boot
    then finishes all jobs. The work of each boot yields `states` further states, and its start
    yields one for the share `start_share` of its flushes."""

    name: str
    file_system: FileSystem
    cuts: tuple[Phase, ...]
    states: int
    start_share: float = 0.1
    members: int = 1
    trouble: Trouble | None = None
    has_real_sizes: bool = False  # Otherwise segments and snapshots are small, and so are frequent.
    removed_sync: RemovedSync | None = None

    @property
    def drives(self) -> int:
        """Return the number of drives. Drive 0 has the backups and large values, and each member
        has its own. A sync often makes a whole file system durable, which would hide a missing sync
        on a shared drive."""
        return self.members + 1


def _rounds() -> Iterator[Round]:
    start = Phase.START
    work = Phase.WORK
    for each in (EXT4, XFS, BTRFS):
        name = each.kind
        yield Round(f"{name}-one-member", each, (work, start, work), 45, start_share=1)
        yield Round(f"{name}-three-members", each, (start, work, work), 20, members=3)
        yield Round(f"{name}-first-start", each, (start, work), 5)
        yield Round(f"{name}-failing-writes", each, (work, work), 10, trouble=Trouble.FAILING_WRITES)
        yield Round(f"{name}-full-disk", each, (work,), 0, trouble=Trouble.FULL_DISK)
    yield Round("ext4-writeback", EXT4_WRITEBACK, (work, work), 40)
    yield Round("ext4-real-sizes", EXT4, (work,), 10, has_real_sizes=True)
    yield Round("xfs-kills", XFS, (work, work), 15, trouble=Trouble.KILLS)
    for name, sync in REMOVED_SYNCS.items():
        yield Round(f"without-sync-of-{name}", EXT4_WRITEBACK, (work,) * 6, 30, removed_sync=sync)


ROUNDS: Final = {each.name: each for each in _rounds()}
