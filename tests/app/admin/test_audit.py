"""The audit trail has the changes that happened, and never stands in their way."""

import sys

import pytest

from quorker.admin import audit, bulk, changes, kinds
from quorker.admin.bulk import change_jobs, change_matches, waiting_search
from quorker.admin.changes import CANCEL, DELETE
from quorker.admin.reads import run
from quorker.admin.search_language import read_search
from quorker.client.audit import write
from quorker_core.errors import OutOfSpace, QuorkerError, Unknown
from quorker_core.jobs.commands.catalogue import AppendAudit, DeleteJob, EnqueueJobs, InsertToList, NewJob
from quorker_core.jobs.operators.audit import AUDIT_KEY

pytestmark = pytest.mark.trio


@pytest.fixture
async def connection(memory):
    return memory.connect()


async def enqueue(connection, count=1):
    return await connection.submit(EnqueueJobs((NewJob("send", b""),) * count))


async def trail(connection):
    return [f"{each.user}: {each.what}" for each in await run(connection, audit.entries())][::-1]


def refuse(monkeypatch, connection, kind, error):
    submit = type(connection).submit

    async def refusing(self, command, **more):
        if isinstance(command, kind):
            raise error
        return await submit(self, command, **more)

    monkeypatch.setattr(type(connection), "submit", refusing)


async def test_only_applied_changes_are_recorded(connection):
    (job_id,) = await enqueue(connection)
    for verb in (DELETE, DELETE, CANCEL):
        await run(connection, changes.change_job("ann", verb, job_id))
    await run(connection, changes.resume("ann", kinds.QUEUE, "mail"))
    for refused in (
        changes.change_job("ann", DELETE, "0" * 13),
        changes.pause("ann", kinds.WORKER, "nobody"),
        changes.remove_recurring("ann", "nothing"),
        changes.trigger_recurring("ann", "nothing"),
    ):
        with pytest.raises(QuorkerError):
            await run(connection, refused)
    assert await trail(connection) == [f"ann: Delete: job {job_id}"]


async def test_change_succeeds_when_its_audit_entry_is_refused(connection, monkeypatch, caplog):
    (job_id,) = await enqueue(connection)
    refuse(monkeypatch, connection, AppendAudit, OutOfSpace("the disk is full"))
    assert (await run(connection, changes.change_job("ann", DELETE, job_id))).ending == "changed"
    assert f"'Delete: job {job_id}' by 'ann': the disk is full" in caplog.text


async def test_changes_that_free_space_in_a_full_store_are_recorded_in_the_audit_trail(connection):
    await enqueue(connection, 3)
    await run(connection, changes.set_store_limits("ann", {"max_state_bytes": 1}))
    assert await run(connection, change_matches("bob", DELETE, waiting_search("default", (), ""))) == 3
    assert await trail(connection) == [
        "ann: Set store limits: max_state_bytes=1",
        "bob: Delete: 3 jobs matching queue:default state:enqueued",
    ]


async def test_unknown_outcome_is_recorded_as_unknown(connection, monkeypatch):
    (job_id,) = await enqueue(connection)
    refuse(monkeypatch, connection, DeleteJob, Unknown("no answer"))
    with pytest.raises(Unknown):
        await run(connection, changes.change_job("ann", DELETE, job_id))
    await change_jobs(connection, "bob", DELETE, {job_id: ()})
    assert ["outcome unknown" in each for each in await trail(connection)] == [True, True]


async def test_interrupted_purge_leaves_an_entry(connection, monkeypatch):
    monkeypatch.setattr(bulk, "PAGE_ROWS", 2)
    await enqueue(connection, 7)
    with pytest.raises(SystemExit, match="2"):
        await run(
            connection, change_matches("ann", DELETE, read_search("state:enqueued", 0), on_progress=sys.exit)
        )
    assert await trail(connection) == ["ann: Delete: 2 jobs (so far) matching state:enqueued"]


async def test_long_audit_entries_and_entries_written_by_other_programs_can_be_read(connection):
    await run(connection, write("😀" * 999, "😀" * 999, "/jobs?q=" + "x" * 590))
    for text in ("not JSON", "[1]", '[1, "a", "b", "//elsewhere.example"]'):
        await connection.submit(InsertToList(AUDIT_KEY, text))
    found = await run(connection, audit.entries())
    assert [(each.what[:8], each.path[:5]) for each in found] == [
        ("b", ""),
        ("[1]", ""),
        ("not JSON", ""),
        ("😀" * 8, "/jobs"),
    ]


async def test_changes_through_job_handles_and_schedules_are_audited_as_routine_entries(app, serve):
    @app.task
    async def send(): ...

    async with serve(app):
        job = await send.using(delay=3600).aenqueue()
        await app.queues.apause("default")
        for change in (job.acancel, job.acancel, job.arestore, job.arequeue):
            await change()
        await job.areschedule(delay=60)
        await job.adelete()
        async with app.batch("import") as batch:
            await send.using(batch=batch).aenqueue()
        await app.batch_by_id(batch.id).acancel()
        schedules = app.schedules
        await schedules.aset("daily", send, cron="0 3 * * *")
        for change in (schedules.apause, schedules.aresume, schedules.atrigger, schedules.aremove):
            await change("daily")
        (pause,) = await app.monitoring.aaudit(operators_only=True)
        assert [each.what for each in await app.monitoring.aaudit() if each != pause][::-1] == [
            *(f"{verb}: job {job.id}" for verb in ("Cancel", "Restore", "Requeue", "Reschedule", "Delete")),
            f"Cancel: batch {batch.id}",
            *(f"{verb}: recurring job daily" for verb in ("Set", "Pause", "Resume", "Trigger", "Remove")),
        ]


async def test_audit_pages_merge_operator_entries_and_routine_entries_by_time(connection, monkeypatch):
    monkeypatch.setattr("quorker.client.audit.wall_ms", iter(range(1, 99)).__next__)
    for what in "aBCdefGHI":
        await run(connection, write("ann", what, routine=what.islower()))
    pages = [await run(connection, audit.entries(2))]
    while pages[-1].after:
        pages.append(await run(connection, audit.entries(2, pages[-1].after)))
    assert ["".join(each.what for each in page) for page in pages] == ["IH", "Gf", "ed", "CB", "a"]
