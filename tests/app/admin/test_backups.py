"""Ending the pause of a restored cluster."""

import pytest

from quorker.admin import audit, reads
from quorker.admin.backups import RESUMED_AT_ONCE, resume_restored
from quorker.admin.reads import run
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import NewJob, PauseRecurring, SetQueuePaused, SetRecurring
from quorker_core.member.restore import PAUSED_BY

pytestmark = pytest.mark.trio


async def test_many_schedules_are_resumed_together_with_one_audit_entry(memory):
    connection, count = memory.connect(), RESUMED_AT_ONCE + 1
    for number in range(count):
        await connection.submit(SetRecurring(f"r{number}", NewJob("task"), cron="0 3 1 1 *"))
        await connection.submit(PauseRecurring(f"r{number}", True, "", PAUSED_BY))
    await connection.submit(SetQueuePaused("mail", True, "", PAUSED_BY))
    await connection.submit(SetQueuePaused("mine", True, "", "ann"))
    queues, schedules = await run(connection, resume_restored("bob"))
    assert (queues, len(schedules)) == (["mail"], count)
    assert not any(row.paused for row in await run(connection, reads.recurring_jobs()))
    assert [row.name for row in await run(connection, reads.queues()) if row.paused] == ["mine"]
    (entry,) = await run(connection, audit.entries())
    assert entry.what == f"Resume what the restore has paused: 1 queue, {count} schedules"


async def test_refusal_to_resume_is_raised(memory, monkeypatch):
    async def refuse(*_, **__):
        raise Rejected("full", "no space")

    connection = memory.connect()
    await connection.submit(SetQueuePaused("mail", True, "", PAUSED_BY))
    monkeypatch.setattr(type(connection), "submit", refuse)
    with pytest.raises(Rejected, match="no space"):
        await run(connection, resume_restored("bob"))
