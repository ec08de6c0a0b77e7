"""Answers the store's queries from memory and the history together.

A read has two steps. `plan` takes what it needs from the store, on the event loop. The function
that it returns reads the disk, in a thread. A job that moves to disk in between is seen twice and
listed once. The code of the usual query makes the answer, from the jobs of both places or from
temporary tables that hold them. So an answer looks the same wherever its jobs were. The simulator
checks that for every query, in `oracles/history_answers.py`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final, TypeAlias

from quorker_core.history import counts
from quorker_core.history.archive import Archive, up_to_bytes
from quorker_core.history.database import Group, Hit, RecordScan
from quorker_core.jobs.batches.queries import graph_rows
from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.history.moving import decode_record, load_record
from quorker_core.jobs.queries import catalogue, search
from quorker_core.jobs.queries.form import EXAMINED_BYTES_MAX, checked_arguments, page_end
from quorker_core.jobs.queries.jobs import RESULTS_BYTES_MAX, key_names, summary
from quorker_core.jobs.queries.rows import Fields, JobPage, ParentRow, TaskRow
from quorker_core.jobs.queries.search import CHANGED, CREATED
from quorker_core.jobs.records.finished import Record, batch_label, tag_label
from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING
from quorker_core.jobs.records.ordered import OrderedIds
from quorker_core.jobs.tables import Tables

Read: TypeAlias = Callable[[Archive], object]
ReadRows: TypeAlias = Callable[[Archive], list[Fields | None]]

EXAMINED_MAX: Final = 1000
READ_AHEAD: Final = 100  # A search that needs further jobs reads at least this many at a time.


def plan(tables: Tables, name: str, given: Fields) -> Read | None:
    """Return the function that answers a query, or None if memory alone has the answer. Raises
    `QueryError`."""
    declared = catalogue.QUERIES.get(name)
    if declared is None or not tables.history.last:
        return None
    planner = _PLANNERS.get(name, _one_job if "job_id" in declared.arguments else None)
    if planner is None:
        return None
    return planner(
        tables, name, dict(zip(declared.arguments, checked_arguments(declared, given), strict=True))
    )


def newest_record(archive: Archive, job_id: str, lt: int) -> Record | None:
    """Return the record of a job, unless it has expired by log time `lt`."""
    return next(_newest_records(archive, [job_id], lt))


def _empty_like(tables: Tables) -> Tables:
    empty = Tables(tables.at_level, tables.epoch)
    empty.lt = tables.lt
    empty.wt = tables.wt
    empty.api_notes.guessed_until = tables.api_notes.guessed_until
    return empty


def _add(tables: Tables, jobs: Iterable[Job]) -> None:
    """Add jobs to temporary tables. If an id occurs twice in `jobs`, the later job is used."""
    for job in {job.id: job for job in jobs}.values():
        tables.jobs.add_again(job)


def _load(archive: Archive, tables: Tables, job_id: str) -> Job | None:
    record = None if job_id in tables.jobs else newest_record(archive, job_id, tables.lt)
    return load_record(tables, record.data) if record else tables.jobs.get(job_id)


def _one_job(tables: Tables, name: str, args: Fields) -> Read | None:
    if args["job_id"] in tables.jobs:
        return None
    loaded = _empty_like(tables)

    def read(archive: Archive) -> object:
        _load(archive, loaded, args["job_id"])
        return catalogue.run(loaded, name, args)

    return read


def _details(tables: Tables, name: str, args: Fields) -> Read | None:
    """Return the function that reads a job with the state of its parent. Either may be on disk."""
    if args["job_id"] in tables.jobs:
        return _with_parents(tables, details := catalogue.run(tables, name, args), [details])
    loaded = _empty_like(tables)

    def read(archive: Archive) -> list[Fields | None]:
        _load(archive, loaded, args["job_id"])
        return [catalogue.run(loaded, name, args)]

    read_whole = _with_parents_anywhere(tables, read)
    return lambda archive: read_whole(archive)[0]


def _details_of_jobs(tables: Tables, name: str, args: Fields) -> Read | None:
    if read := _several_jobs(tables, name, args):
        return _with_parents_anywhere(tables, read)
    return _with_parents(tables, rows := catalogue.run(tables, name, args), rows)


def _with_parents_anywhere(tables: Tables, read_rows: ReadRows) -> ReadRows:
    """Extend a function that reads the details of jobs from the disk by the states of their
    parents, which temporary tables do not know."""
    jobs = tables.jobs.frozen_map()
    batches = tables.batches.copy()
    lt = tables.lt

    def state_of(archive: Archive, parent_id: str) -> str | None:
        if parent_id.startswith(BATCH_REFERENCE):
            found = batches.get(parent_id.removeprefix(BATCH_REFERENCE))
            return found and found.state
        return jobs.state_of(parent_id) if parent_id in jobs else _state_on_disk(archive, parent_id, lt)

    def read(archive: Archive) -> list[Fields | None]:
        rows = read_rows(archive)
        for parent in (row["parent"] for row in rows if row and row["parent"]):
            parent["state"] = state_of(archive, parent.id)
        return rows

    return read


def _with_parents(tables: Tables, answer: object, rows: Iterable[Fields | None]) -> Read | None:
    """Return the function that completes an answer from memory with the states of those parents of
    its `rows` that may be on disk, or None if there are no such parents."""
    parents: list[ParentRow] = [row["parent"] for row in rows if row and row["parent"]]
    absent = [each for each in parents if each.state is None and not each.id.startswith(BATCH_REFERENCE)]
    lt = tables.lt

    def read(archive: Archive) -> object:
        for parent in absent:
            parent["state"] = _state_on_disk(archive, parent.id, lt)
        return answer

    return read if absent else None


def _state_on_disk(archive: Archive, job_id: str, lt: int) -> str | None:
    record = newest_record(archive, job_id, lt)
    return record.state if record else None


def _key_holders(tables: Tables, name: str, args: Fields) -> Read | None:
    """Return the function that finds the holders of unique keys, if the answer depends on the task
    or the tenant of a holder that has left the memory."""
    is_filtered = args.get("task") is not None or args.get("tenant") is not None
    texts = args["keys"] if "keys" in args else [args["key"]]
    by_text = [[*islice(key_names(tables, text, args.get("tenant")), EXAMINED_MAX)] for text in texts]
    held = {each: tables.unique_keys[each] for each in chain.from_iterable(by_text)}
    has_choice = is_filtered or any(len(names) > 1 for names in by_text)
    if not has_choice or len(held) >= EXAMINED_MAX or all(key.job_id in tables.jobs for key in held.values()):
        return None
    loaded = _empty_like(tables)
    _add(loaded, filter(None, (tables.jobs.get(key.job_id) for key in held.values())))

    def read(archive: Archive) -> object:
        for key_name, key in held.items():
            _load(archive, loaded, key.job_id)
            loaded.unique_keys.add(key_name, key.job_id, key.expires_lt)
        return catalogue.run(loaded, name, args)

    return read


def _several_jobs(tables: Tables, name: str, args: Fields) -> ReadRows | None:
    """Return the function that reads a row for each of the first jobs in `job_ids`."""
    if all(job_id in tables.jobs for job_id in args["job_ids"]):
        return None
    known = [*zip(args["job_ids"], catalogue.run(tables, name, args), strict=False)]
    loaded = _empty_like(tables)

    def read(archive: Archive) -> list[Fields | None]:
        records = _newest_records(archive, [job_id for job_id, row in known if row is None], loaded.lt)
        rows: list[Fields | None] = []
        for job_id, row in known:
            record = next(records) if row is None else None
            if record and job_id not in loaded.jobs:
                load_record(loaded, record.data)
            if rows and loaded.jobs.size() > RESULTS_BYTES_MAX // 4:  # Jobs from memory may fill the rest.
                break
            rows += catalogue.run(loaded, name, {"job_ids": [job_id]}) if record else [row]
        return rows

    return read


def _newest_records(archive: Archive, job_ids: Sequence[str], lt: int) -> Iterator[Record | None]:
    """Yield the record of each job, or None if it has none, or that has expired by log time `lt`.
    One lookup reads as many of the next jobs as it can."""
    count = len(job_ids)
    while wanted := job_ids[:count]:
        found = archive.find(wanted)
        if found.is_complete or len(wanted) == 1:
            newest = {each.job_id: each if each.expires_lt > lt else None for each in found.records}
            yield from map(newest.get, wanted)
            job_ids = job_ids[count:]
        else:
            count = max(1, min(len(found.records), len(wanted) // 2))


def _batch(tables: Tables, name: str, args: Fields) -> Read | None:
    batch = catalogue.run(tables, name, args)
    if batch is None or all(callback["state"] for callback in batch["callbacks"]):
        return None
    loaded = _empty_like(tables)

    def read(archive: Archive) -> object:
        for callback in batch["callbacks"]:
            if not callback["state"] and (job := _load(archive, loaded, callback["id"])):
                callback.update(task=job.spec.task, on=job.spec.on, state=job.state)
        return batch

    return read


def _batch_graph(tables: Tables, name: str, args: Fields) -> Read:
    count = args["count"]
    listing = tables.index.batches.get(args["batch_id"]) or OrderedIds()
    known = {position: tables.jobs[job_id] for position, job_id in islice(listing.after(0), count)}
    # A job for which others wait is in memory. Up to `count` of those others are members.
    children = (
        (job.id, each) for job in known.values() for each in tables.continuations.children.get(job.id, ())
    )
    waiting = [(parent_id, tables.jobs[child]) for parent_id, child in islice(children, 2 * count)]
    batch = tables.batches.get(args["batch_id"])
    callbacks = {job_id: tables.jobs.get(job_id) for job_id in (batch.callbacks if batch else ())}
    loaded = _empty_like(tables)

    def read(archive: Archive) -> object:
        hits = _newest_hits(archive, RecordScan(CREATED, count, label=batch_label(args["batch_id"])))
        positions = sorted({*known, *(hit.position for hit in hits)})[:count]
        members = _jobs_at(archive, positions, known, hits, CREATED)
        ids = {job.id for job in members}
        others = [job for parent_id, job in waiting if parent_id in ids and job.id not in ids]
        called = [job or _load(archive, loaded, job_id) for job_id, job in callbacks.items()]
        return graph_rows(members, others[:count], called)

    return read


def _counts(tables: Tables, name: str, args: Fields) -> Read:
    answer = catalogue.run(tables, name, args)
    forgotten = tables.history.forgotten
    last = tables.history.last
    return lambda archive: counts.DiskCounts.read(archive, forgotten, last).added_to(answer, name, args)


def _tasks(tables: Tables, name: str, args: Fields) -> Read:
    stop = page_end(args["start"], args["count"])
    sizes = Counter(
        {task: tables.index.tasks[task].size for (task,) in tables.index.task_names.page(0, stop)}
    )

    def read(archive: Archive) -> object:
        for group in _groups(archive):
            sizes[group.task] += group.jobs
        return [TaskRow(task=task, jobs=jobs) for task, jobs in sorted(sizes.items())[args["start"] : stop]]

    return read


def _groups(archive: Archive) -> list[Group]:
    """Return the counts of records by state, task and queue, leaving out tombstones."""
    return [group for group in archive.database.groups() if group.state]


def _newest_hits(archive: Archive, scan: RecordScan) -> list[Hit]:
    """Run a scan, and return only the newest record at each position.

    A requeued job has two records if this member lacks the tombstone that deletes the first one.
    Both have the same position in the order of creation. If both counted towards the limit, the
    page would be short, and would be mistaken for the last page.
    """
    limit = scan.limit + 1  # One extra hit shows whether the last position has a second record.
    while True:
        hits = archive.database.scan(scan._replace(limit=limit))
        newest = {hit.position: hit for hit in sorted(hits)}
        if len(newest) > scan.limit or len(hits) < limit:
            return sorted(newest.values(), reverse=scan.descending)[: scan.limit]
        limit *= 2


def _jobs_at(
    archive: Archive, positions: Sequence[int], known: dict[int, Job], hits: Iterable[Hit], by: str
) -> list[Job]:
    """Return the jobs whose sort field `by` has these values. Jobs that are not in `known` are read
    from the disk."""
    wanted = {*positions} - known.keys()
    records = archive.read([hit for hit in hits if hit.position in wanted])
    jobs = {getattr(record, by): decode_record(record.data)[0] for record in records} | known
    return [jobs[position] for position in positions if position in jobs]


def _page(tables: Tables, name: str, args: Fields) -> Read | None:
    """Return the function that reads a page of the jobs of a state, task, tag or batch, or None if
    the disk has no jobs in that state. The records on disk decide which in-memory jobs are on the
    page, so the function gets a copy of the in-memory jobs."""
    field, value = next(iter(args.items()))
    index = tables.index
    if field == "state" and value == AWAITING:
        return _with_parents(tables, page := catalogue.run(tables, name, args), page.rows)
    if field == "state" and value not in tables.history.states:
        return None
    listings = {"state": index.states, "task": index.tasks, "tag": index.tags, "batch_id": index.batches}
    listing = listings[field].get(value) or OrderedIds()
    label = {"tag": tag_label(value), "batch_id": batch_label(value)}.get(field, "")
    after = args["after"]
    by = CHANGED if field == "state" else CREATED
    start = args["start"] if after is None else 0
    scan = RecordScan(by, page_end(start, args["count"]), args["newest_first"], label=label)
    if after is not None:
        scan = scan._replace(below=after) if scan.descending else scan._replace(above=after)
    listing = listing.copy()
    jobs = tables.jobs.frozen_map()

    def read(archive: Archive) -> object:
        rows = listing.before(scan.below) if scan.descending else listing.after(scan.above)
        ids = dict(islice(rows, scan.limit))
        groups = [] if label else [group for group in _groups(archive) if getattr(group, field) == value]
        hits = _newest_hits(archive, scan if label else scan._replace(groups=[group.id for group in groups]))
        positions = sorted({*ids, *(hit.position for hit in hits)}, reverse=scan.descending)[
            start : scan.limit
        ]
        known = {at: jobs[ids[at]] for at in positions if at in ids}
        on_disk = archive.database.count(label) if label else sum(group.jobs for group in groups)
        return JobPage(
            rows=[*map(summary, _jobs_at(archive, positions, known, hits, by))],
            total=len(listing) + on_disk,
            next=positions[-1] if positions and len(positions) == scan.limit - start else None,
        )

    return read


def _search(tables: Tables, name: str, args: Fields) -> Read | None:
    """Return the function that runs a search on the newest jobs in memory and on disk."""
    wanted = search.Wanted(**{field: args[field] for field in search.Wanted._fields})
    if wanted.states and tables.history.states.isdisjoint(wanted.states):
        return None
    # The disk finds a task's jobs in one state in either order, so the lists in memory decide.
    by, below = args["after"] or (CREATED if wanted.tag else search.sort_order(tables, wanted), INT64_MAX)
    examine = min(args["examine"], EXAMINED_MAX)
    listed = [*islice(search.candidates(tables, wanted, by, below), examine)]
    in_memory = tables.jobs.frozen_map() if listed else JobMap()
    until_wt = min(filter(None, (wanted.created_until, wanted.changed_until)), default=None)
    limit = examine if args["count_by"] else min(examine, args["count"])
    scan = RecordScan(
        by, limit, True, below=below, label=wanted.tag and tag_label(wanted.tag), created_before_wt=until_wt
    )

    def read(archive: Archive) -> object:
        groups = [group.id for group in _groups(archive) if _may_match(wanted, group)]
        jobs = _newest_first(archive, scan._replace(groups=groups), listed, in_memory)
        return search.page_of_matches(jobs, wanted, by, args["count"], examine, args["count_by"])

    return read


def _newest_first(
    archive: Archive, scan: RecordScan, listed: Sequence[tuple[int, str]], in_memory: JobMap
) -> Iterator[Job]:
    """Yield the jobs of a descending scan together with the `listed` jobs from memory, and read
    only as many as the caller takes. Outdated records of a job that was yielded are left out."""
    seen = set[str]()
    while True:
        rows = (row for row in listed if row[0] < scan.below)
        known, floor = _candidates(in_memory, islice(rows, scan.limit))
        positions, jobs, is_cut = _newest_jobs(archive, scan, known, floor)
        for job in jobs:
            if job.id not in seen:
                seen.add(job.id)
                yield job
        if not is_cut and len(positions) < scan.limit:
            return
        scan = scan._replace(below=positions[-1], limit=max(scan.limit, READ_AHEAD))


def _candidates(in_memory: JobMap, rows: Iterable[tuple[int, str]]) -> tuple[dict[int, Job], int]:
    """Load the jobs of `rows` until their total size exceeds `EXAMINED_BYTES_MAX`. Return them by
    position, and the position at which loading stopped, or 0 if the limit was not exceeded."""
    jobs = dict[int, Job]()
    size = 0
    for position, job_id in rows:
        jobs[position] = in_memory[job_id]
        size += jobs[position].size
        if size > EXAMINED_BYTES_MAX:
            return jobs, position
    return jobs, 0


def _newest_jobs(
    archive: Archive, scan: RecordScan, known: dict[int, Job], floor: int
) -> tuple[list[int], list[Job], bool]:
    """Merge the result of `_candidates` with the records of a descending scan. Return the newest
    positions, their jobs, and whether a limit of bytes has left older jobs out."""
    found = _newest_hits(archive, scan)
    hits = up_to_bytes(found, EXAMINED_BYTES_MAX)
    lowest = max(floor, hits[-1].position if len(hits) < len(found) else 0)
    merged = {*known, *(hit.position for hit in hits)}
    positions = sorted((at for at in merged if at >= lowest), reverse=True)[: scan.limit]
    return positions, _jobs_at(archive, positions, known, hits, scan.by), lowest > 0


def _may_match(wanted: search.Wanted, group: Group) -> bool:
    has_state = not wanted.states or group.state in wanted.states
    return has_state and wanted.queue in ("", group.queue) and search.is_like(group.task, wanted.task or "*")


def _task_figures(tables: Tables, name: str, args: Fields) -> Read:
    listing = tables.index.tasks.get(args["task"]) or OrderedIds()
    known, floor = _candidates(tables.jobs, islice(listing.before(INT64_MAX), args["sample"]))
    in_memory = len(listing)

    def read(archive: Archive) -> object:
        groups = [group for group in _groups(archive) if group.task == args["task"]]
        scan = RecordScan(CREATED, args["sample"], True, groups=[group.id for group in groups])
        _, jobs, _ = _newest_jobs(archive, scan, known, floor)
        total = in_memory + sum(group.jobs for group in groups)
        return search.figures_of(tables, args["task"], total, jobs)

    return read


_PLANNERS: Final[dict[str, Callable[[Tables, str, Fields], Read | None] | None]] = {
    "borrower": None,  # It names a job, but reads only the leases.
    "job_details": _details,
    "details_of_jobs": _details_of_jobs,
    "job_results": _several_jobs,
    "batch": _batch,
    "batch_graph": _batch_graph,
    "tasks": _tasks,
    "task_figures": _task_figures,
    "search_jobs": _search,
    **dict.fromkeys(counts.QUERIES, _counts),
    **dict.fromkeys(("unique_key_holder", "unique_key_holders"), _key_holders),
    **dict.fromkeys(("jobs_by_state", "jobs_by_task", "jobs_by_tag", "jobs_by_batch"), _page),
}
