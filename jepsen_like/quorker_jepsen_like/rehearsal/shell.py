"""Runs commands: short ones to their end, and services in the background."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import trio

from quorker_jepsen_like.commands import Ran
from quorker_jepsen_like.waiting import poll

PATIENCE_SECONDS: Final = 300  # Only a failure waits this long, even on a very busy machine.
POLL_SECONDS: Final = 0.25


async def eventually[T](ask: Callable[[], Awaitable[T | None]], what: str) -> T:
    """Repeat a call until it returns a true value, and return that value. Raises `NotReached`."""

    async def ask_slowly() -> T | None:
        if not (answer := await ask()):
            await trio.sleep(POLL_SECONDS)
        return answer or None

    return await poll(ask_slowly, what, PATIENCE_SECONDS)


def _inherited() -> dict[str, str]:
    """Return this process's variables without those of quorker, with this Python first on the
    PATH."""
    found = {name: value for name, value in os.environ.items() if not name.startswith("QUORKER_")}
    return found | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}


class Shell:
    """Runs command lines through `fork_server`, and appends them with their output to
    `commands.log`."""

    def __init__(self, server: trio.Process, directory: Path) -> None:
        self._server = server
        self._directory = directory

    async def run(self, line: str, environment: Mapping[str, str]) -> Ran:
        assert self._server.stdin is not None
        out = self._directory / "command.out"
        err = self._directory / "command.err"
        request = {"line": line, "environment": environment, "out": str(out), "err": str(err)}
        await self._server.stdin.send_all(
            json.dumps(request | {"seconds": PATIENCE_SECONDS}).encode() + b"\n"
        )
        began = trio.current_time()
        ran = Ran(int(await self.answer()), out.read_text(errors="replace"), err.read_text(errors="replace"))
        with (self._directory / "commands.log").open("a") as log:
            seconds = trio.current_time() - began
            print(f"$ {line}\n{ran.out[:2000]}{ran.err}[exit code {ran.code}, {seconds:.1f} s]", file=log)
        return ran

    async def answer(self) -> bytes:
        assert self._server.stdout is not None
        line = b""
        while not line.endswith(b"\n"):
            data = await self._server.stdout.receive_some()
            assert data, "the fork server has ended"
            line += data
        return line


@asynccontextmanager
async def open_shell(directory: Path) -> AsyncGenerator[Shell]:
    server = await trio.lowlevel.open_process(
        [sys.executable, "-m", f"{__package__}.fork_server"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=_inherited(),
        start_new_session=True,
    )
    try:
        shell = Shell(server, directory)
        await shell.answer()
        yield shell
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        with trio.CancelScope(shield=True):
            await server.wait()


class Service:
    """Runs a `quorker` command in the background, and appends its output to `log`. `program` calls
    `run_member`."""

    def __init__(self, program: Sequence[str], line: str, environment: Mapping[str, str], log: Path) -> None:
        self.line = line
        self._log = log
        with log.open("ab") as file:
            self._offset = file.tell()
            self._process = subprocess.Popen(
                [*program, str(os.getpid()), *shlex.split(line)[1:]],
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                env=_inherited() | dict(environment),
                start_new_session=True,
            )

    async def wait_printed(self, text: str) -> None:
        async def has_printed() -> bool:
            code = self._process.poll()
            output = (await trio.Path(self._log).read_bytes())[self._offset :].decode(errors="replace")
            assert text in output or code is None, f"`{self.line}` ended with exit code {code}:\n{output}"
            return text in output

        await eventually(has_printed, f"`{self.line}` prints {text!r}")

    async def stop(self) -> None:
        """Stop the command with SIGTERM, and check its exit code."""
        self._process.terminate()
        code = await trio.to_thread.run_sync(self._process.wait, PATIENCE_SECONDS)
        assert code == 0, f"`{self.line}` stopped with exit code {code}"

    def destroy(self) -> None:
        if self._process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
