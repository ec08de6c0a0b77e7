"""A caller that is alone may get its answer without waiting. Others lose nothing by that."""

import pytest
import trio

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import DeleteJob, EnqueueJobs, NewJob
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio
ENQUEUE = EnqueueJobs((NewJob("send", b"x"),))


@pytest.fixture
async def node(tmp_path):
    """The only member, which has just answered one caller."""
    async with local_cluster(tmp_path, 1) as cluster:
        for _ in range(3):
            await cluster[1].submit(ENQUEUE)
        yield cluster[1]


async def test_concurrent_callers_share_log_entries(node):
    before = node.replica.raft.last_index
    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(node.submit, ENQUEUE)
    assert len(node.replica.store.jobs) == 103
    assert node.replica.raft.last_index - before < 10


async def test_submitting_in_a_tight_loop_lets_other_tasks_run_and_can_be_cancelled(node):
    async def cancel():
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel)
        for _ in range(100):
            await node.submit(ENQUEUE)
    assert len(node.replica.store.jobs) < 10


async def test_single_caller_gets_the_refusal_of_its_command(node):
    with pytest.raises(Rejected, match="not_found"):
        await node.submit(DeleteJob("nobody"))
