"""Brings jobs back from the history on disk when a command needs them in memory."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Any, Final

from quorker.client.gateway import QueryRequest, Submit, SubmitEach
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.history.queries import RECORD_QUERY
from quorker_core.jobs.commands.catalogue import Command, RecallJob
from quorker_transport.connection import Consistency

ATTEMPTS: Final = 3  # a full store may evict a job again before the command arrives


def submit_recalling(request: Submit) -> Generator[Any, Any, Any]:
    """Submit a command. If it names jobs that are in the history, recall them and repeat it."""
    for _ in range(ATTEMPTS):
        try:
            return (yield request)
        except Rejected as refused:
            if refused.reason != "not_found" or not (yield from recall(named_jobs(request.command))):
                raise
    return (yield request)


def recall(job_ids: Iterable[str]) -> Generator[Any, Any, bool]:
    """Move these jobs from the history into memory, and return whether any of them exists."""
    from quorker_core.jobs.tables.records import number_of  # late: declaring tasks needs no store

    commands: list[RecallJob] = []
    consistency: Consistency = "linearizable"
    exists = False
    for job_id in filter(number_of, dict.fromkeys(job_ids)):
        try:
            record = yield QueryRequest(RECORD_QUERY, {"job_id": job_id}, consistency)
        except InvalidInput:  # an older member, or a store in memory, has no history
            return False
        consistency = "local"  # later reads are at least as new as the first
        exists |= record is not None
        commands += [RecallJob(*record)] if record else []
    if len(commands) == 1:  # so that the caller learns why it is refused
        yield Submit(commands[0])
    elif commands:
        yield SubmitEach(tuple(commands))
    return exists


def named_jobs(command: Command) -> list[str]:
    """Return the job that a command changes, or the parents of the jobs that it creates."""
    return [getattr(command, "job_id", ""), *(job.parent_id for job in getattr(command, "jobs", ()))]
