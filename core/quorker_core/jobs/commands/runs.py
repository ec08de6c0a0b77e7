"""Decodes the two most frequent commands, many in a row, in a tenth of the time of `decode`.

Both functions take the [sequence, wire form] pairs of a group. They stop at the first command of
another kind, valid or not, which is left to `decode`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorker_core.jobs.commands.bounds import ARGS_BYTES_MAX, RESULT_BYTES_MAX, is_queue, is_task
from quorker_core.jobs.commands.catalogue import DEFAULT_QUEUE, CompleteJob, EnqueueJobs, PlainJob

_type: Final[Callable[[Any], Any]] = type  # type checkers conclude nothing from these
_list: Final[Any] = list
_NOTHING: Final[Any] = object()
_WRONG_SHAPE: Final = (TypeError, ValueError, LookupError)
_ENQUEUE: Final = EnqueueJobs.OP  # Python has one object for each small number: 70.0 is another
_COMPLETE: Final = CompleteJob.OP


def plain_enqueues(numbered: list[Any], start: int) -> list[PlainJob]:
    """The jobs of the commands from `start` on that each enqueue one plain job."""
    found: list[PlainJob] = []
    known_task = known_queue = _NOTHING
    try:
        for at in range(start, len(numbered)):
            wire = numbered[at][1]
            if wire[0] is not _ENQUEUE:
                break
            _, (job,) = wire
            if _type(job) is not _list:  # else all around it are lists too
                break
            task, args, queue = job if len(job) == 3 else (*job, DEFAULT_QUEUE)
            if (task != known_task or queue != known_queue) and not _are_names(task, queue):
                break
            if _type(args) is not bytes or len(args) > ARGS_BYTES_MAX:
                break
            known_task, known_queue = task, queue
            found.append((task, args, queue))
    except _WRONG_SHAPE:
        pass
    return found


def _are_names(task: Any, queue: Any) -> bool:
    return _type(task) is str and _type(queue) is str and is_task(task) and is_queue(queue)


def completions(numbered: list[Any], start: int) -> list[Any]:
    """The commands from `start` on that each complete a job, with all four fields. The id is some
    text, and the token some number."""
    found: list[Any] = []
    try:
        for at in range(start, len(numbered)):
            wire = numbered[at][1]
            if wire[0] is not _COMPLETE or _type(wire) is not _list:
                break
            _, job_id, token, result = report = wire if len(wire) == 4 else [*wire, b""]
            if _type(job_id) is not str or _type(token) is not int:
                break
            if _type(result) is not bytes or len(result) > RESULT_BYTES_MAX:
                break
            found.append(report)
    except _WRONG_SHAPE:
        pass
    return found
