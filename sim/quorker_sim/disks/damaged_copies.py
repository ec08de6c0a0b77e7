"""Damages copies of a crashed member's files, and lets the real recovery read them.

A run can afford to damage only a minority of its disks, once each. A copy has no effect on the run,
so it can be damaged at any restart, in a cluster of any size, and in ways that cost whole files.
The recovery of a copy is judged like that of the disk itself
(`quorker_sim.disks.file_disk`).

Each kind of damage can be told from a torn write, so no copy may lose data without reporting it.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.disk import wal
from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.disk.identity import IDENT, decode_identity
from quorker_core.disk.state_slots import SLOT_NAMES
from quorker_core.errors import ConfigurationError
from quorker_sim.disks.file_disk import REDUNDANT, FileDisk
from quorker_sim.world.crash_states import Image
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

PPM_PER_FILE: Final = 70_000  # At a start, each file adds this to the chance of a damaged copy.


@dataclass(slots=True)
class Files:
    """Holds the copy of a data directory, and the disks of the other members."""

    image: dict[str, bytes | None]
    others: Sequence[FileDisk]

    def read(self, path: str) -> bytes:
        return self.image[path] or b""


def check_damaged_copy(cluster: Sequence[FileDisk], draw: Stream, copy: FileDisk) -> None:
    """Damage some copies, and check that they start, at the latest when they are told to rejoin."""
    intact = copy.fs.image()
    if not draw.chance(PPM_PER_FILE * len(_used(intact))):
        return
    files = Files(dict(intact), [disk for disk in cluster if disk.name != copy.name])
    what = draw.choice(KINDS)(files, draw)
    copy.damaged_files = {path for path in intact if files.image.get(path, False) != intact[path]}
    if not copy.damaged_files:
        return
    copy.name = f"{copy.name}, in a copy with {what},"
    copy.damaged = "that damage"
    copy.fs.restore(files.image)
    try:
        if not (copy.open() or copy.open()):
            raise Violation(REDUNDANT, f"{copy.name} does not start, although it may rejoin", file=copy.lane)
    except ConfigurationError:  # The directory belongs to another member, or looks unused.
        if IDENT not in copy.damaged_files:
            raise


# Each kind of damage changes the files, and returns a description.


def lose(files: Files, draw: Stream) -> str:
    """Remove a file, several files of one folder, or a folder."""
    path = _pick(files.image, draw)
    folder = path.rpartition("/")[0]
    beside = [each for each in _used(files.image) if each.rpartition("/")[0] == folder]
    whole = [each for each in files.image if each.partition("/")[0] == folder] or beside
    lost = draw.choice(([path], [path], draw.sample(beside, draw.between(1, len(beside))), whole))
    for each in lost:
        del files.image[each]
    return f"the loss of {listed(sorted(lost))}"


def shorten(files: Files, draw: Stream) -> str:
    """Cut a file anywhere, at the end of a sector, or at the end of a write."""
    path = _pick(files.image, draw)
    data = files.read(path)
    size = draw.log_uniform(1, len(data)) - 1
    sizes = [size, size - size % SECTOR_BYTES, len(data) - 1 - size]
    if path.endswith(".wal"):
        scan = _scan(files, path)
        ends = [scan.end.offset, *(batch.start.offset for batch in scan.batches)]
        sizes += ends[:1] + ends[-3:]
    size = draw.choice(sizes)
    files.image[path] = data[:size]
    return f"a cut of {path} at byte {size}"


def lengthen(files: Files, draw: Stream) -> str:
    """Append zeros or other bytes to a file."""
    path = _pick(files.image, draw)
    more = draw.choice((b"\0", b"\xff")) * draw.log_uniform(1, SECTOR_BYTES)
    files.image[path] = files.read(path) + more
    return f"{len(more)} more bytes in {path}"


def mix_up(files: Files, draw: Stream) -> str:
    """Replace a file by one of the same kind, from this directory or that of another member."""
    path = _pick(files.image, draw)
    source = draw.choice([None, *files.others[:2]])
    image, whose = (source.fs.image(), f" of {source.name}") if source else (files.image, "")
    other = draw.choice([each for each in _used(image) if each[:4] == path[:4]] or [""])
    files.image[path] = image.get(other, b"")
    return f"the replacement of {path} by {other or 'an empty file'}{whose}"


def garble(files: Files, draw: Stream) -> str:
    """Flip a bit in any file, often near its end."""
    path = _pick(files.image, draw)
    size = len(files.read(path))
    offset = draw.choice((draw.below(size), size - draw.log_uniform(1, size)))
    return _flip(files, path, offset, draw, beside=_last_write(files, path))


def garble_recent_write(files: Files, draw: Stream) -> str:
    """Flip a bit shortly before the last write. Often only a later record proves it durable."""
    path = max((each for each in files.image if each.endswith(".wal")), key=_segment_number)
    last = _last_write(files, path)
    return _flip(files, path, last.start - draw.log_uniform(1, last.start), draw, beside=last)


KINDS: Final = (lose, lose, shorten, shorten, lengthen, mix_up, mix_up, garble, garble_recent_write)


def _flip(files: Files, path: str, offset: int, draw: Stream, beside: range) -> str:
    if offset not in beside:
        data = bytearray(files.read(path))
        data[offset] ^= 1 << draw.below(8)
        files.image[path] = bytes(data)
    return f"a flipped bit in {path} at byte {offset}"


def _last_write(files: Files, path: str) -> range:
    """Return the offsets of the last complete write of a segment. Damage there may look torn."""
    if not path.endswith(".wal"):
        return range(0)
    scan = _scan(files, path)
    last = scan.batches[-1]
    return range((last.end if scan.sealed else last.start).offset, scan.end.offset)


def _scan(files: Files, path: str) -> wal.Scan:
    data = files.read(path)
    owner = decode_identity(files.read(IDENT), IDENT)
    header = wal.decode_segment_header(data, owner, path)
    seed = wal.segment_seed(header.segment, owner.dir_uuid)
    return wal.scan_segment(data, seed, header.previous_batch, path)


def _segment_number(path: str) -> str:
    return path.rpartition("-")[2]


def _used(image: Image) -> list[str]:
    """Return the files that a recovery may read."""
    return [path for path in image if path.endswith((".wal", ".snap")) or path in (IDENT, *SLOT_NAMES)]


def _pick(image: Image, draw: Stream) -> str:
    """Return the newest segment, an older one, one of the last two snapshots, or a small file."""
    segments = sorted((path for path in image if path.endswith(".wal")), key=_segment_number)
    snapshots = [path for path in image if path.endswith(".snap")]
    groups = (segments[-1:], segments[:-1], snapshots[-2:], [IDENT, *SLOT_NAMES])
    return draw.choice(draw.choice([group for group in groups if group]))
