"""Enqueues jobs that have unique keys, and warns about the usual mistakes with such keys."""

from __future__ import annotations

import logging
from collections.abc import Generator
from functools import cache
from typing import Any

from quorker.client.gateway import Submit
from quorker.context import current_job
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import EnqueueJobs, EnqueueUnique, NewJob

logger = logging.getLogger("quorker.enqueue")


def submit_unique(
    jobs: tuple[NewJob, ...], timeout: float | None
) -> Generator[Submit, Any, tuple[list[str], list[bool | None]]]:
    """Enqueue the jobs in one command. Return their ids, and for each job whether it existed.

    A cluster below level 5 refuses the command that tells, without any effect. The jobs are then
    enqueued with the older command, and the answer is None for each job with a key.
    """
    existed: list[bool | None]
    try:
        ids, existed = yield Submit(EnqueueUnique(jobs), timeout)
    except Rejected as refused:
        if refused.reason != "bad_command":
            raise
        ids = yield Submit(EnqueueJobs(jobs), timeout)
        existed = [None if job.unique_key else False for job in jobs]
    running = current_job.get()
    if running is not None and running.id in ids:
        logger.warning(
            "job %s of task %s enqueued a job with the unique key that it holds itself, so no job was "
            'created. To let a job enqueue its next run, give the task unique_while="queued"',
            running.id,
            running.task,
        )
    return list(ids), list(existed)


@cache  # once for each task
def warn_about_missing_key(task: str) -> None:
    logger.warning(
        "task %s has unique_for= or unique_while=, but a job was enqueued without a key, so the job is not "
        'unique. Add a key, such as unique="%s:{argument}"',
        task,
        task,
    )
