"""Has the function that stands for each sync task of a deployment in a real worker process.

A process that is killed cannot record its end, and its worker may be frozen. So it holds a lock on
a file while it works, and the runner notes when that lock becomes free. This module imports little,
so that such a process starts soon.
"""

import os
import signal
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
lazy import fcntl  # Windows lacks this module.

from quorker.context import current_job
from quorker.demo.ledger import own_ledger

STORY_HAS_ENDED: Final = "story-has-ended"
END_POLL_SECONDS: Final = 0.5
WORKING: Final = "working-"  # The token of the job follows.


class AttemptFailed(Exception):
    """Tells the ledger, and the worker, that a fault ends an attempt."""


def work(orders: str, seconds: float, *, fails: bool, crashes: bool) -> None:
    """Take this time, and then end as the file says. After the story, succeed at once."""
    folder = Path(orders)
    done_at = time.monotonic() + seconds
    with _working(folder / f"{WORKING}{current_job.fence}"), own_ledger().execution(current_job):
        while not (folder / STORY_HAS_ENDED).exists():
            if (left := done_at - time.monotonic()) > 0:
                time.sleep(min(left, END_POLL_SECONDS))
            elif crashes:
                os.kill(os.getpid(), signal.SIGKILL)
            elif fails:
                raise AttemptFailed
            else:
                return


@contextmanager
def _working(path: Path) -> Generator[None]:
    """Keep a locked file at this path during the block. It has its lock before it has its name."""
    new = path.with_name(f"new-{path.name}")
    with new.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        new.rename(path)
        try:
            yield
        finally:
            path.unlink()


def newly_killed(folder: Path) -> Iterator[int]:
    """Yield the token of each job whose process has been killed since the last call."""
    for path in folder.glob(f"{WORKING}*"):
        with suppress(BlockingIOError, FileNotFoundError), path.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.unlink()
            yield int(path.name.removeprefix(WORKING))
