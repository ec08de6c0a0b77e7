"""A change of many jobs keeps the order of each ordered key, however the jobs are selected."""

from itertools import product

import pytest

from quorker import Rejected
from quorker.admin import bulk, paged_change
from quorker.admin.changes import CANCEL, DELETE, REQUEUE, RESTORE
from quorker.admin.reads import run
from quorker.admin.search_language import read_search
from quorker_core.jobs.commands import catalogue as c
from tests.app.admin.test_audit import refuse
from tests.app.admin.test_bulk import change_all_found

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def small_pages(monkeypatch, autojump_clock):
    for name in ("PAGE_ROWS", "ROWS_AT_A_TIME", "IN_FLIGHT_MAX"):
        monkeypatch.setattr(bulk, name, 3)
    monkeypatch.setattr(paged_change, "PAGE_JOBS", 3)


async def enqueue(connection, keys):
    jobs = [c.NewJob("book", start=c.StartOptions(key, ordered="hold")) for key in keys]
    return await connection.submit(c.EnqueueJobs(tuple(jobs)))


async def by_id(connection, verb, search, ids):
    return bulk.BulkStep.of(await bulk.change_jobs(connection, "ann", verb, dict.fromkeys(ids, ()))).changed


async def found(connection, verb, search, ids):
    return bulk.BulkStep.of(await change_all_found(connection, verb, search)).changed


async def in_steps(connection, verb, search, ids):
    return (await bulk.change_step(connection, "ann", verb, read_search(search, 0))).changed


async def at_once(connection, verb, search, ids):
    return await run(connection, bulk.change_matches("ann", verb, read_search(search, 0)))


@pytest.mark.parametrize(
    ("change", "verb"),
    [*product((by_id, found, in_steps), (RESTORE, REQUEUE)), (at_once, RESTORE)],
)
async def test_restored_ordered_jobs_keep_their_original_order(memory, change, verb):
    connection = memory.connect()
    ids = await enqueue(connection, "ab" * 5)
    await connection.submit(c.DeleteJobs(ids))
    assert await change(connection, verb, "state:deleted", ids[::-1]) == len(ids)
    assert [tuple(memory.store.ordered_keys[key]) for key in "ab"] == [ids[::2], ids[1::2]]


@pytest.mark.parametrize(
    ("change", "verb"), [(by_id, CANCEL), (found, CANCEL), (in_steps, CANCEL), (at_once, DELETE)]
)
async def test_no_job_starts_while_the_jobs_of_its_ordered_key_are_deleted(memory, change, verb):
    connection = memory.connect()
    ids = await enqueue(connection, "a" * 8)
    await connection.submit(c.RescheduleJob(ids[0], delay_ms=3_600_000))
    await connection.submit(c.Subscribe(("default",), 1))
    assert await change(connection, verb, "state:enqueued,scheduled", ids) == len(ids)
    assert {(job.state, job.deliveries) for job in memory.store.jobs.values()} == {("Deleted", 0)}


async def test_bulk_change_skips_the_later_jobs_of_an_ordered_key_after_a_failure(memory, monkeypatch):
    connection = memory.connect()
    ids = await enqueue(connection, "aab")
    await connection.submit(c.DeleteJobs(ids))
    refuse(monkeypatch, connection, c.RestoreJob, Rejected("store_full"))
    results = await bulk.change_jobs(connection, "ann", RESTORE, dict.fromkeys(ids, ()))
    assert [each.id for each in results if f"not tried: job {ids[0]}" in each.why] == [ids[1]]
