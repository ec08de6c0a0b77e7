"""Counts the calls that metrics cost for each job; the goal is at most 3 % of all.

    python bench/metrics_cost.py [jobs]

One member enqueues and runs jobs, one after the other and 100 at a time. Calls of Python and C
functions are counted, so the figures do not depend on the machine. Exit code 1 if the goal is
missed.
"""

import sys
import tempfile
from types import FrameType
from typing import Any, Final

import trio
from calls import CALLS, counted, run_jobs

from quorker import App

SHARE_MAX: Final = 0.03
COUNTING: Final = ("quorker_core/counts.py", "quorker_core/member/job_counts.py")
COUNTS_TOO: Final = ("_time_commit", "on_answer")
CLOCK: Final = "perf_counter"  # in quorker, only the metrics read this clock

app = App("cost", runs_in="trio")


@app.task
async def add(one: int, other: int) -> int:
    return one + other


class Calls:
    """Counts the function calls of this thread: `all` calls, and those that metrics cause."""

    def __init__(self) -> None:
        self.all = self.of_metrics = 0

    def __call__(self, frame: FrameType, event: str, called: Any) -> None:
        if event not in CALLS:
            return
        self.all += 1
        caller = frame.f_back if event == "call" else None
        reads_clock = (
            event == "c_call" and called.__name__ == CLOCK and "/quorker" in frame.f_code.co_filename
        )
        self.of_metrics += reads_clock or counts(frame) or (caller is not None and counts(caller))


def counts(frame: FrameType) -> bool:
    return frame.f_code.co_name in COUNTS_TOO or frame.f_code.co_filename.endswith(COUNTING)


async def measure(jobs: int, together: int) -> float:
    """Return the share of all function calls that metrics cause."""
    with tempfile.TemporaryDirectory() as directory:
        async with app.node(directory, workers=100):
            await run_jobs(add, together, together)
            calls = Calls()
            with counted(calls):
                await run_jobs(add, jobs, together)
    share = calls.of_metrics / calls.all
    print(
        f"{together:3} at a time: {calls.all / jobs:6.1f} calls for each job, "
        f"{calls.of_metrics / jobs:4.1f} of them for metrics ({share:.1%})"
    )
    return share


async def main(jobs: int) -> int:
    shares = [await measure(jobs, together) for together in (1, 100)]
    if max(shares) > SHARE_MAX:
        print(f"missed: the goal is at most {SHARE_MAX:.0%}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(trio.run(main, int(sys.argv[1]) if len(sys.argv) > 1 else 2000))
