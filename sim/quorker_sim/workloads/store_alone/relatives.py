"""Draws jobs that refer to each other, for the move `end-relatives`.

Random commands seldom end a batch, its continuations and the holder of a unique key in one run. But
the answers about these jobs depend on other jobs, which may be stored elsewhere.
"""

from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import UNIQUE_HEADER
from quorker_sim.world.randomness import Stream

QUEUE: Final = "relatives"
TASKS: Final = ("task", "task", "report")
JOBS_MAX: Final = 8  # of one move
HOUR_MS: Final = 3_600_000


def draw_relatives(draw: Stream) -> list[c.Command]:
    """Return the commands that enqueue a batch with a chain and a callback, and a unique job."""

    def job() -> c.NewJob:
        return c.NewJob(
            draw.choice(TASKS), queue=QUEUE, tags=tuple(draw.sample(("red", "blue"), draw.below(3)))
        )

    chain = [
        job(),
        *(job()._replace(parent_id=f"#{number}", on="any") for number in range(draw.between(2, 4))),
    ]
    unique = job()._replace(
        unique_key=f"key {draw.below(1000)}", unique_ms=HOUR_MS, headers=((UNIQUE_HEADER, "shared"),)
    )
    callback = job()._replace(on="any")
    return [c.EnqueueBatch("relatives", (*chain, job()), (callback,)), c.EnqueueJobs((unique,))]
