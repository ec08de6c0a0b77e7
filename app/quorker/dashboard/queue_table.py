"""The queues as the overview and their own page list them: late ones first, paused ones last."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.rows import QueueRow
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection

LATE_MS: Final = 300_000  # as in the alert QuorkerQueueLate


@dataclass(frozen=True, kw_only=True)
class ShownQueue(QueueRow):
    late: bool


async def read_by_lateness(connection: Connection) -> list[ShownQueue]:
    """Each with the field `late`."""
    queues = [ShownQueue.of(row.reply, late=is_late(row)) for row in await run(connection, reads.queues())]
    return sorted(queues, key=lambda row: (row.paused, row.waiting_since_wt or float("inf"), row.name))


async def count_late(connection: Connection) -> int:
    return sum(map(is_late, await run(connection, reads.queues())))


def is_late(queue: QueueRow) -> bool:
    """Whether a job waits for too long, although nobody has paused the queue."""
    since_wt: int = queue.waiting_since_wt
    return since_wt > 0 and not queue.paused and wall_ms() - since_wt > LATE_MS
