"""Models a drive with a volatile write cache."""

from collections.abc import Mapping
from pathlib import Path
from random import Random
from typing import Final, TypeAlias

DRIVE_BYTES: Final = 512 << 20
BLOCK_BYTES: Final = 4096
SURVIVING_SHARES: Final = (0.0, 0.0, 0.5, 0.5, 0.9, 1.0)  # of the unflushed sectors; a cut draws one
# A commit block of ext4's journal begins with these bytes. A cut tears neither such a block nor
# the block with the superblock, because Linux 6.1 would refuse to mount the file system.
EXT4_COMMIT: Final = bytes.fromhex("c03b3998 00000002")
EXT4_MAGIC: Final = bytes.fromhex("53ef")
EXT4_MAGIC_AT: Final = 1080  # in the superblock, counted from the start of the drive
_ZEROS: Final = bytes(BLOCK_BYTES)

Blocks: TypeAlias = Mapping[int, bytes]
"""The contents of a drive by block number. Blocks of zeros are left out."""


class Drive:
    """Keeps writes in a cache until the next flush. A cut never tears one of its sectors."""

    def __init__(self, sector_bytes: int) -> None:
        self._sector_bytes = sector_bytes
        self.load({})

    def load(self, blocks: Blocks) -> None:
        self._durable = dict(blocks)
        self._visible = dict(blocks)
        self._unflushed: list[tuple[int, bytes]] = []

    def read(self, offset: int, size: int) -> bytes:
        return _read(self._visible, offset, size)

    def write(self, offset: int, data: bytes) -> None:
        self._unflushed.append((offset, data))
        _write(self._visible, offset, data)

    def flush(self) -> None:
        for offset, data in self._unflushed:
            _write(self._durable, offset, data)
        self._unflushed.clear()

    def after_cut(self, draw: Random) -> Blocks:
        """Return what a cut at this moment leaves: all flushed writes, and none, some or all
        sectors of the others."""
        blocks = dict(self._durable)
        share = draw.choice(SURVIVING_SHARES)
        for offset, data in self._unflushed:
            is_superblock = offset == 0 and data.startswith(EXT4_MAGIC, EXT4_MAGIC_AT)
            stays_whole = is_superblock or data.startswith(EXT4_COMMIT)
            unit = BLOCK_BYTES if stays_whole else self._sector_bytes
            for start in range(0, len(data), unit):
                if draw.random() < share:
                    _write(blocks, offset + start, data[start : start + unit])
        return blocks


def save_blocks(blocks: Blocks, path: Path) -> None:
    """Write a sparse image file, which `mount -o loop` accepts."""
    with path.open("wb") as file:
        file.truncate(DRIVE_BYTES)
        for number, block in blocks.items():
            file.seek(number * BLOCK_BYTES)
            file.write(block)


def _numbers(offset: int, size: int) -> range:
    return range(offset // BLOCK_BYTES, (offset + size - 1) // BLOCK_BYTES + 1)


def _read(blocks: Blocks, offset: int, size: int) -> bytes:
    whole = b"".join(blocks.get(number, _ZEROS) for number in _numbers(offset, size))
    start = offset % BLOCK_BYTES
    return whole[start : start + size]


def _write(blocks: dict[int, bytes], offset: int, data: bytes) -> None:
    numbers = _numbers(offset, len(data))
    before = blocks.get(numbers[0], _ZEROS)[: offset % BLOCK_BYTES]
    after = blocks.get(numbers[-1], _ZEROS)[offset + len(data) - numbers[-1] * BLOCK_BYTES :]
    whole = before + data + after
    for position, number in enumerate(numbers):
        block = whole[position * BLOCK_BYTES : (position + 1) * BLOCK_BYTES]
        if block == _ZEROS:
            blocks.pop(number, None)
        else:
            blocks[number] = block
