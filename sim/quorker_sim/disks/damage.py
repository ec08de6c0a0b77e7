"""Damages the files of a stopped member, on both engines and on real disks."""

from collections.abc import Callable, Mapping
from typing import Final, Protocol

from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.disk.state_slots import SLOT_NAMES, decode_slot, newest_slot
from quorker_core.disk.wal import parse_segment_name
from quorker_sim.cases.faults import FaultKind

LOG: Final = "wal/"


class FilesAtRest(Protocol):
    """Gives access to the durable files of a simulated or a real data directory."""

    def at_rest(self) -> dict[str, bytes]: ...
    def overwrite(self, path: str, data: bytes, offset: int) -> None: ...


def rot(fs: FilesAtRest, word: int, folder: str = "") -> str:
    """Flip one bit in data that is proven to be durable."""
    sizes = proven(fs, folder)
    if not sizes:
        return ""
    path = _pick(sizes, word)
    offset = (word >> 16) % sizes[path]
    byte = fs.at_rest()[path][offset] ^ 1 << (word >> 60 & 7)
    fs.overwrite(path, bytes((byte,)), offset)
    return f"a bit of {path} at byte {offset}"


def make_stale(fs: FilesAtRest, word: int) -> str:
    """Reverts a log sector to its state before the last records."""
    sizes = proven(fs, LOG)
    if not sizes:
        return ""
    path = _pick(sizes, word)
    offset = (word >> 16) % sizes[path] & -8
    fs.overwrite(path, bytes(SECTOR_BYTES - offset % SECTOR_BYTES), offset)
    return f"{path} is stale from byte {offset} to the end of the sector"


def spoil_snapshot(fs: FilesAtRest, word: int) -> str:
    """Destroys a sector of a snapshot."""
    sizes = {path: size for path, size in proven(fs).items() if path.endswith(".snap")}
    if not sizes:
        return rot(fs, word)
    path = _pick(sizes, word)
    offset = _sector(word >> 16, sizes[path])
    fs.overwrite(path, bytes(min(SECTOR_BYTES, sizes[path] - offset)), offset)
    return f"sector {offset} of {path} is gone"


def misdirect(fs: FilesAtRest, word: int) -> str:
    """Write a log sector over another sector, and leave zeros where it belongs."""
    sizes = proven(fs, LOG)
    if not sizes:
        return ""
    source = _pick(sizes, word)
    target = _pick(sizes, word >> 16)
    source_at = _sector(word >> 32, sizes[source])
    target_at = _sector(word >> 48, sizes[target])
    sector = fs.at_rest()[source][source_at : source_at + SECTOR_BYTES]
    fs.overwrite(source, bytes(len(sector)), source_at)
    if (source, source_at) != (target, target_at):
        fs.overwrite(target, sector, target_at)
    return f"sector {source_at} of {source} went to {target_at} of {target}"


DAMAGE: Final[Mapping[FaultKind, Callable[[FilesAtRest, int], str]]] = {
    FaultKind.FILE_ROT: rot,
    FaultKind.FILE_STALE: make_stale,
    FaultKind.FILE_MISDIRECTED: misdirect,
    FaultKind.LOSE_SUFFIX: make_stale,
    FaultKind.SPOIL_SNAPSHOT: spoil_snapshot,
}


def proven(fs: FilesAtRest, folder: str = "") -> dict[str, int]:
    """Return, by path, how many leading bytes of each file are known to be durable. For log
    segments, the newer of the member's two state files records this."""
    files = fs.at_rest()
    slots = [decode_slot(files.get(name, b""), None) for name in SLOT_NAMES]
    if slots == [None, None]:
        return {}
    slot = newest_slot((slots[0], slots[1]))
    sizes: dict[str, int] = {}
    for path, data in files.items():
        segment = parse_segment_name(path.removeprefix(LOG))
        if segment is None:
            sizes[path] = len(data) if path.endswith(".snap") or path in ("IDENT", *SLOT_NAMES) else 0
        elif segment[0] <= slot.sealed_segment:
            used = len(data.rstrip(b"\0"))
            sizes[path] = used if segment[0] < slot.sealed_segment else min(used, slot.sealed_end)
    return {path: size for path, size in sizes.items() if size and path.startswith(folder)}


def _pick(places: Mapping[str, int], word: int) -> str:
    return sorted(places)[(word & 0xFFFF) * len(places) >> 16]


def _sector(word: int, size: int) -> int:
    """Return the start of a random sector."""
    return word % size // SECTOR_BYTES * SECTOR_BYTES
