"""Decodes a command that enqueues plain jobs, in a tenth of the time of `decode`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorker_core.jobs.commands.bounds import ARGS_BYTES_MAX, JOBS_PER_COMMAND_MAX, is_queue, is_task
from quorker_core.jobs.commands.catalogue import DEFAULT_QUEUE, EnqueueJobs, PlainJob

_type: Final[Callable[[Any], Any]] = type  # type checkers conclude nothing from these
_list: Final[Any] = list
_NOTHING: Final[Any] = object()
_ENQUEUE: Final = EnqueueJobs.OP  # Python has one object for each small number: 70.0 is another


def plain_jobs_in(wire: Any) -> list[PlainJob]:
    """Empty for a command of another kind, valid or not, which is left to `decode`."""
    found: list[PlainJob] = []
    known_task = known_queue = _NOTHING
    try:
        if wire[0] is not _ENQUEUE:
            return []
        _, jobs = wire
        for job in jobs:
            if _type(job) is not _list:  # else all around it are lists too
                return []
            task, args, queue = job if len(job) == 3 else (*job, DEFAULT_QUEUE)
            if (task != known_task or queue != known_queue) and not _are_names(task, queue):
                return []
            if _type(args) is not bytes or len(args) > ARGS_BYTES_MAX:
                return []
            known_task, known_queue = task, queue
            found.append((task, args, queue))
    except (TypeError, ValueError, LookupError):
        return []
    return found if len(found) <= JOBS_PER_COMMAND_MAX else []


def _are_names(task: Any, queue: Any) -> bool:
    return _type(task) is str and _type(queue) is str and is_task(task) and is_queue(queue)
