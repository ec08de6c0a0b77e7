"""Puts failed jobs into the history of real members."""

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.limits import StoreLimits
from quorker_jepsen_like.waiting import wait_until
from tests.support.calls import ignore_cancel, receive


async def fail_jobs(node, count, size=1000):
    """Return the ids of new failed jobs, once they have left the memory of this member."""
    await node.submit(
        c.SetLimits(tuple(1 if name == "failed_ttl_ms" else None for name in StoreLimits.__match_args__))
    )
    job = c.NewJob("task", bytes(size), "failing", retry=c.RetryPolicy(0))
    ids = list(await node.submit(c.EnqueueJobs((job,) * count)))
    async with node.worker(("failing",), count, ignore_cancel) as worker:
        for grant in await receive(worker, count):
            worker.fail_nowait(grant, "ValueError", "", "")
        await worker.wait_reported()
    await wait_until(lambda: not any(each in node.replica.store.jobs for each in ids), "the jobs are on disk")
    return ids


async def failed_at(member):
    """Return the ids of the failed jobs that a member lists."""
    ids = set()
    after = None
    while True:
        args = {"state": "Failed", "count": 500, "after": after}
        page = (await member.query("jobs_by_state", args, consistency="linearizable")).value
        ids.update(row["id"] for row in page["rows"])
        if (after := page["next"]) is None:
            return ids
