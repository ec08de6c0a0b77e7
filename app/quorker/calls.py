"""A call is a job that is not enqueued yet. Calls are joined into chains, and enqueued together."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, NoReturn, Protocol, TypeAlias, TypeVar

from quorker.client.bulk_enqueue import require_whole_chain
from quorker.client.operations import JobHost, Operation, make_jobs, run_async, run_sync
from quorker.errors import BadPayload
from quorker.options import After
from quorker.runtime.app_origin import require_same_cluster
from quorker.values.checks import checked_option
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob

if TYPE_CHECKING:
    from quorker.jobs import JobHandle

T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)


class CallHost(JobHost, Protocol):
    """The parts of an app that a call needs to enqueue itself."""

    def job(self, job_id: str) -> JobHandle[Any]: ...


@dataclass(frozen=True, slots=True, eq=False)
class Call(Generic[R_co]):
    """A task with its arguments and options, made by `task.call(...)`.

    `first.then(second)` makes a chain, which is a call too: its `parent` is the call that it waits
    for.
    """

    job: NewJob
    parent: Call[Any] | None = None
    host: CallHost | None = field(default=None, repr=False)
    enqueue_seconds: float | None = field(default=None, repr=False)

    def then(self, call: Callback[T], on: After = "success") -> Call[T]:
        """Return a chain in which the other call starts when this one has finished as `on` says."""
        other = call_of(call, self.host)
        return Call(other.waiting(on), self, other.host, other.enqueue_seconds or self.enqueue_seconds)

    def enqueue(self) -> JobHandle[R_co]:
        """Enqueue this call and the calls before it in its chain, all or none. Returns the handle
        of the last job. Raises what `task.enqueue` raises."""
        host = self._own_host()
        return host.job(run_sync(host, "call.aenqueue()", self._enqueueing(host))[-1])

    async def aenqueue(self) -> JobHandle[R_co]:
        """Like `enqueue`, for async code."""
        host = self._own_host()
        return host.job((await run_async(host, self._enqueueing(host)))[-1])

    def _own_host(self) -> CallHost:
        if self.host is None:
            raise InvalidInput(f"this call of {self.job.task} belongs to no app: make it with task.call(...)")
        return self.host

    def _enqueueing(self, host: CallHost) -> Operation[list[str]]:
        jobs = jobs_of([self], host).jobs
        require_whole_chain(jobs)
        return make_jobs(EnqueueJobs(jobs), host.filters_for, self.enqueue_seconds)

    if not TYPE_CHECKING:  # type checkers refuse the operator only if they do not see this

        def __or__(self, other: object) -> NoReturn:
            raise TypeError("calls have no `|`: write first.then(second)")

    def following(self, job_id: str, on: After) -> NewJob:
        """Return the job as a continuation of an existing one."""
        return self.waiting(on)._replace(parent_id=job_id)

    def waiting(self, on: After) -> NewJob:
        """Return the job as a continuation of one that has no id yet. Raises `InvalidInput` if it
        is a continuation already."""
        if self.job.parent_id or self.parent is not None:
            raise InvalidInput(
                f"the call of {self.job.task} waits for a job already: it can wait for one only. "
                f"Write a longer chain as first.then(second).then(third)"
            )
        return self.job._replace(on=checked_option("on", on, bounds.condition))


class CallableAlone(Protocol[R_co]):
    """A task that needs no arguments."""

    def call(self) -> Call[R_co]: ...


Callback: TypeAlias = Call[T] | CallableAlone[T]
"""A task that needs no arguments, or `task.call(...)`."""


def call_of(given: Callback[T], host: object) -> Call[T]:
    """Return the call for a command of the App `host`.

    Raises `InvalidInput` for other values, for a task that needs arguments, and for a task of
    another cluster.
    """
    call = _as_call(given)
    if call.host is not host:
        require_same_cluster(host, call.host, f"task {call.job.task}")
    return call


def _as_call(given: Callback[T]) -> Call[T]:
    if isinstance(given, Call):
        return given
    call: Any = getattr(given, "call", None)
    if call is None:
        raise InvalidInput(f"{given!r} is no call: write task.call(...), or a task that needs no arguments")
    try:
        made: Call[T] = call()
    except BadPayload as error:
        raise InvalidInput(f"write task.call(...) with the arguments: {error}") from None
    return made


class JobsOfCalls(NamedTuple):
    """The jobs of a list of calls. `positions` has, for each call, the position of its own job."""

    jobs: tuple[NewJob, ...]
    positions: list[int]


def jobs_of(given: Iterable[Callback[Any]], host: object) -> JobsOfCalls:
    """Return the jobs of the calls and of the earlier links of their chains. Raises `InvalidInput`.

    A call that several chains share becomes one job. Each job comes after its parent, which it
    names by position.
    """
    if not hasattr(given, "__iter__"):
        raise InvalidInput("enqueue_many takes a list: write [task.call(...), ...]")
    jobs: list[NewJob] = []
    positions: dict[Call[Any], int] = {}
    listed: dict[Call[Any], int] = {}
    for number, call in enumerate(map(_as_call, given)):
        if listed.setdefault(call, number) != number:
            raise InvalidInput(
                f"call {number} of enqueue_many is call {listed[call]} again: make another one with task.call(...)"
            )
        for link in _new_links(call, positions):
            call_of(link, host)
            positions[link] = len(jobs)
            parent = link.parent
            jobs.append(link.job if parent is None else link.job._replace(parent_id=f"#{positions[parent]}"))
    return JobsOfCalls(tuple(jobs), [positions[call] for call in listed])


def _new_links(call: Call[Any] | None, known: dict[Call[Any], int]) -> list[Call[Any]]:
    """Return the links of a chain that have no job yet, the first link first."""
    links: list[Call[Any]] = []
    while call is not None and call not in known:
        links.append(call)
        call = call.parent
    return links[::-1]
