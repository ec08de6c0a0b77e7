"""Stores large results, and removes the files of large values that no job refers to.

A sweep lists the cluster's directory and asks the job store which files are in use. So it does not
matter how a file lost its job, or whether it ever had one. An unused file first gets a marker with
the log time in its name. A later sweep removes the file if it is still unused after the grace
period. That protects the files of commands that are on their way, and of jobs in recent backups.
"""

from __future__ import annotations

import logging
import re
from typing import Any, Final
from urllib.parse import unquote

import trio

from quorker.client.gateway import Gateway, QueryRequest
from quorker.client.large_values import HASH, cluster_directory, in_thread, replace_field, store
from quorker.client.operations import PAGE_ROWS, Operation, run_operation
from quorker.errors import ResultNotStored
from quorker.filters import Fail, Succeed
from quorker.values import folders
from quorker.values.failure import describe
from quorker.values.references import PATH, PREFIX, LargeValue, reference_in
from quorker_core.errors import InvalidInput, NotApplied, Rejected
from quorker_core.history.queries import STATUS_QUERY

logger = logging.getLogger("quorker.worker")

SWEEP_MS: Final = 3_600_000
CHECK_SECONDS: Final = 60.0
WRITE_PAUSES: Final = (0.0, 1.0, 5.0, 25.0)  # seconds before each attempt to write a result
_FILE: Final = re.compile(rf"({PATH})(?:\.unused-(\d+))?")


async def store_result(gateway: Gateway, url: str, job_id: str, packed: bytes) -> Succeed | Fail:
    """Write a result to a file, and return the outcome to report. The job has done its work, so
    only the write is retried."""
    why = ""
    for pause in WRITE_PAUSES:
        await trio.sleep(pause)
        try:
            reference = await run_operation(store(url, "result", job_id, packed), gateway)
            return Succeed(LargeValue.of(reference, packed))
        except Exception as error:  # noqa: BLE001  # each file system has its own errors
            why = f"its result could not be written to App(large_values=...): {error!r}"
    return Fail(describe(ResultNotStored(f"the job did its work, but {why}")), may_retry=False)


async def sweep_regularly(gateway: Gateway, url: str, grace_ms: int) -> None:
    """Take turns with the other workers to sweep the folder, until cancelled."""
    while True:
        try:
            await run_operation(sweep_if_due(url, grace_ms), gateway)
        except Exception as error:  # noqa: BLE001  # a failed sweep must not stop the worker
            logger.warning("unused large values were not removed, and stay until the next sweep: %r", error)
        await trio.sleep(CHECK_SECONDS)


def sweep_if_due(url: str, grace_ms: int) -> Operation[None]:
    """Sweep the folder, unless a worker has begun to do so recently."""
    now_lt = (yield QueryRequest("clock", {}))["lt"]
    last = yield QueryRequest("hash_value", {"key": HASH, "field": "swept"})
    if now_lt - int(last or 0) < min(SWEEP_MS, grace_ms):
        return
    try:
        yield replace_field("swept", last, str(now_lt))
    except Rejected:
        return
    yield from sweep(url, grace_ms)


def sweep(url: str, grace_ms: int) -> Operation[None]:
    """Mark the unused files of this cluster, and remove those that were marked `grace_ms` ago."""
    directory = yield from cluster_directory()
    owners: dict[str, dict[str, list[int]]] = {}  # the times of the markers, by owner and file
    for found in filter(
        None, map(_FILE.fullmatch, (yield from in_thread(folders.paths_below, url, directory)))
    ):
        marks = owners.setdefault(found[1].split("/")[1], {}).setdefault(found[1], [])
        marks += [int(found[2])] if found[2] else []
    for owner, files in owners.items():
        yield from _require_whole_history()
        used = yield from _paths_in_use(owner)
        yield from _require_whole_history()  # The connection may have moved to another member.
        now_lt = (yield QueryRequest("clock", {}, "linearizable"))["lt"]
        if (yield from cluster_directory()) != directory:
            return  # The cluster was replaced during the sweep, so its answers are about other jobs.
        yield from in_thread(_mark_or_remove, url, files, used, now_lt, grace_ms)


def _mark_or_remove(
    url: str, files: dict[str, list[int]], used: set[str], now_lt: int, grace_ms: int
) -> None:
    for path, marks in files.items():
        markers = [f"{path}.unused-{lt}" for lt in marks]
        if path in used:
            folders.remove(url, markers)
        elif not marks:
            folders.write(url, f"{path}.unused-{now_lt}", b"")
        elif now_lt - max(marks) >= grace_ms:
            folders.remove(url, [path, *markers])


def _require_whole_history() -> Operation[None]:
    """Raise `NotApplied` if the member lacks finished jobs that other members may still have."""
    try:
        status = yield QueryRequest(STATUS_QUERY, {})
    except InvalidInput:  # A store in memory has no history.
        return
    if status["gaps"]:
        raise NotApplied(f"the history of member {status['member']} has gaps: see `quorker status`")


def _paths_in_use(owner: str) -> Operation[set[str]]:
    kind, _, name = unquote(owner).partition("=")
    if kind == "result":
        job = yield QueryRequest("job_details", {"job_id": name}, "linearizable")
        values = [] if job is None else [job["result"]]
    else:
        values = yield from _large_arguments(name)
    return {reference.path for reference in map(reference_in, values) if reference is not None}


def _large_arguments(task: str) -> Operation[list[bytes]]:
    """Return the references in the jobs of a task. A search by task walks the jobs in the order of
    their creation, so it misses no job that changes its state between two pages."""
    search: dict[str, Any] = {"task": task, "args_hold": [PREFIX], "count": PAGE_ROWS}
    values: list[bytes] = []
    while True:
        page = yield QueryRequest("search_jobs", search, "linearizable")
        values += [row["args"] for row in page["rows"]]
        if page["next"] is None:
            return values
        search = search | {"after": page["next"]}
