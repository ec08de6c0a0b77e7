"""Deleted jobs are restored singly and in bulk, in whatever order they are found."""

from collections import Counter
from contextlib import asynccontextmanager, nullcontext
from unittest.mock import DEFAULT, Mock

import pytest
import trio
import trio.testing

from quorker import JobNotFound, Rejected
from quorker.admin import bulk, paged_change, reads, side_effects
from quorker.admin.bulk import (
    BulkStep,
    change_jobs,
    change_matches,
    change_step,
    waiting_search,
)
from quorker.admin.changes import CANCEL, DELETE, RESTORE
from quorker.admin.found_jobs import open_found_jobs
from quorker.admin.paged_change import change_found
from quorker.admin.reads import run
from quorker.admin.search import search_page
from quorker.admin.search_language import read_search
from quorker.admin.side_effects import SideEffectCounts, preview
from quorker.cli.jobs import JOBS
from quorker.cli.resources import change_and_count
from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.commands.catalogue import (
    DeleteJob,
    DeleteJobs,
    EnqueueJobs,
    NewJob,
    RequeueJob,
    RestoreJob,
)
from tests.app.admin.test_audit import refuse, trail


def work(): ...


def test_deleted_job_and_its_continuation_are_restored_as_they_were(app, quorker):
    task = app.task(work)
    first = task.using(delay="30d").enqueue()
    second, due = first.then(task.call()), app.monitoring.job(first.id).summary.due
    assert not first.restore()
    first.delete()
    with pytest.raises(Rejected, match="parent_deleted"):
        second.restore()
    assert first.restore()
    assert [first.state(), second.state()] == ["Scheduled", "Awaiting"]
    assert app.monitoring.job(first.id).summary.due == due
    with pytest.raises(JobNotFound):
        app.job("0" * 13).restore()


def test_undoing_a_purge_does_not_restore_older_deletions(app, quorker):
    task = app.task(work)
    old = task.enqueue()
    old.cancel()
    quorker.advance(3600)
    jobs = app.enqueue_many([task.call() for _ in range(3)])
    assert app.queues.purge("default") == app.queues.restore("default", within="10m") == 3
    assert [job.state() for job in (old, *jobs)] == ["Deleted"] + ["Enqueued"] * 3
    assert [each.what.partition(" matching")[0] for each in app.monitoring.audit(operators_only=True)] == [
        "Restore: 3 jobs",
        "Delete: 3 jobs",
    ]
    assert [job.id for job in app.monitoring.jobs(search="-state:enqueued", queue="default,mail")] == [old.id]


@asynccontextmanager
async def finding(connection, search):
    rows, _ = await run(connection, search_page(search, 999))
    with open_found_jobs() as found:
        found.add(rows)
        yield found


async def change_all_found(connection, verb, text):
    """Change the matches of a search as the command line does, and return the outcomes."""
    results = []
    async with finding(connection, read_search(text, 0)) as found:
        await change_found(connection, "ann", verb, found, "all", results.append)
        assert sorted(each.id for each in results) == sorted(found), "each job has one outcome"
    return results


async def after_a_preview(connection, search):
    results = []
    async with finding(connection, search) as found:
        await change_found(connection, "ann", RESTORE, found, search.text, results.append)
    return BulkStep.of(results)


async def in_steps(connection, search):
    return await change_step(connection, "ann", RESTORE, search)


async def at_once(connection, search):
    return BulkStep(changed=await run(connection, change_matches("ann", RESTORE, search)))


@pytest.mark.trio
@pytest.mark.parametrize("page_rows", [2, 50])
@pytest.mark.parametrize("order", [iter, reversed])
@pytest.mark.parametrize("restore", [after_a_preview, in_steps, at_once])
async def test_deleted_chain_is_restored_with_all_its_jobs(
    memory, monkeypatch, autojump_clock, restore, order, page_rows
):
    monkeypatch.setattr(bulk, "PAGE_ROWS", page_rows)
    monkeypatch.setattr(bulk, "ROWS_AT_A_TIME", page_rows)
    monkeypatch.setattr(paged_change, "PAGE_JOBS", page_rows)
    connection, ids = memory.connect(), []
    for _ in range(7):
        ids += await connection.submit(EnqueueJobs((NewJob("send", b"", parent_id=ids[-1] if ids else ""),)))
    for job_id in order(ids):
        await connection.submit(DeleteJob(job_id))
    assert await restore(connection, read_search("state:deleted", 0)) == BulkStep(changed=7)
    assert [await run(connection, reads.job_state(each)) for each in ids] == ["Enqueued"] + ["Awaiting"] * 6
    assert (await trail(connection))[-1] == "ann: Restore: 7 jobs matching state:deleted"


async def child_of(connection, parent_id, on="success"):
    (job_id,) = await connection.submit(EnqueueJobs((NewJob("send", b"", parent_id=parent_id, on=on),)))
    return job_id


@pytest.mark.trio
@pytest.mark.parametrize("verb", [DELETE, CANCEL], ids=["delete", "cancel"])
async def test_bulk_delete_asks_for_continuations_once_per_page(memory, monkeypatch, verb):
    monkeypatch.setattr(bulk, "PAGE_ROWS", 100)
    connection = memory.connect()
    ids = await connection.submit(EnqueueJobs((NewJob("send", b""),) * 300))
    await child_of(connection, await child_of(connection, ids[0]))
    await child_of(connection, await child_of(connection, ids[-1], on="any"))
    expected = SideEffectCounts(Counter(deleted=2, started=1))
    assert (await run(connection, preview(ids, cancels=False))).counts == expected
    monkeypatch.setattr(connection, "query", query := Mock(wraps=connection.query))
    results = await change_jobs(connection, "ann", verb, dict.fromkeys(ids, ("Enqueued",)))
    assert BulkStep.of(results) == BulkStep(changed=300, side_effects=expected)
    names = Counter(call.args[0] for call in query.call_args_list)
    assert names == {"details_of_jobs": 3, "delete_effects": 4}  # one for the order


@pytest.mark.trio
async def test_bulk_delete_reports_a_continuation_that_is_added_meanwhile(memory, monkeypatch):
    monkeypatch.setattr(bulk, "PAGE_ROWS", 2)
    connection = memory.connect()
    ids = await connection.submit(EnqueueJobs((NewJob("send", b""),) * 6))
    submit = connection.submit

    async def adding(command, **options):
        if isinstance(command, DeleteJob) and command.job_id == ids[0]:
            await child_of(connection, ids[-1])
        return await submit(command, **options)

    monkeypatch.setattr(connection, "submit", adding)
    results = await change_jobs(connection, "ann", DELETE, dict.fromkeys(ids, ()))
    assert BulkStep.of(results) == BulkStep(changed=6, side_effects=SideEffectCounts(Counter(deleted=1)))


@pytest.mark.trio
@pytest.mark.parametrize(("answers", "changed"), [(1, 0), (3, 2)])
async def test_bulk_delete_reports_each_job_if_the_continuations_cannot_be_read(
    memory, monkeypatch, answers, changed
):
    monkeypatch.setattr(paged_change, "PAGE_JOBS", 2)
    connection = memory.connect()
    ids = await connection.submit(EnqueueJobs((NewJob("send", b""),) * 5))
    query = Mock(wraps=connection.query, side_effect=[*[DEFAULT] * answers, NotApplied("no member answers")])
    monkeypatch.setattr(connection, "query", query)
    results = await change_all_found(connection, DELETE, "state:enqueued")
    assert BulkStep.of(results) == BulkStep(
        changed=changed, failed=(*ids[changed:],), error="not tried: no member answers"
    )


@pytest.mark.trio
@pytest.mark.parametrize("states", [(), ("Enqueued", "Awaiting")], ids=["any state", "expected states"])
@pytest.mark.parametrize("page_rows", [3, 500])
async def test_selected_jobs_that_are_deleted_with_their_parent_are_reported_as_changed(
    memory, monkeypatch, page_rows, states
):
    monkeypatch.setattr(bulk, "PAGE_ROWS", page_rows)
    connection = memory.connect()
    ids = [*await connection.submit(EnqueueJobs((NewJob("send", b""),)))]
    for _ in range(100):
        ids.append(await child_of(connection, ids[-1]))
    results = await change_jobs(connection, "ann", DELETE, dict.fromkeys(ids[:-1], states))
    assert [each.ending for each in results] == ["changed"] * 100
    assert (await trail(connection))[-1].startswith("ann: Delete (also deleted 1 continuation): 100 jobs")


@pytest.mark.trio
@pytest.mark.parametrize("trouble", ["requeued", "no leader", "no answer"])
async def test_selected_continuation_counts_as_changed_only_if_it_is_seen_deleted(
    memory, monkeypatch, trouble
):
    monkeypatch.setattr(bulk, "PAGE_ROWS", 1)
    connection = memory.connect()
    (parent,) = await connection.submit(EnqueueJobs((NewJob("send", b""),)))
    child = await child_of(connection, parent)
    submit = connection.submit

    async def disturbed(command, **options):
        if isinstance(command, DeleteJob) and (command.job_id, trouble) == (parent, "requeued"):
            await submit(RequeueJob(child))
        if isinstance(command, DeleteJob) and (command.job_id, trouble) == (child, "no leader"):
            raise NotApplied(trouble)
        if isinstance(command, DeleteJob) and (command.job_id, trouble) == (child, "no answer"):
            raise Unknown(trouble)
        return await submit(command, **options)

    monkeypatch.setattr(connection, "submit", disturbed)
    results = await change_jobs(connection, "ann", DELETE, {parent: (), child: ("Awaiting",)})
    assert [each.why for each in results[1:]] == ["it is Enqueued" if trouble == "requeued" else trouble]
    assert BulkStep.of(results).changed == 1
    if trouble == "no leader":
        assert f"(also deleted 1 continuation): job {parent}" in (await trail(connection))[-1]
    if trouble == "no answer":
        assert "(outcome unknown for 1): 2 jobs" in (await trail(connection))[-1]


@pytest.mark.trio
@pytest.mark.parametrize(("count", "is_complete"), [(3, True), (4, False)])
async def test_count_of_continuations_admits_that_it_is_incomplete(memory, monkeypatch, count, is_complete):
    monkeypatch.setattr(side_effects, "EFFECTS_MAX", 3)
    connection = memory.connect()
    ids = await connection.submit(EnqueueJobs((NewJob("send", b""),)))
    for _ in range(count):
        await child_of(connection, ids[0])
    assert (await run(connection, preview(ids, cancels=False))).counts == SideEffectCounts(
        Counter(deleted=3), is_complete
    )


@pytest.mark.trio
async def test_refusal_of_a_bulk_change_is_raised(memory, monkeypatch):
    connection = memory.connect()
    await connection.submit(EnqueueJobs((NewJob("send", b""),) * 3))
    assert await run(connection, change_matches("ann", DELETE, waiting_search("default", (), ""))) == 3
    await connection.submit(EnqueueJobs((NewJob("send", b""),)))
    refuse(monkeypatch, connection, DeleteJobs | RestoreJob, Rejected("bad_command"))
    with pytest.raises(Rejected, match="bad_command"):
        await run(connection, change_matches("ann", DELETE, waiting_search("default", (), "")))
    with pytest.raises(Rejected, match="bad_command"):
        await at_once(connection, read_search("state:deleted", 0))
    assert len(await trail(connection)) == 1


@pytest.mark.trio
async def test_interrupted_change_counts_the_jobs_whose_answer_is_missing(memory, monkeypatch, capsys):
    connection = memory.connect()
    ids = await connection.submit(EnqueueJobs((NewJob("send", b""),) * 100))
    submit, sent = connection.submit, []

    async def answering_ten(command, **options):
        result = await submit(command, **options)
        if isinstance(command, DeleteJob):
            sent.append(command)
            if len(sent) > 10:
                await trio.sleep_forever()
        return result

    async def apply(_, note):
        async with finding(connection, read_search("state:enqueued", 0)) as found:
            return await change_found(connection, "ann", DELETE, found, "all", note)

    monkeypatch.setattr(connection, "submit", answering_ten)
    client = Mock(output="table", connect=lambda **_: nullcontext())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(change_and_count, client, JOBS, "deleted", len(ids), apply)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert [await run(connection, reads.job_state(each)) for each in ids].count("Deleted") == 74
    assert (await trail(connection))[-1] == "ann: Delete: 74 jobs (outcome unknown for 64) matching all"
    assert "deleted 10 of 100 jobs, and the outcome is unknown for 64 more" in capsys.readouterr().err


@pytest.mark.trio
async def test_interrupted_purge_records_how_far_it_has_got(memory, monkeypatch):
    monkeypatch.setattr(bulk, "PAGE_ROWS", 2)
    connection, progress = memory.connect(), Mock(side_effect=[None, KeyboardInterrupt])
    await connection.submit(EnqueueJobs((NewJob("send", b""),) * 7))
    with pytest.raises(KeyboardInterrupt):
        await run(connection, change_matches("ann", DELETE, waiting_search("default", (), ""), progress))
    assert (await trail(connection))[-1].startswith("ann: Delete: 4 jobs (at least, then interrupted)")
