"""Defines the units of simulated time, in nanoseconds.

They are not in `kernel.py`, because the dashboard draws stories without simpy.
"""

from typing import Final

US: Final = 1_000
MS: Final = 1_000_000
SECOND: Final = 1_000_000_000
