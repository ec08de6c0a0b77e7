"""Removes the files of large values that no job refers to.

A sweep lists the cluster's directory and asks the job store which files are in use. So it does not
matter how a file lost its job, or whether it ever had one. An unused file first gets a marker with
the log time in its name. A later sweep removes the file if it is still unused after the grace
period. That protects the files of commands that are on their way, and of jobs in recent backups.

A member with more disk space keeps a longer history, so all members are asked before a removal. The
step records of durable jobs cannot be searched. Such a job therefore leaves a marker with its id
next to each result that it reads, and the file stays while that job exists. The results of its own
steps stay only while its records refer to them. Otherwise a job that restarts regularly would keep
its old files forever.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import unquote

import trio

from quorker.client.gateway import Gateway, QueryRequest
from quorker.client.large_values import cluster_directory, in_thread, replace_field
from quorker.client.operations import PAGE_ROWS, Operation, run_operation
from quorker.client.step_records import stored_record
from quorker.values import folders
from quorker.values.references import PATH, PREFIX, reference_in
from quorker_core.errors import InvalidInput, NotApplied, Rejected
from quorker_core.history.queries import AT_MEMBER_QUERY, STATUS_QUERY
from quorker_core.jobs.restore_keys import LARGE_VALUES_KEY
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")

SWEEP_MS: Final = 3_600_000
CHECK_SECONDS: Final = 60.0
_FILE: Final = re.compile(rf"({PATH})(?:\.unused-(\d+)|{re.escape(folders.READ_BY)}([\w-]+))?")


class _Markers(NamedTuple):
    """Lists the log times at which sweeps found a large value's file unused, and the durable jobs
    that have read the file."""

    unused_lts: list[int]
    readers: list[str]

    def is_due(self, lt: int) -> bool:
        """Return whether the file has been unused since this log time."""
        return bool(self.unused_lts) and max(self.unused_lts) <= lt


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
    last = yield QueryRequest("hash_value", {"key": LARGE_VALUES_KEY, "field": "swept"})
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
    paths = yield from in_thread(folders.paths_below, url, directory, seconds=SWEEP_MS / 1000)
    for owner, files in _by_owner(paths).items():
        now_lt = (yield QueryRequest("clock", {}, "linearizable"))["lt"]
        others = yield from _other_members()
        used = yield from _paths_in_use(owner, files, None)
        due = {path for path, markers in files.items() if markers.is_due(now_lt - grace_ms)} - used
        if due:
            for member in others:
                used |= yield from _paths_in_use(owner, files, member)
        if (yield from _other_members()) != others or (yield from cluster_directory()) != directory:
            # The members or the cluster have changed during the sweep, so the answers cannot be
            # trusted.
            return
        now_lt = (yield QueryRequest("clock", {}))["lt"]
        yield from in_thread(_mark_or_remove, url, files, used, due, now_lt, seconds=SWEEP_MS / 1000)


def _by_owner(paths: list[str]) -> dict[str, dict[str, _Markers]]:
    """Return the files with their markers, by the task or job to which they belong."""
    owners: dict[str, dict[str, _Markers]] = {}
    for found in filter(None, map(_FILE.fullmatch, paths)):
        path, unused_lt, reader = found.groups()
        markers = owners.setdefault(path.split("/")[1], {}).setdefault(path, _Markers([], []))
        if unused_lt:
            markers.unused_lts.append(int(unused_lt))
        if reader:
            markers.readers.append(reader)
    return owners


def _mark_or_remove(url: str, files: dict[str, _Markers], used: set[str], due: set[str], now_lt: int) -> None:
    for path, markers in files.items():
        unused = [f"{path}.unused-{lt}" for lt in markers.unused_lts]
        if path in used:
            folders.remove(url, unused)
        elif not unused:
            folders.write(url, f"{path}.unused-{now_lt}", b"")
        elif path in due:
            folders.remove(url, [path, *(path + folders.READ_BY + each for each in markers.readers), *unused])


def _other_members() -> Operation[list[int]]:
    """Return the other members that have a history. Raises `NotApplied` if the history of the
    connected member has gaps."""
    try:
        status = yield QueryRequest(STATUS_QUERY, {})
    except InvalidInput:  # A store in memory has no history.
        return []
    if status["gaps"]:
        raise NotApplied(f"the history of member {status['member']} has gaps: see `quorker status`")
    return [each for each in status["members"] if status["last"] and each != status["member"]]


def _ask(member: int | None, name: str, args: dict[str, object]) -> QueryRequest:
    """Return a request that runs a query on the given member. If `member` is None, the query is a
    linearizable read on the connected member."""
    if member is None:
        return QueryRequest(name, args, "linearizable")
    return QueryRequest(AT_MEMBER_QUERY, {"member": member, "name": name, "args": args})


def _paths_in_use(owner: str, files: dict[str, _Markers], member: int | None) -> Operation[set[str]]:
    kind, _, name = unquote(owner).partition("=")
    if kind == "result":
        job = yield _ask(member, "job_details", {"job_id": name})
        values = [] if job is None else [job["result"]]
        if job is not None and any(name in markers.readers for markers in files.values()):
            values += yield from _step_values(name, member)
    else:
        values = yield from _large_arguments(name, member)
    used = {reference.path for reference in map(reference_in, values) if reference is not None}
    for path, markers in files.items():
        for reader in markers.readers:
            if path not in used and reader != name and (yield _ask(member, "job", {"job_id": reader})):
                used.add(path)
    return used


def _step_values(job_id: str, member: int | None) -> Operation[list[bytes]]:
    """Return the values in the step records of a job. The records are read in pages, so some may be
    missed if others are deleted meanwhile. A file that is missed in this way is removed only if the
    next sweep misses it too."""
    values: list[bytes] = []
    while page := (yield _ask(member, "job_steps", {"job_id": job_id, "start": len(values)})):
        values += [stored_record(row).value for row in page["rows"]]
        if len(values) >= page["total"]:
            break
    return values


def _large_arguments(task: str, member: int | None) -> Operation[list[bytes]]:
    """Return the references to large arguments in the jobs of a task. A search by task walks the
    jobs in the order of their creation, so it misses no job that changes its state between two
    pages."""
    search: dict[str, object] = {"task": task, "args_hold": [PREFIX], "count": PAGE_ROWS}
    values: list[bytes] = []
    while True:
        page = yield _ask(member, "search_jobs", search)
        values += [row["args"] for row in page["rows"]]
        if page["next"] is None:
            return values
        search = search | {"after": page["next"]}
