"""A delete starts no job that it has selected, and its preview names what else it changes."""

from collections import Counter
from itertools import pairwise

import pytest

from quorker import Rejected
from quorker.admin import bulk, side_effects
from quorker.admin.changes import CANCEL, DELETE
from quorker.admin.delete_order import Selection, delete_rounds
from quorker.admin.reads import run
from quorker.admin.search import JobSearch
from quorker.admin.side_effects import Deletions, EffectGraph
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.rows import EffectRow
from tests.app.admin.test_bulk_ordered import at_once, by_id, in_steps

pytestmark = pytest.mark.trio

LATER = c.NewJob("export", delay_ms=3_600_000)
MAIL = c.NewJob("mail", on="any")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch, autojump_clock):
    for name in ("PAGE_ROWS", "ROWS_AT_A_TIME", "IN_FLIGHT_MAX"):
        monkeypatch.setattr(bulk, name, 3)


async def enqueue(connection, *jobs):
    return await connection.submit(c.EnqueueJobs(jobs))


async def pairs(connection):
    parents = await enqueue(connection, *[LATER] * 5)
    await enqueue(connection, *[MAIL._replace(parent_id=each) for each in parents])


async def chain(connection):
    await enqueue(connection, LATER, *[MAIL._replace(parent_id=f"#{at}") for at in range(7)])


async def batch_with_newer_jobs_than_its_callback(connection):
    batch_id, (first,), _ = await connection.submit(c.EnqueueBatch("import", (LATER,), (MAIL,)))
    await enqueue(connection, *[LATER._replace(batch_id=batch_id)] * 5)
    await connection.submit(c.DeleteJob(first))


def answer_as_the_previous_release(connection, monkeypatch):
    query = connection.query

    async def answer(name, args, **options):
        if name == "delete_effects":
            raise Rejected("invalid_input", f"query: {name!r} is not known here")
        return await query(name, args, **options)

    monkeypatch.setattr(connection, "query", answer)


@pytest.mark.parametrize("make", [pairs, chain, batch_with_newer_jobs_than_its_callback])
@pytest.mark.parametrize(("change", "verb"), [(by_id, DELETE), (in_steps, CANCEL), (at_once, DELETE)])
@pytest.mark.parametrize("is_old", [False, True])
async def test_no_selected_continuation_starts(memory, monkeypatch, make, change, verb, is_old):
    connection = memory.connect()
    await make(connection)
    ids = [job.id for job in memory.store.jobs.values() if job.state != "Deleted"]
    await connection.submit(c.Subscribe(("default",), 5))
    if is_old:
        answer_as_the_previous_release(connection, monkeypatch)
    assert await change(connection, verb, "state:scheduled,awaiting", ids) == len(ids)
    assert {(job.state, job.deliveries) for job in memory.store.jobs.values()} == {("Deleted", 0)}


@pytest.mark.parametrize("change", [by_id, in_steps])
async def test_worker_of_a_cancelled_job_takes_no_selected_job(memory, change):
    connection = memory.connect()
    ids = await enqueue(connection, *[c.NewJob("send")] * 9)
    await connection.submit(c.Subscribe(("default",), 2))
    assert await change(connection, CANCEL, "state:enqueued,processing", ids) == len(ids)
    assert [memory.store.jobs[each].deliveries for each in ids] == [1, 1] + [0] * 7


async def test_batch_starts_its_callback_only_with_its_last_job_on_any_page(memory, monkeypatch):
    monkeypatch.setattr(side_effects, "PAGE_ROWS", 2)
    connection = memory.connect()
    _, ids, _ = await connection.submit(c.EnqueueBatch("import", (LATER,) * 5, (MAIL,)))
    some, everything = [
        await run(connection, side_effects.preview(each, cancels=False)) for each in (ids[1:], ids)
    ]
    assert some.counts.text() == "also fails 1 batch"
    assert everything.counts.by_effect == Counter(started=1, batch=1)
    results = await bulk.change_jobs(connection, "ann", DELETE, dict.fromkeys(ids, ()))
    assert bulk.side_effects_of(results) == everything.counts


async def test_preview_of_a_member_of_the_previous_release_admits_that_it_is_incomplete(memory, monkeypatch):
    connection = memory.connect()
    parent, _ = await enqueue(connection, LATER, MAIL._replace(parent_id="#0"))
    answer_as_the_previous_release(connection, monkeypatch)
    found = await run(connection, side_effects.preview([parent], cancels=False))
    assert found.counts.text() == "also starts at least 1 continuation"


async def test_preview_of_the_first_matches_admits_that_the_others_may_fail_a_batch(memory):
    connection = memory.connect()
    await connection.submit(c.EnqueueBatch("import", (LATER,)))
    await enqueue(connection, LATER, LATER)
    search = JobSearch(states=("Scheduled",))
    first, everything = [
        await run(connection, side_effects.preview_search(search, count, cancels=False)) for count in (2, 10)
    ]
    assert everything.counts.text() == "also fails 1 batch"
    assert not first.counts.is_complete


@pytest.mark.parametrize("change", [in_steps, at_once])
async def test_later_page_leaves_an_older_job_that_the_delete_has_started(memory, change):
    connection = memory.connect()
    await enqueue(connection, *[c.NewJob("other")] * 20)
    job = c.NewJob("export")
    others = await enqueue(connection, *[job] * 3)
    batch = c.EnqueueBatch("import", (job,), (job._replace(on="any"),))
    batch_id, (first,), (callback,) = await connection.submit(batch)
    members = await enqueue(connection, *[job._replace(batch_id=batch_id)] * 3)
    await connection.submit(c.DeleteJob(first))
    assert await change(connection, DELETE, "state:enqueued task:export", ()) == len(others + members)
    assert memory.store.jobs.state_of(callback) == "Enqueued"


@pytest.mark.parametrize("change", [by_id, in_steps, at_once])
async def test_durable_job_is_not_woken_by_the_delete_of_its_chain(memory, monkeypatch, change):
    for name in ("PAGE_ROWS", "ROWS_AT_A_TIME"):
        monkeypatch.setattr(bulk, name, 1)
    connection = memory.connect()
    await connection.submit(c.Subscribe(("default",), 1, durable=(("flow", 1),)))
    (flow,) = await enqueue(connection, c.NewJob("flow"))
    lease = flow, memory.store.jobs[flow].token
    children = c.EnqueueJobs((LATER, MAIL._replace(parent_id="#0")))
    await connection.submit(c.WriteStep(*lease, c.StepRecord("enqueue#1", "command"), children))
    ids = [job.id for job in memory.store.jobs.values()]
    await connection.submit(c.WriteStep(*lease, c.StepRecord("result#1", "job", jobs=(ids[-1],))))
    await connection.submit(c.EndRun(*lease, "park", ("result#1",)))
    await change(connection, DELETE, "state:scheduled,awaiting", ids)
    jobs = memory.store.jobs
    assert [(jobs[each].state, jobs[each].states[-2].name) for each in ids] == [
        ("Deleted", "Awaiting"),
        ("Deleted", "Scheduled"),
        ("Deleted", "Awaiting"),
    ]


@pytest.mark.parametrize("change", [by_id, in_steps, at_once])
async def test_long_chain_does_not_start_the_older_callback_of_its_batch(memory, change):
    connection = memory.connect()
    batch_id, (first,), callbacks = await connection.submit(c.EnqueueBatch("import", (LATER,), (MAIL,)))
    links = [MAIL._replace(parent_id=f"#{at}", batch_id=batch_id) for at in range(20)]
    ids = [*callbacks, *await enqueue(connection, LATER, *links)]
    await connection.submit(c.DeleteJob(first))
    await connection.submit(c.Subscribe(("default",), 5))
    assert await change(connection, DELETE, "state:scheduled,awaiting", ids) == len(ids)
    assert {(job.state, job.deliveries) for job in memory.store.jobs.values()} == {("Deleted", 0)}


@pytest.mark.parametrize("is_in_batch", [False, True])
async def test_order_of_a_long_chain_follows_each_effect_only_a_few_times(monkeypatch, is_in_batch):
    ids = [f"{number:04}" for number in range(1000)]
    rows = {
        one: [EffectRow.of({"id": other, "cause_id": one, "effect": "started"})]
        for one, other in pairwise(ids)
    }
    if is_in_batch:
        rows["batch"] = [EffectRow.of({"id": "callback", "cause_id": "batch", "effect": "started"})]
        for each in ids:
            loss = EffectRow.of({"id": "batch", "cause_id": each, "effect": "batch", "pending": len(ids)})
            rows.setdefault(each, []).append(loss)
    followed = []
    follow = Deletions.add
    monkeypatch.setattr(Deletions, "add", lambda self, ids: followed.extend(ids) or follow(self, ids))
    selection = Selection(dict.fromkeys(ids, ("Awaiting",)), {}, effects=EffectGraph(rows))
    assert delete_rounds(selection) == [[each] for each in reversed(ids)]
    assert len(followed) < 30 * len(ids)
