"""Answers the Redis commands with which applications look into a queue through `channel.client`."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NoReturn

from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.messages import stored_queue
from quorker.contrib.celery import messages
from quorker_core.jobs.queries.rows import JobDetailRow, JobSummaryRow

PAGE_ROWS: Final = 500


class RedisCommands:
    """Stands in for the Redis client of a channel. pretalx calls `llen` when it starts, and
    Nautobot calls `lrange`."""

    def __init__(self, cluster: ClusterClient, prefix: str) -> None:
        self._cluster = cluster
        self._prefix = prefix

    def llen(self, name: str) -> int:
        """Return the number of messages that are ready in a queue."""
        waiting, _ = self._cluster.query("queue_counts", queue=stored_queue(self._prefix + name))
        return int(waiting)

    def lrange(self, name: str, start: int, end: int) -> list[bytes]:
        """Return the ready messages from `start` to `end`, which is included. As on Redis, the
        message that runs next comes last, and negative positions count from the end."""
        rows = [*self._rows(stored_queue(self._prefix + name))][::-1]
        found: list[bytes] = []
        for row in rows[start : end + 1 or None]:
            with suppress(ValueError):  # The job is not a message, or it is gone.
                found.append(messages.as_on_redis(self._cluster, self._args_of(row)))
        return found

    def _rows(self, queue: str) -> Iterator[JobSummaryRow]:
        start = 0
        while page := self._cluster.query("enqueued_jobs", queue=queue, start=start, count=PAGE_ROWS):
            start += len(page)
            yield from (JobSummaryRow.of(row) for _, row in page if row)

    def _args_of(self, row: JobSummaryRow) -> bytes:
        if row.args_size <= len(row.args):
            return row.args
        job = self._cluster.query("job_details", job_id=row.id)
        return JobDetailRow.of(job).args if job else b""

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"the broker is quorker, whose channel.client has llen() and lrange() but not the Redis command "
            f"{name!r}: open a connection to a Redis server for it"
        )
