"""Notices when the runner itself stands still, as on an overloaded machine.

The runner's proxies carry all connections, so its stall is a partition that the file does not plan.
"""

from typing import Final

import trio

from quorker_jepsen_like.real.clients import CallLog
from quorker_jepsen_like.real.deployments.conclusions import BUSY_SECONDS

POLL_SECONDS: Final = 0.05


class StallWatch:
    """Tells each stall in the story of `record`. `longest` is in seconds, and 0 without a stall."""

    def __init__(self, record: CallLog) -> None:
        self.longest = 0.0
        self._record = record

    async def run(self) -> None:
        while True:
            due = trio.current_time() + POLL_SECONDS
            await trio.sleep_until(due)
            if (late := trio.current_time() - due) > BUSY_SECONDS:
                self.longest = max(self.longest, late)
                self._record.tell(f"The runner has stood still for {late:.1f} s, and with it all links.")
