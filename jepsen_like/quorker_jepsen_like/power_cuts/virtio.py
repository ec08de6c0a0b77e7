"""Serves a virtio block device to User-mode Linux, so that the host sees each write and flush.

The guest sets the device up over a Unix socket, by the vhost-user protocol, and shares its memory.
It then puts requests into a queue in that memory, and *kicks* the host through a file descriptor.
The host carries them out, marks them as used, and *calls* the guest through another descriptor.
See "Split Virtqueues" and "Block Device" in the specification of virtio 1.1. This module implements
only what the kernel's drivers `virtio_uml` and `virtio_blk` need.
"""

import mmap
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, suppress
from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias

import trio

from quorker_jepsen_like.power_cuts.drive import DRIVE_BYTES

DEVICE_ID: Final = 2  # a block device
SECTOR_BYTES: Final = 512  # the unit of offsets
SEGMENTS_MAX: Final = 64  # of one request
_FEATURES: Final = 1 << 2 | 1 << 9 | 1 << 30 | 1 << 32  # SEG_MAX, FLUSH, PROTOCOL_FEATURES, VERSION_1
_PROTOCOL_FEATURES: Final = 1 << 5 | 1 << 9  # SLAVE_REQ, without which Linux 6.1 has no IRQ, and CONFIG
_CONFIG: Final = struct.pack("<QII", DRIVE_BYTES // SECTOR_BYTES, 0, SEGMENTS_MAX)
_HEADER: Final = struct.Struct("<III")  # the kind of a message, its flags and its size
_REPLY_FLAGS: Final = 0b101
_DESCRIPTOR: Final = struct.Struct("<QIHH")  # address, size, flags and next descriptor
_HAS_NEXT: Final = 1
_OK: Final = 0
_IO_ERROR: Final = 1


class Operation(IntEnum):
    READ = 0
    WRITE = 1
    FLUSH = 4


class Request(NamedTuple):
    """Describes a request of the guest. Only a write has `data`."""

    operation: Operation
    offset: int
    size: int
    data: bytes


CarryOut: TypeAlias = Callable[[Request], Awaitable[bytes | None]]
"""Returns the data of a read, no bytes for another request, or None for an I/O error."""


class _Message(IntEnum):
    GET_FEATURES = 1
    SET_MEM_TABLE = 5
    SET_VRING_NUM = 8
    SET_VRING_ADDR = 9
    SET_VRING_KICK = 12
    SET_VRING_CALL = 13
    GET_PROTOCOL_FEATURES = 15
    GET_CONFIG = 24


class Virtqueue:
    """Reads requests from the guest's memory, and writes the answers there. The addresses of the
    queue's three parts are offsets in `memory`."""

    def __init__(self, memory: mmap.mmap, size: int, descriptors: int, used: int, available: int) -> None:
        self._memory = memory
        self._size = size
        self._descriptors = descriptors
        self._used = used
        self._available = available
        self._served = 0  # This counts modulo 65,536, as the guest does.

    @property
    def has_request(self) -> bool:
        return self._number_at(self._available + 2) != self._served

    async def serve_request(self, carry_out: CarryOut) -> None:
        slot = self._served % self._size
        head = self._number_at(self._available + 4 + 2 * slot)
        header, *buffers, status = self._chain(head)
        answer = await carry_out(self._request(header, buffers))
        if answer:
            self._scatter(answer, buffers)
        self._memory[status.start] = _IO_ERROR if answer is None else _OK
        struct.pack_into("<II", self._memory, self._used + 4 + 8 * slot, head, len(answer or b"") + 1)
        self._served = (self._served + 1) % 65536
        # The guest may read this index at any time, and `pack_into` would first set it to zero.
        self._memory[self._used + 2 : self._used + 4] = self._served.to_bytes(2, "little")

    def _request(self, header: slice, buffers: list[slice]) -> Request:
        kind, _, sector = struct.unpack("<IIQ", self._memory[header])
        size = sum(each.stop - each.start for each in buffers)
        data = b"".join(self._memory[each] for each in buffers) if kind == Operation.WRITE else b""
        return Request(Operation(kind), sector * SECTOR_BYTES, size, data)

    def _scatter(self, data: bytes, buffers: list[slice]) -> None:
        start = 0
        for each in buffers:
            end = start + each.stop - each.start
            self._memory[each] = data[start:end]
            start = end

    def _chain(self, index: int) -> Iterator[slice]:
        flags = _HAS_NEXT
        while flags & _HAS_NEXT:
            place = self._descriptors + index * _DESCRIPTOR.size
            address, size, flags, index = _DESCRIPTOR.unpack_from(self._memory, place)
            yield slice(address, address + size)

    def _number_at(self, address: int) -> int:
        return int.from_bytes(self._memory[address : address + 2], "little")


class _Device:
    """Holds what the guest has said about the device. `resources` closes the descriptors."""

    def __init__(self, peer: socket.socket, resources: ExitStack) -> None:
        self._peer = peer
        self._resources = resources
        self._payloads: dict[int, bytes] = {}
        self._handles: dict[int, int] = {}
        self._kick_is_known = trio.Event()

    async def answer_messages(self) -> None:
        """Return when the guest has closed the socket."""
        while True:
            await trio.lowlevel.wait_readable(self._peer)
            header, handles, _, _ = socket.recv_fds(self._peer, _HEADER.size, 1)
            if not header:
                return
            kind, _, size = _HEADER.unpack(header)
            self._payloads[kind] = self._peer.recv(size) if size else b""  # It was sent with the header.
            for handle in handles:
                self._resources.callback(os.close, handle)
                self._handles[kind] = handle
            if kind == _Message.SET_VRING_KICK:
                self._kick_is_known.set()
            if reply := _reply_to(kind, self._payloads[kind]):
                self._peer.sendall(_HEADER.pack(kind, _REPLY_FLAGS, len(reply)) + reply)

    async def serve_queue(self, carry_out: CarryOut) -> None:
        await self._kick_is_known.wait()
        await self._wait_for_kick()
        queue = self._queue()
        while True:
            while queue.has_request:
                await queue.serve_request(carry_out)
                with suppress(ConnectionError):  # The rig notices itself that the guest has ended.
                    os.write(self._handles[_Message.SET_VRING_CALL], (1).to_bytes(8, "little"))
            await self._wait_for_kick()

    async def _wait_for_kick(self) -> None:
        kick = self._handles[_Message.SET_VRING_KICK]
        await trio.lowlevel.wait_readable(kick)
        os.read(kick, 8)

    def _queue(self) -> Virtqueue:
        regions, address, length, _, offset = struct.unpack_from(
            "<I4xQQQQ", self._payloads[_Message.SET_MEM_TABLE]
        )
        assert (regions, address) == (1, offset), "the guest's addresses are offsets in one file"
        memory = self._resources.enter_context(
            mmap.mmap(self._handles[_Message.SET_MEM_TABLE], offset + length)
        )
        (size,) = struct.unpack("<4xI", self._payloads[_Message.SET_VRING_NUM])
        descriptors, used, available = struct.unpack("<8xQQQ8x", self._payloads[_Message.SET_VRING_ADDR])
        return Virtqueue(memory, size, descriptors, used, available)


def _reply_to(kind: int, payload: bytes) -> bytes:
    if kind == _Message.GET_FEATURES:
        return struct.pack("<Q", _FEATURES)
    if kind == _Message.GET_PROTOCOL_FEATURES:
        return struct.pack("<Q", _PROTOCOL_FEATURES)
    if kind == _Message.GET_CONFIG:
        offset, size, _ = struct.unpack_from("<III", payload)
        return payload[:12] + _CONFIG[offset : offset + size].ljust(size, b"\0")
    return b""


async def serve_device(listener: socket.socket, carry_out: CarryOut) -> None:
    """Serve the first guest that connects, until this task is cancelled."""
    await trio.lowlevel.wait_readable(listener)
    with ExitStack() as resources:
        peer, _ = listener.accept()
        device = _Device(resources.enter_context(peer), resources)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(device.serve_queue, carry_out)
            with suppress(ConnectionError):
                await device.answer_messages()
