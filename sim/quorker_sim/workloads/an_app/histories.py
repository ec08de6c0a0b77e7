"""Checks the history of a member that is at rest, by looking into its database.

The database must have exactly the records of the log that are kept. Queries over memory and disk
must answer as those of a store that has all these jobs in memory. A size limit must remove the
oldest records, and no more than it needs to.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Final
from unittest.mock import patch

import trio

from quorker.admin import history
from quorker.admin.reads import run
from quorker_core.errors import Rejected
from quorker_core.history import reads
from quorker_core.history.archive import Archive
from quorker_core.history.database import RecordScan, size_of
from quorker_core.jobs.commands.catalogue import JobInState, Transaction
from quorker_core.jobs.history.moving import load_record
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, SUCCEEDED
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.oracles.general.copies import SAME_ANSWERS
from quorker_sim.workloads.an_app.calls import PLAIN_TASKS, TAGS
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.timeline import KEPT, JobTimeline, require
from quorker_sim.world.randomness import Stream
from quorker_transport.member.node import Node

APPLY_SECONDS: Final = 0.1  # A member that takes longer to apply a new size limit is not checked.
TRIM_SECONDS: Final = 1.5  # A member enforces a size limit within this time.
QUERIES_MAX: Final = 30
RECALLED_MAX: Final = 30  # jobs in one command
Ask = Callable[[str, dict[str, object]], Decoded]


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
    if any(each.expires_lt > store.lt for each in stored.values()):
        _compare_answers(f"n{node.node_id}", store, archive, [*stored.values()], draw)


def _compare_answers(
    member: str, store: JobStore, archive: Archive, records: Sequence[Record], draw: Stream
) -> None:
    whole = JobStore.restore(store.snapshot().chunks())
    for record in records:
        load_record(whole, record.data)

    def from_both(name: str, args: dict[str, object]) -> object:
        read = reads.plan(store, name, args)
        return read(archive) if read else store.query(name, args)

    def from_memory(name: str, args: dict[str, object]) -> object:
        return whole.query(name, args)

    for name, args in draw.sample([*_queries(whole, records, draw)], QUERIES_MAX):
        ask = partial(PAGED.get(name, _one_page), name=name, args=args)
        # A limit of bytes ends a page early, but must not change what all pages have together.
        most = len(records) * draw.between(60, 300) if name in PAGED and draw.below(2) else 1 << 30
        with patch.multiple(reads, EXAMINED_BYTES_MAX=most, RESULTS_BYTES_MAX=most):
            answer = ask(from_both)
            expected = ask(from_memory)
        problem = f"the history answers the query {name} {args} with {answer!r:.600}, not {expected!r:.600}"
        require(answer == expected, SAME_ANSWERS, problem, file=member, job=str(args.get("job_id", "")))


def _one_page(ask: Ask, name: str, args: dict[str, object]) -> object:
    return ask(name, args)


def _all_pages(ask: Ask, name: str, args: dict[str, object]) -> list[Decoded]:
    rows = list[Decoded]()
    after = None
    while True:
        page = ask(name, {**args, "after": after})
        rows += page["rows"]
        if (after := page["next"]) is None:
            return sorted(rows, key=lambda row: row["id"])


def _all_results(ask: Ask, name: str, args: dict[str, Decoded]) -> list[Decoded]:
    rows = list[Decoded]()
    while rest := args["job_ids"][len(rows) :]:
        rows += ask(name, {"job_ids": rest})
    return rows


PAGED: Final = {"search_jobs": _all_pages, "job_results": _all_results}


def _times_only_rise(jobs: Collection[Job]) -> bool:
    """Return whether the times at which these jobs were created and changed follow their order."""
    created = sorted((job.created, job.created_wt) for job in jobs)
    changed = sorted((job.order, job.current.at_wt) for job in jobs if job.current)
    return all(one[1] <= other[1] for times in (created, changed) for one, other in pairwise(times))


def _queries(
    whole: JobStore, records: Sequence[Record], draw: Stream
) -> Iterator[tuple[str, dict[str, object]]]:
    # Take the arguments of queries from unexpired records, because expired ones appear only in
    # lists.
    kept = [each for each in records if each.expires_lt > whole.lt]
    some = [draw.choice(kept) for _ in range(3)]
    batch_id = draw.choice([*whole.batches] or ["none"])
    lists = {"state": some[0].state, "task": some[1].task, "tag": draw.choice(TAGS), "batch_id": batch_id}
    for field, value in lists.items():
        for page in ({}, {"start": draw.below(9)}, {"after": draw.choice(records).created}):
            order = {"count": draw.between(1, 9), "newest_first": bool(draw.below(2))}
            yield f"jobs_by_{field.removesuffix('_id')}", {field: value, **page, **order}
    for name, record in zip(("job_journal", "job_steps", "job_signals"), some, strict=True):
        yield name, {"job_id": record.job_id}
    # `whole` also has expired jobs that await trimming. A read by id rightly omits them (D6).
    expired = {each.job_id for each in records if each.expires_lt <= whole.lt}
    others = [job_id for job_id in whole.jobs if job_id not in expired][:2]
    yield "job_results", {"job_ids": [*(each.job_id for each in some), "unknown", *others]}
    if kept == records:
        yield "batch", {"batch_id": batch_id}
    yield "task_figures", {"task": draw.choice(PLAIN_TASKS)}
    yield "state_count", {"state": some[0].state}
    yield from (("state_counts", {}), ("tasks", {}))
    criteria: dict[str, object] = {
        "states": draw.sample((SUCCEEDED, DELETED, FAILED), 2),
        "task": draw.choice((some[0].task, "*n*")),
        "queue": some[1].queue,
        "tag": draw.choice(TAGS),
        "created_until": some[2].created_wt,
    }
    # A search by times assumes that no clock went back.
    if all(job.current and job.created_wt <= job.current.at_wt for job in whole.jobs.values()):
        criteria["changed_until"] = some[1].created_wt + 100
    if "changed_until" in criteria and _times_only_rise([*whole.jobs.values()]):
        criteria |= dict.fromkeys(("created_from", "changed_from"), some[0].created_wt)
    scale = 1 + len(records) // 200 * 4  # A full history would need too many small pages.
    for _ in range(6):
        args = {name: criteria[name] for name in draw.sample([*criteria], draw.below(3))}
        yield (
            "search_jobs",
            {
                **args,
                "count": min(500, scale * draw.between(4, 20)),
                "examine": draw.choice((min(1000, 15 * scale), 1000)),
            },
        )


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


async def check_size_limit(program: Program, nodes: Sequence[Node], draw: Stream) -> None:
    """Limit the history, or one queue or task of it, to about half its size."""
    lt = max(node.replica.store.lt for node in nodes)
    before = {node: [each for each in _records(node) if each.expires_lt > lt] for node in nodes}
    jobs = [each for each in before[nodes[0]] if each.job_id]
    if not jobs or any(each.expires_lt < lt + 10_000 for records in before.values() for each in records):
        return
    scope = draw.choice(("", "queue", "task"))
    name = getattr(draw.choice(jobs), scope) if scope else ""

    def is_limited(record: Record) -> bool:
        return not scope or getattr(record, scope) == name

    most = 1 + sum(map(size_of, filter(is_limited, jobs))) // 2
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
        limited = sorted(filter(is_limited, records), key=lambda each: each.changed if scope else each.number)
        excess = sum(map(size_of, limited)) - most
        removed = set[int]()
        while excess > 0:
            removed.add((oldest := limited.pop(0)).number)
            excess -= size_of(oldest)
        left = [each.number for each in _records(node)]
        expected = [each.number for each in records if each.number not in removed]
        problem = f"n{node.node_id} keeps the records {left} under a limit of {most} bytes, not {expected}"
        require(left == expected, KEPT, problem, file=f"n{node.node_id}")
        problem = f"n{node.node_id} reports a gap in its history for records that a size limit has removed"
        require(not node.job_history.gaps, KEPT, problem, file=f"n{node.node_id}")
