"""Enqueues any number of jobs, in as many commands as they need.

One command makes all of its jobs or none, but it holds at most 1,000 jobs and 768 KiB. More jobs
are sent in parts, one part after the other, so the stored jobs are always the first ones of the
list. A job names a parent in its own part by position, and a parent in an earlier part by id.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from typing import Final

from quorker.body_scope import current_body
from quorker.client.operations import Operation, make_jobs, submit_jobs, through_filters
from quorker.errors import PartlyEnqueued
from quorker.filters import FilterChain
from quorker_core.errors import InvalidInput, QuorkerError, Unknown
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.commands.catalogue import EnqueueBatch, EnqueueJobs, NewJob, encode, to_wire
from quorker_core.session_terms import GROUP_BYTES_MAX
from quorker_core.wire.records import pack

logger = logging.getLogger("quorker.enqueue")

_PARENT_ID_BYTES: Final = 16  # a job grows by less than this when a position is replaced by an id


def fits_one_command(command: EnqueueJobs | EnqueueBatch) -> bool:
    """Return whether the command is within the limits. One large job always fits."""
    if len(command.jobs) > JOBS_PER_COMMAND_MAX:
        return False
    if type(command) is EnqueueJobs and len(pack((command.OP, command.jobs))) <= GROUP_BYTES_MAX:
        return True  # it fits even with the defaults, which `encode` takes long to leave out
    return len(pack(encode(command))) <= max([GROUP_BYTES_MAX, *(2 * len(job.args) for job in command.jobs)])


def require_whole_chain(jobs: Sequence[NewJob]) -> None:
    """Raise `InvalidInput` unless the jobs of one chain fit into one command."""
    if len(jobs) > 1 and not fits_one_command(EnqueueJobs(tuple(jobs))):
        raise InvalidInput(
            f"the chain that ends with {jobs[-1].task} has {len(jobs)} jobs with "
            f"{sum(len(job.args) for job in jobs)} bytes of arguments, but a chain can have at most "
            f"{JOBS_PER_COMMAND_MAX} jobs and {GROUP_BYTES_MAX} bytes: enqueue its first part and continue "
            f"with job.then(...), or store large arguments elsewhere"
        )


def split(jobs: Sequence[NewJob], ends: Iterable[int], start: int = 0) -> list[range]:
    """Return the positions of the jobs of each command, from `start` on. A part may end only at one
    of `ends`, which are in ascending order and include the end of the list."""
    offsets = [0, *accumulate(len(pack(to_wire(job))) + _PARENT_ID_BYTES for job in jobs)]
    parts: list[range] = []
    stop = start
    for end in ends:
        is_full = end - start > JOBS_PER_COMMAND_MAX or offsets[end] - offsets[start] > GROUP_BYTES_MAX
        if is_full and stop > start:
            parts.append(range(start, stop))
            start = stop
        stop = end
    return [*parts, range(start, stop)] if stop > start else parts


def jobs_of_part(jobs: Sequence[NewJob], part: range, ids: Sequence[str]) -> tuple[NewJob, ...]:
    """Return the jobs of one command. `ids` are those of the jobs before the part."""

    def with_parent(job: NewJob) -> NewJob:
        if not job.parent_id.startswith("#"):
            return job
        parent = int(job.parent_id[1:])
        return job._replace(parent_id=ids[parent] if parent < part.start else f"#{parent - part.start}")

    return tuple(map(with_parent, jobs[part.start : part.stop]))


def enqueue_calls(
    jobs: tuple[NewJob, ...], positions: Sequence[int], filters_for: Callable[[str], FilterChain]
) -> Operation[list[tuple[str, bool | None]]]:
    """Enqueue the jobs of a list of calls. For the job at each of `positions`, return its id and
    whether it existed.

    All filters run before the first part is sent, and no chain is divided between two parts.
    """
    if not jobs:
        return []
    existed: list[bool | None] = []
    if fits_one_command(EnqueueJobs(jobs)):
        ids = yield from make_jobs(jobs, filters_for, existed=existed)
        return [(ids[position], existed[position]) for position in positions]
    ends = [last + 1 for last in accumulate(positions, max)]
    for start, end in zip([0, *ends], ends, strict=False):
        require_whole_chain(jobs[start:end])
    stored: list[str] = []

    def submit(filtered: tuple[NewJob, ...]) -> Operation[list[str]]:
        # A replay skips the filters, and must still find the same parts.
        for part in split(filtered if current_body.get() is None else jobs, ends):
            done, through = bisect_left(ends, part.start + 1), bisect_left(ends, part.stop + 1)
            try:
                stored.extend((yield from submit_jobs(jobs_of_part(filtered, part, stored), existed=existed)))
            except QuorkerError as error:
                uncertain = through - done if isinstance(error, Unknown) else 0
                if not stored and not uncertain:
                    raise
                job_ids = [stored[position] for position in positions[:done]]
                raise PartlyEnqueued(job_ids, uncertain, len(positions), str(error)) from error
            except BaseException:
                logger.warning(
                    "enqueue_many was interrupted: the first %d of %d calls are enqueued, and the next %d may be",
                    *(done, len(positions), through - done),
                )
                raise
        return stored

    ids = yield from through_filters(jobs, filters_for, submit, stored)
    return [(ids[position], existed[position]) for position in positions]
