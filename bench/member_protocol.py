"""How benchmarks control their member processes: one JSON object a line on stdin and stdout."""

import json
import subprocess
import sys
from collections.abc import AsyncIterator, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import trio

FOLDER = Path(__file__).parent

DASHBOARD_TOKEN = "the token of the benchmark"


class Member:
    """A member process. `ask` sends a command and returns the answer."""

    def __init__(self, script: str, arguments: list[str], python: str = sys.executable) -> None:
        command = [python, str(FOLDER / script), *arguments]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(self, do: str, **arguments: Any) -> dict[str, Any]:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(json.dumps({"do": do, **arguments}) + "\n")
        self.process.stdin.flush()
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError(f"member {self.process.pid} ended with {self.process.wait()}")
        answer: dict[str, Any] = json.loads(line)
        return answer

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@contextmanager
def running(script: str, arguments: list[list[str]], python: str = sys.executable) -> Generator[list[Member]]:
    """Run a member for each list of arguments. They are killed at the end of the block."""
    members = [Member(script, each, python) for each in arguments]
    try:
        yield members
    finally:
        for member in members:
            member.kill()


async def commands() -> AsyncIterator[dict[str, Any]]:
    """Yield the commands that a member process receives on stdin."""
    async for line in trio.wrap_file(sys.stdin):
        yield json.loads(line)
