"""Decodes the two most frequent commands, many in a row, in a tenth of the time of `decode`.

Both functions take the [sequence, wire form] pairs of a group. They stop at the first command of
another kind, valid or not, which is left to `decode`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorker_core.jobs.commands.bounds import ARGS_BYTES_MAX, INT64_MAX, RESULT_BYTES_MAX, is_queue, is_task
from quorker_core.jobs.commands.catalogue import DEFAULT_QUEUE, CompleteJob, EnqueueJobs, PlainJob

_type: Final[Callable[[Any], Any]] = type  # type checkers conclude nothing from this one
_ENQUEUE: Final = EnqueueJobs.OP
_COMPLETE: Final = CompleteJob.OP


def plain_enqueues(numbered: list[Any], start: int) -> list[PlainJob]:
    """The jobs of the commands from `start` on that each enqueue one plain job."""
    found: list[PlainJob] = []
    for at in range(start, len(numbered)):
        wire = numbered[at][1]
        if _type(wire) is not list or len(wire) != 2:
            break
        op, jobs = wire
        if op != _ENQUEUE or _type(op) is not int or _type(jobs) is not list or len(jobs) != 1:
            break
        job = jobs[0]
        if _type(job) is not list or not 2 <= len(job) <= 3:
            break
        task, args, queue = job if len(job) == 3 else (*job, DEFAULT_QUEUE)
        if _type(task) is not str or _type(args) is not bytes or _type(queue) is not str:
            break
        if len(args) > ARGS_BYTES_MAX or not is_task(task) or not is_queue(queue):
            break
        found.append((task, args, queue))
    return found


def completions(numbered: list[Any], start: int) -> list[Any]:
    """The commands from `start` on that each complete a job, with all four fields."""
    found: list[Any] = []
    for at in range(start, len(numbered)):
        wire = numbered[at][1]
        if _type(wire) is not list or not 3 <= len(wire) <= 4:
            break
        op, job_id, token, result = report = wire if len(wire) == 4 else (*wire, b"")
        if op != _COMPLETE or _type(op) is not int or _type(token) is not int or not 0 <= token <= INT64_MAX:
            break
        if _type(job_id) is not str or len(job_id) != 13 or not job_id.isascii() or not job_id.isalnum():
            break
        if _type(result) is not bytes or len(result) > RESULT_BYTES_MAX:
            break
        found.append(report)
    return found
