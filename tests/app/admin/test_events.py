"""The reader of job changes, which feeds `quorker tail` and the event stream."""

from types import SimpleNamespace

import pytest

from quorker.admin.events import STATES, JobChanges
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob


@pytest.mark.trio
async def test_no_job_change_is_lost_when_reading_the_changes_fails_halfway(memory):
    connection, errors = memory.connect(), []

    async def query(name, args):
        if errors and args.get("state") == STATES[-1]:
            raise errors.pop()
        return await connection.query(name, args)

    changes = await JobChanges.from_now(SimpleNamespace(query=query))
    (job_id,) = await connection.submit(EnqueueJobs((NewJob("mail"),)))
    errors.append(NotApplied("no member answers"))
    with pytest.raises(NotApplied):
        await changes.read()
    assert [row.id for row in await changes.read()] == [job_id]
