"""Lets failed jobs gather in the history, and checks what operators were told about them.

A failed job leaves only by a rule that somebody has set, by a command, or with a finding. The
checks here use only the answers of members, and know nothing of records or of the order of removal.
"""

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from quorker import QuorkerError, Retry
from quorker.admin import changes, history
from quorker.admin.reads import run
from quorker_core.history.queries import STATUS_QUERY
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, SUCCEEDED
from quorker_core.member.findings import FINDINGS_QUERY
from quorker_sim.oracles.general.copies import SAME_ANSWERS
from quorker_sim.workloads.an_app.actions import ACTOR
from quorker_sim.workloads.an_app.calls import TaskCall
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.timeline import KEPT, JobTimeline, require
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_transport.member.node import Node

SMALL_DISKS: Final[dict[str, object]] = {
    "quorker_transport.member.job_history.UNTRIMMED_BYTES": 2_000,
    "quorker_transport.member.job_history.CROWDED_SECONDS": 0.5,
}
"""With these constants, the few jobs and seconds of a run are enough to make a disk too small."""
NO_RETRY: Final = {"retry": Retry(max=0)}


async def fail_jobs(program: Program, name: str, draw: Stream) -> None:
    """Enqueue jobs that fail and soon move to the history, and others that succeed. Also requeue
    or delete a failed job that is already there."""
    timeline = program.timeline
    await run(program.connection, changes.set_store_limits(ACTOR, {"failed_ttl_ms": 50}))
    await run(program.connection, history.set_limits(ACTOR, memory_jobs=0))
    failed = [job_id for job_id in timeline.calls_on_disk() if timeline.jobs[job_id].state == FAILED]
    for job_id in draw.sample(failed, 1):
        with suppress(QuorkerError):
            await _requeue_or_delete(program, job_id, draw)
    for failures in (1, 0):
        calls = [
            TaskCall(f"{name}-{failures}-{at}", "plain", using=NO_RETRY, options=NO_RETRY, failures=failures)
            for at in range(draw.between(5, 7))
        ]
        await program.enqueue(calls, partial(program.app.aenqueue_many, [*map(program.prepare, calls)]))
        await trio.sleep(0.1)


async def _requeue_or_delete(program: Program, job_id: str, draw: Stream) -> None:
    intents = program.ledger.intents
    if draw.below(2):
        intents.moved.add(job_id)
        await program.app.job(job_id).arequeue()
    else:
        intents.deleted.add(job_id)
        await program.app.job(job_id).adelete()


async def listed_jobs(node: Node, *states: str) -> set[str]:
    """Return the ids of the jobs that a member lists in these states."""
    found = set[str]()
    for state in states:
        after = None
        while True:
            args = {"state": state, "count": 500, "after": after}
            page = (await node.query("jobs_by_state", args)).value
            found.update(row["id"] for row in page["rows"])
            if (after := page["next"]) is None:
                break
    return found


async def _findings(node: Node) -> list[str]:
    return [each["code"] for each in (await node.query(FINDINGS_QUERY, {})).value]


async def check_kept(node: Node, timeline: JobTimeline, *, may_lose: bool) -> None:
    """Check the failed jobs of a member that is at rest, in a cluster whose history has no limit.
    With `may_lose`, more has gone wrong than a lack of space, so a reported gap may be left."""
    member = f"n{node.node_id}"
    found = await listed_jobs(node, FAILED)
    if may_lose and "history_gap" in await _findings(node):
        return
    failed = {job.id for job in timeline.jobs.values() if job.state == FAILED}
    lost = sorted(failed - found)
    problem = f"{member} has lost the failed jobs {listed(lost)} without a rule, a command or a finding"
    require(not lost, KEPT, problem, job=lost, file=member)
    revived = sorted(found - failed)
    problem = f"{member} lists {listed(revived)} as failed after a requeue or a deletion"
    require(not revived, KEPT, problem, job=revived, file=member)
    counts = (await node.query("statistics", {})).value
    is_right = abs(counts["failed"] - len(found)) <= counts.get("uncertain", 0)
    problem = f"{member} lists {len(found)} failed jobs, but counts {counts['failed']}"
    require(is_right, SAME_ANSWERS, problem, file=member)


async def check_left(node: Node, before: Collection[str], on_disk: Collection[str], scope: str) -> None:
    """Check what a size limit has left of the failed jobs that a member listed `before` it was set.
    `scope` says whether it limits a queue or a task, and is empty for the whole history."""
    member = f"n{node.node_id}"
    lost = sorted({*before} - await listed_jobs(node, FAILED))
    if not lost:
        return
    removal = f"{member} removes the failed jobs {listed(lost)}"
    require(not scope, KEPT, f"{removal} for the limit of a {scope}", job=lost, file=member)
    others = sorted((await listed_jobs(node, SUCCEEDED, DELETED)).intersection(on_disk))
    require(not others, KEPT, f"{removal}, but keeps {listed(others)}", job=lost, file=member)
    is_reported = "failed_jobs_removed" in await _findings(node)
    require(is_reported, KEPT, f"{removal} without a finding", job=lost, file=member)
    counted = (await node.query(STATUS_QUERY, {})).value["failed_removed"]
    require(counted >= len(lost), KEPT, f"{removal}, but counts {counted}", job=lost, file=member)
