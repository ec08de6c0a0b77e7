"""Checks the history of a member that is at rest, by looking into its database.

The database must have exactly the records of the log that are kept. Queries over memory and disk
must answer as those of a store that has all these jobs in memory. A size limit must remove the
oldest jobs, and no more than it needs to. `failed_jobs` checks what it does to failed jobs.
"""

from collections.abc import Callable, Sequence
from typing import Final

import trio

from quorker.admin import history
from quorker.admin.reads import run
from quorker_core.errors import Rejected
from quorker_core.history.archive import Archive
from quorker_core.history.database import RecordScan, size_of
from quorker_core.jobs.commands.catalogue import JobInState, Transaction
from quorker_core.jobs.history.moving import load_record
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.lifecycle import FAILED
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.history_answers import check_answers
from quorker_sim.workloads.an_app import failed_jobs
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.timeline import KEPT, JobTimeline, require
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_transport.member.node import Node

APPLY_SECONDS: Final = 0.1  # A member that takes longer to apply a new size limit is not checked.
TRIM_SECONDS: Final = 1.5  # A member enforces a size limit within this time.
RECALLED_MAX: Final = 30  # jobs in one command


def _records(node: Node) -> list[Record]:
    database = node.job_history.archive.database
    return [*database.read([hit.number for hit in database.scan(RecordScan("number", 1 << 20))])]


def settle(node: Node) -> None:
    """Write the queued records. Then open the history as a restart would, which must keep it."""
    state = node.replica.store.history
    archive = node.job_history.archive
    for opened in (archive, Archive(archive.database)):
        opened.perform(lambda _: None, state.last, state.unwanted)


def check_history(node: Node, timeline: JobTimeline, draw: Stream) -> None:
    """Check that a member's history has exactly the records that must be kept. The history must
    be settled and have no gap, and the member must have applied every move of jobs to disk."""
    store = node.replica.store
    archive = node.job_history.archive
    stored = {each.number: each for each in _records(node) if each.job_id}
    for number, record in stored.items():
        is_current = timeline.on_disk.get(record.job_id) == record and number not in timeline.purged
        problem = f"n{node.node_id} has the outdated record {number} of {record.job_id}"
        require(is_current, KEPT, problem, job=record.job_id)
    for job_id, record in timeline.on_disk.items():
        may_be_gone = job_id in timeline.excused or record.expires_lt <= store.lt
        problem = f"n{node.node_id} lacks {job_id} in its history"
        require(may_be_gone or record.number in stored, KEPT, problem, job=job_id)
    # Until an expired job is trimmed, lists have it, but reads by its id rightly do not (D6).
    if stored and all(each.expires_lt > store.lt for each in stored.values()):
        whole = JobStore.restore(store.snapshot().chunks())
        for record in stored.values():
            load_record(whole, record.data)
        check_answers(f"n{node.node_id}", whole, store, archive, draw)


async def recall_many(program: Program, draw: Stream) -> None:
    """Check the states of many jobs on disk in one transaction, which must load them all."""
    timeline = program.timeline
    jobs = [timeline.jobs[each] for each in draw.sample(timeline.calls_on_disk(), RECALLED_MAX)]
    try:
        await program.connection.submit(
            Transaction(tuple(JobInState(job.id, (job.state,)) for job in jobs), ())
        )
    except Rejected as error:
        if error.reason == "precondition_failed" and program.ledger.is_history_whole:
            job = jobs[int(error.detail.partition(":")[0])]
            is_kept = timeline.jobs[job.id] is job and timeline.must_exist(job.id)
            require(not is_kept, KEPT, f"a transaction does not find {job.id} as {job.state}", job=job.id)


async def check_size_limit(program: Program, nodes: Sequence[Node], scope: str, draw: Stream) -> None:
    """Limit one queue or task of the history, or all of it if `scope` is empty, to about half its
    size."""
    lt = max(node.replica.store.lt for node in nodes)
    before = {node: [each for each in _records(node) if each.expires_lt > lt] for node in nodes}
    jobs = [each for each in before[nodes[0]] if each.job_id]
    if not jobs or any(each.expires_lt < lt + 10_000 for records in before.values() for each in records):
        return
    name = getattr(draw.choice(jobs), scope) if scope else ""

    def is_limited(record: Record) -> bool:
        return not scope or (getattr(record, scope) == name and record.state != FAILED)

    most = 1 + sum(map(size_of, filter(is_limited, jobs))) // 2
    failed = {node: await failed_jobs.listed_jobs(node, FAILED) for node in nodes}
    last = program.timeline.last_record
    await run(
        program.connection,
        history.set_retention("audit", scope, name, max_bytes=most)
        if scope
        else history.set_limits("audit", max_bytes=most),
    )
    index = program.ledger.store.applied_index
    await trio.sleep(APPLY_SECONDS)
    before = {node: records for node, records in before.items() if node.replica.store.applied_index >= index}
    await trio.sleep(TRIM_SECONDS)
    if last != program.timeline.last_record:
        return
    for node, records in before.items():
        on_disk = {each.job_id for each in records}
        await failed_jobs.check_left(node, failed[node] & on_disk, on_disk, scope)
        _check_removed(node, records, is_limited, most)
        problem = f"n{node.node_id} reports a gap in its history for records that a size limit has removed"
        require(not node.job_history.gaps, KEPT, problem, file=f"n{node.node_id}")


def _check_removed(
    node: Node, before: Sequence[Record], is_limited: Callable[[Record], bool], most: int
) -> None:
    """Check that a limit of `most` bytes holds, that it has removed no more than it had to, and
    that it has removed the oldest jobs of each state."""
    member = f"n{node.node_id}"
    left = {each.number for each in _records(node)}
    kept = [each for each in before if each.number in left and is_limited(each)]
    removed = [each for each in before if each.number not in left]
    size = sum(map(size_of, kept))
    require(size <= most, KEPT, f"{member} keeps {size} bytes under a limit of {most}", file=member)
    if not removed:
        return
    is_needed = all(map(is_limited, removed)) and size + max(map(size_of, removed)) > most
    numbers = listed([each.number for each in removed])
    problem = f"{member} removes the records {numbers}, more than a limit of {most} bytes needs"
    require(is_needed, KEPT, problem, file=member)
    for state in sorted({each.state for each in removed} & {each.state for each in kept}):
        newest = max(each for each in removed if each.state == state)
        older = [
            each.job_id
            for each in kept
            if each.state == state and each.number < newest.number and each.changed < newest.changed
        ]
        problem = f"{member} removes {newest.job_id} for a size limit, but keeps the older {listed(older)}"
        require(not older, KEPT, problem, file=member)
