"""Moves arguments and results above the size limit to files, and reads them back.

A file is written before the command that refers to it is sent, and under a new random name each
time. Writers never remove a file, because a command that timed out may still be applied.
`quorker.worker.large_values` removes the files that no job refers to.

    CLUSTER/arguments=TASK/RANDOM
    CLUSTER/result=JOB_ID/RANDOM

CLUSTER is a random name that is kept in the job store. A restored cluster draws a new one, because
the cluster that made the backup may still be running with the same folder.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator
from concurrent import futures
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from typing import Any, Final, TypeAlias, TypeVar
from urllib.parse import quote

from quorker.client.gateway import QueryRequest, Submit
from quorker.durable.scope import current_body
from quorker.errors import BadPayload
from quorker.values import folders
from quorker.values.references import LargeValue, Reference, reference_in
from quorker_core.errors import NotApplied, Rejected
from quorker_core.jobs.commands.catalogue import HashFieldIs, NewJob, SetRangeInHash, Transaction

T = TypeVar("T")
FileOperation: TypeAlias = Generator[QueryRequest | Submit | futures.Future[Any], Any, T]
HASH: Final = "quorker:large-values"
THREADS: Final = 16
in_virtual_time: Final = ContextVar("quorker_in_virtual_time", default=False)
"""This is true while a test drains its jobs. Its clock would jump while a thread works."""


def in_thread(function: Callable[..., T], *args: Any) -> FileOperation[T]:
    """Call a blocking function without blocking an event loop."""
    if in_virtual_time.get():
        return function(*args)
    value: T = yield _threads(os.getpid()).submit(function, *args)
    return value


@cache
def _threads(_pid: int) -> futures.Executor:
    """Return the thread pool of a process. Threads do not survive a fork."""
    return futures.ThreadPoolExecutor(THREADS, "quorker-large-values")


def with_large_arguments(job: NewJob, url: str) -> NewJob:
    """Mark a job's arguments for `store_arguments`. The job gets its final size, by which long
    lists of jobs are split."""
    blank = Reference(_new_path("0" * 32, "arguments", job.task), len(job.args), "0" * 64)
    return job._replace(args=LargeValue.of(blank.encode(), job.args, url))


def store_arguments(jobs: tuple[NewJob, ...]) -> FileOperation[tuple[NewJob, ...]]:
    """Write the large arguments of these jobs, and return the jobs to send. Raises `NotApplied`."""
    if current_body.get() is not None:  # A body writes them later, unless it is only replaying.
        return jobs
    stored = list(jobs)
    for position, job in enumerate(jobs):
        if type(job.args) is not LargeValue:
            continue
        try:
            args = yield from store(job.args.url, "arguments", job.task, job.args.data)
        except Exception as error:  # each file system has its own errors
            raise NotApplied(
                f"the arguments of {job.task} could not be written to App(large_values=...): {error!r}"
            ) from error
        stored[position] = job._replace(args=args)
    return tuple(stored)


def store(url: str, kind: str, owner: str, data: bytes) -> FileOperation[bytes]:
    """Write a value to a new file, and return the encoded reference."""
    path = _new_path((yield from cluster_directory()), kind, owner)
    return (yield from in_thread(folders.write, url, path, data)).encode()


def load(packed: bytes | None, reader: str = "") -> FileOperation[bytes]:
    """Return stored arguments or a stored result in a form that can be decoded. Raises
    `BadPayload` if the file of a large value cannot be read. `reader` is the id of a durable job
    that will need the file again."""
    if reference_in(packed) is None:
        return packed or b""
    try:
        return (yield from in_thread(folders.load, packed, reader))
    except OSError as error:
        raise BadPayload(str(error)) from error


def cluster_directory() -> FileOperation[str]:
    """Return the name of this cluster's directory, which the first caller chooses."""
    clock = yield QueryRequest("clock", {})
    if "epoch" not in clock:
        raise NotApplied("large values need members of version 0.3.0 or later: upgrade the members")
    field = {"key": HASH, "field": f"directory {clock['epoch']}"}
    name: str | None = yield QueryRequest("hash_value", field)
    if name is None:
        with suppress(Rejected):  # Another process was first.
            yield replace_field(field["field"], None, os.urandom(16).hex())
        name = yield QueryRequest("hash_value", field, "linearizable")
    if name is None:
        raise NotApplied("the job store refuses new data: see `quorker status`")
    return name


def replace_field(field: str, old: str | None, new: str) -> Submit:
    """Return a request that sets a field, and that is rejected unless its value is still `old`."""
    return Submit(Transaction((HashFieldIs(HASH, field, old),), (SetRangeInHash(HASH, ((field, new),)),)))


def _new_path(directory: str, kind: str, owner: str) -> str:
    return f"{directory}/{kind}={quote(owner, safe='')}/{os.urandom(16).hex()}"
