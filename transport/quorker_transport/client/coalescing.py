"""Combines the enqueues of one turn of the event loop into one command, and the reports of
succeeded jobs into another.

If the store refuses such a command, each part is sent alone and gets its own answer (decision 29).
"""

from collections import Counter
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from operator import attrgetter
from typing import Final, Protocol, TypeAlias

from quorker_core import self_checks
from quorker_core.counts import FAST, Histograms, Labels
from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands.bounds import RESULT_BYTES_MAX
from quorker_core.jobs.commands.catalogue import (
    Command,
    CompleteJob,
    CompleteJobs,
    EnqueueBatch,
    EnqueueJobs,
    EnqueueUnique,
    JobGrant,
    NewJob,
)
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
from quorker_transport.connection import OnRefused
from quorker_transport.machine import this_machine

PARTS_MAX: Final = 256
BYTES_MAX: Final = RESULT_BYTES_MAX  # limit of the arguments or results in one command
APART_SECONDS: Final = 0.005  # calls within this time share a command, and the deadline of the first call
OnAnswer: TypeAlias = Callable[[Decoded, Exception | None], object]
"""Receives the value of a command and None, or None and its error."""
Completed: TypeAlias = tuple[JobGrant, bytes, OnRefused | None]
_TOKEN: Final = attrgetter("token")


class Sender(Protocol):
    """The parts of a session that coalescing needs."""

    def submit_nowait(self, command: Command, resolve: Resolve) -> object: ...

    def before_next(self, send: Callable[[], None]) -> None:
        """Call `send` before another command is submitted, at the latest in the next iteration of
        the event loop."""
        ...

    def knows(self, kind: type[Command]) -> bool:
        """Return whether the cluster's format level is known to support this kind of command."""
        ...

    @property
    def level(self) -> int:
        """Return a format level that the cluster is known to have reached."""
        ...


class TimedSender(Sender, Protocol):
    """A session whose commands can have their own timeouts."""

    def submit_nowait(self, command: Command, resolve: Resolve, timeout_ms: int = ...) -> object: ...


class SendCounts:
    """Counts enqueues for metrics. `seconds` has histograms of the time until the answer, by error
    type ("" for success). `jobs` counts the enqueued jobs by queue."""

    def __init__(self) -> None:
        self.seconds = Histograms(FAST)
        self.jobs: Counter[str] = Counter()
        self._queues = Labels()

    def on_answer(self, command: Command, since: float, error: QuorkerError | None, calls: int = 1) -> None:
        if not isinstance(command, (EnqueueJobs, EnqueueBatch)):
            return
        self.seconds["" if error is None else type(error).__name__].add(
            this_machine().perf_counter() - since, calls
        )
        if error is None:
            for job in command.jobs:
                self.jobs[self._queues[job.queue]] += 1


def _is_independent(job: NewJob) -> bool:
    """Return whether the store treats a job the same whichever jobs share its command.

    That is not so for a job with the parent `#k`, which is a position in the command. Nor is it so
    for a job with both a batch and a unique key, because that key is checked before any job of the
    command exists.
    """
    return job.parent_id[:1] != "#" and not (job.batch_id and job.unique_key)


def _size_of(job: NewJob) -> int:
    """Return the approximate bytes of the fields that can be large."""
    size = len(job.args)
    for name, value in job.headers:
        size += len(name) + len(value)
    return size + sum(map(len, job.tags)) if job.tags else size


@dataclass(slots=True)
class _Calls:
    """Holds the enqueue calls that will be sent as one command. `since` is the time of the first
    call."""

    kind: type[EnqueueJobs]
    timeout: float
    since: float
    jobs: list[NewJob]
    callers: list[OnAnswer]
    size: int = 0


class Enqueues:
    """Joins consecutive calls that each enqueue one job, and have the same timeout."""

    def __init__(self, sender: TimedSender, sent: SendCounts) -> None:
        self._sender = sender
        self._sent = sent
        self._open: _Calls | None = None

    def add(self, command: Command, timeout: float, on_answer: OnAnswer) -> bool:
        """Add an enqueue command to the next combined command. Return False, without effect, if the
        command must be sent alone."""
        if not isinstance(command, EnqueueJobs) or len(command.jobs) != 1:
            return False
        kind = type(command)
        job = command.jobs[0]
        if not _is_independent(job) or not (kind is EnqueueJobs or self._sender.knows(kind)):
            return False
        calls = self._open
        now = this_machine().perf_counter()
        size = _size_of(job)
        if (
            calls is None
            or (kind, timeout) != (calls.kind, calls.timeout)
            or len(calls.jobs) >= PARTS_MAX
            or calls.size + size > BYTES_MAX
            or now > calls.since + APART_SECONDS
        ):
            self._send()
            self._sender.before_next(self._send)
            calls = self._open = _Calls(kind, timeout, now, [], [])
        calls.size += size
        calls.jobs.append(job)
        calls.callers.append(on_answer)
        return True

    def _send(self) -> None:
        calls, self._open = self._open, None
        if calls is not None:
            self._submit(calls)

    def _submit(self, calls: _Calls) -> None:
        assert not self_checks.ON or len(calls.jobs) == len(calls.callers), (
            "each caller gets the id at its own position"
        )
        command = calls.kind(tuple(calls.jobs))
        left_ms = int((calls.since + calls.timeout - this_machine().perf_counter()) * 1000)
        try:
            self._sender.submit_nowait(command, partial(self._on_answer, calls, command), left_ms)
        except Exception as error:  # noqa: BLE001  # raised again in the caller whose job cannot be encoded
            if len(calls.jobs) > 1:
                self._submit_each(calls)
            else:
                calls.callers[0](None, error)

    def _submit_each(self, calls: _Calls) -> None:
        for job, caller in zip(calls.jobs, calls.callers, strict=True):
            self._submit(replace(calls, jobs=[job], callers=[caller]))

    def _on_answer(self, calls: _Calls, command: Command, value: Decoded, error: QuorkerError | None) -> None:
        if len(calls.jobs) > 1 and isinstance(error, Rejected):
            self._submit_each(calls)
            return
        self._sent.on_answer(command, calls.since, error, len(calls.jobs))
        for index, caller in enumerate(calls.callers):
            if error is not None:
                caller(None, copy(error))
            # The value has two lists: the ids, and whether each job already existed.
            elif calls.kind is EnqueueUnique:
                caller([column[index : index + 1] for column in value], None)
            else:
                caller(value[index : index + 1], None)


class Completions:
    """Joins the reports of succeeded jobs into one command. After each reply of the store,
    `on_answered` is called with the number of reports that were answered."""

    def __init__(self, sender: Sender, on_answered: Callable[[int], None]) -> None:
        self._sender = sender
        self._on_answered = on_answered
        self._completed: list[Completed] = []
        self._bytes = 0

    def add(self, completed: Completed) -> None:
        size = len(completed[1])
        self._bytes += size
        if not 0 < len(self._completed) < PARTS_MAX or self._bytes > BYTES_MAX:
            self._send()
            self._bytes = size
            if size > BYTES_MAX or not self._sender.knows(CompleteJobs):
                return self._send_alone(completed)
            self._sender.before_next(self._send)
        return self._completed.append(completed)

    def _send(self) -> None:
        completed, self._completed = self._completed, []
        if completed:
            grants, results, _ = zip(*completed, strict=True)
            tokens = tuple(map(_TOKEN, grants))
            if len(tokens) > 1:
                command = CompleteJobs.shortened(tokens, results, self._sender.level)
            else:
                command = CompleteJobs(tokens, results)
            self._sender.submit_nowait(command, partial(self._on_answer, completed, command.base))

    def _on_answer(
        self, completed: list[Completed], base: int, refused: Decoded, error: QuorkerError | None
    ) -> None:
        if error is None:
            self._on_answered(len(completed) - len(refused))
            again = [each for each in completed if each[0].token - base in refused] if refused else []
        elif isinstance(error, Rejected):
            again = completed
        else:
            again = []
            for each in completed:
                self._on_own_answer(each, None, error)
        for each in again:
            self._send_alone(each)

    def _send_alone(self, completed: Completed) -> None:
        grant, result, _ = completed
        command = CompleteJob(grant.job_id, grant.token, result)
        self._sender.submit_nowait(command, partial(self._on_own_answer, completed))

    def _on_own_answer(self, completed: Completed, _: object, error: QuorkerError | None) -> None:
        grant, result, on_refused = completed
        if error is not None and on_refused is not None:
            on_refused(grant, result, error)
        self._on_answered(1)
