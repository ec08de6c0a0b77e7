"""Starts and watches the process of a slice. This is the task that a Dask worker runs.

Dask cannot interrupt a task, so the launcher looks itself whether its search has stopped or gone.
"""

import os
import subprocess
import sys
import time
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Any, Final, NamedTuple

from quorker_sim.search.processes import EXIT_SECONDS
from quorker_sim.search.remote import slices
from quorker_sim.search.remote.project import unpack

_dask = import_module("distributed")  # Much of Dask has no type annotations.
SLOW_TOPIC: Final = "quorker-slow-runs"  # Its events have the key of a slice, and its number of records.
START_TOPIC: Final = "quorker-slice-starts"  # Its events have the key of a slice, and its worker's address.
# Dask fixes the hash seed, but each local process has another. Optimizing drops asserts.
NOT_INHERITED: Final = ("PYTHONHASHSEED", "PYTHONOPTIMIZE")
PROJECT: Final = "project"
LOOK_SECONDS: Final = 0.5
OUTPUT_BYTES: Final = 2_000
CLOSING: Final = ("closing", "closed")  # These are states of a worker.
# This shell kills its process group when its input closes, so also when the worker is killed.
GUARD: Final = ("sh", "-c", "read line; kill -9 0")
SERVE: Final = (sys.executable, "-P", "-c", f"from {slices.__name__} import serve; serve()")


class Launch(NamedTuple):
    """Holds what all slices of a search share."""

    stop_event: str  # the name of a Dask event
    variables: Mapping[str, str]
    slow_seconds: float
    may_hang: bool  # If so, a search that has stopped does not wait for a slow run.


class Outcome(NamedTuple):
    worker: str
    records: bytes = b""
    record_count: int = 0
    has_ended: bool = True  # whether all records are there
    exit_code: int | None = 0  # None if the launcher has given up the process
    seconds: float = 0.0  # of all tasks but the first
    output: str = ""  # the end of what the process has printed


def run_slice(launch: Launch, archive: bytes, order: bytes) -> Outcome:
    worker = _dask.get_worker()
    worker.log_event(START_TOPIC, [worker.get_current_task(), worker.contact_address])
    if _dask.Event(launch.stop_event).is_set():
        return Outcome(str(worker.name))
    with TemporaryDirectory(dir=worker.local_directory, ignore_cleanup_errors=True) as name:
        folder = Path(name).resolve()
        (folder / PROJECT).mkdir()
        if archive:
            unpack(archive, folder / PROJECT)
        for file, data in ((slices.ORDER, order), (slices.RECORDS, b""), (slices.TALLY, b"")):
            (folder / file).write_bytes(data)
        with (folder / "output").open("a+b") as output:
            with _started(folder, launch.variables, output) as process:
                exit_code = _watch(process, launch, folder, worker)
            output.seek(max(0, output.seek(0, os.SEEK_END) - OUTPUT_BYTES))
            printed = output.read().decode(errors="replace").strip()
        has_ended = (folder / slices.END).exists()
        return Outcome(
            str(worker.name),
            (folder / slices.RECORDS).read_bytes(),
            (folder / slices.TALLY).stat().st_size,
            has_ended,
            exit_code,
            float((folder / slices.END).read_text() or 0) if has_ended else 0.0,
            printed,
        )


@contextmanager
def _started(
    folder: Path, variables: Mapping[str, str], output: IO[bytes]
) -> Generator[subprocess.Popen[bytes]]:
    inherited = {name: value for name, value in os.environ.items() if name not in NOT_INHERITED}
    with subprocess.Popen(GUARD, stdin=subprocess.PIPE, process_group=0) as guard:
        process = subprocess.Popen(
            [*SERVE, folder],
            cwd=folder / PROJECT,
            env={**inherited, **variables},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            process_group=guard.pid,
        )
        try:
            yield process
        finally:
            (folder / slices.STOP).touch()
            _exit_code_within(process, EXIT_SECONDS)
            process.kill()
            process.wait()


def _exit_code_within(process: subprocess.Popen[bytes], seconds: float) -> int | None:
    with suppress(subprocess.TimeoutExpired):
        process.wait(seconds)
    return process.returncode


def _watch(process: subprocess.Popen[bytes], launch: Launch, folder: Path, worker: Any) -> int | None:
    """Return the exit code. Return None instead if the process has written all its records, or if
    the search has stopped during a slow run."""
    task = worker.state.tasks[worker.get_current_task()]
    stop = _dask.Event(launch.stop_event)
    count = 0
    progress_at = time.monotonic()
    told_at = time.monotonic()
    while _exit_code_within(process, LOOK_SECONDS) is None and not (folder / slices.END).exists():
        if task.state == "cancelled" or worker.status.name in CLOSING:
            raise _dask.Reschedule  # If the slice is wanted after all, a part of it must not count.
        now = time.monotonic()
        if count != (count := (folder / slices.TALLY).stat().st_size):
            progress_at = told_at = now
        if stop.is_set():
            (folder / slices.STOP).touch()
            if launch.may_hang and now - progress_at > launch.slow_seconds:
                break
        if now - told_at > launch.slow_seconds:
            told_at = now
            worker.log_event(SLOW_TOPIC, [task.key, count])
    return process.returncode
