"""Keeps a record of what really ran, outside the cluster: one file for each process.

Each line is appended with one write, so a killed process loses none that it has written.
"""

import json
import os
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Literal, NamedTuple, Protocol, TypeAlias

Ending: TypeAlias = Literal["finished", "failed", "stopped", ""]

_STARTED: Final = "started"
_LEDGER_VARIABLE: Final = "QUORKER_DEMO_LEDGER"
_NODE_VARIABLE: Final = "QUORKER_DEMO_NODE"


class WhoRuns(Protocol):
    """Describes the attributes of the running job that the ledger records."""

    @property
    def id(self) -> str: ...
    @property
    def fence(self) -> int: ...
    @property
    def attempt(self) -> int: ...


class Execution(NamedTuple):
    """One run of a job. `ending` is "" when its process died. Times are wall times in seconds."""

    job_id: str
    fence: int
    attempt: int
    node: int
    started: float
    ended: float
    ending: Ending


class DemoLedger:
    """Appends the start and end of each job's run to this process's ledger file."""

    def __init__(self, directory: str, node: int) -> None:
        self._path = Path(directory) / f"{node}-{os.getpid()}.jsonl"
        self._node = node

    @contextmanager
    def execution(self, job: WhoRuns) -> Generator[None]:
        """Record that the job starts, and how the block ends."""
        job_id = job.id
        fence = job.fence
        attempt = job.attempt
        self._write(job_id, fence, attempt, _STARTED)
        try:
            yield
        except Exception:
            self._write(job_id, fence, attempt, "failed")
            raise
        except BaseException:
            self._write(job_id, fence, attempt, "stopped")
            raise
        self._write(job_id, fence, attempt, "finished")

    def _write(self, job_id: str, fence: int, attempt: int, what: str) -> None:
        line = json.dumps([job_id, fence, attempt, self._node, what, time.time()]) + "\n"
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        try:
            os.write(descriptor, line.encode())
        finally:
            os.close(descriptor)


def ledger_environment(directory: Path, node: int) -> dict[str, str]:
    """Return the environment variables that tell a member where to write its ledger file."""
    return {_LEDGER_VARIABLE: str(directory), _NODE_VARIABLE: str(node)}


def own_ledger() -> DemoLedger:
    """Return the ledger of this process, whose location comes from environment variables."""
    return DemoLedger(os.environ[_LEDGER_VARIABLE], int(os.environ[_NODE_VARIABLE]))


def read_ledger(directory: Path) -> list[Execution]:
    """Return the job runs in the ledger files of all processes, sorted by their start."""
    found: dict[tuple[str, int], Execution] = {}
    for path in sorted(directory.glob("*.jsonl")):
        for line in path.read_text().splitlines():
            _add(found, line)
    return sorted(found.values(), key=lambda execution: (execution.started, execution.fence))


def _add(found: dict[tuple[str, int], Execution], line: str) -> None:
    job_id, fence, attempt, node, what, at = json.loads(line)
    if what == _STARTED:
        found[job_id, fence] = Execution(
            job_id=job_id, fence=fence, attempt=attempt, node=node, started=at, ended=0.0, ending=""
        )
    else:
        found[job_id, fence] = found[job_id, fence]._replace(ended=at, ending=what)
