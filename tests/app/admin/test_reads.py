"""Lists come in pages, and answers say when they may be old."""

from types import SimpleNamespace

import pytest

from quorker.admin import audit, reads
from quorker.admin.reads import run
from quorker.client.audit import write
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.catalogue import AcquireLock, AnnounceServer, EnqueueJobs, NewJob


@pytest.mark.trio
@pytest.mark.parametrize("read_page", [reads.queues, reads.tasks, reads.locks, reads.workers, audit.entries])
async def test_paging_through_a_list_returns_every_row_once(memory, read_page):
    connection = memory.connect()
    for name in "abcd":
        for command in (
            EnqueueJobs((NewJob(name, b"", name),)),
            AcquireLock(name),
            AnnounceServer(name, 1, (name,)),
        ):
            await connection.submit(command)
        await run(connection, write("ann", name))
    first = await run(connection, read_page(2))
    second = await run(connection, read_page(2, first.after))
    assert (len(first), len(second), second.after) == (2, 2, "")
    assert [*first, *second] == list(await run(connection, read_page()))
    with pytest.raises(InvalidInput, match="no page begins after '-1'"):
        await run(connection, read_page(2, "-1"))


@pytest.mark.parametrize(
    ("leader", "silent_ms", "lag", "why"),
    [
        (1, None, 0, ""),
        (2, 300, 5, ""),
        (0, None, None, "has no leader"),
        (2, 9000, 0, "has not heard from the leader for 9 s"),
        (2, 10, 5000, "is 5000 log entries behind the leader"),
    ],
)
def test_member_says_why_its_answers_may_be_outdated(leader, silent_ms, lag, why):
    status = SimpleNamespace(node_id=1, leader=leader, leader_contact_age_ms=silent_ms, lag=lag)
    assert reads.staleness(status) == (why and f"this answer may be out of date, because member 1 {why}")


@pytest.mark.trio
async def test_queues_are_read_a_few_at_a_time(memory, monkeypatch):
    def record(name, args):
        replies.append(query(name, args))
        return replies[-1]

    connection, replies = memory.connect(), []
    await connection.submit(EnqueueJobs(tuple(NewJob("t", queue=f"q{n}") for n in range(120))))
    query = connection.query_now
    monkeypatch.setattr(connection, "query_now", record)
    assert len(await run(connection, reads.queues())) == 120
    assert max(map(len, replies)) == reads.QUEUES_AT_A_TIME
