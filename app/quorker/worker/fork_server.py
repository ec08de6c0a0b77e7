"""Forks worker processes from a process that has imported the app (the option `preload`).

The worker itself cannot be forked, because it has threads, sockets and an event loop. The fork
server starts like any worker process and loads the app, but it runs no hooks and no jobs. For each
new process, the worker sends it the ends of four pipes through a socket: for orders, for replies,
for the bell and for the status. The fork server writes the id of the new process to the status
pipe, and later its exit code. The process keeps that pipe open too, so the worker sees its end in
any case.
"""

import gc
import os
import select
import signal
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

import trio

_NUMBER: Final = struct.Struct("=i")
UNKNOWN_EXIT_CODE: Final = 255  # The fork server died before the process did.


class Descriptors(NamedTuple):
    """The ends of the pipes that a forked process gets."""

    orders: int
    replies: int
    bell: int
    status: int


class ForkedProcess:
    """The worker's handle of a forked process, with the attributes and methods of `trio.Process`
    that the worker uses."""

    def __init__(
        self,
        pid: int,
        stdin: trio.lowlevel.FdStream,
        stdout: trio.lowlevel.FdStream,
        status: trio.lowlevel.FdStream,
    ) -> None:
        self.pid = pid
        self.stdin = stdin
        self.stdout = stdout
        self._status = status
        self._code: int | None = None

    def poll(self) -> int | None:
        """Return the exit code, or None if the process is running."""
        if self._code is None:
            with suppress(BlockingIOError):
                data = os.read(self._status.fileno(), _NUMBER.size)
                self._code = _NUMBER.unpack(data)[0] if data else UNKNOWN_EXIT_CODE
                self._status.close()
        return self._code

    async def wait(self) -> int:
        while (code := self.poll()) is None:
            await trio.lowlevel.wait_readable(self._status.fileno())
        return code


async def request_fork(requests: socket.socket, bell: int) -> ForkedProcess:
    """In the worker: return a new process from the fork server, which gets a copy of the descriptor
    `bell`. Raises `OSError`."""
    with ExitStack() as own:
        with ExitStack() as theirs:
            orders, stdin = _open_pipe(theirs, own)
            stdout, replies = _open_pipe(own, theirs)
            status, reported = _open_pipe(own, theirs)
            socket.send_fds(requests, [b"f"], Descriptors(orders, replies, bell, reported))
        await trio.lowlevel.wait_readable(status)
        data = os.read(status, _NUMBER.size)
        if not data:
            raise ChildProcessError("the fork server has ended")
        own.pop_all()
    return ForkedProcess(
        _NUMBER.unpack(data)[0],
        trio.lowlevel.FdStream(stdin),
        trio.lowlevel.FdStream(stdout),
        trio.lowlevel.FdStream(status),
    )


def _open_pipe(closes_reader: ExitStack, closes_writer: ExitStack) -> tuple[int, int]:
    reader, writer = os.pipe()
    closes_reader.callback(os.close, reader)
    closes_writer.callback(os.close, writer)
    return reader, writer


def serve_forks(descriptor: int, fork: Callable[[], int]) -> Descriptors:
    """In the fork server: fork for each request that arrives at this socket, and exit when the
    worker closes it. The function returns only in the forked processes."""
    statuses: dict[int, int] = {}  # the status pipes, by process id
    gc.freeze()  # A garbage collection would write to all objects, so forks could no longer share them.
    with ExitStack() as stack:
        requests = stack.enter_context(socket.socket(fileno=descriptor))
        exits = _watch_exits(stack)
        polling = select.poll()
        polling.register(requests, select.POLLIN)
        polling.register(exits, select.POLLIN)
        while True:
            if exits in dict(polling.poll()):
                os.read(exits, 4096)
                _report_exits(statuses)
            elif (pipes := _fork_once(requests, statuses, fork)) is not None:
                return pipes


def _watch_exits(stack: ExitStack) -> int:
    """Return a descriptor that becomes readable when a child exits, until the stack is closed."""
    reader, writer = _open_pipe(stack, stack)
    os.set_blocking(writer, False)
    stack.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(writer, warn_on_full_buffer=False))
    before = signal.signal(signal.SIGCHLD, lambda number, frame: None)
    stack.callback(signal.signal, signal.SIGCHLD, before or signal.SIG_DFL)
    return reader


def _fork_once(
    requests: socket.socket, statuses: dict[int, int], fork: Callable[[], int]
) -> Descriptors | None:
    sys.stderr.flush()  # Otherwise each new process would print the buffered text again.
    message, received, _, _ = socket.recv_fds(requests, 1, len(Descriptors._fields))
    if not message:
        os._exit(0)
    pipes = Descriptors(*received)
    if pid := fork():
        statuses[pid] = pipes.status
        _write_status(pipes.status, pid)
        os.close(pipes.orders)
        os.close(pipes.replies)
        os.close(pipes.bell)
        return None
    for status in statuses.values():
        os.close(status)
    os.setsid()
    os.set_inheritable(pipes.status, False)
    return pipes


def _report_exits(statuses: dict[int, int]) -> None:
    for pid in list(statuses):
        has_ended, how = os.waitpid(pid, os.WNOHANG)
        if has_ended:
            _write_status(statuses[pid], os.waitstatus_to_exitcode(how))
            os.close(statuses.pop(pid))


def _write_status(status: int, number: int) -> None:
    with suppress(BrokenPipeError):
        os.write(status, _NUMBER.pack(number))
