"""Simulates the pipes of `os.pipe`, with which the threads and the signal handlers of a process
wake its `select` or its event loop. A pipe never leaves its process, so no fault strikes it."""

import errno
import io
import math
import os
import select
import stat
import struct
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final, NoReturn

from quorker_sim.programs.network.tcp import error_of
from quorker_sim.programs.processes.process import block_for, count_call, here
from quorker_sim.programs.time.standstill import POLLS
from quorker_sim.stack_engine.threads import has_turn, in_loop

CAPACITY_BYTES: Final = 64 << 10  # as on Linux
ATOMIC_BYTES: Final[int] = getattr(select, "PIPE_BUF", 512)  # A write of this size is never split.
WITH_STORED_FUNCTIONS: Final = ("multiprocessing.", "billiard.")
"""These packages keep the real `os.read` and `os.write` as defaults, so they need real pipes."""


@dataclass(slots=True)
class Pipe:
    """Holds the unread bytes, and the state of both ends by their events."""

    unread: bytearray = field(default_factory=bytearray)
    capacity: int = CAPACITY_BYTES
    descriptors: Counter[int] = field(default_factory=Counter[int])
    is_blocking: dict[int, bool] = field(default_factory=dict[int, bool])


class PipeEnd:
    """Is a descriptor for reading or for writing, as `event` says."""

    def __init__(self, pipe: Pipe, event: int) -> None:
        self.process = here()
        self.pipe = pipe
        self.event = event
        pipe.descriptors[event] += 1
        self.number = next(self.process.numbers)
        self.process.descriptors[self.number] = self

    def fileno(self) -> int:
        return self.number

    def dup(self) -> int:
        return PipeEnd(self.pipe, self.event).number

    def getblocking(self) -> bool:
        return self.pipe.is_blocking[self.event]

    def setblocking(self, flag: bool) -> None:
        self.pipe.is_blocking[self.event] = bool(flag)

    @property
    def _is_alone(self) -> bool:
        return not self.pipe.descriptors[EVENT_READ + EVENT_WRITE - self.event]

    @property
    def _space(self) -> int:
        return self.pipe.capacity - len(self.pipe.unread)

    def events(self) -> int:
        """Return `event` if its call would not wait."""
        is_ready = self.pipe.unread if self.event == EVENT_READ else self._space >= ATOMIC_BYTES
        return self.event if is_ready or self._is_alone else 0

    def next_change(self) -> float:
        return math.inf

    def _wait(self, event: int, is_ready: Callable[[], object]) -> None:
        async def wait() -> None:
            while not (is_ready() or self._is_alone):
                await self.process.sleep_until(math.inf)

        if event != self.event:
            raise error_of(errno.EBADF)
        count_call(POLLS)
        while not (is_ready() or self._is_alone):
            if not self.getblocking():
                raise error_of(errno.EAGAIN)
            block_for("a pipe", wait, None)

    def read(self, size: int) -> bytes:
        self._wait(EVENT_READ, lambda: self.pipe.unread or not size)
        data = bytes(self.pipe.unread[:size])
        del self.pipe.unread[:size]
        self._wake()
        return data

    def readinto(self, buffer: Any) -> int:
        return self.readv([buffer])

    def readv(self, buffers: Sequence[Any]) -> int:
        data = io.BytesIO(self.read(sum(memoryview(each).nbytes for each in buffers)))
        return sum(map(data.readinto, buffers))

    def writev(self, buffers: Sequence[Any]) -> int:
        return self.write(b"".join(buffers))

    def write(self, data: Any) -> int:
        content = bytes(memoryview(data))
        written = self._write_part(content)
        while self.getblocking() and written < len(content):
            written += self._write_part(content[written:])
        return written

    def _write_part(self, data: bytes) -> int:
        self._wait(EVENT_WRITE, lambda: self._space >= min(len(data), ATOMIC_BYTES))
        if self._is_alone:
            raise error_of(errno.EPIPE)
        self.pipe.unread += (part := data[: self._space])
        self._wake()
        return len(part)

    def ioctl(self, request: int, argument: Any = 0, mutates: bool = True) -> int | bytes:
        termios = import_module("termios")  # Windows lacks it.
        if request in (termios.FIOCLEX, termios.FIONCLEX):
            return 0
        if request not in (termios.FIONREAD, termios.FIONBIO):
            raise error_of(errno.ENOTTY)
        if isinstance(argument, int):
            raise error_of(errno.EFAULT)
        view = memoryview(argument.encode() if isinstance(argument, str) else argument).cast("B")
        is_in_place = mutates and not view.readonly
        buffer = view if is_in_place else bytearray(view)
        number = struct.pack("i", len(self.pipe.unread))[: len(buffer)]
        if request == termios.FIONREAD:
            buffer[: len(number)] = number
        else:
            self.setblocking(not any(buffer[: len(number)]))
        return 0 if is_in_place else bytes(buffer)

    def lseek(self, *_: int) -> NoReturn:
        raise error_of(errno.ESPIPE)

    def fstat(self) -> os.stat_result:
        return os.stat_result(
            (stat.S_IFIFO | 0o600, self.number, 0, 1, os.geteuid(), os.getegid(), 0, 0, 0, 0)
        )

    def close(self) -> None:
        self.process.descriptors.pop(self.number, None)
        self.pipe.descriptors[self.event] -= self.number >= 0
        self.number = -1
        self._wake()

    def _wake(self) -> None:
        if has_turn() and not self.process.is_dead:  # A finalizer may close the pipe after the run.
            in_loop(self.process.wake)


def _new_pipe(real: Any, /, *flags: int) -> Any:
    if sys._getframe(2).f_globals.get("__name__", "").startswith(WITH_STORED_FUNCTIONS):  # pyright: ignore[reportPrivateUsage]
        return real(*flags)
    pipe = Pipe(is_blocking=dict.fromkeys((EVENT_READ, EVENT_WRITE), not sum(flags) & os.O_NONBLOCK))
    return tuple(PipeEnd(pipe, event).number for event in (EVENT_READ, EVENT_WRITE))


def _on_flag(method: str, real: Any, number: int, /, *args: Any) -> Any:
    """Get or set a flag of a descriptor. A simulated one has only the flags for its methods."""
    if (found := here().descriptors.get(number)) is None:
        return real(number, *args)
    if hasattr(found, method):
        return getattr(found, method)(*args)
    return None if args else method == "getblocking"


PIPES: Final[dict[str, Callable[..., Any]]] = {
    **dict.fromkeys(("os:pipe", "os:pipe2"), _new_pipe),
    "os:get_blocking": partial(_on_flag, "getblocking"),
    "os:set_blocking": partial(_on_flag, "setblocking"),
    "os:get_inheritable": partial(_on_flag, "get_inheritable"),
    "os:set_inheritable": partial(_on_flag, "set_inheritable"),
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
