"""Refuses a call that acts at once, if it relies on a change that still waits for its commit.

Inside Django's `atomic`, a cancel or a purge is sent after a later enqueue that does not wait, and
would delete the job of that enqueue. And `result` would return the old outcome of a job whose
requeue waits. The error usually rolls the transaction back, and with it the change.
"""

from collections.abc import Iterable
from typing import Final, Protocol
from weakref import WeakValueDictionary

from quorker.client.django_transactions import CommitCallback, dropped_among
from quorker.runtime.django_connections import open_django_connections
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.catalogue import NewJob

waiting_changes: Final = WeakValueDictionary[tuple[int, int, str, str], CommitCallback]()
"""Has the changes by database connection, App, method and target, until Django drops them."""


class Made(Protocol):
    @property
    def id(self) -> str: ...
    @property
    def existed(self) -> bool | None: ...


def note_change(host: object, method: str, target: str, callbacks: Iterable[CommitCallback]) -> None:
    for callback in callbacks:
        key = id(callback.connection), id(host), method, target
        if not _waits(waiting_changes.get(key)):  # An earlier change outlasts a later one.
            waiting_changes[key] = callback


def require_jobs_to_stay(host: object, jobs: Iterable[NewJob], made: Iterable[Made]) -> None:
    """Raise `InvalidInput` if the commit would delete a job that was enqueued at once."""
    why = "the commit would delete the job of this enqueue, which does not wait for it"
    for queue in {job.queue for job in jobs}:
        _refuse(host, ("purge",), f"the jobs of queue {queue}", why)
    for handle in made:
        if handle.existed:
            _refuse(
                host,
                ("cancel", "delete"),
                f"job {handle.id}",
                f"{why}, and has got that job by its unique key",
            )


def require_final_outcome(host: object, job_id: str) -> None:
    """Raise `InvalidInput` if the commit will let the job run again."""
    _refuse(host, ("requeue", "restore"), f"job {job_id}", "the job still has its former outcome")


def _refuse(host: object, methods: Iterable[str], target: str, why: str) -> None:
    connections = [*map(id, open_django_connections())]
    for method in methods:
        if any(_waits(waiting_changes.get((each, id(host), method, target))) for each in connections):
            raise InvalidInput(
                f"the request to {method} {target} waits until its database transaction commits, so {why}. "
                f"Make this call after the atomic block, or write {method}(on_commit=False) to act at once"
            )


def _waits(callback: CommitCallback | None) -> bool:
    return callback is not None and callback.waiting is not None and not dropped_among([callback])
