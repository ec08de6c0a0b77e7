"""Notices a program that spins, so that the simulated clock stands still.

Code takes no simulated time, so a loop that polls or reads the clock without ever waiting would
never end. Such a loop never returns to trio, where `quorker_sim.stack_engine.hangs` would see it.
So each process counts these calls, and starts again whenever time has passed. Counts give the same
verdict on each machine.

Other work is not counted. A thread that uses files, databases or its own locks pauses from time to
time, which also restarts the counts. The limits are far above what honest work does in one instant.
"""

from collections import Counter
from typing import Final

POLLS: Final = "calls that wait no time"
LOOKS: Final = "looks at a clock or a lock"  # Ordinary work makes many, such as one for each new record.
LIMITS: Final = {POLLS: 500_000, LOOKS: 5_000_000}


class Standstill:
    """Counts the calls of one process at the current instant."""

    def __init__(self) -> None:
        self._instant = 0.0
        self._counts = Counter[str]()

    def is_too_many(self, kind: str, now: float) -> bool:
        """Count a call of this kind, and return whether it exceeds the limit."""
        if now != self._instant:
            self._instant = now
            self._counts.clear()
        self._counts[kind] += 1
        return self._counts[kind] > LIMITS[kind]
