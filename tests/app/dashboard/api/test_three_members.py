"""The HTTP API of three members, of which one stops."""

import pytest

from tests.support.local_cluster import local_cluster

JOBS = "/api/v1/jobs"


@pytest.mark.trio
async def test_idempotency_key_still_works_after_a_switch_to_another_member(tmp_path, open_dashboard_of):
    async with local_cluster(tmp_path) as cluster:
        leader, (asked, other) = await cluster.wait_followers()
        async with open_dashboard_of(*(node.address for node in (asked, other, leader))) as program:
            call = {"json": {"task": "welcome"}, "headers": {"Idempotency-Key": "order-42"}}
            first = await program.post(JOBS, **call)
            assert first.status_code == 201, first.text
            await cluster.stop(asked.node_id)
            again = await program.post(JOBS, **call)
            assert again.json() == first.json()
            assert (await program.get(f"{JOBS}/{first.json()['id']}")).json()["state"] == "Enqueued"
