"""Lowers the sizes at which the App, the transport and the history split their work into pages,
parts or commands. A run has too few jobs to reach the real sizes. None of them may change what a
caller is told."""

from typing import Final

from quorker_sim.world.randomness import Stream

SMALL: Final = {
    # The oracles do not follow a batch that needs several commands, so five jobs must fit.
    "quorker.client.enqueueing.JOBS_PER_COMMAND_MAX": (5, 6),
    "quorker.batches.PAGE_ROWS": (1, 3),
    "quorker.results.PAGE_JOBS": (2, 16),
    "quorker.schedules.PAGE_ROWS": (1, 2),
    "quorker.admin.backups.RESUMED_AT_ONCE": (1, 2),
    "quorker.admin.bulk.PAGE_ROWS": (2, 8),
    "quorker.admin.bulk.ROWS_AT_A_TIME": (2, 8),
    "quorker.admin.bulk.IN_FLIGHT_MAX": (1, 3),
    "quorker.worker.large_value_sweep.PAGE_ROWS": (2, 8),
    "quorker_transport.client.coalescing.PARTS_MAX": (2, 3),
    "quorker_transport.client.job_waits.JOBS_PER_COMMAND_MAX": (1, 3),
    "quorker_transport.member.recalls.JOBS_AT_ONCE": (1, 2),
    "quorker_core.history.archive.WRITE_BYTES": (1, 8_000),
    "quorker_core.history.archive.COPY_RECORDS": (10, 24),
    "quorker_core.history.archive.COPY_BYTES": (8_000, 32_000),
    "quorker_core.history.backups.COPY_BYTES": (1, 600),
    # Each single record must fit, or its command would wait until the client repeats it.
    "quorker_core.history.recalls.RECALL_BYTES_MAX": (8_000, 12_000),
    "quorker_transport.lock_waits.TICKETS_MAX": (2, 4),
}
"""Maps each constant to the range of its small values."""


def small_sizes(seed: int) -> dict[str, object]:
    """Return the constants that this seed lowers, with their values."""
    draw = Stream(seed, "sizes of the App")
    share_ppm = draw.choice((0, 600_000, 900_000))
    return {name: draw.between(*SMALL[name]) for name in SMALL if draw.chance(share_ppm)}
