"""Enqueues a few jobs a second, and compares them with the ledger that the worker writes."""

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from typing import Final

import trio

from quorker.application import App
from quorker.demo.ledger import Execution
from quorker.demo.story import read_jobs
from quorker.demo.verdict import JobRecord, is_stuck
from quorker_core.errors import NotApplied, Rejected, Unknown
from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_jepsen_like.rehearsal.shell import eventually
from quorker_jepsen_like.waiting import NotReached
from quorker_transport.connection import Connection

PAUSE_SECONDS: Final = 0.3


class Load:
    """Enqueues plain, delayed, tenants' and ordered jobs. `acknowledged` has their ids in order.
    `forfeited` has the ids of those that may be lost, as the manual says."""

    def __init__(self, app: App) -> None:
        self.acknowledged: list[str] = []
        self.forfeited: set[str] = set()
        self.refused = 0
        task = app.tasks["deliver"]
        self._kinds = (task, task.using(delay=1), task.using(tenant="regular"), task.using(ordered="line"))

    async def run(self, stop: trio.Event) -> None:
        for number in count():
            if stop.is_set():
                return
            self.refused += 1
            with suppress(NotApplied, Unknown, Rejected):
                self.acknowledged.append((await self._kinds[number % len(self._kinds)].aenqueue(number)).id)
                self.refused -= 1
            await trio.sleep(PAUSE_SECONDS)

    async def wait_served(self) -> None:
        """Wait until the cluster has acknowledged a job that is enqueued after this call."""
        before = len(self.acknowledged)

        async def has_more() -> bool:
            return len(self.acknowledged) > before + 1

        await eventually(has_more, "the cluster accepts new jobs")

    @contextmanager
    def may_lose_jobs(self) -> Generator[None]:
        """Wrap a time whose jobs the manual gives up: from a backup until its cluster has stopped,
        or while a second cluster runs."""
        first = len(self.acknowledged)
        yield
        self.forfeited.update(self.acknowledged[first:])


async def read_ended(connection: Connection, ids: Sequence[str]) -> dict[str, JobRecord | None]:
    """Return the records of these jobs when all have ended, or when waiting seems useless."""
    records = await read_jobs(connection, ids)

    async def have_ended() -> bool:
        records.update(await read_jobs(connection, [each for each in ids if is_stuck(records[each])]))
        return not any(map(is_stuck, records.values()))

    with suppress(NotReached):
        await eventually(have_ended, "all jobs have ended")
    return records


def has_run(record: JobRecord | None, finished: Mapping[str, Sequence[Execution]]) -> bool:
    """Return whether the cluster says that the job has succeeded in a run that the ledger has. The
    job may have been deleted since."""
    if record is None:
        return False
    tokens = {run.fence for run in finished.get(record.id, ())}
    return any(entry.name == SUCCEEDED and entry.data.get("token") in tokens for entry in record.history)
