"""No member answers a client with an older state than it has seen."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands.new_job import JobGrant, grant_to_wire
from quorker_core.wire.records import pack
from quorker_core.wire.requests import NoticeMessage
from tests.transport.client.test_client import attached, cluster, on_cancel

pytestmark = pytest.mark.trio


async def test_job_never_reads_a_state_older_than_the_log_entry_that_granted_the_job() -> None:
    """The job's parent must appear finished at each member that answers."""
    async with (
        cluster(1) as members,
        attached(members) as client,
        client.worker(["default"], 1, on_cancel) as worker,
    ):
        index = client.seen_index + 100
        grant = JobGrant("0000000000001", 3 << 55 | index << 16 | 7, "default", "send", b"", 1, 0, 0, 1)
        client.on_records([NoticeMessage(client.session_id, "job", pack(grant_to_wire(grant)))])
        assert await worker.receive() == [grant]
        assert client.seen_index == index


async def test_client_of_a_restored_cluster_accepts_a_lower_log_index():
    async with cluster(1) as members, attached(members) as client:
        client.seen_index = 1000
        client.on_up()
        assert client.seen_index == 1000
        client.route.remote = replace(client.route.remote, restore_epoch=1)
        client.on_up()
        assert client.seen_index == 0
