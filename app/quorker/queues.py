"""`app.queues` and `app.servers`: list, pause and resume queues, and processes that run jobs."""

from __future__ import annotations

import builtins
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from quorker.admin.records import QueueFacts, WorkerFacts, queue_info, worker_info
from quorker.client.gateway import Submit, SubmitEach
from quorker.client.operations import PAGE_ROWS, Host, Operation, all_rows, run_async, run_sync
from quorker.errors import ServerNotFound
from quorker.values.checks import checked_option, checked_states, reason_and_author
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import DeleteJob, SetQueuePaused, SetServerPaused
from quorker_core.jobs.tables.lifecycle import ENQUEUED, WAITING

if TYPE_CHECKING:  # it loads the tables of the store, and only purging needs it
    from quorker.admin.search import JobSearch

WaitingState: TypeAlias = Literal["Enqueued", "Scheduled", "Awaiting"]
WaitingStates: TypeAlias = WaitingState | Sequence[WaitingState]


class Queues:
    """The queues of the cluster, by name. Methods that begin with `a` are for async code.

    While a queue is paused, workers take no jobs from it; running jobs continue.
    """

    def __init__(self, host: Host) -> None:
        self._host = host

    def list(self) -> builtins.list[QueueFacts]:
        """The known queues by name: how many jobs wait and run, whether it is paused, by whom and
        why."""
        return run_sync(self._host, "app.queues.alist()", all_rows(queue_info, "queues", first=0))

    async def alist(self) -> builtins.list[QueueFacts]:
        """Like `list`, for async code."""
        return await run_async(self._host, all_rows(queue_info, "queues", first=0))

    def pause(self, name: str, *, reason: str = "", author: str | None = None) -> bool:
        """Pause a queue, even one that has never had jobs. `author`: USER@HOST by default.

        Returns whether it was running. If it was paused, this replaces its reason and author.
        """
        return run_sync(
            self._host, "app.queues.apause(...)", _queue(name, True, *reason_and_author(reason, author))
        )

    async def apause(self, name: str, *, reason: str = "", author: str | None = None) -> bool:
        """Like `pause`, for async code."""
        return await run_async(self._host, _queue(name, True, *reason_and_author(reason, author)))

    def resume(self, name: str) -> bool:
        """Returns whether the queue was paused."""
        return run_sync(self._host, "app.queues.aresume(...)", _queue(name, False))

    async def aresume(self, name: str) -> bool:
        """Like `resume`, for async code."""
        return await run_async(self._host, _queue(name, False))

    def purge(self, name: str, *, task: str = "", state: WaitingStates = ENQUEUED) -> int:
        """Delete the jobs that wait in a queue; returns how many. Jobs that run or come meanwhile
        stay.

        `task`: only those of this task, or of a pattern as in "send_*". `state`: "Scheduled" and
        "Awaiting" are for jobs of the queue that wait for their time or for another job.
        """
        search = waiting_search(name, state, task)
        return run_sync(self._host, "app.queues.apurge(...)", purge_matches(search))

    async def apurge(self, name: str, *, task: str = "", state: WaitingStates = ENQUEUED) -> int:
        """Like `purge`, for async code."""
        return await run_async(self._host, purge_matches(waiting_search(name, state, task)))


class Servers:
    """The processes that run jobs, by name. Methods that begin with `a` are for async code.

    A paused server finishes its running jobs and takes no others, even after it is restarted.
    """

    def __init__(self, host: Host) -> None:
        self._host = host

    def list(self) -> builtins.list[WorkerFacts]:
        """The connected servers, the longest connected first."""
        return run_sync(self._host, "app.servers.alist()", _working())

    async def alist(self) -> builtins.list[WorkerFacts]:
        """Like `list`, for async code."""
        return await run_async(self._host, _working())

    def pause(self, name: str, *, reason: str = "", author: str | None = None) -> bool:
        """Pause a server. `author`: USER@HOST by default. Raises `ServerNotFound`.

        Returns whether it was running. If it was paused, this replaces its reason and author.
        """
        change = _server(name, True, *reason_and_author(reason, author))
        return run_sync(self._host, "app.servers.apause(...)", change)

    async def apause(self, name: str, *, reason: str = "", author: str | None = None) -> bool:
        """Like `pause`, for async code."""
        return await run_async(self._host, _server(name, True, *reason_and_author(reason, author)))

    def resume(self, name: str) -> bool:
        """Returns whether the server was paused. Raises `ServerNotFound`."""
        return run_sync(self._host, "app.servers.aresume(...)", _server(name, False))

    async def aresume(self, name: str) -> bool:
        """Like `resume`, for async code."""
        return await run_async(self._host, _server(name, False))


def waiting_search(name: str, state: str | Sequence[str], task: str, what: str = "state") -> JobSearch:
    """Jobs of a queue that have not started. `what`: the option, for the error."""
    from quorker.admin.search import TASK_PATTERN, JobSearch

    states = checked_states(what, state)
    if wrong := [each for each in states if each not in WAITING]:
        raise InvalidInput(f"{what}: {wrong[0]} jobs do not wait in a queue: write {', '.join(WAITING)}")
    return JobSearch(
        states=states or (ENQUEUED,),
        queue=checked_option("queue", name, bounds.QUEUE),
        task=checked_option("task", task, TASK_PATTERN) if task else "",
    )


def purge_matches(search: JobSearch) -> Operation[int]:
    """Deletes a page of jobs at a time; not those that have changed their state meanwhile."""
    from quorker.admin.search import search_page

    deleted, after = 0, ""
    while True:
        rows, after = yield from search_page(search, PAGE_ROWS, after)
        commands = tuple([DeleteJob(row["id"], (row["state"],)) for row in rows])
        deleted += sum(map(bool, (yield SubmitEach(commands)))) if commands else 0
        if not after:
            return deleted


def _working() -> Operation[list[WorkerFacts]]:
    return [facts for facts in (yield from all_rows(worker_info, "sessions")) if facts.slots]


def _queue(name: str, *paused: Any) -> Operation[bool]:
    """`paused`: True, the reason and the author; or False."""
    return _submit(SetQueuePaused(checked_option("queue", name, bounds.QUEUE), *paused))


def _server(name: str, *paused: Any) -> Operation[bool]:
    return _submit(SetServerPaused(checked_option("server", name, bounds.NAME), *paused))


def _submit(command: SetQueuePaused | SetServerPaused) -> Operation[bool]:
    """Returns whether it changed. Raises `ServerNotFound`."""
    try:
        return bool((yield Submit(command)))
    except Rejected as refused:
        if refused.reason == "not_found":
            raise ServerNotFound(f"{refused.detail}: `quorker server ls` lists those that are") from None
        raise
