"""Performs a scripted `fetch` with the production code of the storage API, on any connection."""

from contextlib import ExitStack, nullcontext, suppress
from typing import Protocol

import trio

from quorker_core.errors import OperationError
from quorker_core.session_terms import Resolve
from quorker_sim.client_requests.scripts import OFFERED, POLL_MS, settlement
from quorker_sim.cluster.cases.operations import PATIENCE_MS, FetchOp
from quorker_transport.connection import Connection
from quorker_transport.hangfire_api.records import LeaseLost
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.hangfire_api.transaction import LeasedJob


class FetchWatcher(Protocol):
    """Records what the holder of a fetch does."""

    def begin_call(self, kind: str, request: str) -> Resolve:
        """Record that a call begins, and return the function that records its answer."""
        ...

    def on_fetch_held(self, op: FetchOp, job: LeasedJob) -> None: ...
    def on_fetch_left(self, job: LeasedJob, *, is_lost: bool) -> None: ...


async def hold_fetch(connection: Connection, op: FetchOp, work_ms: int, watcher: FetchWatcher) -> None:
    """Fetch a job, work on it, and settle it. `work_ms` applies if the operation has no `work`."""
    record = watcher.begin_call(op.kind, "FetchNext")
    try:
        job = await _next_job(StorageConnection(connection), op.wait_for_ms)
        record(job and [job.job_id, job.queue, job.token], None)
        if job is None:
            return
        then = op.then if await _work(job, op, op.work_ms or work_ms, watcher) else "requeue"
        if command := settlement(then, job.job_id, job.token):
            record = watcher.begin_call(then, type(command).__name__)
            record(await connection.submit(command, timeout=PATIENCE_MS / 1000), None)
    except OperationError as error:
        record(None, error)


async def _next_job(storage: StorageConnection, wait_ms: int) -> LeasedJob | None:
    if not wait_ms:
        return await storage.try_fetch_next_job([OFFERED])
    with trio.move_on_after(wait_ms / 1000):
        while True:
            with suppress(OperationError):
                return await storage.fetch_next_job([OFFERED])
            await trio.sleep(POLL_MS / 1000)
    return None


async def _work(job: LeasedJob, op: FetchOp, work_ms: int, watcher: FetchWatcher) -> bool:
    """Work on the job, and return False if the holder knows that it has lost the lease."""
    stop = trio.CancelScope()
    try:
        async with job.renewing(on_lost=lambda _: stop.cancel()) if op.renew else nullcontext():
            watcher.on_fetch_held(op, job)
            with ExitStack() as ending, stop:
                ending.callback(lambda: watcher.on_fetch_left(job, is_lost=stop.cancel_called))
                await trio.sleep(work_ms / 1000)
    except LeaseLost, OperationError:
        return False
    return True
