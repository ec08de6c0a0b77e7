"""Checks that each query gives the same answer wherever its jobs are stored.

One store has all jobs in memory. Another has the same jobs, but some of them in its history. Both
are asked every query of the catalogue, with arguments that are chosen by their names. So a new
query is compared as soon as it is declared, unless `NOT_COMPARED` names a reason.

A member whose history has a gap cannot count exactly, and must say so.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import Final, TypeAlias
from unittest.mock import patch

from quorker_core.history import reads
from quorker_core.history.archive import Archive
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE, StartOptions
from quorker_core.jobs.queries.catalogue import QUERIES, QueryError
from quorker_core.jobs.queries.form import REQUIRED
from quorker_core.jobs.queries.rows import ReplyRow
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, SUCCEEDED
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cases.units import is_list
from quorker_sim.oracles.general.copies import SAME_ANSWERS
from quorker_sim.oracles.queries import MISSING, RIGHT_ANSWERS, Having, difference
from quorker_sim.stories.foreign_text import JOB
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

Arguments: TypeAlias = dict[str, Decoded]
Ask: TypeAlias = Callable[[str, Arguments], Decoded]

NOT_COMPARED: Final[Mapping[str, str]] = {
    "health": "It measures the memory, which is what the limits of the store apply to.",
    "activity": (
        "It would have to decode each job of the last day. Its only caller compares the sums with "
        "the exact totals, and says `at least` where jobs are missing."
    ),
}
"""Maps each query whose answer depends on where the jobs are to the reason."""
FIELDS_NOT_COMPARED: Final[Mapping[str, str]] = {
    "is_hidden": "A limit key without a job in memory is hidden, which is the safe side.",
}
"""Like `NOT_COMPARED`, for the fields of the rows that queries return."""
ABOUT_JOBS: Final = frozenset({"job_id", "job_ids", "state", "task", "tag", "batch_id"})
"""A query with one of these arguments is asked about several jobs."""
JOBS_MAX: Final = 3
SEARCHES: Final = 2  # for each job


def from_both(store: JobStore, archive: Archive, name: str, args: Arguments) -> Decoded:
    """Answer a query from memory and disk, as a member does."""
    read = reads.plan(store, name, args)
    return read(archive) if read else store.query(name, args)


def check_answers(who: str, whole: JobStore, store: JobStore, archive: Archive, draw: Stream) -> None:
    """Raise `Violation` unless `store` with its `archive` answers like `whole`, which has all their
    jobs in memory. The archive must have no expired job."""
    moved = len(whole.jobs) - len(store.jobs)
    for name, args in queries_about(whole, store, draw):
        ask = partial(_PAGED.get(name, _one_page), name=name, args=args)
        # A limit of bytes ends a page early, but must not change what all pages have together.
        is_cut = name in _PAGED and "count_by" not in args and draw.below(2)
        most = moved * draw.between(60, 300) if is_cut else 1 << 30
        try:
            with patch.multiple(reads, EXAMINED_BYTES_MAX=most, RESULTS_BYTES_MAX=most):
                answer = ask(partial(from_both, store, archive))
            expected = _expected(ask(whole.query))
        except _EndlessPagesError:
            problem = f"the pages of {name}({args}) never end"
            raise Violation(RIGHT_ANSWERS, problem, entry=store.applied_index) from None
        if found := difference(answer, expected):
            problem = f"{who} answers differently with jobs in its history: {name}({args}){found}"
            raise Violation(SAME_ANSWERS, problem, job=JOB.findall(problem), entry=store.applied_index)


def check_inexact_counts(who: str, whole: JobStore, store: JobStore, archive: Archive) -> None:
    """Raise `Violation` if the counts of `store` and its `archive`, which may have gaps, are
    further from those of `whole` than they admit."""
    counts = from_both(store, archive, "statistics", {})
    true_counts: Decoded = whole.query("statistics", {})
    admitted = counts.get("uncertain", 0)
    for name, true_count in true_counts.items():
        if abs(counts[name] - true_count) > admitted:
            raise Violation(
                SAME_ANSWERS,
                f"{who} has a gap in its history, and counts {counts[name]} instead of {true_count} as "
                f"`{name}`, but calls only {admitted} jobs uncertain",
                entry=store.applied_index,
            )


def _expected(answer: Decoded) -> Decoded:
    """Return an answer without the fields that are not compared."""
    if isinstance(answer, ReplyRow):
        return Having({name: answer[name] for name in answer if name not in FIELDS_NOT_COMPARED})
    return [*map(_expected, answer)] if is_list(answer) else answer


# Pages ------------------------------------------------------------------------------------------


class _EndlessPagesError(Exception):
    """A page does not get beyond the one before it."""


def _one_page(ask: Ask, name: str, args: Arguments) -> Decoded:
    try:
        return ask(name, args)
    except QueryError as error:
        return error.reason


def _all_matches(ask: Ask, name: str, args: Arguments) -> Decoded:
    """Return the rows of all pages of a search. Their order is left out, because a search walks
    whichever index is shorter, and each page says which one that is."""
    if "count_by" in args:
        page = ask(name, args)
        return page["counts"], page["next"]
    rows = list[Decoded]()
    after = None
    while True:
        page = ask(name, {**args, "after": after})
        rows += page["rows"]
        if page["next"] is None:
            return sorted(rows, key=lambda row: row["id"])
        if after is not None and page["next"][1] >= after[1]:
            raise _EndlessPagesError
        after = page["next"]


def _all_results(ask: Ask, name: str, args: Arguments) -> list[Decoded]:
    rows = list[Decoded]()
    while rest := args["job_ids"][len(rows) :]:
        page = ask(name, {"job_ids": rest})
        if not page:
            raise _EndlessPagesError
        rows += page
    return rows


_PAGED: Final = {"search_jobs": _all_matches, "job_results": _all_results, "details_of_jobs": _all_results}


# Arguments --------------------------------------------------------------------------------------


def queries_about(whole: JobStore, store: JobStore, draw: Stream) -> Iterator[tuple[str, Arguments]]:
    """Yield each query that is compared at least once, with its arguments."""
    jobs = [*whole.jobs.values()]
    chosen = _telling_jobs(jobs, store, draw)
    for job in chosen:
        values = _values_near(job, chosen, whole, draw)
        for name, query in QUERIES.items():
            is_repeated = not ABOUT_JOBS.isdisjoint(query.arguments)
            if name not in NOT_COMPARED and name != "search_jobs" and (is_repeated or job is chosen[0]):
                yield name, _arguments(name, values, draw)
        yield from (("search_jobs", args) for args in _searches_near(job, jobs, whole, draw))
    for job in draw.sample([job for job in jobs if job.spec.parent_id], 2 * JOBS_MAX):
        yield "job_details", {"job_id": job.id}
        yield "details_of_jobs", {"job_ids": [job.id, chosen[0].id]}
    for job in draw.sample([job for job in jobs if whole.unique_keys.held_by(job)], 2 * JOBS_MAX):
        yield "unique_key_holder", {"key": job.spec.unique_key, "task": job.spec.task}
    for task in sorted({job.spec.task for job in jobs if not job.state}):  # No list of a state has them.
        yield "search_jobs", {"task": task, "count": 500}


def _telling_jobs(jobs: Sequence[Job], store: JobStore, draw: Stream) -> list[Job]:
    """Return a few jobs that differ in their state, in having a batch, or in where they are. The
    first one is in the history."""
    kinds = {
        (job.id in store.jobs, job.state, bool(job.spec.batch_id)): job for job in draw.sample(jobs, 200)
    }
    moved = draw.choice([job for job in jobs if job.id not in store.jobs])
    return [moved, *draw.sample([job for job in kinds.values() if job is not moved], JOBS_MAX - 1)]


def _values_near(job: Job, chosen: Sequence[Job], whole: JobStore, draw: Stream) -> Arguments:
    """Return a value for each name of an argument, which concerns this job if it can."""
    spec = job.spec
    start = spec.start or StartOptions()
    key = draw.choice([*filter(None, (spec.unique_key, start.key))] or ["one"])
    awaited_batch = spec.parent_id.removeprefix(BATCH_REFERENCE) if BATCH_REFERENCE in spec.parent_id else ""
    return {
        "job_id": job.id,
        "awaited_id": spec.parent_id or job.id,
        "job_ids": [MISSING, *(each.id for each in chosen)],
        "state": job.state or MISSING,
        "task": spec.task,
        "tag": draw.choice(spec.tags or [MISSING]),
        "queue": spec.queue,
        "queues": [spec.queue],
        "batch_id": spec.batch_id or awaited_batch or draw.choice([*whole.batches] or [MISSING]),
        "key": key,
        "tenant": start.tenant,
        "keys": [key],
        "name": draw.choice([start.tenant or MISSING, *dict(job.parameters)]),
        "token": job.token or whole.first_future_token - 1,
        "id": draw.choice([*whole.recurring] or [MISSING]),
        "session": draw.choice([*whole.sessions] or [1]),
        "resource": draw.choice([*whole.locks] or [MISSING]),
        "kind": draw.choice(("tenant", "limit")),
        "what": draw.choice(("succeeded", "failed")),
        "start": draw.below(4),
        "count": draw.between(1, 9),
        "sample": draw.between(1, 6),
        "newest_first": bool(draw.below(2)),
        "first": 0,
        "last": 9,
        "low": 0.0,
        "high": 9.0,
        "limit": 9,
        "field": "a",
        "value": "a",
        "ticket": 1,
        "unit": "hour",
    }


def _arguments(name: str, values: Arguments, draw: Stream) -> Arguments:
    query = QUERIES[name]
    args: Arguments = {}
    for each, argument in query.arguments.items():
        if argument.default is REQUIRED and each not in values:
            raise LookupError(f"add a value for `{each}` to `_values_near`, or {name} to `NOT_COMPARED`")
        if argument.default is REQUIRED or (each in values and draw.below(4)):
            args[each] = values[each]
    if query.has_page and not draw.below(3):
        args["after"] = draw.log_uniform(1, 2_000)
    return args


def _searches_near(job: Job, jobs: Collection[Job], whole: JobStore, draw: Stream) -> Iterator[Arguments]:
    criteria: Arguments = {
        "states": draw.sample((SUCCEEDED, DELETED, FAILED), 2),
        "task": draw.choice((job.spec.task, "*n*")),
        "queue": job.spec.queue,
        "tag": draw.choice(job.spec.tags or [MISSING]),
        "created_until": job.created_wt,
    }
    # A search by times assumes that no clock went back.
    if all(each.current and each.created_wt <= each.current.at_wt for each in jobs):
        criteria["changed_until"] = job.created_wt + 100
    if "changed_until" in criteria and _times_only_rise(jobs):
        criteria |= dict.fromkeys(("created_from", "changed_from"), job.created_wt)
    scale = 1 + len(jobs) // 200 * 4  # A full history would need too many small pages.
    for _ in range(SEARCHES):
        args = {name: criteria[name] for name in draw.sample([*criteria], draw.below(3))}
        count = min(500, scale * draw.between(4, 20))
        yield {**args, "count": count, "examine": draw.choice((min(1000, 15 * scale), 1000))}
    # A page counts with one call. If that call suffices in memory, it must suffice with a history.
    counting: Arguments = {"states": [job.state or MISSING], "task": job.spec.task, "count_by": ["state"]}
    in_memory: Decoded = whole.query("search_jobs", counting)
    if in_memory["next"] is None:
        yield {**counting, "examine": in_memory["examined"] + 1}


def _times_only_rise(jobs: Collection[Job]) -> bool:
    """Return whether the times at which these jobs were created and changed follow their order."""
    created = sorted((job.created, job.created_wt) for job in jobs)
    changed = sorted((job.order, job.current.at_wt) for job in jobs if job.current)
    return all(one[1] <= other[1] for times in (created, changed) for one, other in pairwise(times))
