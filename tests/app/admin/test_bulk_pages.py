"""A change of the jobs that a search has found goes page by page, and reports each job truly."""

import json
import logging
import os
import sqlite3
import sys
from collections import Counter
from contextlib import closing, nullcontext, suppress
from unittest.mock import Mock

import pytest
import trio

from quorker import QuorkerError, Rejected
from quorker.admin import bulk, paged_change, reads, search
from quorker.admin.bulk import BulkStep
from quorker.admin.changes import CANCEL, DELETE, REQUEUE, RESTORE
from quorker.admin.found_jobs import FoundJobs
from quorker.admin.paged_change import change_found
from quorker.admin.reads import run
from quorker.admin.search_language import read_search
from quorker.admin.side_effects import SideEffectCounts, preview
from quorker.cli import resources
from quorker.cli.jobs import JOBS, print_matches
from quorker.cli.output import ProgressNotes
from quorker.client import audit
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.rows import JobSummaryRow
from tests.app.admin.test_audit import refuse, trail
from tests.app.admin.test_bulk import change_all_found, child_of, finding

pytestmark = pytest.mark.trio
JOB = c.NewJob("send", b"")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(paged_change, "PAGE_JOBS", 3)
    monkeypatch.setattr(bulk, "IN_FLIGHT_MAX", 1)
    monkeypatch.setattr(search, "ROWS_MAX", 3)


async def deleted_jobs(connection, count):
    ids = await connection.submit(c.EnqueueJobs((JOB,) * count))
    await connection.submit(c.DeleteJobs(ids))
    return list(ids)


@pytest.mark.parametrize("verb", [CANCEL, DELETE, REQUEUE, RESTORE], ids=lambda verb: verb.name)
async def test_change_holds_only_a_page_and_the_jobs_that_depend_on_each_other(memory, monkeypatch, verb):
    connection = memory.connect()
    ids = await connection.submit(c.EnqueueJobs((JOB,) * 20))
    ids += (await child_of(connection, ids[0], on="any"),)
    if not verb.deletes:
        await connection.submit(c.DeleteJobs(ids[::-1]))
    monkeypatch.setattr(bulk, "_apply_all", apply_all := Mock(wraps=bulk._apply_all))
    results = await change_all_found(connection, verb, "state:enqueued,awaiting,deleted")
    assert BulkStep.of(results) == BulkStep(changed=21)
    assert max(len(call.args[2].expected) for call in apply_all.call_args_list) == 3


async def test_requeued_jobs_keep_their_order_across_pages(memory):
    connection = memory.connect()
    ids = await deleted_jobs(connection, 8)
    await change_all_found(connection, REQUEUE, "state:deleted")
    assert [row.id for row in await run(connection, reads.enqueued_jobs("default"))] == ids


async def test_change_has_the_side_effects_of_its_preview_although_they_span_pages(memory):
    connection = memory.connect()
    _, ids, _ = await connection.submit(c.EnqueueBatch(name="batch", jobs=(JOB,) * 7))
    await child_of(connection, ids[0])
    async with finding(connection, read_search("state:enqueued", 0)) as found:
        announced = (await run(connection, preview(found, cancels=False))).counts
        (late,) = await connection.submit(c.EnqueueJobs((JOB,)))
        caused = await change_found(connection, "ann", DELETE, found, "all", lambda _: None)
    assert announced == caused == SideEffectCounts(Counter(batch=1, deleted=1))
    assert await run(connection, reads.job_state(late)) == "Enqueued"


async def test_job_is_restored_although_its_parent_comes_last(memory):
    connection = memory.connect()
    (parent,) = await connection.submit(
        c.EnqueueJobs((JOB._replace(start=c.StartOptions("a", ordered="hold")),))
    )
    child = await child_of(connection, parent)
    for job_id in (child, parent):
        await connection.submit(c.DeleteJob(job_id))
    assert BulkStep.of(await change_all_found(connection, RESTORE, "state:deleted")) == BulkStep(changed=2)
    assert (await trail(connection))[-1] == "ann: Restore: 2 jobs matching all"


async def test_continuation_that_had_succeeded_is_tried_only_once(memory, monkeypatch):
    connection = memory.connect()
    (parent,) = await connection.submit(c.EnqueueJobs((JOB,)))
    child = await child_of(connection, parent)
    for job_id in (parent, child):
        await connection.submit(c.FetchJobs(("default",), 1))
        await connection.submit(c.CompleteJob(job_id, memory.store.jobs[job_id].token))
    await connection.submit(c.DeleteJob(child))
    monkeypatch.setattr(connection, "submit", submit := Mock(wraps=connection.submit))
    (result,) = await change_all_found(connection, RESTORE, "state:deleted")
    assert "had succeeded" in result.why
    assert [type(call.args[0]) for call in submit.call_args_list] == [c.RestoreJob]


@pytest.mark.parametrize("kind", [c.LoadJobs, c.RequeueJob])
async def test_no_later_page_is_tried_once_the_cluster_stops_answering(memory, monkeypatch, kind):
    connection = memory.connect()
    ids = await deleted_jobs(connection, 9)
    submit = connection.submit

    async def failing(command, **options):
        if isinstance(command, kind) and ids[3] in repr(command):
            raise NotApplied("no leader")
        return await submit(command, **options)

    monkeypatch.setattr(connection, "submit", failing)
    results = await change_all_found(connection, REQUEUE, "state:deleted")
    assert [each.ending for each in results] == ["changed"] * 3 + ["failed"] * 6
    states = [await run(connection, reads.job_state(each)) for each in ids]
    assert states == ["Enqueued"] * 3 + ["Deleted"] * 6
    assert (await trail(connection))[-1] == "ann: Requeue: 3 jobs matching all"


async def test_running_job_is_not_deleted_after_a_failure_because_its_slot_would_start_that_job(
    memory, monkeypatch
):
    connection = memory.connect()
    running, waiting = await connection.submit(c.EnqueueJobs((JOB,) * 2))
    await connection.submit(c.Subscribe(("default",), 1))
    refuse(monkeypatch, connection, c.DeleteJob, Rejected("internal_error"))
    results = await change_all_found(connection, DELETE, "state:enqueued,processing")
    assert (results[-1].id, results[-1].why) == (running, f"not tried: job {waiting} must be changed first")


async def test_jobs_are_changed_in_a_cluster_that_cannot_load_or_read_several_yet(memory, monkeypatch):
    connection = memory.connect()
    ids = await deleted_jobs(connection, 5)
    refuse(monkeypatch, connection, c.LoadJobs, Rejected("bad_command"))
    query = connection.query

    async def without_new_query(name, *args, **options):
        if name == "details_of_jobs":
            raise Rejected("invalid_input", "it is not known here")
        return await query(name, *args, **options)

    monkeypatch.setattr(connection, "query", without_new_query)
    assert [row.id for row in await run(connection, reads.find_jobs([*ids, "missing"]))] == ids
    assert BulkStep.of(await change_all_found(connection, RESTORE, "state:deleted")) == BulkStep(changed=5)


async def test_change_through_the_app_logs_its_progress(memory, monkeypatch, caplog):
    monkeypatch.setattr(bulk, "PAGE_ROWS", 3)
    monkeypatch.setattr(audit, "PROGRESS_JOBS", 5)
    caplog.set_level(logging.INFO, "quorker.audit")
    connection = memory.connect()
    await connection.submit(c.EnqueueJobs((JOB,) * 13))
    await run(connection, bulk.change_matches("ann", DELETE, read_search("state:enqueued", 0)))
    assert caplog.messages == [f"{count} jobs matching state:enqueued deleted so far" for count in (6, 12)]


@pytest.mark.parametrize(("count", "limit"), [(0, None), (3, None), (7, None), (7, 4)])
async def test_list_that_is_printed_page_by_page_is_one_json_document(memory, capsys, count, limit):
    connection = memory.connect()
    ids = await deleted_jobs(connection, count) if count else []
    pages = search.SearchPages(read_search("state:deleted", 0), limit)
    await print_matches(connection, pages, "json")
    text = capsys.readouterr().out
    assert [row["id"] for row in json.loads(text)] == ids[::-1][:limit]
    assert text == json.dumps(json.loads(text), indent=2) + "\n"
    assert bool(pages.after) == bool(limit)


async def delete_as_command(connection, output, after_each=lambda: None):
    async def apply(_, note):
        def noting(result):
            note(result)
            after_each()

        return await change_found(connection, "ann", DELETE, found, "all", noting)

    client = Mock(output=output, connect=lambda **_: nullcontext())
    async with finding(connection, read_search("state:enqueued", 0)) as found:
        await resources.change_and_count(client, JOBS, "deleted", len(found), apply)


@pytest.mark.parametrize("stream", ["stdout", "stderr"])
async def test_change_goes_on_if_the_reader_of_its_output_has_ended(memory, monkeypatch, stream):
    """That happens with `| head`."""
    monkeypatch.setattr(resources, "PAGE_ROWS", 2)
    monkeypatch.setattr(ProgressNotes, "SECONDS", 0)
    connection = memory.connect()
    ids = await connection.submit(c.EnqueueJobs((JOB,) * 7))
    reader, writer = os.pipe()
    os.close(reader)
    with suppress(BrokenPipeError), open(writer, "w", buffering=1) as pipe, monkeypatch.context() as patched:  # noqa: ASYNC230
        patched.setattr(sys, "stdout", sys.stdout)
        patched.setattr(sys, "stderr", sys.stderr)
        patched.setattr(sys, stream, pipe)
        await delete_as_command(connection, "json")
    assert [await run(connection, reads.job_state(each)) for each in ids] == ["Deleted"] * 7


async def test_interrupted_change_prints_a_whole_list_of_its_outcomes(memory, capsys):
    connection = memory.connect()
    ids = await connection.submit(c.EnqueueJobs((JOB,) * 7))
    with trio.CancelScope() as scope:
        await delete_as_command(connection, "json", scope.cancel)
    assert scope.cancelled_caught
    assert json.loads(capsys.readouterr().out)[0] == {"id": ids[0], "ending": "changed", "why": ""}


async def test_lack_of_space_for_the_ids_is_reported_with_its_remedy():
    with closing(sqlite3.connect("")) as database:
        found = FoundJobs(database)
        database.execute("PRAGMA max_page_count = 4")
        with pytest.raises(QuorkerError, match=r"nothing was changed: set TMPDIR"):
            found.add(JobSummaryRow(id=str(number), state="Failed") for number in range(2000))
