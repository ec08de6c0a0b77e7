"""Compares the outcomes of clients' enqueue calls with the jobs that a cluster holds."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from quorker.admin.search import JobSearch, search_page
from quorker.client.operations import ConnectionHost, run_operation
from quorker.demo.story import SETTLE_SECONDS, wait_settled
from quorker.demo.story import read_jobs as read_records
from quorker.demo.verdict import JobRecord
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection

EVERYTHING: Final = 1 << 31


@dataclass(slots=True)
class CallOutcomes:
    """Records the outcomes of the clients' enqueue calls. Each call has a number, which is also the
    tag of its job."""

    acknowledged: dict[str, int] = field(default_factory=dict[str, int])
    unknown: set[int] = field(default_factory=set[int])
    refused: set[int] = field(default_factory=set[int])


def judge_calls(asked: CallOutcomes, records: Mapping[str, JobRecord]) -> tuple[int, int]:
    """Return how many enqueue calls created more than one job, and how many jobs no call created.
    `records` has all jobs of the store."""
    made = Counter(int(tag) for record in records.values() for tag in record["tags"])
    possible = set(asked.acknowledged.values()) | asked.unknown
    ghosts = sum(number not in possible for number in made)
    swapped = sum(
        list(records[job_id]["tags"]) != [str(number)]
        for job_id, number in asked.acknowledged.items()
        if job_id in records
    )
    return sum(count > 1 for count in made.values()), ghosts + swapped


async def settled_jobs(addresses: Iterable[str], work_seconds: float = 0) -> dict[str, JobRecord]:
    """Wait until the cluster has finished its jobs, and return all of them. `work_seconds` is how
    long they may need by themselves."""
    async with open_client([*addresses], name="judge") as connection:
        await connection.query("clock", {}, consistency="linearizable")
        await wait_settled(connection, SETTLE_SECONDS + work_seconds)
        return await read_jobs(connection)


async def read_jobs(connection: Connection) -> dict[str, JobRecord]:
    """Return everything that the store knows of all its jobs."""
    rows, _ = await run_operation(search_page(JobSearch(), EVERYTHING), ConnectionHost(connection))
    records = await read_records(connection, [row.id for row in rows])
    return {job_id: record for job_id, record in records.items() if record is not None}
