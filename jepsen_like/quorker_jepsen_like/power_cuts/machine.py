"""Starts the guest as a process without a network device, and kills it."""

import ctypes
import fcntl
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import trio

from quorker_jepsen_like.power_cuts.image import Image
from quorker_jepsen_like.power_cuts.virtio import DEVICE_ID

MEMORY: Final = "768M"
PR_SET_CHILD_SUBREAPER: Final = 36
PIPE_BYTES: Final = 1 << 20  # The guest's console never has to wait for the host.


class Console:
    """Reads and writes lines on the guest's terminal."""

    def __init__(self, output: int, keyboard: int) -> None:
        self._output = output
        self._keyboard = keyboard
        self._unfinished = b""
        self.is_closed = False
        os.set_blocking(output, False)

    async def wait_readable(self) -> None:
        await trio.lowlevel.wait_readable(self._output)

    def read_lines(self) -> list[str]:
        """Return the lines that the guest has completed. A line that a cut has torn is left out."""
        with suppress(BlockingIOError):
            while data := os.read(self._output, PIPE_BYTES):
                self._unfinished += data
            self.is_closed = True
        *lines, self._unfinished = self._unfinished.split(b"\n")
        return [line.decode(errors="replace") for line in lines]

    def write_line(self, line: str) -> None:
        os.write(self._keyboard, f"{line}\n".encode())


class Machine(NamedTuple):
    """Describes a running guest, which connects to one of the `listeners` for each drive."""

    console: Console
    listeners: list[socket.socket]
    process_group: int

    def kill(self) -> None:
        """Kill the kernel and its helpers. Each process of the guest is also one of the host."""
        os.killpg(self.process_group, signal.SIGKILL)


def kernel_command(
    image: Image, folder: Path, sockets: list[Path], variables: Mapping[str, str]
) -> list[str]:
    """Return the command line. It names all devices of the guest, and none of them is a network."""
    return [
        str(image.kernel),
        f"mem={MEMORY}",
        f"uml_dir={folder}",
        f"ubd0rc={image.root}",  # This device is read-only, and shared with other guests.
        "root=/dev/ubda",
        "ro",
        "init=/init",
        "quiet",
        "con=null",
        "con0=null,fd:2",
        "con1=fd:0,fd:1",
        *(f"virtio_uml.device={path}:{DEVICE_ID}" for path in sockets),
        *(f"{name}={value}" for name, value in variables.items()),
    ]


@contextmanager
def powered(image: Image, drives: int, variables: Mapping[str, str], kernel_log: Path) -> Generator[Machine]:
    """Run the guest with these environment variables. The end of the block kills it."""
    assert sys.platform == "linux"
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)  # This process inherits the guest's orphans.
    with ExitStack() as resources:
        folder = Path(resources.enter_context(tempfile.TemporaryDirectory()))
        sockets = [folder / f"{number}.socket" for number in range(drives)]
        listeners = [resources.enter_context(_listen(path)) for path in sockets]
        process = subprocess.Popen(
            # The kernel also ends if this process is killed.
            ["setpriv", "--pdeathsig", "KILL", *kernel_command(image, folder, sockets, variables)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=resources.enter_context(kernel_log.open("ab")),
            env={"PATH": os.environ["PATH"], "HOME": str(folder)},
            start_new_session=True,
        )
        resources.enter_context(process)
        resources.callback(_kill_group, process.pid)
        assert process.stdin is not None
        assert process.stdout is not None
        fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        yield Machine(Console(process.stdout.fileno(), process.stdin.fileno()), listeners, process.pid)


def _listen(path: Path) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen()
    return listener


def _kill_group(leader: int) -> None:
    """Kill the guest's processes and wait for them, so that their CPU time is counted."""
    os.killpg(leader, signal.SIGKILL)
    with suppress(ChildProcessError):
        while True:
            os.waitpid(-leader, 0)
