"""Provides the reads of the storage API for a dashboard.

Rows are the dicts of `quorker_core.jobs.queries`. An entry of a queue or schedule whose job was
removed is (id, None).
"""

from collections.abc import Awaitable, Callable
from typing import TypeAlias

from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, FAILED, PROCESSING, SUCCEEDED
from quorker_core.packing import Decoded

Read: TypeAlias = Callable[..., Awaitable[Decoded]]
Row: TypeAlias = dict[str, Decoded]
Entry: TypeAlias = tuple[str, Row | None]

DAYS: int = 7
HOURS: int = 24


class MonitoringApi:
    """Lists and counts jobs. A page begins at position `start` and has up to `count` rows, but at
    most 10,000. A row is a dict. The entries of queues and of the schedule are pairs of a job id
    and its row, or None if the job is missing."""

    def __init__(self, read: Read) -> None:
        self._read = read

    async def statistics(self) -> dict[str, int]:
        """Return the counts of the whole store, by name.

        `enqueued`, `processing`, `failed`, `awaiting` and `quarantined` count the jobs in these
        states, `queued` the entries of all queues, and `fetched` the leases. `jobs`, `queues` and
        `servers` are totals. `succeeded`, `deleted`, `scheduled`, `retries` and `recurring` come
        from counters and sets that your program must write. `limits` and `limited` concern only the
        limits of tasks. While the member has gaps in its history or cannot read it, the further
        count `uncertain` says by about how many jobs `failed` and `jobs` may be wrong.
        """
        return dict(await self._read("statistics"))

    async def queues(self) -> list[Row]:
        """Return the queues by name. Each has its `name`, `length`, the number of `fetched` jobs,
        and up to five entries in `first`."""
        rows = await self._read("queues", count=10_000)
        return [row | {"first": _entries(row["first"])} for row in rows]

    async def servers(self) -> list[Row]:
        """Return the workers that have called `announce_server`, by `server_id`. Each has its
        `worker_count` and `queues`, and `started_wt` and `heartbeat_wt` in milliseconds since the
        epoch."""
        return list(await self._read("servers"))

    async def job_details(self, job_id: str) -> Row | None:
        """Return all data of a job, its states newest first; None if it is missing."""
        row: Row | None = await self._read("job_details", job_id=job_id)
        return row

    # ------------------------------------------------------------------ pages

    async def enqueued_jobs(self, queue: str, start: int, count: int) -> list[Entry]:
        """Return a queue's entries from its head. `in_state` says if the job is still Enqueued.

        Args:
            queue: The name of the queue.
            start: How many jobs to skip.
            count: The largest number of jobs to return.
        """
        return _entries(await self._read("enqueued_jobs", queue=queue, start=start, count=count))

    async def fetched_jobs(self, queue: str, start: int, count: int) -> list[Entry]:
        """Return the jobs that were fetched and not acknowledged, with their `lease`.

        Args:
            queue: The name of the queue.
            start: How many jobs to skip.
            count: The largest number of jobs to return.
        """
        return _entries(await self._read("fetched_jobs", queue=queue, start=start, count=count))

    async def scheduled_jobs(self, start: int, count: int) -> list[Entry]:
        """Return the jobs in the set `schedule` and the delayed jobs of tasks, the soonest
        first."""
        return _entries(await self._read("scheduled_jobs", start=start, count=count))

    async def processing_jobs(self, start: int, count: int) -> list[Row]:
        """Return running jobs, the longest running first."""
        return await self._page(PROCESSING, start, count, newest_first=False)

    async def awaiting_jobs(self, start: int, count: int) -> list[Row]:
        """Return continuations, the longest waiting first, each with its `parent` and the parent's
        state."""
        return await self._page(AWAITING, start, count, newest_first=False)

    async def succeeded_jobs(self, start: int, count: int) -> list[Row]:
        """Return succeeded jobs, the newest first."""
        return await self._page(SUCCEEDED, start, count, newest_first=True)

    async def failed_jobs(self, start: int, count: int) -> list[Row]:
        """Return failed jobs, the newest first."""
        return await self._page(FAILED, start, count, newest_first=True)

    async def deleted_jobs(self, start: int, count: int) -> list[Row]:
        """Return deleted jobs, the newest first."""
        return await self._page(DELETED, start, count, newest_first=True)

    # ------------------------------------------------------------------ counts

    async def scheduled_count(self) -> int:
        """Return the number of entries of `scheduled_jobs`. The state "Scheduled" alone does not
        count."""
        return int(await self._read("scheduled_count"))

    async def enqueued_count(self, queue: str) -> int:
        """Return the number of entries that wait in a queue, whatever the state of their jobs
        is."""
        return int((await self._read("queue_counts", queue=queue))[0])

    async def fetched_count(self, queue: str) -> int:
        """Return the number of jobs that were fetched from a queue and are still leased."""
        return int((await self._read("queue_counts", queue=queue))[1])

    async def processing_count(self) -> int:
        """Return the number of stored jobs in the state "Processing"."""
        return await self._count(PROCESSING)

    async def succeeded_list_count(self) -> int:
        """Return the number of stored jobs in the state "Succeeded"."""
        return await self._count(SUCCEEDED)

    async def failed_count(self) -> int:
        """Return the number of stored jobs in the state "Failed"."""
        return await self._count(FAILED)

    async def deleted_list_count(self) -> int:
        """Return the number of stored jobs in the state "Deleted"."""
        return await self._count(DELETED)

    async def awaiting_count(self) -> int:
        """Return the number of stored jobs in the state "Awaiting"."""
        return await self._count(AWAITING)

    async def counts_by_date(self, what: str) -> dict[str, int]:
        """Return the counters `stats:WHAT:DATE` of the last 7 UTC days by date, today first. `what`
        is "succeeded", "failed" or "deleted". Your program must write these counters."""
        return dict(await self._read("history", what=what, unit="day", count=DAYS))

    async def counts_by_hour(self, what: str) -> dict[str, int]:
        """Count like `counts_by_date`, for each of the last 24 hours, the current hour first."""
        return dict(await self._read("history", what=what, unit="hour", count=HOURS))

    # ------------------------------------------------------------------ inside

    async def _page(self, state: str, start: int, count: int, newest_first: bool) -> list[Row]:
        page = await self._read(
            "jobs_by_state", state=state, start=start, count=count, newest_first=newest_first
        )
        return list(page["rows"])

    async def _count(self, state: str) -> int:
        return int(await self._read("state_count", state=state))


def _entries(rows: Decoded) -> list[Entry]:
    return [(job_id, row) for job_id, row in rows]
