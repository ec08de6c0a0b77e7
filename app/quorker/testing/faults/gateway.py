"""The connection of an app in a simulated run: each process has its own."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from quorker.client.gateway import Request, Submit, TakeLock, WaitFinished, async_library
from quorker.client.lock_requests import Held
from quorker.testing.faults.caller import Caller, here
from quorker.testing.faults.plan import call_text
from quorker.testing.memory_gateway import MemoryGateway
from quorker.values.payload import decode_call
from quorker_core.errors import ConfigurationError
from quorker_core.jobs.commands.catalogue import EnqueueBatch, EnqueueJobs, NewJob, ReleaseLock


class WorldGateway:
    """Passes each request to the process whose code makes it. `of_test`: for the code of the test,
    which no fault strikes."""

    def __init__(self, of_test: MemoryGateway) -> None:
        self.cluster = of_test.cluster
        self._of_test = of_test
        self._thread = threading.get_ident()

    async def request(self, ask: Request) -> Any:
        caller = self._caller()
        if caller is None:
            return await self._of_test.request(ask)
        if async_library() != "trio":
            return self.request_blocking(ask)
        with _observed(caller, ask):
            return await caller.perform(ask)

    def request_blocking(self, ask: Request) -> Any:
        caller = self._caller()
        if caller is None:
            return self._of_test.request_blocking(ask)
        with _observed(caller, ask):
            return caller.perform_blocking(ask)

    def now_wt(self) -> int:
        return self._of_test.now_wt()

    def why_lost(self, resource: str, held: Held) -> str:
        return self._of_test.why_lost(resource, held)

    def _caller(self) -> Caller | None:
        require_thread(self._thread, "the job store")
        return here.get(None)


def require_thread(thread: int, what: str) -> None:
    """Raises `ConfigurationError` in other threads, which a simulated run could not stop."""
    if threading.get_ident() != thread:
        raise ConfigurationError(
            f"{threading.current_thread().name} calls {what} from another thread, where no fault can strike: call it "
            f"directly. For web apps, use httpx.ASGITransport instead of TestClient"
        )


def _observed(caller: Caller, ask: Request) -> AbstractContextManager[object]:
    """Return the context in which faults strike a request. Reads get no faults, because only the
    code after them depends on them."""
    match ask:
        case Submit(EnqueueJobs(jobs) | EnqueueBatch(jobs=jobs)):
            return caller.observed(f"enqueue {_jobs_text(jobs)}", "enqueue")
        case Submit(ReleaseLock(resource)):
            return caller.observed(f"release lock {resource}", "request")
        case TakeLock(wish):
            return caller.observed(f"take lock {wish.resource}", "request")
        case WaitFinished():
            return caller.observed("wait for a job", "request")
        case Submit(command):
            return caller.observed(type(command).__name__, "request")
        case _:
            return nullcontext()


def _jobs_text(jobs: Sequence[NewJob]) -> str:
    first = "".join(call_text(job.task, *decode_call(job.args)) for job in jobs[:1])
    return first if len(jobs) == 1 else f"{len(jobs)} jobs, first {first}" if jobs else "an empty batch"
