"""Members of earlier releases notify today's waiters, and serve more of them than they allow."""

import math
from functools import partial

import pytest
import trio

from quorker.client.lock_requests import LockRequest, release_lock, take_lock
from quorker_core.jobs.commands import catalogue as c
from quorker_core.wire.requests import UNANSWERED_MAX
from quorker_jepsen_like.processes import running
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll
from quorker_transport import lock_waits
from quorker_transport.client.client import open_client
from quorker_transport.hangfire_api.records import LeaseLost
from tests.e2e.upgrades.test_backup_of_a_long_history import Member
from tests.e2e.upgrades.test_rolling_upgrade import RELEASED_APP, RELEASED_CODE
from tests.support.calls import enqueue
from tests.transport.hangfire_api.test_renewal import fetch

pytestmark = [pytest.mark.slow, pytest.mark.trio]


class MemberOfFirstRelease(Member):
    def program(self, node):
        return (self._python, "-c", RELEASED_CODE)

    def arguments(self, node):
        return [RELEASED_APP, *super().arguments(node)[1:]]


async def has_waiters(client, count):
    return (await client.query("lock", {"resource": "a"})).value["waiting"] == count or None


@pytest.mark.parametrize(
    ("kind", "release"),
    [
        (MemberOfFirstRelease, "released_python"),
        (Member, "python_of_0_4"),
        (Member, "python_of_0_5"),
        (Member, "python_of_0_6"),
        (Member, "python_of_0_7"),
        (Member, "python_of_0_8"),
        (Member, "python_of_0_9"),
        (Member, "python_of_0_10"),
    ],
)
async def test_waiters_for_locks_and_results(tmp_path, monkeypatch, request, kind, release):
    async def take(ttl_ms):
        held = await take_lock(client, LockRequest("a", ttl_ms, None))
        assert await release_lock(client, "a", held.token, PROCESS_PATIENCE_SECONDS) == ""

    monkeypatch.setattr(lock_waits, "CHECK_SECONDS", math.inf)
    async with (
        running(kind(tmp_path, request.getfixturevalue(release))) as cluster,
        open_client([cluster.addresses[1]], default_timeout=PROCESS_PATIENCE_SECONDS) as client,
        trio.open_nursery() as nursery,
    ):
        ids = await enqueue(client, 2)
        _, token = await client.submit(c.AcquireLock("a"))
        for job_id in ids * UNANSWERED_MAX:
            nursery.start_soon(client.wait_finished, job_id, PROCESS_PATIENCE_SECONDS)
        for ttl_ms in (0, 60_000) * 10:
            nursery.start_soon(take, ttl_ms)
        await poll(partial(has_waiters, client, 20), "all callers wait", PROCESS_PATIENCE_SECONDS)
        for command in (c.ReleaseLock("a", token), *map(c.DeleteJob, ids)):
            await client.submit(command)
        nursery.cancel_scope.deadline = trio.current_time() + PROCESS_PATIENCE_SECONDS
    assert not nursery.cancel_scope.cancelled_caught


async def test_first_release_sets_renews_and_takes_back_the_lease_of_a_fetch(tmp_path, released_python):
    async with (
        running(MemberOfFirstRelease(tmp_path, released_python)) as cluster,
        open_client([cluster.addresses[1]], default_timeout=PROCESS_PATIENCE_SECONDS) as client,
    ):
        holder = await fetch(client, 60_000)
        assert (await client.query("store_limits", {})).value["invisibility_ms"] == 60_000
        async with holder.renewing() as lease:
            assert not lease.is_lost
        await holder.storage.maintain(0)
        with pytest.raises(LeaseLost, match="taken the job back"):
            async with holder.renewing():
                pass
