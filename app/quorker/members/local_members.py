"""Runs a cluster of member processes on this machine.

Members never outlive the process that starts them: on Linux the kernel kills them, elsewhere their
standard input ends.
"""

import io
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final
lazy import ctypes

import trio

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError
lazy from quorker.cli import main

_PROGRAM: Final = (
    *(sys.executable, "-c"),
    "from quorker.members.local_members import run_member; raise SystemExit(run_member())",
)
_PR_SET_PDEATHSIG: Final = 1
_READ_BYTES: Final = 65536
_LOG_LINES_SHOWN: Final = 20
# A member is killed if it takes longer than this to stop. The last member cannot stop cleanly,
# because it has no majority.
_STOP_SECONDS: Final = 2.0


class MemberNotStarted(ConfigurationError):
    """This error means that a member's process exited before it listened. `code` is its exit code,
    and the message ends with its log."""

    def __init__(self, code: int, log: str) -> None:
        super().__init__(f"a member ended with exit code {code} before it listened\n{log}")
        self.code = code


class MemberProcess:
    """Controls the process of one member, which `start` creates. Methods that send a signal return
    at once; only `wait_ended` and `destroy` wait for the process to end."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        assert process.stdout is not None
        self.pid = process.pid
        self.ready_line = ""
        self._process = process
        self._log = log
        self._stdout = trio.lowlevel.FdStream(os.dup(process.stdout.fileno()))
        process.stdout.close()

    @classmethod
    async def start(
        cls,
        arguments: Sequence[str],
        log: Path,
        environment: Mapping[str, str],
        program: Sequence[str],
        subcommand: str = "node",
    ) -> MemberProcess:
        """Run `quorker node` in a new process, and return when the member listens. Its log is
        appended to `log`. With another `subcommand`, such as "worker", return when that has printed
        its first line. Raises `MemberNotStarted`.

        The process inherits the environment without QUORKER_ variables, plus `environment`, and
        dies with the calling thread. `program` is a command that calls `run_member`.
        """
        command = [*program, str(os.getpid()), subcommand, *arguments, "--stop-at-eof"]
        process = _popen(command, log, environment)
        member = cls(process, log)
        try:
            await member._wait_ready()
        except BaseException:
            await member.destroy()
            raise
        return member

    async def _wait_ready(self) -> None:
        """Wait for the first line of the member, which it prints when it listens."""
        line = b""
        while not line.endswith(b"\n"):
            data = await self._stdout.receive_some(_READ_BYTES)
            if not data:
                raise MemberNotStarted(self._process.wait(), last_lines(self._log))
            line += data
        self.ready_line = line.decode()

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def kill(self) -> None:
        """Send SIGKILL to this process only; its worker processes notice by themselves."""
        self._process.kill()

    def terminate(self) -> None:
        self._process.terminate()

    def pause(self) -> None:
        """Freeze the process with SIGSTOP. It keeps its connections and files."""
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    async def wait_ended(self) -> int:
        """Wait for the process, and return its exit code or the negative number of the signal that
        killed it. Only one task may wait."""
        while await self._stdout.receive_some(_READ_BYTES):
            pass
        return self._process.wait()

    async def destroy(self) -> int:
        """Kill the process group if the member still runs, and return the exit code. This call
        cannot be cancelled."""
        with trio.CancelScope(shield=True):
            if self._process.poll() is None:
                os.killpg(self.pid, signal.SIGKILL)
            self._process.wait()
            await self._stdout.aclose()
            if self._process.stdin is not None:
                self._process.stdin.close()
        return self._process.wait()


class LocalMembers:
    """Runs `count` member processes for `app` (MODULE:app), with data and logs in `directory`.

    `options` are added to the command line of each member. The members listen at `addresses`, or by
    default on free loopback ports.
    """

    def __init__(
        self,
        directory: Path,
        count: int,
        app: str,
        *,
        options: Sequence[str] = (),
        addresses: Sequence[str] = (),
        log_level: str = "warning",
    ) -> None:
        self.addresses = dict(zip(range(1, count + 1), addresses or free_addresses(count), strict=True))
        self.directory = directory
        self._app = app
        self._options = tuple(options)
        self._log_level = log_level
        self._processes: dict[int, MemberProcess] = {}

    def __getitem__(self, node: int) -> MemberProcess:
        """Return the process of a member that has been started and not yet stopped."""
        return self._processes[node]

    @property
    def running(self) -> list[int]:
        return sorted(node for node, process in self._processes.items() if process.is_running)

    def data_path(self, node: int) -> Path:
        return self.directory / f"n{node}"

    async def start(self, node: int) -> None:
        """Start or restart a member, and return when it listens. Raises `MemberNotStarted`."""
        self._processes[node] = await MemberProcess.start(
            self.arguments(node), self.log_path(node), self.environment(node), self.program(node)
        )

    async def start_all(self) -> None:
        async with trio.open_nursery() as nursery:
            for node in self.addresses:
                nursery.start_soon(self.start, node)

    async def kill(self, *nodes: int) -> None:
        """Send SIGKILL to the given members at once, and wait until they have ended."""
        for node in nodes:
            self._processes[node].kill()
        for node in nodes:
            await self._reap(node)

    async def stop(self, node: int) -> int:
        """Stop a member with SIGTERM, and return its exit code."""
        self._processes[node].terminate()
        await self._processes[node].wait_ended()
        return await self._reap(node)

    async def stop_all(self) -> None:
        """Stop all members, and kill any member that does not stop in time. This call cannot be
        cancelled."""
        with trio.CancelScope(shield=True):
            for node in self.running:
                self._processes[node].terminate()
                self._processes[node].resume()
            with trio.move_on_after(_STOP_SECONDS):
                for node in self.running:
                    await self._processes[node].wait_ended()
            for node in list(self._processes):
                await self._reap(node)

    async def _reap(self, node: int) -> int:
        return await self._processes.pop(node).destroy()

    def logs(self) -> str:
        """Return the last lines of every member's log."""
        paths = {node: self.log_path(node) for node in self.addresses if self.log_path(node).exists()}
        return "\n".join(f"--- node {node}\n{last_lines(path)}" for node, path in paths.items())

    def log_path(self, node: int) -> Path:
        return self.directory / f"n{node}.log"

    def seen_by(self, node: int) -> Mapping[int, str]:
        """Return the addresses at which the member `node` reaches all members, by id."""
        return self.addresses

    def arguments(self, node: int) -> list[str]:
        members = ",".join(f"{number}={address}" for number, address in self.seen_by(node).items())
        return [
            *(self._app, "--id", str(node), "--data", str(self.data_path(node))),
            *("--listen", self.addresses[node], "--members", members, "--profile", "fast"),
            # The directories share one folder, so members can safely start one by one.
            *("--no-rejoin-if-empty", "--log-level", self._log_level, *self._options),
        ]

    def program(self, node: int) -> Sequence[str]:
        """Return the command that runs this member, without its arguments."""
        return _PROGRAM

    def environment(self, node: int) -> Mapping[str, str]:
        """Return the additional environment variables of this member."""
        return {}


def _popen(command: Sequence[str], log: Path, environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Start the process from this thread. Trio would use another thread, and the process dies with
    the thread that started it."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("QUORKER_")}
    with log.open("ab") as file:
        return subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=file,
            env=inherited | dict(environment),
            start_new_session=True,
        )


def last_lines(log: Path) -> str:
    return "\n".join(log.read_text(errors="replace").splitlines()[-_LOG_LINES_SHOWN:])


def run_member() -> int:
    """Run `quorker` in a new member process, after arranging that the process dies with its parent.
    Return the exit code."""
    _die_with(int(sys.argv.pop(1)))
    until_ready = _UntilReady(open(sys.stdout.fileno(), "wb", closefd=False))  # noqa: SIM115
    # Also keep the stream in a variable, so that it stays open while `print` still uses it.
    sys.stdout = until_ready
    return main()


class _UntilReady(io.TextIOWrapper):
    """Writes the member's first line, which says that it listens, to stdout. Later output goes to
    stderr, because nothing reads the pipe after that line."""

    def write(self, text: str, /) -> int:
        written = super().write(text)
        if "\n" in text:
            self.flush()
            sys.stdout = sys.stderr
        return written


def _die_with(starter: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != starter:
        raise SystemExit("the process that started this member is gone")
