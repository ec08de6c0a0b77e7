"""Starts Python processes in advance, so that a member or worker starts when its file says so.

A standby imports quorker, prints a line, and waits for one line of JSON that says what it becomes.
"""

import json
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Final

from quorker.members.local_members import MemberProcess
from quorker_jepsen_like.real import machine

PROGRAM: Final = (sys.executable, "-c", f"from {__name__} import run; raise SystemExit(run())")
IMPORTED: Final = (
    "quorker.cli.node",
    "quorker.cli.worker",
    "quorker_jepsen_like.real.agent",
    "quorker_jepsen_like.real.deployments.jobs",
)


class Standby(MemberProcess):
    """Controls a process that waits until `become` is called."""

    @classmethod
    async def prepared(cls, log: Path) -> Standby:
        standby = await cls.start((), log, {}, PROGRAM)
        assert isinstance(standby, Standby)
        return standby

    @property
    def was_killed(self) -> bool:
        return self._process.poll() == -signal.SIGKILL

    def become(self, command: Sequence[str], log: Path, environment: Mapping[str, str]) -> None:
        """Let the process run this command of `quorker`."""
        assert self._process.stdin is not None
        self._log = log
        self._process.stdin.write(json.dumps([command, str(log), environment]).encode() + b"\n")
        self._process.stdin.flush()

    async def wait_started(self) -> None:
        """Raises `MemberNotStarted` if the process ends instead."""
        await self._wait_ready()


def run() -> int:
    """This is the entry point of a standby."""
    for name in IMPORTED:
        import_module(name)
    print("waiting", flush=True)
    if not (line := sys.stdin.readline()):
        return 0
    command, log, environment = json.loads(line)
    os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND), sys.stderr.fileno())
    os.environ.update(environment)
    sys.argv[2:] = [*command, "--stop-at-eof"]
    return machine.run()
