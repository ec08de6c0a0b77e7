"""Moves arguments and results above the size limit to files, and reads them back.

A file is written before the command that refers to it is sent, and under a new random name each
time. Writers never remove a file, because a command that timed out may still be applied.
`quorker.worker.large_values` removes the files that no job refers to.

    CLUSTER/arguments=TASK/RANDOM
    CLUSTER/result=JOB_ID/RANDOM

CLUSTER is a random name that is kept in the job store. A restored cluster draws a new one, because
the cluster that made the backup may still be running with the same folder.

Every call has a time limit. A transfer gets the time that its size needs even if the caller's
timeout is shorter, because `result(timeout=0)` on a finished job must work. The folder then has to
answer a small request first, so that an outage is still noticed within the timeout.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from concurrent import futures
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar
from urllib.parse import quote

from quorker.body_scope import current_body
from quorker.client import file_threads
from quorker.client.gateway import QueryRequest, Submit
from quorker.errors import BadPayload
from quorker.runtime.importing import Postponed
from quorker.values import folders
from quorker.values.references import LargeValue, Reference, reference_in
from quorker_core.errors import NotApplied, QuorkerError, Rejected
from quorker_core.jobs.commands.catalogue import HashFieldIs, NewJob, SetRangeInHash, Transaction
from quorker_core.jobs.restore_keys import LARGE_VALUES_KEY, RESTORE_KEY
from quorker_transport.machine import this_machine

T = TypeVar("T")
FileOperation: TypeAlias = Generator[QueryRequest | Submit | futures.Future[Any], Any, T]
CALL_SECONDS: Final = 30.0  # for a caller without a timeout
CALL_SECONDS_MIN: Final = 3.0
BYTES_PER_SECOND_MIN: Final = 1 << 20
SHARE_OF_TIMEOUT: Final = 0.9  # that a job may spend on reading its arguments
RETRY_SECONDS: Final = 1.0


class ArgumentsUnavailable(Postponed):
    """A job cannot read its arguments or its parent's result during an outage of the folder."""


def in_thread(function: Callable[..., T], *args: Any, seconds: float) -> FileOperation[T]:
    """Call a blocking function without blocking an event loop. Raises `FolderUnavailable` after
    `seconds`."""
    future = file_threads.start(partial(function, *args), seconds)
    value: T = future.result() if future.done() else (yield future)
    return value


def _time_limit(seconds: float | None, size: int) -> float:
    needed = CALL_SECONDS_MIN + size / BYTES_PER_SECOND_MIN
    return max(CALL_SECONDS if seconds is None else seconds, needed)


def _transfer(
    call: Callable[[], T], check: Callable[[], None], size: int, seconds: float | None
) -> FileOperation[T]:
    limit = _time_limit(seconds, size)
    if seconds is not None and seconds < limit:
        yield from in_thread(check, seconds=_time_limit(seconds, 0))
    return (yield from in_thread(call, seconds=limit))


def with_large_arguments(job: NewJob, url: str, seconds: float | None) -> NewJob:
    """Mark a job's arguments for `store_arguments`. The job gets its final size, by which long
    lists of jobs are split."""
    blank = Reference(_new_path("0" * 32, "arguments", job.task), len(job.args), "0" * 64)
    return job._replace(args=LargeValue.of(blank.encode(), job.args, url, seconds))


def store_arguments(
    jobs: tuple[NewJob, ...], timeout: float | None = None
) -> FileOperation[tuple[NewJob, ...]]:
    """Write the large arguments of these jobs, and return the jobs to send. Raises `NotApplied`."""
    if current_body.get() is not None:  # A body writes them later, unless it is only replaying.
        return jobs
    stored = list(jobs)
    for position, job in enumerate(jobs):
        if type(job.args) is not LargeValue:
            continue
        seconds = job.args.seconds if timeout is None else timeout
        try:
            args = yield from store(job.args.url, "arguments", job.task, job.args.data, seconds)
        except (OSError, QuorkerError) as error:
            raise NotApplied(
                f"the arguments of {job.task} could not be written to App(large_values=...): {error}"
            ) from error
        stored[position] = job._replace(args=args)
    return tuple(stored)


def store(url: str, kind: str, owner: str, data: bytes, seconds: float | None = None) -> FileOperation[bytes]:
    """Write a value to a new file, and return the encoded reference."""
    path = _new_path((yield from cluster_directory()), kind, owner)
    write, check = partial(folders.write, url, path, data), partial(folders.check_reachable, url)
    return (yield from _transfer(write, check, len(data), seconds)).encode()


def load(packed: bytes | None, reader: str = "", seconds: float | None = None) -> FileOperation[bytes]:
    """Return stored arguments or a stored result in a form that can be decoded. Raises
    `BadPayload` if the file of a large value cannot be read. `reader` is the id of a durable job
    that will need the file again."""
    if (reference := reference_in(packed)) is None:
        return packed or b""
    read, check = partial(folders.load, packed or b"", reader), partial(folders.check_readable, reference)
    try:
        return (yield from _transfer(read, check, reference.size, seconds))
    except OSError as error:
        raise BadPayload(str(error)) from error


def load_patiently(
    packed: bytes | None, may_wait: Callable[[], bool], deadline: float | None
) -> FileOperation[bytes]:
    """Like `load`, but wait for the end of an outage for as long as `may_wait` returns true. Raises
    `ArgumentsUnavailable` before the job's `deadline` would use up the attempt."""
    while True:
        try:
            return (yield from load(packed, seconds=None if deadline is None else 0))
        except BadPayload as error:
            is_outage = isinstance(error.__cause__, folders.FolderUnavailable)
            if not (is_outage and file_threads.uses_threads() and may_wait()):
                raise
            if deadline is not None and deadline - time.monotonic() < 2 * RETRY_SECONDS + CALL_SECONDS_MIN:
                raise ArgumentsUnavailable(f"it waits for its parent's result, because {error}") from error
        with suppress(folders.FolderUnavailable):
            yield from in_thread(time.sleep, RETRY_SECONDS, seconds=CALL_SECONDS)


@contextmanager
def reading_arguments(packed: bytes, timeout_ms: int) -> Generator[futures.Future[bytes]]:
    """Begin to read the large arguments of a job. In an outage, the block raises
    `ArgumentsUnavailable` before the job's timeout would use up the attempt."""
    reference = reference_in(packed)
    seconds = _time_limit(None, reference.size if reference else 0)
    if timeout_ms:
        seconds = min(seconds, SHARE_OF_TIMEOUT * timeout_ms / 1000)
    try:
        yield file_threads.start(partial(folders.load, packed), seconds, counts_import=True)
    except folders.FolderUnavailable as error:
        raise ArgumentsUnavailable(f"it waits for its arguments, because {error}") from error


def cluster_directory() -> FileOperation[str]:
    """Return the name of this cluster's directory, which the first caller chooses."""
    clock = yield QueryRequest("clock", {})
    if "epoch" not in clock:
        raise NotApplied("large values need members of version 0.3.0 or later: upgrade the members")
    # Restores of 0.3.0 kept the name, and many of them share an epoch. Their first index differs.
    first_index = yield QueryRequest("hash_value", {"key": RESTORE_KEY, "field": "first_index"})
    began = f"{clock['epoch']} {first_index}" if first_index else clock["epoch"]
    field = {"key": LARGE_VALUES_KEY, "field": f"directory {began}"}
    name: str | None = yield QueryRequest("hash_value", field)
    if name is None:
        with suppress(Rejected):  # Another process was first.
            yield replace_field(field["field"], None, _random_name())
        name = yield QueryRequest("hash_value", field, "linearizable")
    if name is None:
        raise NotApplied("the job store refuses new data: see `quorker status`")
    return name


def replace_field(field: str, old: str | None, new: str) -> Submit:
    """Return a request that sets a field, and that is rejected unless its value is still `old`."""
    change = SetRangeInHash(LARGE_VALUES_KEY, ((field, new),))
    return Submit(Transaction((HashFieldIs(LARGE_VALUES_KEY, field, old),), (change,)))


def _new_path(directory: str, kind: str, owner: str) -> str:
    return f"{directory}/{kind}={quote(owner, safe='')}/{_random_name()}"


def _random_name() -> str:
    return this_machine().random.randbytes(16).hex()
