"""Calls of tasks, for enqueueing several jobs in one command and for continuations."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeAlias, TypeVar

from quorker.checks import checked_option
from quorker.errors import BadPayload
from quorker.options import After
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import EnqueueBatch, EnqueueJobs, NewJob, encode
from quorker_core.session_terms import GROUP_BYTES_MAX
from quorker_core.wire.records import pack

T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)


@dataclass(frozen=True, slots=True, eq=False)
class Call(Generic[R_co]):
    """Made by `task.call(...)`. `parent`: the call that this one waits for, which must be enqueued
    with it."""

    job: NewJob
    parent: Call[Any] | None = None

    def then(self, call: Callback[T], on: After = "success") -> Call[T]:
        """The other call as a continuation: it starts when this job has finished as `on` says."""
        return Call(call_of(call).waiting(on), self)

    if not TYPE_CHECKING:  # type checkers refuse the operator only if they do not see this

        def __or__(self, other: object) -> NoReturn:
            raise TypeError("calls have no `|`: write first.then(second)")

    def following(self, job_id: str, on: After) -> NewJob:
        """The job as a continuation of an existing one."""
        return self.waiting(on)._replace(parent_id=job_id)

    def waiting(self, on: After) -> NewJob:
        """The job as a continuation of one that has no id yet. Raises `InvalidInput` if it is a
        continuation already."""
        if self.job.parent_id or self.parent is not None:
            raise InvalidInput(
                f"the call of {self.job.task} waits for a job already: it can wait for one only"
            )
        return self.job._replace(on=checked_option("on", on, bounds.condition))


class CallableAlone(Protocol[R_co]):
    """A task that needs no arguments."""

    def call(self) -> Call[R_co]: ...


Callback: TypeAlias = Call[T] | CallableAlone[T]
"""A task that needs no arguments, or `task.call(...)`."""


def call_of(given: Callback[T]) -> Call[T]:
    """Raises `InvalidInput` for other values, and for a task that needs arguments."""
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


def command_of(given: Iterable[Callback[Any]]) -> EnqueueJobs:
    """The command that enqueues all calls or none. Raises `InvalidInput`."""
    if not hasattr(given, "__iter__"):
        raise InvalidInput("enqueue_many takes a list: write [task.call(...), ...]")
    calls = [call_of(each) for each in given]
    jobs: list[NewJob] = []
    positions: dict[Call[Any], int] = {}
    for position, call in enumerate(calls):
        jobs.append(_job_at(position, call, positions))
        positions[call] = position
    if not 1 <= len(jobs) <= bounds.JOBS_PER_COMMAND_MAX:
        raise InvalidInput(
            f"enqueue_many got {len(jobs)} calls: one command makes 1 to {bounds.JOBS_PER_COMMAND_MAX} jobs, "
            f"all or none; split them"
        )
    command = EnqueueJobs(tuple(jobs))
    require_size(command, f"the {len(jobs)} calls of enqueue_many", "split them")
    return command


def require_size(command: EnqueueJobs | EnqueueBatch, what: str, advice: str) -> None:
    """Raises `InvalidInput` if the command is too large. One large job always fits."""
    size = len(pack(encode(command)))
    limit = max([GROUP_BYTES_MAX, *(2 * len(job.args) for job in command.jobs)])
    if size > limit:
        raise InvalidInput(
            f"{what} have {size} bytes: one command has at most {limit}; "
            f"{advice}, or store large arguments elsewhere"
        )


def _job_at(position: int, call: Call[Any], positions: dict[Call[Any], int]) -> NewJob:
    if call in positions:
        raise InvalidInput(
            f"call {position} of enqueue_many is call {positions[call]} again: make another one with task.call(...)"
        )
    if call.parent is None:
        return call.job
    if call.parent not in positions:
        raise InvalidInput(
            f"call {position} of enqueue_many ({call.job.task}) waits for a call of {call.parent.job.task} that does "
            f"not precede it in the list"
        )
    return call.job._replace(parent_id=f"#{positions[call.parent]}")
