"""Asks a real cluster what its unfinished jobs wait for, and ends that for the final checks."""

from contextlib import suppress
from typing import Final, NamedTuple

import trio

from quorker.admin.search import JobSearch, search_page
from quorker.client.operations import ConnectionHost, run_operation
from quorker.demo.story import read_jobs
from quorker.schedules import list_recurring
from quorker.worker.attempts import POSTPONE_MS_MAX
from quorker_core.errors import Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.rows import BlockerCode, BlockerRow
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED, FAILURES, PROCESSING, SCHEDULED
from quorker_core.jobs.schedules.commands import SLOT_HEADER
from quorker_jepsen_like.enqueues import EVERYTHING
from quorker_transport.connection import Connection

UNFINISHED: Final = JobSearch(states=(ENQUEUED, SCHEDULED, PROCESSING, AWAITING))


class WaitingJob(NamedTuple):
    """Describes an unfinished job. `slot_wt` is 0 unless a schedule has made it, and `blockers` has
    what holds it back, by its code."""

    id: str
    state: str
    slot_wt: int
    blockers: dict[BlockerCode, BlockerRow]

    @property
    def ahead(self) -> list[BlockerRow]:
        """Return the blockers that name another job or a batch."""
        return [row for row in self.blockers.values() if row.code in ("ordered", "parent", "batch")]

    @property
    def needs_operator(self) -> bool:
        """Return whether the job waits for a failed job or batch, or for a paused limit."""
        return "limit_paused" in self.blockers or any(row.state in FAILURES for row in self.ahead)

    def due_ms(self, now_wt: float) -> int:
        """Return how long the job may still wait for a time. A worker may put it off again and
        again, so that wait does not count down, which would look like progress."""
        least_ms = POSTPONE_MS_MAX if "postponed" in self.blockers else 0
        return max([least_ms, *(round(each.until_wt - now_wt) for each in self.blockers.values())])


async def waiting_jobs(connection: Connection) -> list[WaitingJob]:
    """Return the unfinished jobs, the oldest first."""
    rows, _ = await run_operation(search_page(UNFINISHED, EVERYTHING), ConnectionHost(connection))
    found: list[WaitingJob] = []
    for job_id, job in sorted((await read_jobs(connection, [row.id for row in rows])).items()):
        if job is not None and job.state in UNFINISHED.states:
            answer = await connection.query("job_blockers", {"job_id": job_id})
            held_by = map(BlockerRow.of, answer.value or ())
            blockers: dict[BlockerCode, BlockerRow] = {each.code: each for each in held_by}
            found.append(WaitingJob(job_id, str(job.state), int(job.headers.get(SLOT_HEADER, 0)), blockers))
    return found


async def pause_schedules(connection: Connection) -> list[str]:
    """Pause all schedules, and return their names."""
    schedules = await run_operation(list_recurring("linearizable"), ConnectionHost(connection))
    for each in schedules:
        await connection.submit(c.PauseRecurring(each.id, True, "end of the run", "judge"))
    return [each.id for each in schedules]


async def keep_ending_waits(connection: Connection) -> None:
    """Let each retry and delayed job run now, and delete the jobs that wait for a rate limit or
    for an operator, until cancelled."""
    while True:
        for job in await waiting_jobs(connection):
            await _end_wait(connection, job)
        await trio.sleep(1)


async def _end_wait(connection: Connection, job: WaitingJob) -> None:
    with suppress(Rejected):  # The job has moved on meanwhile.
        if "rate" in job.blockers or job.needs_operator:
            await connection.submit(c.DeleteJob(job.id, (job.state,)))
        elif job.state == SCHEDULED:
            await connection.submit(c.RequeueJob(job.id, (SCHEDULED,)))
